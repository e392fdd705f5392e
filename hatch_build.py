"""Record the version in wheels and source distributions, which contain no Git metadata."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class VersionStamp(BuildHookInterface):
    """Adds p2pmods/VERSION to the artifact without writing to the source tree."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._scratch = TemporaryDirectory()
        if version != "editable":  # An editable install reads its checkout at run time.
            stamp = Path(self._scratch.name, "VERSION")
            stamp.write_text(f"{self.metadata.version}\n")
            build_data["force_include"][str(stamp)] = "p2pmods/VERSION"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._scratch.cleanup()

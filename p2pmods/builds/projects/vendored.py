"""Finds the modules in `vendor/` that may be private although no pattern says so.

A vendored build sends no request, so it works without GOPRIVATE. The node must not reveal such a project's private
paths when it downloads the files that `go mod tidy` and `go mod vendor` read.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.go.gocmd.project import read_bounded

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.go.gocmd.project import Project

MAX_LICENSE_SIZE: Final = 256 << 10  # bytes
_LICENSE_NAME: Final = re.compile(r"(?i)(un)?licen[cs]e|copying")
_OPEN_SOURCE_PHRASES: Final = (
    b"apache license",
    b"general public license",
    b"mozilla public license",
    b"permission is hereby granted",
    b"permission to use, copy",
    b"public domain",
    b"redistribution and use",
)


def doubtful_paths(project: Project) -> frozenset[str]:
    """Return the paths of a vendored project's modules that have no open-source license in `vendor/`. Blocks.

    `vendor/` has a replacement under the path of the original, so a fork never gains from the original's license.
    """
    vendor = project.files.directory / "vendor"
    paths = {module.path for module in project.required}
    return frozenset(path for path in paths if not _is_open_source(vendor / path))


def _is_open_source(directory: Path) -> bool:
    with suppress(OSError, UserError):
        for file in directory.iterdir():
            if _LICENSE_NAME.match(file.name) and file.is_file():
                text = read_bounded(file, MAX_LICENSE_SIZE).lower()
                if any(phrase in text for phrase in _OPEN_SOURCE_PHRASES):
                    return True
    return False

"""Reject team patterns that match a module which is known to be public.

A module is known to be public if the `go` command or this node has its record from the public checksum database.
"""

from __future__ import annotations

import os
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import InvalidPath, UserError
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.gosumdb import PUBLIC_NAME
from p2pmods.go.gomod.module import unescape_path
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

MAX_RECORDS: Final = 200_000  # Maximum number of record files examined in one cache.


def reject_public_patterns(data: Path, patterns: Patterns, environ: Mapping[str, str]) -> None:
    """Raise UserError if a pattern matches a known public module that Go's settings do not already treat as private.

    Members of a team with that pattern would get the module without verification against the checksum database.
    """
    go = GoSettings(environ).downloads()
    for root in (data / "modules", Path(go.module_cache or "/nowhere", "cache", "download")):
        for path in _recorded_paths(root / "sumdb" / PUBLIC_NAME / "lookup"):
            if patterns.matches(path) and not go.no_sumdb.matches(path):
                pattern = next(part for part in str(patterns).split(",") if Patterns(part).matches(path))
                raise UserError(
                    f"cannot use the pattern {pattern}: it matches the public module {path}, which would no longer "
                    "be verified against the checksum database"
                    f"\nhint: use a narrower pattern, or add {pattern} to GOPRIVATE first if this is intended"
                )


def _recorded_paths(directory: Path) -> Iterator[str]:
    """Yield the paths of the modules that have a record in `directory`."""
    files = (Path(parent, name) for parent, _, names in os.walk(directory) for name in names)
    for file in islice(files, MAX_RECORDS):
        try:
            yield unescape_path(file.relative_to(directory).as_posix().rpartition("@")[0])
        except InvalidPath:
            continue

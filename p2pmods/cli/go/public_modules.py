"""Modules that are public for sure: go, or a node here, has a record of them from the public checksum database."""

from __future__ import annotations

import os
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.config.load import DEFAULT_SUMDB
from p2pmods.errors import InvalidPath, UserError
from p2pmods.gocmd.settings import GoSettings
from p2pmods.gomod.module import unescape_path
from p2pmods.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

MAX_RECORDS: Final = 200_000  # files looked at in one directory


def refuse_public(data: Path, patterns: Patterns, environ: Mapping[str, str]) -> None:
    """UserError when a pattern matches a public module here, and go's settings do not call that private already.

    Members of a swarm with that pattern would get the module without the database's proof.
    """
    go = GoSettings(environ)
    private = Patterns(go.get("GONOSUMDB") or go.get("GOPRIVATE"))
    cache = go.like_go_env()["GOMODCACHE"]
    for place in (data / "modules", Path(cache or "/nowhere", "cache", "download")):
        for path in _recorded(place / "sumdb" / DEFAULT_SUMDB / "lookup"):
            if patterns.matches(path) and not private.matches(path):
                pattern = next(one for one in str(patterns).split(",") if Patterns(one).matches(path))
                raise UserError(
                    f"cannot use the pattern {pattern}: it matches the public module {path}, which would no longer "
                    "be verified against the checksum database"
                    f"\nhint: use a narrower pattern, or add {pattern} to GOPRIVATE first if this is intended"
                )


def _recorded(directory: Path) -> Iterator[str]:
    """The paths of the modules with a record in this directory."""
    files = (Path(parent, name) for parent, _, names in os.walk(directory) for name in names)
    for file in islice(files, MAX_RECORDS):
        try:
            yield unescape_path(file.relative_to(directory).as_posix().rpartition("@")[0])
        except InvalidPath:
            continue

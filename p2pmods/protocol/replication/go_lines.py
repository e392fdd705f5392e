"""Encodes a project's `go` or `toolchain` line as a line of its set.

The line looks like a file that the announcer refuses, so an older node passes it on and never tries to copy it.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.go_line import GoLine
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH
from p2pmods.protocol.replication.needs import Need

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.protocol.replication.catalogs import ProjectSet

MAX_GO_LINES: Final = 32  # of one project
_PREFIX: Final = f"{TOOLCHAIN_PATH}@v0.0.0-"  # Real toolchains have the version v0.0.1.
_NUMBER: Final = "(?:0|[1-9][0-9]{0,5})"
_VERSION: Final = rf"1\.{_NUMBER}(?:\.{_NUMBER}|(?:alpha|beta|rc){_NUMBER})?(?:-[0-9A-Za-z-]{{1,64}})?"
_NAME: Final = re.compile(rf"{re.escape(_PREFIX)}(go|toolchain)({_VERSION})\.mod")


def encode_go_lines(lines: Iterable[GoLine]) -> list[Need]:
    """Return the entries for a set. An invalid version is left out, because teammates would reject the catalog."""
    names = (f"{_PREFIX}{line.directive}{line.version}.mod" for line in lines)
    return [Need(name) for name in names if _NAME.fullmatch(name)][:MAX_GO_LINES]


def decode_go_lines(item: ProjectSet) -> list[GoLine]:
    """Return the valid lines in a set."""
    start = bisect_left(item.needs, (_PREFIX,))
    matches = (_NAME.fullmatch(need.name) for need in item.needs[start : start + MAX_GO_LINES])
    return [GoLine(match[1], match[2]) for match in matches if match]

"""The line of a go.mod or go.work that decides which Go release builds it."""

from __future__ import annotations

from typing import NamedTuple


class GoLine(NamedTuple):
    """A `directive`, which is `go` or `toolchain`, and its `version` without the prefix `go`, such as `1.25.1`."""

    directive: str
    version: str

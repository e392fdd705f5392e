"""Count files as the `go` command does: modules (versions with a zip) separately from bare go.mod files."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.cli.terminal.output import plural

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence


def counted_files(files: Iterable[object]) -> list[str]:
    """Return the names of the zips, and of the go.mod files whose zip is not among `files` (keys or their names)."""
    names = dict.fromkeys(map(str, files))
    return [
        name
        for name in names
        if name.endswith(".zip") or (name.endswith(".mod") and f"{name.removesuffix('.mod')}.zip" not in names)
    ]


def count_files(files: Iterable[object]) -> tuple[int, int]:
    """Return the number of modules and the number of bare go.mod files."""
    names = counted_files(files)
    modules = sum(name.endswith(".zip") for name in names)
    return modules, len(names) - modules


def count_parts(files: Iterable[object]) -> list[str]:
    """Return `["3 modules", "2 go.mod files"]`, without the counts that are zero."""
    counts = zip(count_files(files), ("module", "go.mod file"), strict=True)
    return [plural(count, noun) for count, noun in counts if count]


def count_text(files: Iterable[object]) -> str:
    """Return `3 modules and 2 go.mod files`, or `0 modules`."""
    return join_with_and(count_parts(files)) or "0 modules"


def join_with_and(parts: Sequence[str]) -> str:
    """Return `a, b and c`."""
    return " and ".join([", ".join(parts[:-1]), parts[-1]] if len(parts) > 1 else parts)

"""A mutant, and the two lists that say which code is mutated and which mutants do not count."""

from __future__ import annotations

import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

_HERE: Final = Path(__file__).resolve().parent


@dataclass(frozen=True, slots=True)
class Change:
    """The text `old` in a `function` becomes `new`. It has no line number, so it outlasts edits nearby."""

    file: str
    function: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Mutant:
    """A file's `source` after an `operator` has changed one `line`. `statement` has the lines that run with it."""

    change: Change
    operator: str
    line: int
    statement: range
    source: str


@dataclass(frozen=True, slots=True)
class Target:
    """Globs for some `files` that are mutated, and for their related `tests`."""

    files: list[str]
    tests: list[str]


def read_targets() -> list[Target]:
    return [Target(**fields) for fields in tomllib.loads((_HERE / "targets.toml").read_text("utf-8")).values()]


def read_equivalents() -> dict[Change, str]:
    """Return the reason for each change that does not count."""
    reasons = {}
    for fields in tomllib.loads((_HERE / "equivalent.toml").read_text("utf-8")).get("mutant", ()):
        reason = fields.pop("reason")
        reasons[Change(**fields)] = reason
    return reasons


def expand(checkout: Path, globs: Iterable[str]) -> list[str]:
    """Return the sorted paths that match, relative to `checkout`."""
    return sorted({path.relative_to(checkout).as_posix() for glob in globs for path in checkout.glob(glob)})

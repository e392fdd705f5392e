"""The rows of the benchmark's results table, their medians, and their formatting."""

from __future__ import annotations

import math
from dataclasses import dataclass
from statistics import median
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

HEADINGS: Final = ("benchmark", "node", "baseline", "ratio", "target", "result", "notes")

_SCALES: Final = {  # Maps a unit to its divisor, decimal digits and suffix.
    "s": (1.0, 2, " s"),
    "ms": (1e-3, 0, " ms"),
    "µs": (1e-6, 0, " µs"),
    "MB": (1e6, 0, " MB"),
    "B/s": (1e9, 2, " GB/s"),
    "/s": (1.0, 0, " /s"),
    "": (1.0, 0, ""),
}


@dataclass(frozen=True, slots=True)
class Target:
    """A target for a row's ratio if it has one, and otherwise for the node's median. `operator` is ≤, ≥ or =."""

    operator: str
    value: float

    def __post_init__(self) -> None:
        if self.operator not in ("≤", "≥", "="):
            raise ValueError(f"{self.operator!r} is not one of ≤, ≥, =")

    def is_met(self, value: float) -> bool:
        return {"≤": value <= self.value, "≥": value >= self.value, "=": value == self.value}[self.operator]


@dataclass(frozen=True, slots=True)
class Row:
    """One benchmark: the node's value in each round, and optionally the baseline's in the same rounds.

    Values are seconds, bytes or counts, according to `unit`, a key of _SCALES. If `failed` is set, it says why the
    row could not be measured.
    """

    name: str
    unit: str = ""
    node: tuple[float, ...] = ()
    baseline: tuple[float, ...] = ()
    target: Target | None = None
    notes: tuple[str, ...] = ()
    failed: str = ""

    def __post_init__(self) -> None:
        if not self.failed and not self.node:
            raise ValueError(f"{self.name}: nothing was measured")
        if self.baseline and len(self.baseline) != len(self.node):
            raise ValueError(f"{self.name}: the node and the baseline have different numbers of rounds")

    @property
    def ratio(self) -> float | None:
        """The node's median over the baseline's, or None without a baseline."""
        return median(self.node) / median(self.baseline) if self.baseline else None

    @property
    def spread(self) -> tuple[float, float] | None:
        """The smallest and the largest ratio of any round, which shows the noise."""
        ratios = [node / other for node, other in zip(self.node, self.baseline, strict=False)]
        return (min(ratios), max(ratios)) if len(ratios) > 1 else None

    @property
    def is_target_met(self) -> bool | None:
        """Whether the target is met, or None if there is no target or nothing was measured."""
        if self.target is None or self.failed:
            return None
        return self.target.is_met(median(self.node) if self.ratio is None else self.ratio)

    def as_json(self) -> dict[str, object]:
        """Return the row with the values of all rounds. An infinite value becomes null."""
        return {
            "what": self.name,
            "unit": self.unit,
            "node": [value if math.isfinite(value) else None for value in self.node],
            "against": list(self.baseline),
            "ratio": self.ratio,
            "reach": f"{self.target.operator} {self.target.value:g}" if self.target else None,
            "reached": self.is_target_met,
            "notes": list(self.notes),
            "failed": self.failed or None,
        }


def format_amount(value: float, unit: str) -> str:
    """Format `value` for display: `format_amount(0.25, "ms")` is `250 ms`."""
    divisor, digits, suffix = _SCALES[unit]
    return f"{value / divisor:,.{digits}f}{suffix}" if math.isfinite(value) else "never"


def format_table(rows: Sequence[Row]) -> str:
    """Return the rows as aligned text, with a rule below the headings."""
    return align([HEADINGS, *(_cells(row) for row in rows)])


def align(cells: Sequence[Sequence[str]]) -> str:
    """Align lines that have the same number of cells. The first line has the headings."""
    widths = [max(len(line[column]) for line in cells) for column in range(len(cells[0]) - 1)]
    lines = ["  ".join([*map(str.ljust, line[:-1], widths), line[-1]]).rstrip() for line in cells]
    return "\n".join([lines[0], "-" * len(lines[0]), *lines[1:]])


def _cells(row: Row) -> tuple[str, ...]:
    if row.failed:
        return (row.name, "-", "-", "-", "-", "not measured", row.failed)
    verdict = {True: "pass", False: "MISSED", None: ""}[row.is_target_met]
    target = f"{row.target.operator} {_target_text(row, row.target)}" if row.target else ""
    baseline = format_amount(median(row.baseline), row.unit) if row.baseline else ""
    ratio = "" if row.ratio is None else f"{row.ratio:.3f}"
    spread = [f"rounds {row.spread[0]:.2f}-{row.spread[1]:.2f}"] if row.spread else []
    return (
        row.name,
        format_amount(median(row.node), row.unit),
        baseline,
        ratio,
        target,
        verdict,
        "; ".join([*spread, *row.notes]),
    )


def _target_text(row: Row, target: Target) -> str:
    return f"{target.value:g}" if row.baseline else format_amount(target.value, row.unit)

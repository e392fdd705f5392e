"""The rows of the benchmark's results table, their medians, and their formatting."""

from __future__ import annotations

import math
from dataclasses import dataclass
from statistics import median
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

HEADS: Final = ("benchmark", "node", "baseline", "ratio", "target", "result", "notes")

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
class Reach:
    """A target for a row's ratio if it has one, and otherwise for the node's median. `operator` is ≤, ≥ or =."""

    how: str
    value: float

    def __post_init__(self) -> None:
        if self.how not in ("≤", "≥", "="):
            raise ValueError(f"{self.how!r} is none of ≤, ≥, =")

    def is_met(self, value: float) -> bool:
        return {"≤": value <= self.value, "≥": value >= self.value, "=": value == self.value}[self.how]


@dataclass(frozen=True, slots=True)
class Row:
    """One benchmark: the node's value in each round, and optionally the baseline's in the same rounds.

    Values are seconds, bytes or counts, according to `unit`, a key of _SCALES. If `failed` is set, it says why the
    row could not be measured.
    """

    what: str
    unit: str = ""
    node: tuple[float, ...] = ()
    against: tuple[float, ...] = ()
    reach: Reach | None = None
    notes: tuple[str, ...] = ()
    failed: str = ""

    def __post_init__(self) -> None:
        if not self.failed and not self.node:
            raise ValueError(f"{self.what}: nothing was measured")
        if self.against and len(self.against) != len(self.node):
            raise ValueError(f"{self.what}: not as many rounds of the one as of the other")

    @property
    def ratio(self) -> float | None:
        """The node's median over the baseline's, or None without a baseline."""
        return median(self.node) / median(self.against) if self.against else None

    @property
    def spread(self) -> tuple[float, float] | None:
        """The smallest and the largest ratio of any round, which shows the noise."""
        ratios = [node / other for node, other in zip(self.node, self.against, strict=False)]
        return (min(ratios), max(ratios)) if len(ratios) > 1 else None

    @property
    def is_reached(self) -> bool | None:
        """Whether the target is met, or None if there is no target or nothing was measured."""
        if self.reach is None or self.failed:
            return None
        return self.reach.is_met(median(self.node) if self.ratio is None else self.ratio)

    def as_json(self) -> dict[str, object]:
        """Return the row with the values of all rounds. An infinite value becomes null."""
        return {
            "what": self.what,
            "unit": self.unit,
            "node": [value if math.isfinite(value) else None for value in self.node],
            "against": list(self.against),
            "ratio": self.ratio,
            "reach": f"{self.reach.how} {self.reach.value:g}" if self.reach else None,
            "reached": self.is_reached,
            "notes": list(self.notes),
            "failed": self.failed or None,
        }


def amount(value: float, unit: str) -> str:
    """Format `value` for display: `format_amount(0.25, "ms")` is `250 ms`."""
    divisor, digits, suffix = _SCALES[unit]
    return f"{value / divisor:,.{digits}f}{suffix}" if math.isfinite(value) else "never"


def format_table(rows: Sequence[Row]) -> str:
    """Return the rows as aligned text, with a rule below the headings."""
    return align([HEADS, *(_cells(row) for row in rows)])


def align(cells: Sequence[Sequence[str]]) -> str:
    """Align lines that have the same number of cells. The first line has the headings."""
    widths = [max(len(line[column]) for line in cells) for column in range(len(cells[0]) - 1)]
    lines = ["  ".join([*map(str.ljust, line[:-1], widths), line[-1]]).rstrip() for line in cells]
    return "\n".join([lines[0], "-" * len(lines[0]), *lines[1:]])


def _cells(row: Row) -> tuple[str, ...]:
    if row.failed:
        return (row.what, "-", "-", "-", "-", "not measured", row.failed)
    verdict = {True: "pass", False: "MISSED", None: ""}[row.is_reached]
    target = f"{row.reach.how} {_reach_text(row, row.reach)}" if row.reach else ""
    baseline = amount(median(row.against), row.unit) if row.against else ""
    ratio = "" if row.ratio is None else f"{row.ratio:.3f}"
    spread = [f"rounds {row.spread[0]:.2f}-{row.spread[1]:.2f}"] if row.spread else []
    return (
        row.what,
        amount(median(row.node), row.unit),
        baseline,
        ratio,
        target,
        verdict,
        "; ".join([*spread, *row.notes]),
    )


def _reach_text(row: Row, reach: Reach) -> str:
    return f"{reach.value:g}" if row.against else amount(reach.value, row.unit)

"""Formats the results as one table, which shows the worst value over each scenario's runs."""

from __future__ import annotations

import math
from dataclasses import fields
from typing import TYPE_CHECKING, Final

from simulations.scale.run import RunResult

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from simulations.scale.scenarios import Scenario

HEADINGS: Final = (
    *("scenario", "nodes", "runs", "directors", "time to advertise", "upstream copies", "failed", "download time"),
    *("no sharing", "central proxy", "lower bound", "idle B/s, mean", "idle B/s, max", "links per leaf"),
    *("peak links", "simulator CPU"),
)


def worst(runs: Sequence[RunResult]) -> RunResult:
    """Return a result with the maximum of each field over `runs`."""
    return RunResult(*(max(getattr(run, field.name) for run in runs) for field in fields(RunResult)))


def _seconds(value: float) -> str:
    return "never" if value == math.inf else f"{value:.{1 if value < 100 else 0}f} s"


def format_table(results: Mapping[str, tuple[Scenario, Sequence[RunResult]]]) -> str:
    """Return the table in Markdown, with aligned columns."""
    rows: list[tuple[str, ...]] = [HEADINGS]
    for name, (scenario, runs) in results.items():
        result = worst(runs)
        counts = f"{scenario.nodes:,}", str(len(runs)), str(result.directors)
        times = map(_seconds, (result.build, result.direct, result.proxy, result.bound))
        rest = f"{result.idle:.0f}", f"{result.idle_most:.0f}", str(result.leaf_links or ""), str(result.most_links)
        rows.append(
            (
                name,
                *counts,
                _seconds(result.known),
                f"{result.copies:.2f}",
                str(result.failed),
                *times,
                *rest,
                _seconds(result.took),
            )
        )
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, tuple("-" * width for width in widths))
    return "\n".join(f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows)

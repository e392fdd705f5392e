"""Draws the results of the scenarios as a chart."""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING, Final

import matplotlib as mpl
from matplotlib.figure import Figure
from matplotlib.ticker import NullFormatter, StrMethodFormatter

from simulations.scale.table import worst

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from simulations.scale.run import RunResult
    from simulations.scale.scenarios import Scenario

# Each panel's title, its target value, and the result fields that it shows with their labels.
_PANELS: Final = (
    ("Time to advertise a new node's files (s)", 5.0, {"known": "slowest"}),
    ("Upstream copies of each zip (worst group)", 1.05, {"copies": "p2pmods"}),
    (
        "Download time of the slowest node (s)",
        None,
        {"build": "p2pmods", "direct": "no sharing", "bound": "lower bound"},
    ),
    ("Idle traffic sent per node (B/s)", 1000.0, {"idle": "mean", "idle_most": "max"}),
)


def draw(results: Mapping[str, tuple[Scenario, Sequence[RunResult]]], file: Path) -> None:
    """Draw one row per scenario, the largest last, and save the chart to `file`. Raises OSError."""
    names = sorted(results, key=lambda name: results[name][0].nodes)
    worst_results = [worst(results[name][1]) for name in names]
    labels = [f"{name} ({results[name][0].nodes:,})" for name in names]
    picture = Figure(figsize=(11, 2.5 + 0.5 * len(names)), layout="constrained")
    for axes, (title, target, shown) in zip(picture.subplots(2, 2, sharey=True).flat, _PANELS, strict=True):
        for (name, label), marker in zip(shown.items(), "o^|", strict=False):
            axes.plot(list(map(attrgetter(name), worst_results)), labels, marker, label=label, markersize=7)
        if target is None:
            axes.set_xscale("log")
            axes.xaxis.set_major_formatter(StrMethodFormatter("{x:g}"))
            axes.xaxis.set_minor_formatter(NullFormatter())
        else:
            axes.axvline(target, color="grey", linestyle="--", label="target")
            axes.set_xlim(left=0)
        axes.set_title(title, fontsize=11)
        axes.grid(axis="y", alpha=0.3)
        axes.legend(fontsize=8, loc="upper left", bbox_to_anchor=(1, 1), frameon=False)
    picture.axes[0].invert_yaxis()
    with mpl.rc_context({"svg.fonttype": "none", "svg.hashsalt": "p2pmods"}):
        picture.savefig(file, metadata={"Date": None, "Creator": None} if file.suffix == ".svg" else None)

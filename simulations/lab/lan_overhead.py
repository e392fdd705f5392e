"""Compares a LAN that downloads a project at once with one machine alone, and explains the difference.

Each round is a pair of storms: one machine alone, and then all of them.
"""

from __future__ import annotations

from dataclasses import astuple
from statistics import median
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.lab.flash_crowd import StormResult

    Rounds = Sequence[tuple[StormResult, StormResult]]

UPLINK_MBIT: Final = 40.0


def table(rounds: Rounds) -> list[tuple[str, ...]]:
    """Return a row for each storm."""
    parts = "uplink busy", "CPU-bound", "waiting", "CPU of nodes", "CPU of go", "other CPU"
    rows: list[tuple[str, ...]] = [("round", "machines", "time", "/ alone", "zip copies", *parts)]
    for number, (alone, together) in enumerate(rounds, start=1):
        for storm in (alone, together):
            totals = f"{storm.seconds:.1f} s", f"{storm.seconds / alone.seconds:.2f}", f"{storm.copies:.3f}"
            seconds = [f"{part:.1f} s" for part in astuple(storm.breakdown)]
            rows.append((str(number), str(len(storm.downloads)), *totals, *seconds))
    return rows


def summary(rounds: Rounds) -> str:
    """Return the medians of the ratio, of the upstream copies, and of each part of the extra time."""
    ratio = median(together.seconds / alone.seconds for alone, together in rounds)
    copies = median(together.copies for _, together in rounds)
    extra = [map(float.__sub__, astuple(together.breakdown), astuple(alone.breakdown)) for alone, together in rounds]
    uplink, cpu, waiting, nodes, go, other = map(median, zip(*extra, strict=True))
    return (
        f"median of {len(rounds)}: {ratio:.2f} times as long as one machine alone, {copies:.3f} upstream copies\n"
        f"extra time: {cpu:+.1f} s CPU-bound, {waiting:+.1f} s waiting, {uplink:+.1f} s on the uplink\n"
        f"extra CPU time: {nodes:+.1f} s in nodes, {go:+.1f} s in go, {other:+.1f} s in the emulator and elsewhere"
    )

"""The three lines on `p2pmods nearby`, which that command and `status` print."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from p2pmods.base.errors import printable
from p2pmods.cli.terminal.output import date, duration, plural

if TYPE_CHECKING:
    from p2pmods.base.reports.mesh import NearbyReport


def nearby_texts(nearby: NearbyReport, *, is_running: bool = True) -> list[str]:
    """Say what others can see, when that ends, and how many are nearby."""
    remaining = nearby["until"] - time.time()
    minutes = round(remaining / 60) * 60
    left = duration(minutes if minutes > 120 else max(remaining, 1)).removesuffix(" 0 s").removesuffix(" 0 min")
    end = f"ends at {date(nearby['until']).rsplit(':', 1)[0]} (in {left.removesuffix(' 0 h')})"
    if not nearby["active"]:
        until = "this machine is back on the network where it began" if is_running else "the node runs"
        return [f"suspended until {until}", end]
    count = plural(nearby["peers"], "peer") if nearby["peers"] else "no peers"
    return [
        f"anyone on this network ({printable(nearby['interface'] or '')}) can see and download your public modules",
        f"{end}, and is suspended on other networks",
        f"{count} nearby",
    ]

"""The live status line that `p2pmods up` shows on a terminal."""

from __future__ import annotations

import shutil
import sys
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.logs import CLEAR_LINE, BestEffortStream
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.report.mesh import all_peers, online_peers, peer_names_text, seed_text
from p2pmods.cli.terminal.output import cached_text, plural, size, upstream_text

if TYPE_CHECKING:
    from p2pmods.base.reports.status import StatusReport
    from p2pmods.node.handle import Node

UPDATE_INTERVAL: Final = 1.0  # Seconds between updates.
MAX_COUNTING_SHARE: Final = 0.1  # Largest fraction of the time that may be spent counting cached modules.
SEPARATOR: Final = " · "


async def show_live_status(node: Node) -> None:
    """Keep rewriting the last line of stderr until canceled, then clear it."""
    last = ""
    stderr = BestEffortStream(sys.stderr)
    try:
        while True:
            started_at = trio.current_time()
            await node.commands.count_held()
            pause = max(UPDATE_INTERVAL, (trio.current_time() - started_at) / MAX_COUNTING_SHARE)
            line = status_line(node.commands.status(), shutil.get_terminal_size().columns - 1)
            if line != last:
                stderr.write(f"{CLEAR_LINE}{line}")
                stderr.flush()
                last = line
            await trio.sleep(pause)
    finally:
        stderr.write(CLEAR_LINE)
        stderr.flush()


def status_line(status: StatusReport, width: int | None = None) -> str:
    """Return the status as one line, most important part first.

    Parts that do not fit in `width` columns are dropped.
    """
    held, traffic, mesh = status["held"], status["traffic"], status["mesh"]
    served = sum(kind["bytes"] for kind in traffic.values())
    from_upstream = sum(traffic[kind]["bytes"] for kind in ("upstream", "vcs") if kind in traffic)
    parts, online = [], online_peers(all_peers(status))
    if status["alarms"]:
        parts.append(f"{plural(len(status['alarms']), 'ALARM', 'ALARMS')} (run `{suggest('alarms')}`)")
    parts.append("peer sharing off" if mesh["state"] == "off" else plural(len(online), "peer"))
    if mesh["state"] == "paused":
        parts.append("uploads paused")
    parts.append(cached_text(held))
    parts.append(f"upstream {upstream_text(status['upstream'])}")
    parts.append(f"{size(served)} served ({size(from_upstream)} from upstream)")
    if seed := mesh.get("seed"):
        parts.append(f"seed: {seed_text(seed)}")
    if held["unproven"]:
        parts.append(plural(held["unproven"], "unverified file"))
    if names := peer_names_text(online):
        parts.append(f"online: {names}")
    line = parts[0]
    for part in parts[1:]:
        if width is None or len(line) + len(SEPARATOR) + len(part) <= width:
            line += SEPARATOR + part
    return line[:width]

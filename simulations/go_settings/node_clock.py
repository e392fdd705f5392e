"""Lets a node do its background work without waiting for its timers. See also `site/sitecustomize.py`."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio
import trio.testing

from p2pmods.cli.installer.service import watchdog

SITE: Final = Path(__file__).with_name("site")  # for the node's PYTHONPATH
_POLL_INTERVAL: Final = 0.002


async def advance(pids: list[int], seconds: int) -> None:
    """Advance the nodes' clocks. They jump only while the nodes and this process's servers have nothing to do."""
    if not pids:
        return
    for _ in range(seconds):
        await _wait_nodes_blocked(pids)
        for pid in pids:
            os.kill(pid, signal.SIGUSR1)
    await _wait_nodes_blocked(pids)


async def _wait_nodes_blocked(pids: list[int]) -> None:
    while True:
        before = list(map(_idle_state, pids))
        await trio.testing.wait_all_tasks_blocked(_POLL_INTERVAL if all(before) else 10 * _POLL_INTERVAL)
        if all(before) and before == list(map(_idle_state, pids)):
            return


def _idle_state(pid: int) -> list[str] | None:
    """Return the threads' status, which counts their context switches, if all sleep and none runs a command."""
    threads = list(Path(f"/proc/{pid}/task").iterdir())
    with suppress(FileNotFoundError, ProcessLookupError):  # A thread has just ended.
        states = [(thread / "status").read_text() for thread in threads]
        children = [child for thread in threads for child in (thread / "children").read_text().split()]
        if all(map(_is_watchdog, children)) and all("(sleeping)" in state for state in states):
            return states
    return None


def _is_watchdog(pid: str) -> bool:
    return "\0".join(watchdog.ARGUMENTS) in Path(f"/proc/{pid}/cmdline").read_text()

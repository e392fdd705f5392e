"""A node can be stopped at any moment, even while it is starting."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.config import load_config
from p2pmods.config.state.data_directory import NODE_FILE
from p2pmods.node.run import run_node

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.config import Config

pytestmark = pytest.mark.slow

MAX_STEPS = 10_000  # more scheduler steps than any startup takes
HANG_TIMEOUT = 20.0  # seconds after which the node counts as hung


class StopAt(trio.abc.Instrument):
    """Cancels `scope` just before step `number` of the scheduler. `steps` keeps counting after that.

    In one step, the scheduler runs each ready task up to its next checkpoint, in a random order. Stopping at every
    step therefore cancels every task at each of its checkpoints.
    """

    def __init__(self, number: int) -> None:
        self.scope = trio.CancelScope()
        self.steps = 0
        self._number = number
        self._is_new_step = True

    def after_io_wait(self, _timeout: float) -> None:
        self._is_new_step = True

    def before_task_step(self, _task: trio.lowlevel.Task) -> None:
        self.steps += self._is_new_step
        self._is_new_step = False
        if self.steps == self._number:
            self.scope.cancel()


def make_config(directory: Path, *, mesh: bool) -> Config:
    flags = {
        "data": str(directory / "data"),
        "listen": "127.0.0.1:0",
        "upstream": "off",
        "sumdb": "sum.golang.org",
        "private": "",
        "module_cache": "off",
        "mesh": mesh,
        "mdns": False,
        "peer_listen": "127.0.0.1:0",
        "swarm": f"starting:{'5a' * 32}",
    }
    return load_config(flags, {"P2PMODS_GOPATH": str(directory / "gopath")}, lambda: None)


def start_and_stop(config: Config, stop: StopAt) -> list[BaseException | None]:
    """Run a node and return a list with its exception or None. The list is empty if the node hangs."""
    outcomes: list[BaseException | None] = []

    async def main() -> None:
        with stop.scope:
            async with trio.open_nursery() as nursery:
                await nursery.start(run_node, config)
                nursery.cancel_scope.cancel()

    def run() -> None:
        try:
            trio.run(main, instruments=[stop])
        except BaseException as error:
            outcomes.append(error)
        else:
            outcomes.append(None)

    # a trio deadline could not end a task that is shielded forever
    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(HANG_TIMEOUT)
    return outcomes


@pytest.mark.parametrize("mesh", [False, True], ids=["alone", "in a mesh"])
@pytest.mark.parametrize("first", [1, *(pytest.param(step, marks=pytest.mark.long) for step in (2, 3, 4))])
def test_node_stops_cleanly_at_every_step_of_its_startup(tmp_path: Path, mesh: bool, first: int) -> None:
    config = make_config(tmp_path, mesh=mesh)
    for number in range(first, MAX_STEPS, 4):
        stop = StopAt(number)
        assert start_and_stop(config, stop) == [None], number
        assert not (config.data / NODE_FILE).exists()
        if stop.steps < number:
            break
    assert 10 < number < MAX_STEPS

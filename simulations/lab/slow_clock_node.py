"""Run p2pmods with a clock that is LAB_SLOWER times slower between SIGUSR1 and SIGUSR2.

`python -m simulations.lab.slow_clock_node …` takes the arguments of `p2pmods`. Relative to the node's timeouts, the
CPUs and all links are that many times faster, so a hundred nodes on two cores behave as if each had its own core.
"""

from __future__ import annotations

import os
import signal
import time
from functools import partial
from typing import Final

import trio

from p2pmods.cli.main import main
from simulations.lab.public_sumdb_node import PUBLIC_VARIABLE, make_public

SLOWER_VARIABLE: Final = "LAB_SLOWER"


class SlowClock(trio.abc.Clock):
    """A trio clock that can be slowed down. It starts at the speed of the system clock."""

    def __init__(self) -> None:
        self._since, self._shown, self._slower = 0.0, 0.0, 1.0

    def run_slower(self, times: float) -> None:
        self._shown, self._since, self._slower = self.current_time(), time.monotonic(), times

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        return self._shown + (time.monotonic() - self._since) / self._slower

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return (deadline - self.current_time()) * self._slower


if __name__ == "__main__":
    clock = SlowClock()
    signal.signal(signal.SIGUSR1, lambda *_: clock.run_slower(float(os.environ[SLOWER_VARIABLE])))
    signal.signal(signal.SIGUSR2, lambda *_: clock.run_slower(1.0))
    trio.run = partial(trio.run, clock=clock)  # type: ignore[assignment]
    if PUBLIC_VARIABLE in os.environ:
        make_public(os.environ[PUBLIC_VARIABLE])
    main()

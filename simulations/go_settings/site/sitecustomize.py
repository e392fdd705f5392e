"""Makes a node's clock jump forward by one second at each SIGUSR1. It works with any version of p2pmods."""

import signal
import sys
from functools import partial

if {"up", "service"} & set(sys.orig_argv):
    import trio.testing

    clock = trio.testing.MockClock(rate=1)
    signal.signal(signal.SIGUSR1, lambda *_: clock.jump(1))
    trio.run = partial(trio.run, clock=clock)  # type: ignore[assignment]

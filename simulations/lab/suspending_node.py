"""Run p2pmods so that each SIGUSR1 looks like an hour of sleep.

`python -m simulations.lab.suspending_node …` takes the arguments of `p2pmods`. The signal advances the clock that
keeps running while a machine sleeps, which only the node's sleep detector reads.
"""

from __future__ import annotations

import signal
import time
from typing import Final

from p2pmods.cli.main import main
from p2pmods.mesh.discovery import network_watch

HOUR: Final = 3600.0


def install_fake_sleep() -> None:
    """Patch this process's sleep detector and install the signal handler."""
    slept = 0.0

    def sleep(*_: object) -> None:
        nonlocal slept
        slept += HOUR

    def detector() -> network_watch.SleepDetector:
        return network_watch.SleepDetector(lambda: time.clock_gettime(time.CLOCK_BOOTTIME) + slept, time.monotonic)

    assert callable(network_watch.sleep_detector)
    network_watch.sleep_detector = detector
    signal.signal(signal.SIGUSR1, sleep)


if __name__ == "__main__":
    install_fake_sleep()
    main()

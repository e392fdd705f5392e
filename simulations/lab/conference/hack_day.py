"""Attendees build a project, add a library and install a tool at the same moment, while some of their lids close."""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final

from simulations.lab.checks import Check
from simulations.lab.conference.attendee import (
    GIT_CLONE,
    JOIN_TIMEOUT,
    History,
    bring_laptop,
    join,
    lid_closed,
    public_peers,
    publish_repository,
)
from simulations.lab.conference.program import LOOK_UP_ALL
from simulations.lab.machines import wait_until
from simulations.lab.netns import INTERNAL_UPSTREAM
from simulations.lab.workshop.crowd import MAX_COPIES
from simulations.lab.workshop.terminal import failed_commands, open_terminal

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.lab.conference.program import Program
    from simulations.lab.netns import Host
    from simulations.lab.workshop.course import Step
    from simulations.lab.workshop.terminal import Outcome
    from simulations.lab.workshop.venue import Hall
    from simulations.lab.workstation import Workstation

_LID_MOMENTS: Final = (0.2, 0.4, 0.6)  # The part of one copy that has crossed the uplink when each lid closes.
_POLL_INTERVAL: Final = 0.1  # Seconds.


def measure(hall: Hall, program: Program, *, is_isolated: bool, aims_lids: bool) -> list[Check]:
    """Compare the attendees with one who uses `go` alone.

    With `is_isolated`, each reaches only a wired node. The lids close at random, or with `aims_lids` where they
    interrupt the most.
    """
    steps = program.hack_day()
    with open_terminal(publish_repository(hall, program.project)) as terminal:
        terminal.complete([*steps, LOOK_UP_ALL])  # The database now has every record, as the real one would.
    baseline = hall.laptop("baseline", hall.seats[0])
    _complete(baseline, [GIT_CLONE])
    before = hall.uplink_bytes()
    expected = _complete(baseline, steps)
    one_copy = hall.uplink_bytes() - before

    laptops = _arrive(hall, program, is_isolated=is_isolated)
    before_clones = hall.uplink_bytes_when_quiet()
    with ThreadPoolExecutor(len(laptops)) as pool:
        list(pool.map(lambda laptop: _complete(laptop, [GIT_CLONE]), laptops))
    before = hall.uplink_bytes()
    # The first laptop has no upstream, so its commands depend on how soon it rejoins. A small run judges no time.
    sleepers = hall.seats if program.is_real else hall.seats[1:]
    lids = _Lids(hall, sleepers, program.lid_seconds, is_aimed=aims_lids)
    start = time.monotonic()
    with ThreadPoolExecutor(len(laptops) + len(_LID_MOMENTS)) as pool:
        try:
            closings = [pool.submit(lids.close_one, before + moment * one_copy) for moment in _LID_MOMENTS]
            outcomes = list(pool.map(lambda laptop: _attend(laptop, steps), laptops))
            together = time.monotonic() - start
        except BaseException:
            for seat in hall.seats:
                seat.kill_processes()
            raise
        finally:
            lids.is_over.set()
    closed = sum(closing.result() for closing in closings)
    downloaded = hall.uplink_bytes_when_quiet() - before

    copies = downloaded / one_copy
    name, result = "copies across the uplink", f"{copies:.3f}"
    return [
        failed_commands(outcomes, expected),
        Check.of("lids that closed during the work", closed, len(_LID_MOMENTS)),
        Check.of(name, result, f"at most {MAX_COPIES}", passed=copies <= MAX_COPIES)
        if program.is_real and not aims_lids
        else Check.figure(name, result),
        Check.figure("lids that interrupted a download from the upstream", str(lids.interruptions)),
        Check.figure("uplink traffic, one attendee with `go` alone", f"{one_copy / 1e6:.2f} MB"),
        Check.figure(f"uplink traffic, {len(laptops)} attendees", f"{downloaded / 1e6:.2f} MB"),
        Check.figure("uplink traffic of their `git clone`, not counted", f"{(before - before_clones) / 1e6:.2f} MB"),
        Check.figure("time, one attendee with `go` alone", f"{sum(outcome.seconds for outcome in expected):.1f} s"),
        Check.figure(f"time, {len(laptops)} attendees", f"{together:.1f} s"),
    ]


def _arrive(hall: Hall, program: Program, *, is_isolated: bool) -> list[Workstation]:
    """Bring a laptop to each seat, and wait until each has joined and has a peer. The first is corporate."""
    others = itertools.cycle(history for history in History if history is not History.CORPORATE)
    histories = itertools.chain([History.CORPORATE], others)
    address = []
    if is_isolated:
        wired = hall.lab.hosts[0]
        hall.lab.set_client_isolation(is_enabled=True, wired=wired)
        address = [wired.address]
    laptops = [bring_laptop(hall, program, next(histories), seat) for seat in hall.seats]
    hall.lab.router.run("ip", "route", "add", "blackhole", INTERNAL_UPSTREAM)
    if is_isolated:
        join(hall.laptop("organizer", wired))
    for laptop in laptops:
        join(laptop, *address)
    wait_until(lambda: all(map(public_peers, laptops)), JOIN_TIMEOUT, interval=1)
    return laptops


def _complete(laptop: Workstation, steps: Sequence[Step]) -> list[Outcome]:
    with open_terminal(laptop) as terminal:
        return terminal.complete(steps)


def _attend(laptop: Workstation, steps: Sequence[Step]) -> list[Outcome]:
    with open_terminal(laptop) as terminal:
        outcomes = [terminal.run(step) for step in steps]
    with laptop.transcript.open("a") as file:
        file.writelines(f"{laptop.name}: {it.step} [{it.seconds:.1f} s] {it.error}\n" for it in outcomes)
    return outcomes


class _Lids:
    """Closes lids, each at most once. If `is_aimed`, it picks the laptop whose downloads have come the furthest."""

    def __init__(self, hall: Hall, hosts: Sequence[Host], seconds: float, *, is_aimed: bool) -> None:
        self._is_aimed = is_aimed
        self._hall = hall
        self._seconds = seconds
        self._untouched = random.sample(hosts, len(hosts))
        self._lock = threading.Lock()
        self.interruptions = 0
        self.is_over = threading.Event()

    def close_one(self, uplink_bytes: float) -> bool:
        """Close a lid once the uplink's counter has reached `uplink_bytes`. Return False if the work ends first."""
        while self._hall.uplink_bytes() < uplink_bytes:
            if self.is_over.wait(_POLL_INTERVAL):
                return False
        with lid_closed(self._hall, self._choose()):
            self.is_over.wait(self._seconds)
        return True

    def _choose(self) -> Host:
        with self._lock:
            received = Counter[str]()
            for body in self._hall.upstream.in_flight():
                received[body["client"]] += body["sent"]
            if self._is_aimed:
                self._untouched.sort(key=lambda seat: received[seat.address])
            host = self._untouched.pop()
            self.interruptions += host.address in received
            return host

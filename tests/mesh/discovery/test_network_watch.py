"""Tests for detecting sleep and network changes."""

from __future__ import annotations

import socket
import sys
from contextlib import closing, suppress
from typing import Any

import pytest
import trio
import trio.testing

from p2pmods.base.system.linux import MachineEvents
from p2pmods.mesh.discovery.network_watch import MachineWatch, SleepDetector, fingerprint, sleep_detector


class Events:
    """A stand-in for the kernel's events."""

    def __init__(self) -> None:
        self._reader, self.writer = socket.socketpair()
        self._reader.setblocking(False)
        self.fileno = self._reader.fileno

    def clear(self) -> None:
        with suppress(BlockingIOError):
            self._reader.recv(100)

    def close(self) -> None:
        self._reader.close()
        self.writer.close()


class FakeClocksAndInterfaces:
    """A fake machine with two clocks and some interfaces."""

    def __init__(self) -> None:
        self.asleep = 0.0
        self.interfaces: object = "wired"
        self.wakes = 0
        self.changes = 0
        self.change_error: OSError | None = None
        self.awake = 0.0
        self.events: Events | None = None
        self.listings = 0

    def detector(self) -> SleepDetector:
        return SleepDetector(lambda: self.awake + self.asleep, lambda: self.awake)

    def on_wake(self) -> None:
        self.wakes += 1

    def on_change(self) -> None:
        self.changes += 1
        if self.change_error is not None:
            raise self.change_error

    def watch(self) -> MachineWatch:
        return MachineWatch(
            on_wake=self.on_wake,
            on_change=self.on_change,
            detector=self.detector(),
            read_fingerprint=self.read_fingerprint,
            open_events=self.open_events,
        )

    def open_events(self) -> Any:
        if self.events is None:
            raise OSError("not supported")
        return self.events

    def read_fingerprint(self) -> object:
        self.listings += 1
        if isinstance(self.interfaces, OSError):
            raise self.interfaces
        return self.interfaces


def test_sleep_is_detected_once() -> None:
    machine = FakeClocksAndInterfaces()
    detector = machine.detector()
    machine.awake += 3600
    assert detector.slept() == 0
    machine.asleep += 8 * 3600
    assert detector.slept() == 8 * 3600
    assert detector.slept() == 0


def test_clock_correction_is_not_a_sleep() -> None:
    machine = FakeClocksAndInterfaces()
    detector = machine.detector()
    machine.asleep += 4.9
    assert detector.slept() == 0
    machine.asleep -= 3600
    assert detector.slept() == 0
    machine.asleep += 4.9
    assert detector.slept() == 0


async def test_wake_up_is_reported_within_a_second(autojump_clock: trio.testing.MockClock) -> None:
    machine = FakeClocksAndInterfaces()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(machine.watch().run)
        await trio.sleep(10.5)
        assert machine.wakes == 0
        machine.asleep += 60
        machine.interfaces = "wireless"
        await trio.sleep(1)
        assert machine.wakes == 1
        assert machine.changes == 1
        await trio.sleep(100)
        assert machine.wakes == 1
        nursery.cancel_scope.cancel()


async def test_interface_change_is_reported_once(
    autojump_clock: trio.testing.MockClock,
) -> None:
    machine = FakeClocksAndInterfaces()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(machine.watch().run)
        await trio.sleep(10.5)
        assert machine.changes == 0
        machine.interfaces = "wireless"
        await trio.sleep(3)
        assert machine.changes == 1
        await trio.sleep(100)
        assert machine.changes == 1
        nursery.cancel_scope.cancel()


async def test_unreadable_interfaces_count_as_unchanged(autojump_clock: trio.testing.MockClock) -> None:
    machine = FakeClocksAndInterfaces()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(machine.watch().run)
        machine.interfaces = OSError(24, "Too many open files")
        await trio.sleep(10)
        machine.interfaces = "wired"
        await trio.sleep(10)
        assert machine.changes == 0
        nursery.cancel_scope.cancel()


async def test_failed_change_callback_is_repeated(autojump_clock: trio.testing.MockClock) -> None:
    machine = FakeClocksAndInterfaces()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(machine.watch().run)
        await trio.sleep(9.5)
        machine.interfaces, machine.change_error = "wireless", OSError(24, "Too many open files")
        await trio.sleep(2)
        assert machine.changes == 2
        machine.change_error = None
        await trio.sleep(10)
        assert machine.changes == 3
        nursery.cancel_scope.cancel()


@pytest.mark.posix("a selector that reports sockets without delay")
@pytest.mark.parametrize("error", [None, OSError(24, "Too many open files")])
async def test_with_events_an_idle_machine_is_rarely_examined_and_a_change_is_still_prompt(
    autojump_clock: trio.testing.MockClock, error: OSError | None
) -> None:
    machine = FakeClocksAndInterfaces()
    machine.events = Events()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(machine.watch().run)
        await trio.sleep(630)
        assert machine.listings <= 12
        machine.asleep, machine.interfaces, machine.change_error = 60, "wireless", error
        machine.events.writer.send(b"x")
        await trio.sleep(1)
        assert (machine.wakes, machine.changes) == (1, 1)
        machine.change_error = None
        await trio.sleep(2)
        assert machine.changes == (2 if error else 1)
        nursery.cancel_scope.cancel()


async def test_without_events_a_stable_network_is_listed_less_often(autojump_clock: trio.testing.MockClock) -> None:
    machine = FakeClocksAndInterfaces()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(machine.watch().run)
        await trio.sleep(300.5)
        assert machine.listings <= 101
        machine.interfaces = "unplugged"
        await trio.sleep(3)
        machine.interfaces = "wireless"  # The next step of the same change is noticed within a second.
        await trio.sleep(1)
        assert machine.changes == 2
        nursery.cancel_scope.cancel()


@pytest.mark.skipif(sys.platform != "linux", reason="needs netlink")
def test_the_kernel_accepts_the_subscription() -> None:
    with closing(MachineEvents()) as events:
        events.clear()
        assert events.fileno() >= 0


def test_real_clocks_and_interfaces() -> None:
    assert sleep_detector().slept() == 0
    assert fingerprint() == fingerprint()
    assert "127.0.0.1" in {address for _, address, _ in fingerprint()}

"""Tests that the SWIM driver delivers datagrams, and sleeps while it is idle."""

from __future__ import annotations

import socket

import trio
import trio.testing

from p2pmods.mesh.membership.swim_driver import SwimDriver
from tests.mesh.fakes import FakeLinks, FakeMembership
from tests.polling import wait_until


def udp() -> socket.socket:
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.setblocking(False)
    sock.bind(("127.0.0.1", 0))
    return sock


def members(machine: FakeMembership, *sockets: socket.socket) -> SwimDriver:
    return SwimDriver(machine, FakeLinks(), sockets, lambda _: None)  # type: ignore[arg-type]


async def test_idle_node_sleeps_between_timers(autojump_clock: trio.testing.MockClock) -> None:
    machine = FakeMembership(interval=10)
    async with trio.open_nursery() as nursery:
        await nursery.start(members(machine).run)
        await trio.sleep(100)
        nursery.cancel_scope.cancel()
    assert 10 <= machine.timer_calls <= 12


async def test_datagrams_reach_the_machine() -> None:
    machine = FakeMembership()
    sock = udp()
    async with trio.open_nursery() as nursery:
        await nursery.start(members(machine, sock).run)
        with udp() as other:
            other.sendto(b"hello", sock.getsockname())
            await wait_until(lambda: machine.calls)
            assert machine.calls == [("receive_datagram", b"hello", other.getsockname())]
        nursery.cancel_scope.cancel()

"""Tests for the SWIM driver: datagrams, requests over links, and leaving the swarm."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Any

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from p2pmods.mesh.membership.swim_driver import NOT_A_DIRECTOR, SwimDriver
from p2pmods.protocol.identity.records import Endpoint
from p2pmods.protocol.membership.actions import AskByLink, Datagram, DialEndpoint, Died, ProbeByLink, TellByLink
from p2pmods.protocol.membership.messages import Ack, BucketContents, Missing, News, Ping, TableDigests
from p2pmods.protocol.wire.codec import encode
from p2pmods.protocol.wire.datagram_encryption import MAX_DATAGRAM
from tests.mesh.fakes import FakeLinks, FakeMembership
from tests.polling import wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

NEWS = News((), ())
PING = Ping(bytes(8), bytes(32), b"", bytes(8), NEWS)
ACK = Ack(bytes(8), bytes(32), bytes(8), NEWS)
DIGESTS = TableDigests(bytes(512), 0)
CONTENTS = BucketContents(0, (), ())
MISSING = Missing((), ())
ENDPOINT = Endpoint("10.9.0.2", 7000)


class SwimHarness:
    """A SWIM driver with a fake machine, and fake links that lead to Bob."""

    def __init__(self, *sockets: socket.socket) -> None:
        self.machine = FakeMembership()
        self.links = FakeLinks(endpoints={"bob": [ENDPOINT]})
        self.links.link("bob")
        self.events: list[object] = []
        self.members = SwimDriver(self.machine, self.links, sockets, self.events.extend)  # type: ignore[arg-type]

    async def act(self, action: object) -> list[Any]:
        """Make the machine return `action`, and return the calls that the driver makes as a result."""
        self.machine.calls.clear()
        self.machine.pending_actions = [action]
        self.members.wake()
        await wait_all_tasks_blocked()
        return self.machine.calls


@pytest.fixture
async def case(nursery: trio.Nursery) -> SwimHarness:
    case = SwimHarness()
    await nursery.start(case.members.run)
    return case


async def test_probe_over_a_link_succeeds_or_fails(case: SwimHarness) -> None:
    assert await case.act(ProbeByLink("bob", PING)) == [("link_probe_failed", "bob")]
    case.links.response = CONTENTS
    assert await case.act(ProbeByLink("bob", PING)) == [("link_probe_failed", "bob")]
    case.links.response = ACK
    assert await case.act(ProbeByLink("bob", PING)) == [("link_probe_succeeded", "bob", ACK)]


async def test_request_over_a_link_succeeds_or_fails(case: SwimHarness) -> None:
    assert await case.act(AskByLink("bob", DIGESTS)) == [("link_failed", "bob")]
    case.links.response = ACK
    assert await case.act(AskByLink("bob", DIGESTS)) == [("link_failed", "bob")]
    case.links.response = CONTENTS
    assert await case.act(AskByLink("bob", DIGESTS)) == [("link_answered", "bob", CONTENTS)]


async def test_new_link_is_reported_to_the_machine(case: SwimHarness) -> None:
    case.links.is_reachable = False
    assert await case.act(DialEndpoint(ENDPOINT)) == []
    case.links.is_reachable = True
    assert await case.act(DialEndpoint(ENDPOINT)) == [("on_connected", "bob")]


async def test_notice_is_sent_over_a_link(case: SwimHarness) -> None:
    await case.act(TellByLink("bob", MISSING))
    assert case.links.notices == [("bob", MISSING)]


async def test_events_are_reported(case: SwimHarness) -> None:
    case.machine.pending_events = [Died("bob")]
    case.members.wake()
    assert case.events == [Died("bob")]


@pytest.mark.parametrize("message", [PING, DIGESTS])
async def test_machine_answers_requests_over_links(case: SwimHarness, message: object) -> None:
    assert (await case.links.receive("bob", message)).answer == NOT_A_DIRECTOR
    case.machine.answer = ACK
    assert (await case.links.receive("bob", message)).answer == ACK
    assert case.machine.calls[-1] == ("receive_request", "bob", message)


async def test_notice_over_a_link_reaches_the_machine(case: SwimHarness) -> None:
    await case.links.receive("bob", MISSING)
    assert case.machine.calls == [("receive_notice", "bob", MISSING)]


# Datagrams


@pytest.fixture
async def udp_pair() -> AsyncIterator[tuple[socket.socket, socket.socket]]:
    """Yield the node's socket, which the driver closes, and another node's socket."""
    sockets = []
    for _ in range(2):
        sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        sock.bind(("127.0.0.1", 0))
        sockets.append(sock)
    sockets[0].setblocking(False)
    sockets[1].settimeout(5)
    yield sockets[0], sockets[1]
    sockets[1].close()


@pytest.mark.posix("a long datagram is cut, not dropped")
async def test_datagrams_are_received_and_sent(udp_pair: tuple[socket.socket, socket.socket]) -> None:
    mine, other = udp_pair
    case = SwimHarness(mine)
    async with trio.open_nursery() as nursery:
        await nursery.start(case.members.run)
        other.sendto(b"hello", mine.getsockname())
        other.sendto(bytes(MAX_DATAGRAM + 500), mine.getsockname())
        await wait_until(lambda: len(case.machine.calls) >= 2)
        host, port = other.getsockname()
        assert case.machine.calls[0] == ("receive_datagram", b"hello", (host, port))
        assert len(case.machine.calls[1][1]) == MAX_DATAGRAM + 1  # enough to detect that it is too long
        unreachable = Datagram(b"lost", ("255.255.255.255", 9))
        case.machine.datagrams = [unreachable, Datagram(b"other family", ("::1", 9)), Datagram(b"bye", (host, port))]
        case.members.wake()
        assert await trio.to_thread.run_sync(other.recv, 100) == b"bye"
        nursery.cancel_scope.cancel()


async def test_leaving_is_announced(udp_pair: tuple[socket.socket, socket.socket]) -> None:
    mine, other = udp_pair
    case = SwimHarness(mine)
    async with trio.open_nursery() as nursery:
        await nursery.start(case.members.run)
        case.machine.calls.clear()
        case.machine.datagrams = [Datagram(b"farewell", other.getsockname())]
        nursery.cancel_scope.cancel()
    assert case.machine.calls == [("leave",)]
    assert await trio.to_thread.run_sync(other.recv, 100) == b"farewell"
    assert mine.fileno() == -1
    case.machine.pending_actions = [TellByLink("bob", MISSING)]
    case.members.wake()  # This does nothing after the driver has stopped.


def test_messages_of_this_test_are_valid() -> None:
    assert all(encode(message) for message in (PING, ACK, DIGESTS, CONTENTS, MISSING))

"""Tests for mDNS discovery on the loopback interface. A forged announcement can produce at most a hint."""

from __future__ import annotations

import asyncio
import socket
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest
import trio
import trio.testing
import zeroconf
import zeroconf.asyncio

from p2pmods.base.errors import describe_error
from p2pmods.config.values.values import Address
from p2pmods.mesh.discovery import mdns as mdns_module
from p2pmods.mesh.discovery.interfaces import InterfaceKind, select_addresses
from p2pmods.mesh.discovery.mdns import (
    MAX_QUEUED_HINTS,
    Hint,
    Mdns,
    ThreadBridge,
    instance_name,
    txt_record,
)
from p2pmods.mesh.limits import DiscoveryLimits
from p2pmods.protocol.roles.discovery_effort import DiscoveryEffort
from tests.mesh.discovery.announcements import TIMEOUT, announced, loopback_addresses, next_hint, random_node_id
from tests.mesh.samples import captured_log, interface
from tests.polling import wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

NO_LAN = select_addresses([interface("tun0", InterfaceKind.VPN, "10.8.0.2/24")], "", 4000)


class Forger:
    """Sends arbitrary mDNS announcements on the loopback interface."""

    def __init__(self) -> None:
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton("127.0.0.1"))

    def announce(
        self, node_id: str, text: dict[str, Any], port: int = 4666, host: str = "127.0.0.1", *, name: bytes = b""
    ) -> None:
        """Announce a node. `name` replaces the node ID in the packet, and must have the same length."""
        full = instance_name(node_id)
        info = zeroconf.ServiceInfo(
            mdns_module.SERVICE, full, port=port, server=full, properties=text, parsed_addresses=[host]
        )  # fmt: skip
        out = zeroconf.DNSOutgoing(0x8400)  # type: ignore[attr-defined]  # an authoritative response
        for record in (info.dns_pointer(), info.dns_service(), info.dns_text(), *info.dns_addresses()):
            out.add_answer_at_time(record, 0)
        for packet in out.packets():
            self.socket.sendto(packet.replace(node_id.encode(), name or node_id.encode()), ("224.0.0.251", 5353))


@pytest.fixture
def forger() -> Iterator[Forger]:
    forger = Forger()
    with forger.socket:
        yield forger


async def test_two_nodes_on_one_machine_find_each_other(mdns_tag: str) -> None:
    async with announced(mdns_tag, 4001) as (ann, anns_id), announced(mdns_tag, 4002) as (bob, bobs_id):
        assert await next_hint(ann) == (bobs_id, Address("127.0.0.1", 4002))
        assert await next_hint(bob) == (anns_id, Address("127.0.0.1", 4001))


async def test_swarms_do_not_see_each_other(mdns_tag: str) -> None:
    async with (
        announced(mdns_tag, 4001) as (ann, _),
        announced(f"{mdns_tag}x", 4002),
        announced(mdns_tag, 4003) as (_, eves_id),
    ):
        assert await next_hint(ann) == (eves_id, Address("127.0.0.1", 4003))
        assert ann.statistics().hints == 1


async def test_node_is_found_again_after_its_address_changes(mdns_tag: str) -> None:
    async with announced(mdns_tag, 4001) as (ann, _), announced(mdns_tag, 4002) as (bob, bobs_id):
        assert await next_hint(ann) == (bobs_id, Address("127.0.0.1", 4002))
        bob.on_network_changed(loopback_addresses(4003))
        assert await next_hint(ann) == (bobs_id, Address("127.0.0.1", 4003))


async def test_node_finds_the_others_again_after_a_network_change(mdns_tag: str) -> None:
    async with announced(mdns_tag, 4001) as (ann, _), announced(mdns_tag, 4002) as (_, bobs_id):
        assert await next_hint(ann) == (bobs_id, Address("127.0.0.1", 4002))
        ann.on_network_changed(loopback_addresses(4001))  # as after a resume from sleep
        assert await next_hint(ann) == (bobs_id, Address("127.0.0.1", 4002))


async def test_announcement_is_repeated_until_the_node_goes_quiet(
    mdns_tag: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    rounds: list[set[str]] = []  # the names in each repetition
    announce_again = mdns_module._announce_again

    def record(instance: zeroconf.Zeroconf) -> None:
        spy = Mock(wraps=instance)
        announce_again(spy)
        rounds.append({answer.name for call in spy.async_send.call_args_list for answer, _ in call.args[0].answers})

    monkeypatch.setattr(mdns_module, "_announce_again", record)
    async with announced(mdns_tag, 4001, recheck_interval=0.05) as (ann, anns_id):
        await wait_until(lambda: len(rounds) >= 2)
        assert all(instance_name(anns_id) in names for names in rounds)
        ann.set_effort(DiscoveryEffort(announces=False))
        await wait_until(lambda: not rounds[-1])


async def test_the_goodbye_of_a_stopping_node_is_reported(mdns_tag: str) -> None:
    goodbyes: list[str] = []
    async with announced(mdns_tag, 4001, goodbyes.append) as (ann, _):
        async with announced(mdns_tag, 4002) as (_, bob):
            await next_hint(ann)
        await wait_until(lambda: bob in goodbyes)


async def test_stopping_node_ends_its_announcement(mdns_tag: str) -> None:
    removed = trio.Event()
    token = trio.lowlevel.current_trio_token()
    async with announced(mdns_tag, 4001) as (ann, _):
        async with announced(mdns_tag, 4002) as (_, bobs_id):
            await next_hint(ann)

            class Listener(zeroconf.ServiceListener):
                def add_service(self, _: object, __: str, name: str) -> None:
                    if name == instance_name(bobs_id):
                        token.run_sync_soon(known.set)

                def update_service(self, *_: object) -> None: ...

                def remove_service(self, _: object, __: str, name: str) -> None:
                    if name == instance_name(bobs_id):
                        token.run_sync_soon(removed.set)

            known = trio.Event()
            watcher = zeroconf.Zeroconf(interfaces=["127.0.0.1"], use_asyncio=False)
            browser = zeroconf.ServiceBrowser(watcher, mdns_module.SERVICE, Listener())
            with trio.fail_after(TIMEOUT):
                await known.wait()
        with trio.fail_after(TIMEOUT):
            await removed.wait()
    browser.cancel()
    watcher.close()


async def test_own_and_malformed_announcements_are_ignored(mdns_tag: str, forger: Forger) -> None:
    async with announced(mdns_tag, 4001) as (ann, anns_id), announced(mdns_tag, 4002) as (_, bobs_id):
        assert await next_hint(ann) == (bobs_id, Address("127.0.0.1", 4002))
        forger.announce(anns_id, txt_record(mdns_tag))
        forger.announce("printer", txt_record(mdns_tag))
        forger.announce(eve := random_node_id(), txt_record(mdns_tag), name=eve[:-4].encode() + b"\x1b[2J")
        forger.announce(eve := random_node_id(), txt_record(mdns_tag), name=eve[:-2].encode() + b"\xff\x00")
        forger.announce(random_node_id(), txt_record(mdns_tag), port=0)
        forger.announce(random_node_id(), txt_record(mdns_tag), host="8.8.8.8")
        forger.announce(random_node_id(), {**txt_record(mdns_tag), "x": b"y" * 200, "z": b"y" * 200})
        forger.announce(random_node_id(), {"s": mdns_tag})
        last = random_node_id()
        forger.announce(last, txt_record(mdns_tag))
        assert await next_hint(ann) == (last, Address("127.0.0.1", 4666))
        assert ann.statistics().problem == ""


@pytest.mark.slow
async def test_real_node_is_found_despite_a_flood(mdns_tag: str, forger: Forger) -> None:
    async with announced(mdns_tag, 4001) as (ann, anns_id):
        async with announced(mdns_tag, 4002) as (bob, _):
            await next_hint(ann)
            await next_hint(bob)
        for _ in range(500):
            forger.announce(random_node_id(), txt_record(mdns_tag))
        await wait_until(lambda: ann.statistics().dropped > 0)
        assert ann.hints.statistics().current_buffer_used <= MAX_QUEUED_HINTS
        async with announced(mdns_tag, 4003) as (eve, _):
            with trio.fail_after(TIMEOUT):
                while (await next_hint(eve))[0] != anns_id:
                    pass
        assert ann.statistics().problem == ""


async def test_lookups_during_a_flood_are_rate_limited(mdns_tag: str, forger: Forger) -> None:
    async with announced(mdns_tag, 4001) as (eve, _), announced(mdns_tag, 4003):
        await next_hint(eve)
        async with announced(mdns_tag, 4002, announcements_burst=2, announcements_per_second=0) as (ann, _):
            await next_hint(ann)
            for _ in range(10):
                forger.announce(random_node_id(), txt_record(mdns_tag))
            await wait_until(lambda: eve.statistics().hints == 12)
            assert ann.statistics().hints <= 2


async def test_address_queries_are_limited(mdns_tag: str, forger: Forger, monkeypatch: pytest.MonkeyPatch) -> None:
    queries: list[str] = []
    known: list[str] = []

    class UnresponsiveServiceInfo(zeroconf.asyncio.AsyncServiceInfo):
        def load_from_cache(self, *_: object) -> bool:
            known.append(self.name)
            return False

        async def async_request(self, *_: object) -> bool:
            queries.append(self.name)
            await asyncio.sleep(3600)
            return False

    async with announced(mdns_tag, 4001) as (ann, _), announced(mdns_tag, 4002):
        await next_hint(ann)
        monkeypatch.setattr(zeroconf.asyncio, "AsyncServiceInfo", UnresponsiveServiceInfo)
        for _ in range(40):
            forger.announce(random_node_id(), txt_record(mdns_tag))
        await wait_until(lambda: len(known) >= 80)  # Both nodes check their caches.
    assert len(queries) == 2 * DiscoveryLimits().max_queries


async def test_announcements_are_resolved_again_later(mdns_tag: str) -> None:
    async with (
        announced(mdns_tag, 4001, recheck_interval=0.05) as (ann, _),
        announced(mdns_tag, 4002) as (_, bobs_id),
    ):
        for _ in range(5):
            assert (await next_hint(ann))[0] == bobs_id


class BusyTrio:
    """A fake token for a trio loop that is too busy to run callbacks."""

    def __init__(self) -> None:
        self.later: list[tuple[Callable[..., None], tuple[object, ...]]] = []

    def run_sync_soon(self, call: Callable[..., None], *args: object, idempotent: bool = False) -> None:
        if not idempotent or (call, args) not in self.later:
            self.later.append((call, args))


def test_hints_are_bounded_while_trio_is_busy() -> None:
    trio_token = BusyTrio()
    received: list[Hint] = []
    dropped: list[int] = []
    bridge = ThreadBridge(trio_token, lambda: None, received.append, lambda: dropped.append(1))  # type: ignore[arg-type]
    for _ in range(1000):
        bridge.report_hint(Hint(random_node_id(), ()))
    assert len(trio_token.later) == 2
    for call, args in trio_token.later:
        call(*args)
    assert len(received) == MAX_QUEUED_HINTS
    assert dropped


class FailingZeroconf:
    """A fake zeroconf that fails to start."""

    def __init__(self, error: Exception) -> None:
        self.error = error
        self.calls = 0

    def __call__(self, **_: object) -> object:
        self.calls += 1
        raise self.error


@pytest.mark.parametrize(
    "error", [OSError(98, "Address already in use"), RuntimeError("no adapter"), AssertionError("a fault")], ids=repr
)
async def test_missing_multicast_is_logged_once_and_retried(
    mdns_tag: str, error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    failing = FailingZeroconf(error)
    monkeypatch.setattr(zeroconf.asyncio, "AsyncZeroconf", failing)
    logs = captured_log(monkeypatch, mdns_module)
    async with announced(mdns_tag, 4001, retry_delay=0.001) as (ann, _):
        await wait_until(lambda: failing.calls >= 3)
        assert ann.statistics().problem == describe_error(error)
    assert [entry["log_level"] for entry in logs if entry["log_level"] != "debug"] == ["warning"]


class ZeroconfWithoutInterfaces:
    """A fake zeroconf that has no usable interface."""

    def __init__(self, **_: object) -> None:
        self.zeroconf = self.engine = self
        self.senders: list[object] = []

    async def async_wait_for_start(self) -> None: ...

    async def async_close(self) -> None: ...


async def test_interfaces_without_multicast_are_reported(mdns_tag: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(zeroconf.asyncio, "AsyncZeroconf", ZeroconfWithoutInterfaces)
    async with announced(mdns_tag, 4001) as (ann, _):
        await wait_until(lambda: ann.statistics().problem == "no network interface supports multicast")
        monkeypatch.undo()
        ann.on_network_changed(loopback_addresses(4001))
        async with announced(mdns_tag, 4002) as (_, bobs_id):
            assert (await next_hint(ann))[0] == bobs_id
            await wait_until(
                lambda: not ann.statistics().problem
            )  # A hint can arrive before the announcement is out.


async def test_no_session_without_an_interface(autojump_clock: trio.testing.MockClock, mdns_tag: str) -> None:
    mdns = Mdns(random_node_id(), mdns_tag, DiscoveryLimits())
    with trio.move_on_after(10 * DiscoveryLimits().retry_delay):
        await mdns.run(NO_LAN)
    assert "no network interface" in mdns.statistics().problem


async def test_node_responds_to_queries_only_while_it_announces_itself(mdns_tag: str) -> None:
    async with announced(mdns_tag, 4001) as (ann, anns_id):
        ann.set_effort(DiscoveryEffort(announces=False, listens=False))
        await wait_until(lambda: ann._session is None)
        async with announced(mdns_tag, 4002) as (bob, bobs_id):
            ann.set_effort(DiscoveryEffort(announces=False))
            assert (await next_hint(ann))[0] == bobs_id
            assert bob.statistics().hints == 0
            ann.set_effort(DiscoveryEffort())
            assert (await next_hint(bob))[0] == anns_id

"""Tests for discovery through DNS SRV records, including bad responses."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

import dns.flags
import dns.message
import dns.name
import dns.rcode
import dns.resolver
import dns.rrset
import pytest
import trio

from p2pmods.config import load_config
from p2pmods.mesh.discovery import dns_srv
from p2pmods.mesh.discovery.dns_srv import MAX_ADDRESSES, MAX_DOMAINS, MAX_TARGETS
from p2pmods.mesh.discovery.interfaces import InterfaceKind, select_addresses
from tests.mesh.samples import at, interface

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path

LAN = select_addresses([interface("eth0", InterfaceKind.WIRED, "10.0.0.1/24")], "", 4000)
LOOPBACK = select_addresses([interface("lo", InterfaceKind.LOOPBACK, "127.0.0.1/8")], "", 4000)
NAME = "_p2pmods._tcp.example.org."


@dataclass
class NameServer:
    """A fake DNS server that serves `records`. `corrupt` alters each response, or returns None to drop it."""

    records: list[str] = field(default_factory=list)
    kind: str = "SRV"
    rcode: int = dns.rcode.NOERROR
    corrupt: Callable[[bytes], bytes | None] = lambda data: data
    queries: list[str] = field(default_factory=list)
    port: int = 0
    search: tuple[str, ...] = ("example.org.",)
    hosts: dict[str, list[str]] = field(default_factory=dict)

    def resolver(self) -> dns.resolver.Resolver:
        resolver = dns.resolver.Resolver(configure=False)
        resolver.nameservers, resolver.port = ["127.0.0.1"], self.port
        resolver.search = [dns.name.from_text(domain) for domain in self.search]
        resolver.domain = dns.name.root
        return resolver

    async def serve(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        with trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM) as sock:
            await sock.bind(("127.0.0.1", 0))
            self.port = sock.getsockname()[1]
            task_status.started()
            while True:
                data, sender = await sock.recvfrom(4096)
                answer = self.corrupt(self.answer(dns.message.from_wire(data)))
                if answer is not None:
                    await sock.sendto(answer, sender)

    def answer(self, query: dns.message.Message) -> bytes:
        name = query.question[0].name
        self.queries.append(name.to_text())
        response = dns.message.make_response(query)
        response.set_rcode(dns.rcode.Rcode(self.rcode))
        if self.records:
            response.answer.append(dns.rrset.from_text_list(name, 60, "IN", self.kind, self.records))
        return response.to_wire()

    # The host name resolver interface

    async def getaddrinfo(self, host: bytes | str, *_: object, **__: object) -> list[Any]:
        await trio.lowlevel.checkpoint()
        text = host.decode() if isinstance(host, bytes) else host
        if text not in self.hosts:
            raise OSError(-2, "Name or service not known")
        return [(0, 0, 0, "", (ip, 0)) for ip in self.hosts[text]]

    async def getnameinfo(self, *_: object) -> tuple[str, str]:
        raise NotImplementedError


@asynccontextmanager
async def name_server(*records: str, **settings: Any) -> AsyncIterator[NameServer]:
    server = NameServer(list(records), **settings)
    trio.socket.set_custom_hostname_resolver(server)  # type: ignore[arg-type]
    async with trio.open_nursery() as nursery:
        await nursery.start(server.serve)
        yield server
        nursery.cancel_scope.cancel()


named_nodes = partial(dns_srv.lookup_srv_peers, lifetime=0.5)
HOSTS = {"seed.example.org": ["10.0.0.9"], "other.example.org": ["10.0.0.8", "fd00::8"]}


async def test_srv_record_gives_addresses_to_dial() -> None:
    async with name_server("0 0 4001 seed.example.org.", hosts=HOSTS) as server:
        assert await named_nodes(LAN, server.resolver) == (at("10.0.0.9:4001"),)
        assert server.queries == [NAME]


async def test_targets_are_ordered_by_priority_and_weight() -> None:
    records = ("9 0 1 seed.example.org.", "0 1 2 other.example.org.", "0 5 3 seed.example.org.")
    async with name_server(*records, hosts=HOSTS) as server:
        found = await named_nodes(LAN, server.resolver)
        assert [address.port for address in found] == [3, 2, 2, 1]


@pytest.mark.parametrize(
    "host", ["127.0.0.1", "::1", "0.0.0.0", "::", "224.0.0.1", "169.254.1.1", "fe80::1", "240.0.0.1"]
)
async def test_loopback_and_invalid_targets_are_dropped(host: str) -> None:
    async with name_server("0 0 4001 seed.example.org.", hosts={"seed.example.org": [host]}) as server:
        assert await named_nodes(LAN, server.resolver) == ()


async def test_loopback_only_node_accepts_loopback_targets() -> None:
    async with name_server("0 0 4001 seed.example.org.", hosts={"seed.example.org": ["127.0.0.1"]}) as server:
        assert await named_nodes(LOOPBACK, server.resolver) == (at("127.0.0.1:4001"),)


@pytest.mark.parametrize("record", ["0 0 0 seed.example.org.", "0 0 4001 .", "0 0 4001 nobody.example.org."])
async def test_records_without_target_are_ignored(record: str) -> None:
    async with name_server(record, hosts=HOSTS) as server:
        assert await named_nodes(LAN, server.resolver) == ()


async def test_targets_and_their_addresses_are_limited() -> None:
    records = [f"{number} 0 {number + 1} seed.example.org." for number in range(60)]
    many = {"seed.example.org": [f"10.0.1.{number}" for number in range(16)]}
    async with name_server(*records, hosts=many) as server:
        found = await named_nodes(LAN, server.resolver)
        assert {address.port for address in found} == set(range(1, MAX_TARGETS + 1))
        assert len(found) == MAX_TARGETS * MAX_ADDRESSES


async def test_only_the_first_search_domains_are_queried() -> None:
    domains = (".", *(f"d{number}.example.org." for number in range(6)))
    async with name_server(rcode=dns.rcode.NXDOMAIN, search=domains) as server:
        assert await named_nodes(LAN, server.resolver) == ()
        assert server.queries == [f"_p2pmods._tcp.d{number}.example.org." for number in range(MAX_DOMAINS)]


async def test_without_search_domain_there_is_no_query() -> None:
    async with name_server("0 0 4001 seed.example.org.", search=()) as server:
        assert await named_nodes(LAN, server.resolver) == ()
        assert server.queries == []


def without_resolver() -> dns.resolver.Resolver:
    raise dns.resolver.NoResolverConfiguration


async def test_without_name_server_there_is_no_query() -> None:
    assert await named_nodes(LAN, without_resolver) == ()


def with_flags(data: bytes, flags: int) -> bytes:
    return data[:2] + (int.from_bytes(data[2:4], "big") | flags).to_bytes(2, "big") + data[4:]


def with_pointer_loop(data: bytes) -> bytes:
    """Replace the answer's name with a compression pointer to itself."""
    at = len(data.partition(b"\x07example\x03org\x00")[0]) + len(b"\x07example\x03org\x00") + 4
    return data[:at] + (0xC000 | at).to_bytes(2, "big") + data[at + 2 :]


@pytest.mark.parametrize(
    "corrupt",
    [
        lambda _: None,
        lambda _: b"",
        lambda _: b"\x00" * 512,
        lambda data: data[:20],
        lambda data: data[:-1],
        lambda data: data + b"\x00" * 40,
        lambda data: bytes([data[0] ^ 1]) + data[1:],  # the ID of another query
        lambda data: data.replace(b"\x07example", b"\x07elsewhe"),
        lambda data: with_flags(data, dns.flags.TC),  # asks for a retry over TCP, where nothing is listening
        lambda data: data[:4] + b"\xff" * 8 + data[12:],
        with_pointer_loop,
    ],
    ids=["silence", "nothing", "zeros", "cut", "cut at the end", "longer", "id", "question", "tc", "counts", "loop"],
)
async def test_malformed_dns_responses_are_ignored(corrupt: Callable[[bytes], bytes | None]) -> None:
    async with name_server("0 0 4001 seed.example.org.", hosts=HOSTS, corrupt=corrupt) as server:
        with trio.fail_after(10):
            assert await named_nodes(LAN, server.resolver) == ()


@pytest.mark.parametrize("rcode", [dns.rcode.NXDOMAIN, dns.rcode.SERVFAIL, dns.rcode.REFUSED])
async def test_dns_refusal_is_ignored(rcode: int) -> None:
    async with name_server(rcode=rcode) as server:
        assert await named_nodes(LAN, server.resolver) == ()


async def test_other_record_types_are_ignored() -> None:
    async with name_server("10.0.0.9", kind="A") as server:
        assert await named_nodes(LAN, server.resolver) == ()


# When DNS discovery is enabled


def settings(tmp_path: Path, environ: dict[str, str], **flags: object) -> Any:
    values = {"data": str(tmp_path), "upstream": "off", "sumdb": "off", "private": "", **flags}
    return load_config({**values, "module_cache": "off", "gopath": str(tmp_path)}, environ, lambda: None)


@pytest.mark.parametrize(
    ("environ", "flags", "expected"),
    [
        ({}, {}, True),
        ({}, {"mdns": False}, False),
        ({"CI": "true"}, {}, False),
        ({"CI": "true"}, {"mdns": True}, True),
    ],
)
async def test_ci_changes_only_the_default(
    tmp_path: Path, environ: dict[str, str], flags: dict[str, object], *, expected: bool
) -> None:
    assert settings(tmp_path, environ, **flags).mdns is expected

"""Name servers that misbehave: those of captive portals, and those that ignore AAAA queries."""

from __future__ import annotations

import math
import socket
import ssl
from contextlib import closing
from typing import TYPE_CHECKING, Any

import pytest
import trio
import trustme

from p2pmods.base.problems import LOG_IN_ADVICE, Code
from p2pmods.sources.upstream.errors import Unreachable
from p2pmods.sources.upstream.limits import ResourceKind
from p2pmods.sources.upstream.net import dial
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.net.dial import NameResolver
from p2pmods.sources.upstream.proxy.client import ProxyClient
from simulations.fake_upstream import FakeUpstream
from tests.privacy import allow_all
from tests.resolvers import FakeResolver
from tests.sources.upstream.world import QUICK

if TYPE_CHECKING:
    from pathlib import Path

HOST = "proxy.example.com"
PUBLIC, OTHER_PUBLIC = "192.88.99.1", "192.88.99.2"  # They are never dialed.


class NameServer(FakeResolver):
    """Answers a query that includes IPv6 after `aaaa_delay` seconds, and records the family of each query."""

    def __init__(self, *addresses: str, aaaa_delay: float = 0.0) -> None:
        super().__init__(*addresses)
        self.aaaa_delay = aaaa_delay
        self.queries: list[int] = []
        trio.socket.set_custom_hostname_resolver(self)

    async def getaddrinfo(self, _host: Any, _port: Any, family: int = 0, *_: Any, **__: Any) -> Any:
        self.queries.append(family)
        if family != socket.AF_INET:
            await trio.sleep(self.aaaa_delay)
            return await super().getaddrinfo()
        if found := [entry for entry in await super().getaddrinfo() if ":" not in entry[4][0]]:
            return found
        raise socket.gaierror(socket.EAI_NONAME, "unknown")


async def test_ignored_aaaa_queries_delay_only_the_first_name(autojump_clock: trio.testing.MockClock) -> None:
    server, names = NameServer("127.0.0.1", aaaa_delay=math.inf), NameResolver()
    with trio.fail_after(2.5):
        assert await names.resolve(HOST) == ("127.0.0.1",)
    with trio.fail_after(0.5):
        assert await names.resolve("sum.example.com") == ("127.0.0.1",)
    server.aaaa_delay = 0.1
    await names.resolve("first.example.com")
    server.aaaa_delay = 1.0
    server.queries.clear()
    await names.resolve("second.example.com")
    assert server.queries == [socket.AF_UNSPEC], "a name server that works again gets no further query"


async def test_slow_answer_for_a_host_with_only_ipv6_is_awaited(autojump_clock: trio.testing.MockClock) -> None:
    NameServer("::1", aaaa_delay=5)
    assert await NameResolver().resolve(HOST) == ("::1",)


async def test_slow_answer_is_awaited_on_a_machine_with_only_ipv6(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    monkeypatch.setattr(dial, "_has_route", lambda _address: False)
    NameServer("::1", "127.0.0.1", aaaa_delay=5)
    assert await NameResolver().resolve(HOST) == ("::1", "127.0.0.1")


async def test_failed_address_is_forgotten_for_every_name_that_has_it() -> None:
    server, names = NameServer("10.0.0.1"), NameResolver()
    await names.resolve(HOST)
    await names.resolve("sum.example.com")
    server.addresses = (PUBLIC,)
    await names.resolve("other.example.com")
    server.addresses = (OTHER_PUBLIC,)
    names.forget(HOST)
    assert await names.resolve("sum.example.com") == (OTHER_PUBLIC,)
    assert await names.resolve("other.example.com") == (PUBLIC,)


async def test_failure_does_not_let_a_host_turn_internal_early(autojump_clock: trio.testing.MockClock) -> None:
    server, names = NameServer(PUBLIC), NameResolver()
    await names.resolve(HOST)
    server.addresses = ("10.0.0.1",)
    names.forget(HOST)
    assert await names.resolve(HOST) == (PUBLIC,)
    await trio.sleep(31)
    assert await names.resolve(HOST) == ("10.0.0.1",)


async def test_dial_of_a_silent_portal_moves_to_the_new_address(monkeypatch: pytest.MonkeyPatch) -> None:
    real = trio.open_tcp_stream

    async def open_tcp_stream(host: str, port: int) -> trio.SocketStream:
        await trio.sleep(0 if host == "127.0.0.1" else math.inf)
        return await real(host, port)

    monkeypatch.setattr(trio, "open_tcp_stream", open_tcp_stream)
    monkeypatch.setattr(dial, "_REPEAT_INTERVAL", 0.01)
    server, names = NameServer("10.0.0.1"), NameResolver()
    portal = await names.resolve(HOST)
    server.addresses = ("127.0.0.1",)
    with socket.create_server(("127.0.0.1", 0)) as listener, trio.fail_after(10):
        async with await names.connect(HOST, portal, listener.getsockname()[1]) as stream:
            assert stream.socket.getpeername() == listener.getsockname()


@pytest.mark.parametrize(
    ("name", "is_trusted", "code"),
    [
        ("portal.example.com", False, Code.CERTIFICATE_OTHER_HOST),
        ("portal.example.com", True, Code.CERTIFICATE_OTHER_HOST),
        (HOST, False, Code.CERTIFICATE_UNTRUSTED),
        ("*.example.com", False, Code.CERTIFICATE_UNTRUSTED),
    ],
)
async def test_portal_is_told_from_tls_inspection_and_its_address_is_not_reused(
    tmp_path: Path, name: str, is_trusted: bool, code: Code
) -> None:
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(name).configure_cert(context)
    (authority if is_trusted else trustme.CA()).cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    environ = {"SSL_CERT_FILE": str(tmp_path / "ca.pem"), "SSL_CERT_DIR": str(tmp_path)}
    server, upstream = NameServer("127.0.0.1"), FakeUpstream(tls=context)
    client = ProxyClient(HostReachability(), clearance=allow_all, limits=QUICK, environ=environ, netrc={})
    async with upstream.running():
        with closing(client), pytest.raises(Unreachable) as caught:
            await client.get(f"https://{HOST}:{upstream.port}", "x/@v/v1.0.0.mod", ResourceKind.MOD)
    assert [host.failure_code for host in client.statistics()] == [code]
    assert (caught.value.advice == LOG_IN_ADVICE) == (code == Code.CERTIFICATE_OTHER_HOST)
    assert len(server.queries) == upstream.connections > 1

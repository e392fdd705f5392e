"""What is asked of an upstream for other nodes: as anybody could ask it, or not at all."""

from __future__ import annotations

import socket
import ssl
from typing import TYPE_CHECKING, Any

import pytest
import trio
import trio.testing
import trustme

from p2pmods.errors import Refused, SourceError, Unavailable
from p2pmods.testing import upstream_faults as faults
from p2pmods.testing.sumdb import ForkableLog
from p2pmods.testing.upstream import FakeUpstream
from p2pmods.upstream.limits import Want
from p2pmods.upstream.net.reachability import OfflineState
from p2pmods.upstream.proxy.client import ProxyClient
from p2pmods.upstream.proxy.goauth import parse_netrc
from p2pmods.upstream.proxy.pool import Connections
from p2pmods.upstream.proxy.url import parse_origin
from p2pmods.upstream.sink import BytesSink
from tests.upstream.world import MOD, QUICK, delivered, upstream

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from p2pmods.upstream.goproxy_list import Upstream
    from p2pmods.upstream.proxy.url import Origin

LOG = ForkableLog("sum.example.org")
LOG.grow(3)


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture
def environ(authority: trustme.CA, tmp_path: Path) -> dict[str, str]:
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    return {"SSL_CERT_FILE": str(tmp_path / "ca.pem"), "SSL_CERT_DIR": str(tmp_path)}


@pytest.fixture
async def secure(authority: trustme.CA) -> AsyncIterator[FakeUpstream]:
    """A proxy over https, which credentials go to, with the checksum database behind it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    server = FakeUpstream(tls=context, sumdb=LOG.answer)
    server.files[f"/{MOD.url_path}"] = b"module example.com/Widget\n"
    async with server.running():
        yield server


def client_with(environ: dict[str, str], netrc: str = "", **settings: Any) -> ProxyClient:
    return ProxyClient(OfflineState(), limits=QUICK, environ=environ, netrc=parse_netrc(netrc), **settings)


async def ask_all(walk: Upstream, *, anonymous: bool) -> None:
    """A file, and what proves it."""
    await walk.fetch_file(MOD, BytesSink(), delivered, anonymous=anonymous)
    await walk.fetch_sumdb(LOG.name, "latest", anonymous=anonymous)


async def is_refused_for_others(walk: Upstream) -> bool:
    with pytest.raises(Refused):
        await walk.fetch_file(MOD, BytesSink(), delivered, anonymous=True)
    for endpoint in ("latest", "lookup/example.com/!widget@v1.2.3", "tile/8/0/000.p/3"):
        with pytest.raises(Refused):
            await walk.fetch_sumdb(LOG.name, endpoint, anonymous=True)
    return True


async def test_where_nothing_is_known_of_the_user_others_are_served(
    secure: FakeUpstream, environ: dict[str, str]
) -> None:
    client = client_with(environ, "machine elsewhere.example login me password pw\ndefault login me password pw\n")
    await ask_all(upstream(secure.url, client), anonymous=True)
    assert len(secure.log) == 3
    assert not any("authorization" in asked.headers for asked in secure.log)
    client.close()


@pytest.mark.parametrize("place", ["{host}", "{host}/", "{host}/example.com", "{host}/example.com/!widget/@v"])
async def test_a_proxy_with_an_entry_in_netrc_is_the_users_alone(
    secure: FakeUpstream, environ: dict[str, str], place: str
) -> None:
    """Also when the entry is for a part of it: of whose modules there are none for others to ask."""
    machine = place.format(host=f"127.0.0.1:{secure.port}")
    client = client_with(environ, f"machine {machine} login me password pw\n")
    walk = upstream(secure.url, client)
    assert await is_refused_for_others(walk)
    assert secure.log == []
    await ask_all(walk, anonymous=False)
    assert "authorization" in secure.log[0].headers
    client.close()


async def test_a_proxy_with_a_password_in_its_url_is_the_users_alone(
    secure: FakeUpstream, environ: dict[str, str]
) -> None:
    client = client_with(environ)
    walk = upstream(secure.url.replace("://", "://me:pw@"), client)
    assert await is_refused_for_others(walk)
    assert secure.log == []
    await ask_all(walk, anonymous=False)
    assert all("authorization" in asked.headers for asked in secure.log)
    client.close()


async def test_so_is_a_database_with_one(secure: FakeUpstream, environ: dict[str, str]) -> None:
    client = client_with(environ)
    url = f"{secure.url.replace('://', '://me:pw@')}/sumdb/{LOG.name}"
    walk = upstream("off", client)
    with pytest.raises(Refused):
        await walk.fetch_sumdb(LOG.name, "latest", url=url, anonymous=True)
    assert secure.log == []
    assert await walk.fetch_sumdb(LOG.name, "latest", url=url) == LOG.head()
    client.close()


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_what_a_web_proxy_wants_a_password_for_is_the_users_alone(fake: FakeUpstream, scheme: str) -> None:
    """No name of this test is looked up: whatever leaves goes to the web proxy, which is `fake`."""
    via = fake.url.replace("://", "://me:pw@")
    client = client_with({f"{scheme.upper()}_PROXY": via})
    assert await is_refused_for_others(upstream(f"{scheme}://mirror.invalid", client))
    assert fake.log == []
    with pytest.raises(SourceError):
        await client.get(f"{scheme}://mirror.invalid", MOD.url_path, Want.MOD)
    assert "proxy-authorization" in fake.log[0].headers
    client.close()


async def test_a_redirect_to_where_a_web_proxy_wants_a_password_is_not_followed(fake: FakeUpstream) -> None:
    web_proxy = FakeUpstream()
    async with web_proxy.running():
        client = client_with({"HTTPS_PROXY": web_proxy.url.replace("://", "://me:pw@")})
        fake.fault("/", faults.redirect(f"https://mirror.invalid/{MOD.url_path}"))
        with pytest.raises(Refused, match="on behalf of peers"):
            await upstream(fake.url, client).fetch_file(MOD, BytesSink(), delivered, anonymous=True)
        assert web_proxy.connections == 0
        client.close()


async def test_no_credential_goes_to_where_a_redirect_leads(
    fake: FakeUpstream, secure: FakeUpstream, environ: dict[str, str]
) -> None:
    fake.fault("/", faults.redirect(f"{secure.url}/{MOD.url_path}"))
    client = client_with(environ, f"machine 127.0.0.1:{secure.port} login me password pw\n")
    await upstream(fake.url, client).fetch_file(MOD, BytesSink(), delivered, anonymous=True)
    assert [asked.headers.get("authorization") for asked in secure.log] == [None]
    client.close()


async def test_a_directory_is_the_users_alone(client: ProxyClient, tmp_path: Path) -> None:
    file = tmp_path / MOD.url_path
    file.parent.mkdir(parents=True)
    file.write_bytes(b"module example.com/Widget\n")
    (tmp_path / "sumdb" / LOG.name).mkdir(parents=True)
    for name in ("supported", "latest"):
        (tmp_path / "sumdb" / LOG.name / name).write_bytes(b"")
    walk = upstream(tmp_path.as_uri(), client)
    assert await is_refused_for_others(walk)
    await ask_all(walk, anonymous=False)


async def test_version_control_is_the_users_alone(client: ProxyClient) -> None:
    class Vcs:
        async def fetch_file(self, *_: object) -> None:
            raise AssertionError("asked for another node")

    vcs: Any = Vcs()
    for walk in (upstream("direct", client, vcs=vcs), upstream("off", client, no_proxy="example.com", vcs=vcs)):
        with pytest.raises(Refused, match="on behalf of peers"):
            await walk.fetch_file(MOD, BytesSink(), delivered, anonymous=True)


async def test_for_others_a_list_goes_on_past_what_is_the_users_alone_only_where_it_would_anyway(
    fake: FakeUpstream, secure: FakeUpstream, environ: dict[str, str]
) -> None:
    private = secure.url.replace("://", "://me:pw@")
    client = client_with(environ)
    with pytest.raises(Refused):
        await upstream(f"{private},{fake.url}", client).fetch_file(MOD, BytesSink(), delivered, anonymous=True)
    assert fake.log == []
    source = await upstream(f"{private}|{fake.url}", client).fetch_file(MOD, BytesSink(), delivered, anonymous=True)
    assert source.id == fake.url
    assert secure.log == []
    client.close()


# Strangers: whoever is in the public swarm.


async def test_strangers_do_not_get_to_ask_hosts_inside_this_network(fake: FakeUpstream) -> None:
    client = client_with({}, strangers=True)
    walk = upstream(fake.url, client)
    assert await is_refused_for_others(walk)
    assert fake.connections == 0
    await walk.fetch_file(MOD, BytesSink(), delivered)  # the user does
    client.close()


async def test_nor_by_a_redirect(fake: FakeUpstream, monkeypatch: pytest.MonkeyPatch) -> None:
    inside = FakeUpstream()

    async def is_inside(_connections: Connections, origin: Origin) -> bool:
        await trio.lowlevel.checkpoint()
        return origin.port == inside.port

    monkeypatch.setattr(Connections, "is_inside", is_inside)
    async with inside.running():
        fake.fault("/", faults.redirect(f"{inside.url}/{MOD.url_path}"))
        client = client_with({}, strangers=True)
        with pytest.raises(Refused, match=r"internal (host|address)"):
            await upstream(fake.url, client).fetch_file(MOD, BytesSink(), delivered, anonymous=True)
        assert inside.connections == 0
        client.close()


class Resolver(trio.abc.HostnameResolver):
    """Knows one name, and asks nobody."""

    def __init__(self, *addresses: str) -> None:
        self.addresses = addresses

    async def getaddrinfo(self, host: Any, port: Any, *_: Any, **__: Any) -> Any:
        await trio.lowlevel.checkpoint()
        if not self.addresses:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, 0)) for address in self.addresses]

    async def getnameinfo(self, *_: Any) -> Any:
        raise NotImplementedError


@pytest.mark.parametrize(
    ("host", "addresses", "inside"),
    [
        ("proxy.example", ["142.250.1.141"], False),
        ("proxy.example", ["2607:f8b0::8d"], False),
        ("athens.corp.example", ["10.1.2.3"], True),
        ("athens.corp.example", ["142.250.1.141", "192.168.1.2"], True),  # one of them is enough
        ("athens", ["172.16.0.9"], True),
        ("athens.corp.example", ["100.64.0.1"], True),
        ("athens.corp.example", ["fd00::1"], True),
        ("athens.corp.example", ["::ffff:10.0.0.1"], True),
        ("athens.internal", ["142.250.1.141"], True),
    ],
)
async def test_what_is_inside(host: str, addresses: list[str], inside: bool) -> None:
    trio.socket.set_custom_hostname_resolver(Resolver(*addresses))
    assert await Connections({}, QUICK.idle).is_inside(parse_origin(f"https://{host}", "", {})) is inside


async def test_a_name_that_only_a_web_proxy_knows_may_be_inside(fake: FakeUpstream) -> None:
    trio.socket.set_custom_hostname_resolver(Resolver())
    client = client_with({"HTTP_PROXY": fake.url}, strangers=True)
    assert await is_refused_for_others(upstream("http://mirror.invalid", client))
    assert fake.log == []
    client.close()


# The user's own builds go on as before.


async def test_a_question_that_takes_too_long_puts_no_upstream_out_of_reach(
    fake: FakeUpstream, client: ProxyClient
) -> None:
    fake.fault("/", faults.hang(), times=1)
    walk = upstream(fake.url, client)
    with pytest.raises(Unavailable, match="timed out"):
        await walk.fetch_file(MOD, BytesSink(), delivered, anonymous=True)
    assert walk.statistics().state == "online"
    await walk.fetch_file(MOD, BytesSink(), delivered)


async def test_who_asks_for_others_is_never_the_one_that_looks_whether_an_upstream_is_back(
    fake: FakeUpstream, offline: OfflineState, client: ProxyClient, autojump_clock: trio.testing.MockClock
) -> None:
    now = trio.current_time()
    offline.failed(f"127.0.0.1:{fake.port}", started=now, now=now)
    await trio.sleep(5)  # the user's next request may try
    with pytest.raises(Unavailable, match="unreachable"):
        await upstream(fake.url, client).fetch_file(MOD, BytesSink(), delivered, anonymous=True)
    assert offline.wait(f"127.0.0.1:{fake.port}", now=trio.current_time()) == 0.0
    assert fake.log == []


async def test_however_much_others_ask_for_there_are_places_left(fake: FakeUpstream, client: ProxyClient) -> None:
    walk = upstream(fake.url, client)
    fake.fault("/others/", faults.hang())

    async def ask(number: int) -> None:
        with pytest.raises(Unavailable):
            await walk.fetch_sumdb("x", f"others/{number}", url=fake.url, anonymous=True)

    async with trio.open_nursery() as nursery:
        for number in range(QUICK.small * 2):
            nursery.start_soon(ask, number)
        await trio.testing.wait_all_tasks_blocked(0.02)
        assert sum("/others/" in path for path in fake.requests) == QUICK.for_peers < QUICK.small
        with trio.fail_after(0.2):
            await walk.fetch_file(MOD, BytesSink(), delivered)

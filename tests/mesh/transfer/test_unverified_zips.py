"""While a node downloads a zip, peers learn only what is public anyway."""

from __future__ import annotations

import copy
import io
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.concurrency.foreground import Foreground
from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.config.privacy.route import Route
from p2pmods.go.gomod.goproxy import parse_goproxy
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.directory.zip_claim import FETCHER
from p2pmods.mesh.limits import MeshLimits
from p2pmods.mesh.transfer import streaming_gate
from p2pmods.protocol.directory import claimant
from p2pmods.protocol.directory.messages import DONE, FAILED, ActiveDownload, Claim, Lookup, Release, Renew, Wait
from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
from p2pmods.protocol.transfer.messages import PIECE_SIZE, ZIP, Follow, GetFile, GetPieces, ZipName
from p2pmods.proxy.ingest.ingester import Ingester
from p2pmods.sources.upstream import file_url
from p2pmods.sources.upstream.file_url import file_path
from p2pmods.sources.upstream.limits import UpstreamLimits
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.store.trust import evidence
from simulations import upstream_faults as faults
from simulations.modzips import make_module_zip
from tests.go_commands import go, on_linux, project
from tests.mesh.downloads import fetch_all
from tests.mesh.hostile_peer import TOKEN, open_eve, replying, versions_at
from tests.mesh.linked_nodes import start_nodes
from tests.mesh.transfer.fake_piece_server import FakePieceServer
from tests.polling import wait_until
from tests.privacy import FixedPrivacy
from tests.world import noise, quick_zip, zip_h1

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from p2pmods.mesh.links.incoming_request import PeerRequest
    from simulations.upstream_exchange import UpstreamExchange
    from tests.mesh.hostile_pair import HostilePair
    from tests.world import Cluster, World

pytestmark = pytest.mark.slow

SMALL, LARGE = 300_000, 2 << 20  # approximate zip sizes in bytes: one is streamed whole, the other in pieces


@dataclass
class Halfway:
    """A source that pauses in the middle of a zip until `resume` is set."""

    reached: trio.Event = field(default_factory=trio.Event)
    resume: trio.Event = field(default_factory=trio.Event)

    async def __call__(self, exchange: UpstreamExchange) -> None:
        """Send the response in two halves. This makes the object usable as an upstream fault."""
        await exchange.send_head(exchange.response)
        await self.send(exchange.response.body, exchange.stream.send_all)

    async def send(self, data: bytes, send: Callable[[bytes], Any]) -> None:
        await send(data[: len(data) // 2])
        self.reached.set()
        await self.resume.wait()
        await send(data[len(data) // 2 :])


@dataclass
class Spy:
    """Eve, who tries every way to get the zip that Ann is downloading and records what she learns."""

    pair: HostilePair
    module: ModuleVersion
    whole: bytes = b""
    news: bytes = b""
    pieces: bytes = b""
    name: ZipName | None = None
    ends: list[str] = field(default_factory=list)  # how each finished attempt ended

    async def run(self) -> None:
        token = (await self._growing()).token
        name = self.name = ZipName(self.module.path, self.module.version, None, token)
        requests = [
            GetFile(self.module.path, self.module.version, ZIP, 0, None, token, in_pieces)
            for in_pieces in (False, True)
        ]
        async with trio.open_nursery() as nursery:
            for wanted in requests:
                nursery.start_soon(self._attempt, "whole", wanted)
            nursery.start_soon(self._attempt, "news", Follow(name, 0, self.pair.eve.record))
            while len(self.ends) < len(requests):
                await self._attempt("pieces", GetPieces(name, 0, 1))
                self.ends.pop()
                await trio.sleep(0.05)
            nursery.cancel_scope.cancel()  # The announcements of a complete file never end.

    async def _growing(self) -> ActiveDownload:
        async def lookup() -> ActiveDownload | None:
            found = (await self.pair.eve.ask(self.pair.ann, Lookup((str(self.module),)))).message
            return found.locations[0].download

        growing: ActiveDownload = await wait_until(lookup, timeout=40)
        return growing

    async def _attempt(self, what: str, wanted: object) -> None:
        data, end = b"", "complete"
        try:
            async for piece in await self.pair.eve.ask(self.pair.ann, wanted):
                data += piece
                setattr(self, what, max(getattr(self, what), data, key=len))
        except PeerError as error:
            end = error.reason
        self.ends.append(end)

    async def wait_for_bytes(self, size: int) -> None:
        """Wait until Eve has `size` bytes of the stream, an announcement and a piece."""
        await wait_until(lambda: len(self.whole) >= size and self.news and self.pieces, timeout=40)

    async def reported_sizes(self) -> set[int]:
        """Wait for the next lease renewal, and return the byte counts that renewals have reported to the homes."""
        before = self.pair.eve.count(Renew)
        await wait_until(lambda: self.pair.eve.count(Renew) != before, timeout=40)
        return {message.received for message in self.pair.eve.received if isinstance(message, Renew)}

    async def check_nothing_leaked(self) -> None:
        assert await self.reported_sizes() == {0}
        assert (self.whole, self.news, self.pieces, self.ends) == (b"", b"", b"", [])

    async def released(self) -> Release:
        """Wait for the release of the lease that is sent to the homes, and return it."""
        messages = self.pair.eve.received
        release: Release = await wait_until(
            lambda: next((message for message in messages if isinstance(message, Release)), None), timeout=40
        )
        return release


@asynccontextmanager
async def fetching(spy: Spy, halfway: Halfway, status: int = 200) -> AsyncIterator[Spy]:
    """Run the block while Ann has half of the zip and Eve tries to read it. Then let the download finish."""
    responses = []

    async def fetch() -> None:
        responses.append(await spy.pair.ann.file(spy.module, "zip"))

    with trio.fail_after(40):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fetch)
            nursery.start_soon(spy.run)
            await halfway.reached.wait()
            yield spy
            halfway.resume.set()
    assert responses[0].status_code == status
    assert status != 200 or responses[0].content == spy.pair.world.zips[spy.module]


def publish(pair: HostilePair, size: int = SMALL, *, recorded: bool = True) -> ModuleVersion:
    """Publish a version whose first home is Ann, so that she grants herself the lease."""
    module = versions_at(pair.ann.node.node_id, pair.eve.node_id)()
    return pair.world.publish(module, text=noise(2 * size), recorded=recorded)


def stop_halfway(pair: HostilePair) -> Halfway:
    halfway = Halfway()
    pair.world.upstream.fault(".zip", halfway, times=1)
    return halfway


@pytest.mark.parametrize("size", [SMALL, LARGE])
async def test_public_zip_is_shared_while_it_arrives(pair: HostilePair, size: int) -> None:
    module = publish(pair, size)
    data = pair.world.zips[module]
    async with fetching(Spy(pair, module), stop_halfway(pair)) as spy:
        await spy.wait_for_bytes(len(data) // 2)
        assert max(await spy.reported_sizes()) == len(data) // 2
        assert data.startswith(spy.whole)
        assert spy.pieces == data[:PIECE_SIZE]
    assert spy.whole == data


@pytest.mark.go
@on_linux
@pytest.mark.parametrize("is_tampered", [False, True])
async def test_zip_whose_check_was_postponed_is_shared_only_after_that_check(
    pair: HostilePair, monkeypatch: pytest.MonkeyPatch, *, is_tampered: bool
) -> None:
    may_check, check_zip = trio.Event(), Ingester.check_zip

    async def check_later(*arguments: Any) -> Any:
        await may_check.wait()
        return await check_zip(*arguments)

    monkeypatch.setattr(Ingester, "check_zip", check_later)
    monkeypatch.setattr(Foreground, "burst_delay", lambda _: 0.02)
    world, module = pair.world, publish(pair)
    if is_tampered:
        world.upstream.fault(".zip", faults.body(quick_zip(module, {"other.go": b"package other\n"})), times=1)
    await go(pair.ann, project(world, [module]), "list -deps .", check=not is_tampered)
    spy = Spy(pair, module)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(spy.run)
        await wait_until(lambda: world.request_count(f"lookup/{module}"))
        try:
            await spy.check_nothing_leaked()
        finally:
            may_check.set()
    assert spy.whole == (b"" if is_tampered else world.zips[module])


# Sources that not every peer could use: peers learn nothing until the zip is complete


@dataclass
class SourceContext:
    """The context for setting up a source. `intranet` is the URL of the same upstream at a private address."""

    pair: HostilePair
    module: ModuleVersion
    intranet: str
    directory: Path
    monkeypatch: pytest.MonkeyPatch

    @property
    def data(self) -> bytes:
        return self.pair.world.zips[self.module]

    def use(self, goproxy: str) -> None:
        """Set Ann's upstreams. Checksum records still come from the world's upstream."""
        self.route(Route(parse_goproxy(goproxy), uses_proxies=True))

    def route(self, route: Route) -> None:
        """Make Ann download files by `route`, while checksum records still come from the world's upstream."""
        upstream = self.pair.ann.node.upstream
        self.monkeypatch.setattr(upstream, "fetch_sumdb", copy.copy(upstream).fetch_sumdb)
        self.monkeypatch.setattr(upstream, "_privacy", FixedPrivacy())
        self.monkeypatch.setattr(upstream._privacy, "_steps", route.upstream)
        self.monkeypatch.setattr(upstream._privacy, "route", lambda _path: route)


@pytest.fixture
async def intranet(pair: HostilePair) -> AsyncIterator[str]:
    try:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.2")
    except OSError:
        pytest.skip("this system has one loopback address")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, pair.world.upstream._serve_connection, listeners)
        yield f"http://127.0.0.2:{listeners[0].socket.getsockname()[1]}"
        nursery.cancel_scope.cancel()


def internal_server(context: SourceContext) -> Halfway:
    context.use(context.intranet)
    return stop_halfway(context.pair)


def credentials(context: SourceContext) -> Halfway:
    context.monkeypatch.setattr(ProxyClient, "is_anonymous", lambda *_: False)
    return stop_halfway(context.pair)


def redirect_to_internal(context: SourceContext) -> Halfway:
    url = f"{context.intranet}/{FileKey(context.module, FileKind.ZIP).url_path}"
    context.pair.world.upstream.fault(".zip", faults.redirect(url), times=1)
    return stop_halfway(context.pair)


def internal_second_upstream(context: SourceContext) -> Halfway:
    """Use an internal upstream after the first one has failed."""
    context.use(f"{context.pair.world.upstream.url},{context.intranet}")
    context.pair.world.upstream.fault(".zip", faults.status(404), times=1)
    return stop_halfway(context.pair)


def version_control(context: SourceContext) -> Halfway:
    halfway = Halfway()

    class Repository:
        async def fetch_file(self, _key: FileKey, sink: Any) -> evidence.Source:
            async def write(data: bytes) -> None:
                sink.write(data)

            await halfway.send(context.data, write)
            return evidence.Source(evidence.SourceKind.VCS, "version control", 0)

        def statistics(self) -> None:
            return None

    upstream = context.pair.ann.node.upstream
    context.monkeypatch.setattr(upstream, "_vcs", Repository())
    context.route(Route(upstream.steps, uses_proxies=False))
    return halfway


def directory(context: SourceContext) -> Halfway:
    """Use a `file://` proxy that is read in two parts."""
    halfway, token = Halfway(), trio.lowlevel.current_trio_token()
    path = context.directory / FileKey(context.module, FileKind.ZIP).url_path
    path.parent.mkdir(parents=True)
    path.write_bytes(context.data)
    context.use(f"{context.directory.as_uri()},{context.pair.world.upstream.url}")

    async def wait() -> None:
        halfway.reached.set()
        await halfway.resume.wait()

    class Slow(io.BytesIO):
        def read(self, _size: int | None = None) -> bytes:
            if self.tell():
                trio.from_thread.run(wait, trio_token=token)
            return super().read(len(context.data) // 2 + 1)

    context.monkeypatch.setattr(file_url, "_open", lambda url, name, _: Slow(Path(file_path(url, name)).read_bytes()))
    return halfway


@pytest.mark.parametrize("size", [SMALL, LARGE])
@pytest.mark.parametrize(
    "source",
    [internal_server, credentials, redirect_to_internal, internal_second_upstream, version_control, directory],
)
async def test_non_public_zip_is_shared_once_verified(
    pair: HostilePair, intranet: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: Any, size: int
) -> None:
    module = publish(pair, size)
    async with fetching(
        Spy(pair, module), source(SourceContext(pair, module, intranet, tmp_path / "proxy", monkeypatch))
    ) as spy:
        await spy.check_nothing_leaked()
    assert spy.whole == pair.world.zips[module]
    release = await spy.released()
    assert release.reason == DONE
    assert release.holding is not None


@pytest.mark.parametrize("is_public", [False, True])
async def test_teammates_stream_a_zip_from_an_internal_server(
    pair: HostilePair, intranet: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_public: bool
) -> None:
    monkeypatch.setattr(streaming_gate, "is_machine_local_address", lambda _server: False)
    pair.mesh.policy.is_public = is_public
    module = publish(pair)
    context = SourceContext(pair, module, intranet, tmp_path, monkeypatch)
    async with fetching(Spy(pair, module), internal_server(context)) as spy:
        if is_public:
            await spy.check_nothing_leaked()
        else:
            await spy.wait_for_bytes(len(context.data) // 2)
    assert spy.whole == context.data


async def test_restart_from_a_local_source_is_hidden(
    pair: HostilePair, intranet: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    module, first = publish(pair), 100_000
    data, spy = pair.world.zips[module], Spy(pair, module)
    SourceContext(pair, module, intranet, tmp_path, monkeypatch).use(f"{pair.world.upstream.url},{intranet}")

    async def abort_midway(exchange: UpstreamExchange) -> None:
        await exchange.send_head(exchange.response)
        await exchange.stream.send_all(data[:first])
        await spy.wait_for_bytes(first)
        exchange.abort()

    pair.world.upstream.fault(".zip", abort_midway, times=1)
    pair.world.upstream.fault(".zip", faults.status(404), times=2)  # the range request and the plain one after it
    async with fetching(spy, stop_halfway(pair)):
        pair.eve.received.clear()
        assert await spy.reported_sizes() == {0}
    assert spy.whole == data[:first]


# Cases in which peers learn nothing at all


@pytest.mark.usefixtures("no_prefetch")
async def test_new_private_pattern_applies_at_once(pair: HostilePair, monkeypatch: pytest.MonkeyPatch) -> None:
    module = publish(pair)
    half = len(pair.world.zips[module]) // 2
    async with fetching(Spy(pair, module), stop_halfway(pair)) as spy:
        await spy.wait_for_bytes(half)
        monkeypatch.setattr(pair.mesh.policy, "_privacy", FixedPrivacy(module.path))
    assert len(spy.whole) == half
    assert (await spy.released()).holding is None
    assert pair.mesh.store_advertiser.offered() == {}


async def test_private_zip_is_not_shared_while_it_is_stored(
    pair: HostilePair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Foreground, "burst_delay", lambda _self: 60.0)  # Prevent the commit until the test ends.
    module = pair.next_version()
    wanted = GetFile(module.path, module.version, ZIP, 0)
    assert (await pair.ann.file(module, "zip")).status_code == 200
    assert b"".join([piece async for piece in await pair.eve.ask(pair.ann, wanted)]) == pair.world.zips[module]
    monkeypatch.setattr(pair.mesh.policy, "_privacy", FixedPrivacy(module.path))
    with pytest.raises(PeerRefused):
        await pair.eve.ask(pair.ann, wanted)


@pytest.mark.parametrize("database", ["unrecorded", "record of the mod alone", "unreachable"])
@pytest.mark.parametrize("size", [SMALL, LARGE])
async def test_zip_without_record_is_not_shared(pair: HostilePair, database: str, size: int) -> None:
    """A zip that the database does not list may be a corporate module that lacks a private pattern."""
    module = publish(pair, size, recorded=False)
    if database == "record of the mod alone":
        pair.world.log.add(module, None, hash_go_mod(f"module {module.path}\n".encode()))
    answer = faults.status(500) if database == "unreachable" else faults.send
    spy = Spy(pair, module)

    async def answer_once_spied(exchange: UpstreamExchange) -> None:
        await wait_until(lambda: spy.name)  # The answer ends the lease, after which Eve cannot find the download.
        await answer(exchange)

    pair.world.upstream.fault("/sumdb/", answer_once_spied)
    async with fetching(spy, stop_halfway(pair)):
        release = await spy.released()  # Half of the zip is still missing.
        assert (release.reason, release.holding) == (FAILED, None)
    assert (spy.whole, spy.news, spy.pieces) == (b"", b"", b"")
    assert {message.received for message in pair.eve.received if isinstance(message, Renew)} <= {0}


@pytest.mark.parametrize("size", [500, SMALL])  # The first half of the smaller zip arrives in one piece.
async def test_peers_are_not_told_to_wait_for_a_zip_without_a_record(pair: HostilePair, size: int) -> None:
    pair.world.upstream.fault("/sumdb/", faults.hang())
    async with fetching(Spy(pair, publish(pair, size)), stop_halfway(pair)) as spy:
        await spy.check_nothing_leaked()
        assert not any(message.limited for message in pair.eve.received if isinstance(message, Renew))


async def test_late_record_releases_the_bytes_so_far(pair: HostilePair) -> None:
    module = publish(pair)
    data, may_answer = pair.world.zips[module], trio.Event()

    async def answer_late(exchange: UpstreamExchange) -> None:
        await may_answer.wait()
        await faults.send(exchange)

    pair.world.upstream.fault("/lookup/", answer_late)
    async with fetching(Spy(pair, module), stop_halfway(pair)) as spy:
        await spy.check_nothing_leaked()
        may_answer.set()
        await spy.wait_for_bytes(len(data) // 2)
    assert spy.whole == data


async def test_zip_with_wrong_hash_is_not_shared(pair: HostilePair) -> None:
    module = publish(pair, recorded=False)
    other = make_module_zip(module, {"go.mod": f"module {module.path}\n".encode()})
    pair.world.log.add(module, zip_h1(module, other), None)
    async with fetching(Spy(pair, module), stop_halfway(pair), status=403) as spy:
        await spy.wait_for_bytes(len(pair.world.zips[module]) // 2)
    assert spy.name is not None
    for wanted in (
        GetFile(module.path, module.version, ZIP, 0, None, spy.name.token),
        GetFile(module.path, module.version, ZIP, 0),
        Follow(spy.name, 0, pair.eve.record),
        GetPieces(spy.name, 0, 1),
    ):
        with pytest.raises(PeerRefused):
            await pair.eve.ask(pair.ann, wanted)


@pytest.mark.parametrize("recorded", [True, False])
async def test_peers_zip_is_passed_on_only_with_its_record(
    pair: HostilePair, tmp_path: Path, *, recorded: bool
) -> None:
    """Eve downloads the zip and sends it to Ann without a proof, as older nodes do. Dan requests it from Ann."""
    module = pair.world.publish(pair.versions(), text=noise(2 * LARGE), recorded=recorded)
    server, half = FakePieceServer(pair.world.zips[module]), trio.Event()

    async def get_half(call: PeerRequest) -> None:
        if len(server.requested) * PIECE_SIZE > LARGE // 2:
            half.set()
            await trio.sleep_forever()
        await server.get(call)

    server.install(pair.eve)
    pair.eve.handlers[GetPieces] = get_half
    growing = ActiveDownload(pair.eve.node_id, TOKEN, 4 << 20)
    pair.eve.handlers[Claim] = replying(Wait(growing, limited=False, record=pair.eve.record))
    news = b""
    async with open_eve(tmp_path / "dan", pair.ann, 2) as dan, trio.open_nursery() as nursery:
        nursery.start_soon(pair.ann.file, module, "zip")
        with trio.fail_after(20):
            await half.wait()
        with trio.move_on_after(1), suppress(PeerError):
            name = ZipName(module.path, module.version, None, TOKEN)
            async for piece in await dan.ask(pair.ann, Follow(name, 0, dan.record)):
                news += piece
        nursery.cancel_scope.cancel()
    assert bool(news) == recorded


# Nodes that wait for the fetcher


async def test_mirror_with_credentials_is_asked_once(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ProxyClient, "is_anonymous", lambda *_: False)
    world.publish(text=noise(2 * LARGE))
    nodes = await start_nodes(cluster, 3)
    world.upstream.fault("v1.0.0.zip", faults.trickle(LARGE // 10, 0.1))
    assert sorted(await fetch_all(nodes)) == ["peer", "peer", "upstream"]
    assert world.request_count("v1.0.0.zip") == 1
    outcomes = [node.node.mesh.zip_claims.outcomes for node in nodes if node.node.mesh is not None]
    # They waited for the fetcher, and made no other request.
    assert sum(outcome[FETCHER] for outcome in outcomes) == 2


@pytest.mark.limits(mesh=MeshLimits(slow_peer=SlowPeerLimits(budget=1.0, first_extension=0.5, extension=2.0)))
async def test_waiting_nodes_do_not_request_from_a_slow_mirror_with_credentials(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A second copy on the same uplink would help nobody. A stalled source would be abandoned after 3 s here."""
    monkeypatch.setattr(ProxyClient, "is_anonymous", lambda *_: False)
    monkeypatch.setattr(claimant, "RENEW_INTERVAL", 0.5)
    world.publish(text=noise(2 * SMALL))
    nodes = await start_nodes(cluster, 3)
    world.upstream.fault("v1.0.0.zip", faults.trickle(SMALL // 60, 0.1))
    assert sorted(await fetch_all(nodes)) == ["peer", "peer", "upstream"]
    assert world.request_count("v1.0.0.zip") == 1


@pytest.mark.usefixtures("no_prefetch")
async def test_provider_of_a_zip_also_sends_its_record(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A home may not use its mirror credentials for peers, so otherwise each node would request every record."""
    monkeypatch.setattr(ProxyClient, "is_anonymous", lambda *_: False)
    world.publish(text=noise(2 * SMALL))
    nodes = await start_nodes(cluster, 4)
    assert sorted(await fetch_all(nodes)) == ["peer"] * 3 + ["upstream"]
    assert world.request_count("/lookup/") == 1


@pytest.mark.limits(upstream=UpstreamLimits(retry_delay=0.01))  # The retries of a lookup take seconds otherwise.
async def test_without_database_nobody_waits_for_a_fetcher(world: World, cluster: Cluster) -> None:
    world.publish()
    nodes = await start_nodes(cluster, 3)
    world.upstream.fault("/sumdb/", faults.status(503))
    with trio.fail_after(10):
        assert await fetch_all(nodes) == ["upstream"] * 3

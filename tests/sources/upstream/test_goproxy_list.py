"""The GOPROXY list is tried in the same order as by the `go` command, and the same error is reported."""

from __future__ import annotations

import errno
import os
import time
from contextlib import nullcontext
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.base.errors import InvalidVersion, NotFound, Refused, SourceError, Unavailable
from p2pmods.config.privacy.route import Route
from p2pmods.go.gomod.goproxy import parse_goproxy
from p2pmods.sources.upstream.errors import UpstreamFailed
from p2pmods.sources.upstream.file_url import file_path
from p2pmods.sources.upstream.goproxy_list import UpstreamState
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.sink import BytesSink
from p2pmods.store.trust.evidence import SourceKind
from simulations import upstream_faults as faults
from simulations.fake_upstream import FakeUpstream
from simulations.forkable_log import ForkableLog
from tests.disks import patch_target
from tests.privacy import allow_all
from tests.sources.upstream.world import INFO, MOD, QUICK, WIDGET, ZIP, ZIP_KEY, accept_any, upstream

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from p2pmods.sources.upstream.goproxy_list import Upstream

DEAD = "http://127.0.0.1:9"  # nothing listens on this port


@pytest.fixture
async def second() -> AsyncIterator[FakeUpstream]:
    upstream = FakeUpstream()
    upstream.add(WIDGET, ZIP)
    async with upstream.running():
        yield upstream


async def fetch_mod_source(upstreams: Upstream) -> str:
    return (await upstreams.fetch_file(MOD, BytesSink(), accept_any)).id


async def test_first_proxy_that_has_the_file_is_the_source(
    fake: FakeUpstream, second: FakeUpstream, client: ProxyClient
) -> None:
    source = await upstream(f"{fake.url},{second.url}", client).fetch_file(ZIP_KEY, sink := BytesSink(), accept_any)
    assert (source.kind, source.id) == (SourceKind.UPSTREAM, fake.url)
    assert sink.getvalue() == ZIP
    assert second.requests == []


@pytest.mark.parametrize(
    ("separator", "status", "falls_through"),
    [(",", 404, True), (",", 410, True), (",", 403, False), (",", 500, False), ("|", 404, True), ("|", 403, True)],
)
async def test_comma_falls_through_only_on_not_found_and_pipe_on_any_error(
    fake: FakeUpstream, second: FakeUpstream, client: ProxyClient, separator: str, status: int, falls_through: bool
) -> None:
    fake.fault("/", faults.status(status))
    upstreams = upstream(f"{fake.url}{separator}{second.url}", client)
    if falls_through:
        assert await fetch_mod_source(upstreams) == second.url
    else:
        with pytest.raises(UpstreamFailed) as caught:
            await fetch_mod_source(upstreams)
        assert [attempt.status for attempt in caught.value.attempts] == [status]


async def test_partial_file_is_discarded_before_the_next_entry(
    fake: FakeUpstream, second: FakeUpstream, client: ProxyClient
) -> None:
    fake.fault(".zip", faults.truncated(200_000))
    await upstream(f"{fake.url}|{second.url}", client).fetch_file(ZIP_KEY, sink := BytesSink(), accept_any)
    assert sink.getvalue() == ZIP


@pytest.mark.parametrize(
    ("statuses", "expected_error"),
    [
        ((404, 404), NotFound),  # the last "not found"
        ((500, 404), Unavailable),  # a proxy error takes precedence over "not found"
        ((500, 403), Refused),  # the last proxy error
        ((403, 500), Unavailable),
    ],
)
async def test_most_informative_error_is_raised_with_all_attempts(
    fake: FakeUpstream,
    second: FakeUpstream,
    client: ProxyClient,
    statuses: tuple[int, int],
    expected_error: type[Exception],
) -> None:
    fake.fault("/", faults.status(statuses[0], "one"))
    second.fault("/", faults.status(statuses[1], "two"))
    with pytest.raises(expected_error) as caught:
        await fetch_mod_source(upstream(f"{fake.url}|{second.url}", client))
    assert isinstance(caught.value, UpstreamFailed)
    assert [(a.source, a.status) for a in caught.value.attempts] == [
        (fake.url, statuses[0]),
        (second.url, statuses[1]),
    ]


async def test_off_ends_the_list_as_not_found(client: ProxyClient) -> None:
    with pytest.raises(NotFound, match="module lookup disabled by GOPROXY=off"):
        await fetch_mod_source(upstream("off", client))
    assert upstream("off", client).statistics().state == "off"


async def test_off_does_not_hide_a_proxy_error(fake: FakeUpstream, client: ProxyClient) -> None:
    fake.fault("/", faults.status(500))
    with pytest.raises(Unavailable):
        await fetch_mod_source(upstream(f"{fake.url}|off", client))


async def test_direct_reports_a_missing_go_command(fake: FakeUpstream, client: ProxyClient) -> None:
    fake.fault("/", faults.status(404))
    with pytest.raises(Unavailable, match="`go` command is required"):
        await fetch_mod_source(upstream(f"{fake.url},direct", client))


async def test_gonoproxy_paths_are_never_sent_to_a_proxy(fake: FakeUpstream, client: ProxyClient) -> None:
    upstreams = upstream(fake.url, client, no_proxy="example.com")
    with pytest.raises(Unavailable, match="`go` command is required"):
        await fetch_mod_source(upstreams)
    with pytest.raises(Unavailable):
        await upstreams.fetch_list(WIDGET.path)
    assert fake.requests == []


async def test_lists_latest_and_queries(fake: FakeUpstream, client: ProxyClient) -> None:
    upstreams = upstream(fake.url, client)
    assert (await upstreams.fetch_list(WIDGET.path))[0] == b"v1.2.3\n"
    assert b'"v1.2.3"' in (await upstreams.fetch_latest(WIDGET.path))[0]
    fake.files["/example.com/!widget/@v/main.info"] = b'{"Version":"v1.2.3"}'
    assert (await upstreams.fetch_query(WIDGET.path, "main"))[0] == b'{"Version":"v1.2.3"}'
    with pytest.raises(InvalidVersion):
        await upstreams.fetch_query(WIDGET.path, "../../x")


async def test_offline_mode_uses_no_upstream_not_even_a_directory(fake: FakeUpstream, tmp_path: Path) -> None:
    client = ProxyClient(HostReachability(forced=True), clearance=allow_all, limits=QUICK, environ={}, netrc={})
    upstreams = upstream(f"{fake.url}|{tmp_path.as_uri()}|direct", client)
    with pytest.raises(Unavailable, match="offline mode"):
        await fetch_mod_source(upstreams)
    with pytest.raises(Unavailable, match="offline mode"):
        await upstreams.fetch_sumdb("sum.example.org", "latest")
    assert fake.requests == []
    assert upstreams.statistics().state == "offline"


async def test_unreachable_upstream_makes_the_node_offline_and_then_fails_fast(client: ProxyClient) -> None:
    upstreams = upstream(DEAD, client)
    with pytest.raises(Unavailable):
        await fetch_mod_source(upstreams)
    assert upstreams.statistics().state == "offline"
    with pytest.raises(Unavailable, match=r"unreachable \(next attempt in"):
        await fetch_mod_source(upstreams)


@pytest.mark.parametrize("goproxy", ["{dead}", "{dead},direct", "{dead},{live}", "{dead}|{live}", "{live},{dead}"])
async def test_the_state_is_offline_exactly_if_downloads_fail_while_another_host_responds(
    second: FakeUpstream, client: ProxyClient, goproxy: str
) -> None:
    await fetch_mod_source(upstream(second.url, client))  # as the checksum database would
    upstreams = upstream(goproxy.format(dead=DEAD, live=second.url), client)
    try:
        await fetch_mod_source(upstreams)
        expected = "online"
    except Unavailable:
        expected = "offline"
    assert upstreams.statistics().state == expected


@pytest.mark.parametrize(
    ("age", "is_captive", "is_up"),
    [(0, False, True), (3500, False, True), (3700, False, False), (-100, False, False), (0, True, False)],
)
async def test_upstream_is_known_to_be_up_only_for_an_hour_after_a_file(fake, client, age, is_captive, is_up):
    upstreams = upstream(fake.url, client)
    assert upstreams.state is UpstreamState.UNKNOWN
    await fetch_mod_source(upstreams)
    assert upstreams.state is UpstreamState.UP
    client.last_success = time.time() - age
    if is_captive:
        client.reachability.saw_captive_portal(now=trio.current_time())
    assert upstreams.state is (UpstreamState.UP if is_up else UpstreamState.UNKNOWN)


async def test_dead_proxy_before_a_pipe_is_tried_only_once(second: FakeUpstream, client: ProxyClient) -> None:
    upstreams = upstream(f"{DEAD}|{second.url}", client)
    assert await fetch_mod_source(upstreams) == second.url
    assert await fetch_mod_source(upstreams) == second.url
    assert client.statistics()[0].retries == 0
    assert upstreams.statistics().state == "online"


@pytest.mark.parametrize(
    ("goproxy", "expected_requests"), [("{0}|{1}", 1), ("{0},{1}", QUICK.max_attempts), ("{0}|", QUICK.max_attempts)]
)
async def test_failing_proxy_is_not_retried_if_there_is_a_fallback(
    fake: FakeUpstream, second: FakeUpstream, client: ProxyClient, goproxy: str, expected_requests: int
) -> None:
    fake.fault("/", faults.status(503))
    with nullcontext() if expected_requests == 1 else pytest.raises(Unavailable):
        assert await fetch_mod_source(upstream(goproxy.format(fake.url, second.url), client)) == second.url
    assert len(fake.requests) == expected_requests


async def test_interrupted_zip_resumes_even_if_there_is_a_fallback(
    fake: FakeUpstream, second: FakeUpstream, client: ProxyClient
) -> None:
    fake.fault(".zip", faults.truncated(1000), times=1)
    upstreams = upstream(f"{fake.url}|{second.url}", client)
    source = await upstreams.fetch_file(ZIP_KEY, sink := BytesSink(), accept_any)
    assert (sink.getvalue(), source.id) == (ZIP, fake.url)


class TestDirectories:
    @pytest.fixture
    def directory(self, tmp_path: Path) -> Path:
        root = tmp_path / "a b%c"
        (root / "example.com/!widget/@v").mkdir(parents=True)
        (root / ZIP_KEY.url_path).write_bytes(ZIP)
        (root / MOD.url_path).write_bytes(b"module example.com/Widget\n")
        return root

    async def test_a_directory_is_an_upstream(self, directory: Path, client: ProxyClient) -> None:
        upstreams = upstream(directory.as_uri(), client)
        source = await upstreams.fetch_file(ZIP_KEY, sink := BytesSink(), accept_any)
        assert sink.getvalue() == ZIP
        assert source.id == directory.as_uri()

    async def test_missing_file_is_not_found(self, directory: Path, client: ProxyClient) -> None:
        with pytest.raises(NotFound):
            await upstream(directory.as_uri(), client).fetch_file(INFO, BytesSink(), accept_any)

    async def test_directory_instead_of_a_file_is_not_found(self, directory: Path, client: ProxyClient) -> None:
        (directory / INFO.url_path).mkdir()
        with pytest.raises((NotFound, Refused)):  # Windows refuses to open it
            await upstream(directory.as_uri(), client).fetch_file(INFO, BytesSink(), accept_any)

    @pytest.mark.posix("POSIX pipes")
    async def test_fifo_instead_of_a_file_is_not_found_and_does_not_block(
        self, directory: Path, client: ProxyClient
    ) -> None:
        os.mkfifo(directory / INFO.url_path)
        with pytest.raises(NotFound):
            await upstream(directory.as_uri(), client).fetch_file(INFO, BytesSink(), accept_any)

    async def test_unreadable_file_is_refused(
        self, directory: Path, client: ProxyClient, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        def denied(path: Path, *_: object) -> None:
            raise PermissionError(errno.EACCES, "permission denied", str(path))

        monkeypatch.setattr(*patch_target("open"), denied)
        with pytest.raises(Refused, match="permission denied"):
            await upstream(f"{directory.as_uri()},off", client).fetch_file(MOD, BytesSink(), accept_any)

    def test_paths_are_decoded_once_and_support_windows_drives(self) -> None:
        assert file_path("file:///a%20b/%2541", "x/@v/list", windows=False) == "/a b/%41/x/@v/list"
        assert file_path("file:///C:/go/mod", "x/@v/list", windows=True) == "C:/go/mod/x/@v/list"

    async def test_path_traversal_is_not_found(self, directory: Path, client: ProxyClient) -> None:
        (directory.parent / "secret").write_text("secret")
        with pytest.raises(NotFound):
            await upstream(directory.as_uri(), client).fetch_sumdb("x", "../../secret", url=directory.as_uri())

    async def test_partial_tile_is_cut_from_the_full_tile(self, tmp_path: Path, client: ProxyClient) -> None:
        tiles = tmp_path / "sumdb/sum.example.org/tile/8/0"
        tiles.mkdir(parents=True)
        (tmp_path / "sumdb/sum.example.org/supported").touch()
        (tiles / "000").write_bytes(bytes(range(256)) * 32)
        upstreams = upstream(tmp_path.as_uri(), client)
        assert await upstreams.fetch_sumdb("sum.example.org", "tile/8/0/000.p/3") == bytes(range(96))
        with pytest.raises(NotFound):
            await upstreams.fetch_sumdb("sum.example.org", "tile/8/0/001.p/3")


class TestChecksumDatabase:
    NAME = "sum.example.org"

    @pytest.fixture
    def log(self) -> ForkableLog:
        log = ForkableLog(self.NAME)
        log.grow(3)
        return log

    @pytest.fixture
    async def helper(self, log: ForkableLog) -> AsyncIterator[FakeUpstream]:
        server = FakeUpstream(sumdb=log.respond)
        async with server.running():
            yield server

    async def test_first_supporting_proxy_is_chosen_and_cached(
        self, fake: FakeUpstream, helper: FakeUpstream, client: ProxyClient, log: ForkableLog
    ) -> None:
        upstreams = upstream(f"{fake.url},{helper.url}", client)
        assert await upstreams.fetch_sumdb(self.NAME, "latest") == log.head()
        assert await upstreams.fetch_sumdb(self.NAME, "latest") == log.head()
        assert len(fake.requests) == 1
        assert [path.rpartition("/")[2] for path in helper.requests] == ["supported", "latest", "latest"]

    async def test_proxy_error_before_a_comma_ends_the_search(
        self, fake: FakeUpstream, helper: FakeUpstream, client: ProxyClient
    ) -> None:
        fake.fault("/supported", faults.status(403))
        with pytest.raises(Refused):
            await upstream(f"{fake.url},{helper.url}", client).fetch_sumdb(self.NAME, "latest")
        await upstream(f"{fake.url}|{helper.url}", client).fetch_sumdb(self.NAME, "latest")

    @pytest.mark.parametrize("status", [400, 501])
    async def test_proxy_that_responds_400_or_501_is_skipped(
        self, fake: FakeUpstream, helper: FakeUpstream, client: ProxyClient, log: ForkableLog, status: int
    ) -> None:
        fake.fault("/supported", faults.status(status))
        upstreams = upstream(f"{fake.url},{helper.url}", client)
        assert await upstreams.fetch_sumdb(self.NAME, "latest") == log.head()

    @pytest.mark.parametrize("status", [400, 501])
    async def test_database_is_contacted_directly_if_no_proxy_supports_it(
        self, fake: FakeUpstream, client: ProxyClient, status: int
    ) -> None:
        fake.fault("/supported", faults.status(status))
        with pytest.raises(SourceError) as failed:
            await upstream(fake.url, client).fetch_sumdb("sum.invalid", "latest")
        assert failed.value.source == "https://sum.invalid"

    async def test_explicit_url_bypasses_the_proxies(
        self, fake: FakeUpstream, helper: FakeUpstream, client: ProxyClient, log: ForkableLog
    ) -> None:
        url = f"{helper.url}/sumdb/{self.NAME}"
        assert await upstream(fake.url, client).fetch_sumdb(self.NAME, "latest", url=url) == log.head()
        assert fake.requests == []

    async def test_case_escape_is_not_percent_encoded(self, helper: FakeUpstream, client: ProxyClient) -> None:
        with pytest.raises(NotFound):
            await upstream(helper.url, client).fetch_sumdb(self.NAME, "lookup/github.com/!azure/x@v1.0.0")
        assert helper.requests[-1].endswith("/lookup/github.com/!azure/x@v1.0.0")

    async def test_route_is_chosen_again_after_the_proxy_fails(
        self, fake: FakeUpstream, helper: FakeUpstream, client: ProxyClient, log: ForkableLog
    ) -> None:
        upstreams = upstream(f"{helper.url}|{fake.url}", client)
        await upstreams.fetch_sumdb(self.NAME, "latest")
        helper.fault("/", faults.status(403))
        with pytest.raises(Refused):
            await upstreams.fetch_sumdb(self.NAME, "latest")
        fake._sumdb = log.respond
        assert await upstreams.fetch_sumdb(self.NAME, "latest") == log.head()
        assert fake.requests[-1].endswith("/latest")


async def test_gonoproxy_path_is_looked_up_at_the_database_directly(fake: FakeUpstream, client: ProxyClient) -> None:
    fake._sumdb = lambda _path: (200, b"")  # a proxy that supports every database
    upstreams = upstream(fake.url, client, no_proxy="example.com/secret")
    with pytest.raises(SourceError) as failed:
        await upstreams.fetch_sumdb("sum.invalid", "lookup/example.com/secret/x@v1.0.0")
    assert failed.value.source.startswith("https://sum.invalid")
    assert fake.requests == []
    await upstreams.fetch_sumdb("sum.invalid", "lookup/example.com/open/x@v1.0.0")
    assert fake.requests[-1] == "/sumdb/sum.invalid/lookup/example.com/open/x@v1.0.0"


@pytest.mark.parametrize("has_next", [False, True])
async def test_entry_is_retried_only_if_it_is_the_last_in_the_commands_own_list(fake, second, client, has_next):
    alone, both = f"{fake.url}|", f"{fake.url}|{second.url}"
    upstreams = upstream(alone if has_next else both, client)
    own = parse_goproxy(both if has_next else alone)
    upstreams._privacy.route = lambda _path: Route(upstreams.steps, uses_proxies=True, own=own)
    fake.fault("/", faults.status(503), times=1)
    assert await fetch_mod_source(upstreams) == (second.url if has_next else fake.url)

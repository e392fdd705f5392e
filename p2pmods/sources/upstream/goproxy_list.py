"""Try the entries of the GOPROXY list in the same order as the `go` command, and report the same error.

Each entry is a `ProxyStep`: a proxy URL, `direct` (version control) or `off`. After a comma, the next entry is tried
only if this one responded "not found"; after a pipe, it is tried after any error. Module paths that match GONOPROXY
go straight to version control. The list can change while the node runs. Like a `go` command, a request keeps the
list with which it started, unless its path may no longer be sent there. A command or a project can
have a list of its own; see `config/values/proxy_order.py`.
"""

from __future__ import annotations

import math
import time
import zlib
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar
from urllib.parse import urlsplit

import structlog
import trio

from p2pmods.base.concurrency.request_context import (
    FetchPurpose,
    current_context,
    fail_fast,
    is_fail_fast,
    is_for_guest,
    working_for,
)
from p2pmods.base.concurrency.waiting_clients import record_personal_failure
from p2pmods.base.errors import NotFound, Refused, SourceError
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.values.proxy_order import before_upstream, is_among
from p2pmods.config.values.values import is_loopback_host
from p2pmods.go.gomod.module import FileKey, FileKind, escape_path, escape_version, unescape_path
from p2pmods.sources.upstream.blocked_versions import Availability, Controls, NotServed, PolicyClient
from p2pmods.sources.upstream.errors import (
    Abandoned,
    LoginRejected,
    MalwareRefusal,
    Postponed,
    StepFailures,
    Unreachable,
    Unresponsive,
    UpstreamFailed,
    UpstreamNotFound,
    UpstreamRefused,
    UpstreamUnavailable,
    Withheld,
)
from p2pmods.sources.upstream.failure_history import FailureHistory
from p2pmods.sources.upstream.file_url import fetch_from_directory
from p2pmods.sources.upstream.limits import RESOURCE_KINDS, ResourceKind
from p2pmods.sources.upstream.net.circuit_breaker import SILENCE_TIMEOUT, needs_answer
from p2pmods.sources.upstream.prefix_search import LIST, current_probe
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment, client_env_for
from p2pmods.sources.upstream.proxy.link import LinkEstimate
from p2pmods.sources.upstream.sink import NULL_LISTENER, BytesSink, Sink, TransferListener
from p2pmods.sources.upstream.sumdb import SumdbAccess
from p2pmods.store.trust.evidence import Source, SourceKind

if TYPE_CHECKING:
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.config.privacy.route import Route
    from p2pmods.go.gomod.goproxy import ProxyStep
    from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
    from p2pmods.sources.upstream.net.login_guard import PausedLogin
    from p2pmods.sources.upstream.proxy.client import ProxyClient
    from p2pmods.sources.upstream.proxy.hosts import HostStatistics
    from p2pmods.sources.upstream.proxy.ranges import RemoteZip
    from p2pmods.sources.upstream.vcs.client import VersionControl

_VCS: Final = "version control"
MAX_RECENT_FILES: Final = 64  # the number of files that `statistics` can list as being downloaded
CONFIRMATION_TTL: Final = 3600.0  # seconds for which a file from a proxy shows that the upstream works
DEGRADED_DURATION: Final = 30.0  # seconds after a peer has had to stand in for the upstream
RECHECK_TIMEOUT: Final = 10.0  # seconds for the request that tells whether a failure still lasts

T = TypeVar("T")
FromProxy = Callable[["ProxyStep"], Awaitable[T]]
FromVcs = Callable[["VersionControl"], Awaitable[T]]

log = structlog.get_logger()


class UpstreamState(Enum):
    """Whether the upstream can deliver files. Only `Upstream.state` decides this."""

    UP = auto()  # A proxy has delivered a file recently.
    UNKNOWN = auto()  # Nothing is failing, but no file has arrived recently.
    DEGRADED = auto()  # It is reachable, but a peer has just had to stand in for it.
    UNREACHABLE = auto()  # The network is down, or no request gets past the proxies that are.
    OFFLINE_MODE = auto()  # The node, or the command that the calling task serves, must not contact it.
    OFF = auto()  # The GOPROXY list is empty or starts with `off`.

    @property
    def is_down(self) -> bool:
        """Whether no file can be expected from the upstream."""
        return self in (UpstreamState.UNREACHABLE, UpstreamState.OFFLINE_MODE, UpstreamState.OFF)

    @property
    def label(self) -> str:
        """The name in reports: `online`, `offline` or `off`."""
        if self is UpstreamState.OFF:
            return "off"
        return "offline" if self.is_down else "online"


@dataclass(frozen=True, slots=True)
class UpstreamStatistics:
    """A snapshot of the state of the upstream.

    - `state` is the label of the `UpstreamState`.
    - `is_captive` is true if there is probably a captive portal.
    - `steps` are the entries of the GOPROXY list, without credentials.
    - `last_success` is a Unix time, or None if no file has been received yet.
    - `fetching` lists the files that are being downloaded or have just finished.
    - `is_tried` is false if no request has been made yet, in which case `online` is only an assumption.
    """

    state: str
    is_captive: bool
    steps: tuple[str, ...]
    last_success: float | None
    hosts: tuple[HostStatistics, ...]
    fetching: tuple[FileKey, ...] = ()
    is_tried: bool = True
    paused_logins: tuple[PausedLogin, ...] = ()


class _Clients(NamedTuple):
    """The clients that keep state about the proxies in `steps`."""

    steps: tuple[ProxyStep, ...]
    policy: PolicyClient
    sumdb: SumdbAccess
    anonymous_sumdb: SumdbAccess
    guest_sumdb: SumdbAccess  # Without credentials, the route to the database may differ.


class Upstream:
    """The client for the whole GOPROXY list. It treats `,`, `|`, `off`, `direct` and GONOPROXY as `go` does."""

    def __init__(
        self,
        privacy: Privacy,
        *,
        client: ProxyClient,
        vcs: VersionControl | None,
        reachability: HostReachability,
    ) -> None:
        self._privacy = privacy
        self._client = client
        self.download_pacer = client.download_pacer
        self.lookup_pacer = client.lookup_pacer
        self.web_routes = client.web_routes
        self._vcs = vcs
        self.reachability = reachability
        self.has_network = True  # whether the machine had one at its last change; only the statistics use this
        self.failures = FailureHistory()
        self._degraded_until = -math.inf
        # The trio time at which each recent download ended, or infinity while it is in progress.
        self._finished_at: BoundedDict[FileKey, float] = BoundedDict(MAX_RECENT_FILES)
        self._clients = self._new_clients(privacy.upstream())

    @property
    def steps(self) -> tuple[ProxyStep, ...]:
        """The current GOPROXY list. Thread-safe."""
        return self._privacy.upstream()

    @property
    def id(self) -> str:
        """A short name of the current list, under which its verdicts on versions are stored. Thread-safe."""
        return f"{zlib.crc32(' '.join(step.redacted for step in self.steps).encode()):08x}"

    @property
    def may_send_credentials(self) -> bool:
        """Whether a request to any of the proxies may carry this user's credentials."""
        return not all(self._client.is_anonymous(step.url) for step in self.steps if step.url is not None)

    @property
    def paused_logins(self) -> tuple[PausedLogin, ...]:
        """The rejected logins because of which background work is paused."""
        return self._client.paused_logins(step.url for step in self.steps if step.url is not None)

    def _new_clients(self, steps: tuple[ProxyStep, ...]) -> _Clients:
        sumdb = partial(SumdbAccess, _without_final_pipe(steps), reachability=self.reachability)
        anonymous = sumdb(partial(self._get, anonymous=True))
        return _Clients(steps, PolicyClient(self._client, steps), sumdb(self._get), anonymous, sumdb(self._get))

    def _clients_for(self, steps: tuple[ProxyStep, ...]) -> _Clients:
        """Return the clients for `steps`, which the caller has just read."""
        if steps != self._clients.steps:
            log.info("the upstream changed with GOPROXY", upstream=",".join(step.redacted for step in steps))
            self._clients = self._new_clients(steps)
            self.network_changed()  # The former proxies may have been unreachable.
        return self._clients

    async def fetch_file(
        self,
        key: FileKey,
        sink: Sink,
        accept: Callable[[Source], Awaitable[T]],
        *,
        anonymous: bool = False,
        listener: TransferListener = NULL_LISTENER,
        by_ranges: Callable[[RemoteZip], Awaitable[bool]] | None = None,
    ) -> T:
        """Download one immutable file into an empty sink, and return the result of `accept`. Raises UpstreamFailed.

        If `accept` raises a SourceError, for example on a checksum mismatch, that counts as a failure of the entry
        that delivered the file. Set `anonymous` when downloading on behalf of a peer: the request then goes only to
        proxies that anyone may use, without the user's credentials. `listener` receives the progress of transfers
        from a proxy. `by_ranges` is tried before each plain download from a proxy, and returns whether it has put the
        zip into the sink.
        """

        async def from_proxy(step: ProxyStep) -> T:
            sink.restart()
            client_env = None if anonymous else client_env_for(key.module.path)
            kind, path = RESOURCE_KINDS[key.kind], key.url_path
            if by_ranges is not None and step.url is not None and not step.url.startswith("file:"):
                remote = self._client.remote_zip(
                    step.url, path, sink, listener, has_fallback=step.fall_through_any, client_env=client_env
                )
                if await by_ranges(remote):
                    return await _run_accept(accept, self._source(step))
            await self._fetch(step, path, kind, sink, listener, anonymous=anonymous, client_env=client_env)
            return await _run_accept(accept, self._source(step))

        async def from_vcs(vcs: VersionControl) -> T:
            if anonymous:
                raise UpstreamRefused(
                    _VCS, "not used on behalf of peers, because it may send this user's credentials"
                )
            sink.restart()
            return await _run_accept(accept, await vcs.fetch_file(key, sink))

        self._finished_at[key] = math.inf
        try:
            url = key.url_path if key.kind is FileKind.INFO else None
            return (await self._search(key.module.path, url, from_proxy, from_vcs))[0]
        finally:
            self._finished_at[key] = trio.current_time()

    def earlier_entries(self, path: str) -> tuple[ProxyStep, ...]:
        """Return the entries that a public-looking `path` must pass to reach the upstream, if it can reach it."""
        route = self._privacy.route(path)
        if not (route.own and route.reaches_upstream and self._privacy.counts_as_public(path)):
            return ()
        return before_upstream(route.own, route.upstream)

    async def probe_zip(self, key: FileKey, *, corporate_only: bool, reads_body: bool = False) -> Availability:
        """Check whether the proxies serve a zip; see `PolicyClient.probe`. Raises PolicyRefusal."""
        path = key.module.path
        route = self._privacy.route(path)
        if self.is_forced_offline or not route.upstream or route.problem:
            return Availability.UNKNOWN
        if not route.uses_proxies:
            return Availability.ABSENT
        if route.own and (self._privacy.is_unchecked(path) or not route.reaches_upstream):
            return Availability.UNKNOWN
        policy = self._clients_for(route.upstream).policy
        return await policy.probe(
            key.url_path,
            client_env_for(path),
            corporate_only=corporate_only,
            reads_body=reads_body,
            on_error=partial(self._record_error, route, path),
        )

    async def confirm_absent(self, key: FileKey, controls: Controls) -> NotServed | Availability:
        """Check whether the proxies really lack a public zip; see `PolicyClient.confirm_absent`."""
        route = self._privacy.route(key.module.path)
        if self.is_forced_offline or not route.uses_proxies:
            return Availability.UNKNOWN
        return await self._clients_for(route.upstream).policy.confirm_absent(key.url_path, controls)

    async def fetch_list(self, path: str) -> tuple[bytes, Source]:
        """Return the body of `@v/list` and its source. Raises UpstreamFailed or InvalidPath."""
        url = f"{escape_path(path)}/@v/list"
        request = partial(self._get, path=url, kind=ResourceKind.LIST, client_env=client_env_for(path))
        return await self._search(path, url, request, lambda vcs: vcs.versions(path))

    async def fetch_latest(self, path: str, *, for_go: bool = False) -> tuple[bytes, Source]:
        """Return the `.info` for `@latest` and its source. Raises UpstreamFailed or InvalidPath.

        The error is a NotFound if the upstream has no `@latest`, in which case the caller should use the version
        list. See `VersionControl.latest` for `for_go`.
        """
        url = f"{escape_path(path)}/@latest"
        request = partial(self._get, path=url, kind=ResourceKind.INFO, client_env=client_env_for(path))
        return await self._search(path, url, request, lambda vcs: vcs.latest(path, for_go=for_go))

    async def fetch_query(self, path: str, query: str) -> tuple[bytes, Source]:
        """Return the `.info` for a branch, tag or commit hash, and its source.

        Raises UpstreamFailed, InvalidPath or InvalidVersion.
        """
        url = f"{escape_path(path)}/@v/{escape_version(query)}.info"
        request = partial(self._get, path=url, kind=ResourceKind.INFO, client_env=client_env_for(path))
        return await self._search(path, url, request, lambda vcs: vcs.query(path, query))

    async def fetch_sumdb(
        self, name: str, endpoint: str, *, url: str | None = None, anonymous: bool = False
    ) -> bytes:
        """Return `endpoint` (`lookup/…`, `tile/…`, `latest` or `supported`) of the checksum database `name`.

        The request goes to the first proxy that supports the database, or else to the database itself. If `url` (from
        GOSUMDB) is given, it goes only there. Module paths in GONOPROXY are looked up at the database itself. See
        `fetch_file` for `anonymous`. Raises UpstreamFailed.
        """
        if endpoint.startswith("lookup/"):
            route = self._privacy.route(unescape_path(endpoint.removeprefix("lookup/").rpartition("@")[0]))
            clients = self._new_clients(route.own) if route.own else self._clients_for(route.upstream)
            url = url or (None if route.uses_proxies else f"https://{name}")
        else:
            clients = self._clients_for(self.steps)
        for_client = clients.guest_sumdb if is_for_guest() else clients.sumdb
        return await (clients.anonymous_sumdb if anonymous else for_client).fetch(name, endpoint, url)

    async def connect_early(self) -> None:
        """Open connections to the first proxy, because many requests are about to follow."""
        for step in self.steps[:1]:
            await self._connect_early(step)

    async def connect_to_sumdb(self, name: str, *, url: str | None = None) -> None:
        """Like `connect_early`, for `fetch_sumdb`. Raises UpstreamFailed."""
        if not self.state.is_down:
            await self._connect_early(await self._clients_for(self.steps).sumdb.server(name, url))

    async def _connect_early(self, step: ProxyStep) -> None:
        if step.url is not None and step.url.startswith("https:") and not self.state.is_down:
            await self._client.connect_early(step.url)

    @property
    def round_trip(self) -> float:
        """The estimated seconds of a round trip to the upstream."""
        return self._client.round_trip

    def network_changed(self) -> None:
        """Reset the connections and circuit breakers; see `ProxyClient.network_changed`."""
        self._client.network_changed()

    @property
    def is_forced_offline(self) -> bool:
        """Whether the node, or the command that the calling task serves, is in offline mode."""
        return self.reachability.is_forced_offline

    @property
    def state(self) -> UpstreamState:
        """The state of the upstream. It may change the order of sources, but must not be a reason to fail."""
        steps = self._clients_for(self.steps).steps
        now = trio.current_time()
        if not steps or steps[0].kind == "off":
            return UpstreamState.OFF
        if self.is_forced_offline:
            return UpstreamState.OFFLINE_MODE
        reachability = self._client.reachability_for(steps[0].url)
        if reachability.is_network_down or self._ends_at_dead_proxy(steps):
            return UpstreamState.UNREACHABLE
        if now < self._degraded_until:
            return UpstreamState.DEGRADED
        last_success = self._client.last_success
        if last_success is None or reachability.is_captive(now=now):
            return UpstreamState.UNKNOWN
        return UpstreamState.UP if 0 <= time.time() - last_success <= CONFIRMATION_TTL else UpstreamState.UNKNOWN

    def may_be_failing(self, path: str) -> bool:
        """Return whether the proxy or the Git host of module `path` has failed, and has not answered since."""
        proxy = _first_proxy(self._privacy.route(path))
        if self._is_cut_off(proxy) or (proxy is not None and self._ends_at_dead_proxy(self.steps)):
            return True
        return self.failures.is_suspect(proxy, path, now=trio.current_time())

    def _is_cut_off(self, proxy: str | None) -> bool:
        return not self.has_network and (proxy is None or _is_remote(proxy))

    async def is_still_failing(self, path: str) -> bool:
        """Like `may_be_failing`, but confirm the failure with a request."""
        return self.may_be_failing(path) and await self.is_failing(path)

    def is_unasked_git_host(self, path: str, *, since: float) -> bool:
        """Return whether module `path` comes from version control, whose host has not been heard from `since`."""
        return not self._privacy.route(path).uses_proxies and not self.failures.has_asked_host(path, since=since)

    async def is_failing(self, path: str) -> bool:
        """Return whether the source of module `path` fails a request now."""
        proxy = _first_proxy(self._privacy.route(path))
        if self._is_cut_off(proxy):
            return True
        started = trio.current_time()
        purpose = FetchPurpose.COMMAND if proxy is None else FetchPurpose.BACKGROUND
        with (
            trio.move_on_after(RECHECK_TIMEOUT) as scope,
            working_for(purpose),
            fail_fast(),
            suppress(UpstreamFailed),
        ):
            await self.fetch_list(path)
        return scope.cancelled_caught or self.failures.has_failed(path, since=started)

    def _record_error(self, route: Route, path: str, error: UpstreamFailed) -> None:
        context = current_context()
        proxy = _first_proxy(route)
        if self.is_forced_offline or (proxy is None and not context.purpose.may_use_vcs):
            return  # The source was not asked.
        if route.uses_proxies and self.state is UpstreamState.OFF:
            return
        self.failures.record_error(proxy, path, error, started=context.started_at, now=trio.current_time())

    def link(self, path: str) -> LinkEstimate:
        """Return the estimates for the first proxy of module `path`, or the defaults if there are none."""
        url = _first_proxy(self._privacy.route(path))
        return (None if url is None else self._client.link(url)) or LinkEstimate(1)

    def record_stand_in(self) -> None:
        """Record that a peer has supplied a file because the upstream was failing or slow."""
        self._degraded_until = trio.current_time() + DEGRADED_DURATION

    def statistics(self) -> UpstreamStatistics:
        """Return a snapshot for the status report, the metrics and the dashboard."""
        return UpstreamStatistics(
            self.state.label,
            self.reachability.is_captive(now=trio.current_time()),
            tuple(step.redacted for step in self.steps),
            self._client.last_success,
            self._client.statistics(),
            tuple(
                key
                for key, ended in self._finished_at.items()
                if trio.current_time() < ended + self._client.limits.recent_file_duration
            ),
            not self.reachability.is_untried,
            self.paused_logins,
        )

    def _ends_at_dead_proxy(self, steps: tuple[ProxyStep, ...]) -> bool:
        """Return whether no request gets past the proxies that are down, even though other hosts may respond."""
        for step in steps:
            if step.url is None or not self._client.is_in_outage(step.url):
                return False
            if not step.fall_through_any:
                break
        return True

    def _route(self, path: str) -> Route:
        """Return where to request module `path` now. Raises UpstreamRefused if there is no safe place."""
        route = self._privacy.route(path)
        if route.problem is not None and not self.is_forced_offline:
            raise UpstreamRefused("upstream", route.problem.text, advice=route.problem.hint)
        self._clients_for(route.upstream)
        return route

    async def _search(
        self, path: str, url: str | None, from_proxy: FromProxy[T], from_vcs: FromVcs[T]
    ) -> tuple[T, Source]:
        """Follow the route of module `path`, and start over if new settings have closed it in the meantime.

        `url` is None for a request that cannot be a prefix probe.
        """
        while True:
            route = self._route(path)
            is_public = not route.own and self._privacy.counts_as_public(path)
            try:
                if url is None:
                    found = await self._walk(route, from_proxy, from_vcs, is_public=is_public)
                else:
                    found = await self._probe(route, url, from_proxy, from_vcs, is_public=is_public)
            except Withheld:
                if self._route(path) == route:
                    raise
            except UpstreamFailed as error:
                self._record_error(route, path, error)
                raise
            else:
                self.failures.record_answer(_first_proxy(route), path, now=trio.current_time())
                return found

    async def _probe(
        self, route: Route, url: str, from_proxy: FromProxy[T], from_vcs: FromVcs[T], *, is_public: bool
    ) -> tuple[T, Source]:
        """Like `_walk`, for a `url` that may be a prefix probe and stop earlier; see `prefix_search.py`."""
        probe, steps = current_probe(url), [step for step in _without_final_pipe(route.steps) if step.kind != "off"]
        walk = partial(self._walk, route, from_vcs=from_vcs, is_public=is_public)
        if probe is None or len(steps) < 2:
            return await walk(from_proxy)

        async def request(step: ProxyStep, other_path: str) -> bytes:
            other = self._privacy.route(other_path)
            if not other.uses_proxies or other.steps != route.steps:
                raise UpstreamNotFound(step.redacted, "private module paths are not sent to a proxy")
            kind = ResourceKind.LIST if probe.endpoint == LIST else ResourceKind.INFO
            return await self._get(
                step, f"{escape_path(other_path)}/{probe.endpoint}", kind, client_env=client_env_for(other_path)
            )

        return await probe.walk(walk, from_proxy, request, steps)

    async def _walk(
        self,
        route: Route,
        from_proxy: FromProxy[T],
        from_vcs: FromVcs[T],
        *,
        is_public: bool,
        skips_silent: bool = True,
    ) -> tuple[T, Source]:
        """Try each entry in order, like modfetch.TryProxies. Paths in GONOPROXY are never sent to a proxy.

        A silent proxy before a pipe would delay every request, so it is skipped unless no later entry can help.
        Unless the path `is_public`, it passes a pipe only where `go` would.
        """
        self._require_online()
        if not route.uses_proxies:
            return await self._from_vcs(from_vcs)
        failures = StepFailures()
        skipped: Unresponsive | None = None
        for step in _without_final_pipe(route.steps):
            may_skip = is_public and skips_silent and step.fall_through_any and needs_answer()
            try:
                if step.url is None:
                    return await self._without_proxy(step, from_vcs)
                with fail_fast(SILENCE_TIMEOUT) if may_skip else nullcontext():
                    return await from_proxy(step), self._source(step)
            except UpstreamFailed as error:
                if isinstance(error, Unresponsive) and may_skip:
                    skipped = skipped or error
                    failures.add(Unreachable(error.source, error.reason), direct=False)
                    continue
                if isinstance(error, Unresponsive) and is_fail_fast():
                    raise skipped or error from None  # Only a request that has waited for an entry may pass it.
                failures.add(error, direct=step.kind == "direct" and current_context().purpose.may_use_vcs)
                is_final = isinstance(error, (MalwareRefusal, Abandoned, Withheld))
                is_passed = isinstance(error, NotFound) or (
                    step.fall_through_any and (is_public or fails_go_too(error))
                )
                if is_final or not is_passed:
                    break
        if skipped is None or isinstance(failures.error(), MalwareRefusal):
            raise failures.error()
        if is_fail_fast():
            raise skipped
        return await self._walk(route, from_proxy, from_vcs, is_public=is_public, skips_silent=False)

    def _require_online(self) -> None:
        if self.is_forced_offline:
            raise UpstreamUnavailable("upstream", self.reachability.offline_reason)

    async def _without_proxy(self, step: ProxyStep, from_vcs: FromVcs[T]) -> tuple[T, Source]:
        if step.kind == "off":
            raise UpstreamNotFound("off", "module lookup disabled by GOPROXY=off")
        return await self._from_vcs(from_vcs)

    async def _from_vcs(self, fetch: FromVcs[T]) -> tuple[T, Source]:
        if not current_context().purpose.may_use_vcs:
            raise UpstreamNotFound(_VCS, "not used for this client")
        if self._vcs is None:
            raise UpstreamUnavailable(_VCS, "the `go` command is required but was not found")
        try:
            with self._client.uplink.in_use():
                result = await fetch(self._vcs)
        except UpstreamFailed:
            record_personal_failure()
            raise
        return result, self._source(None)

    def _source(self, step: ProxyStep | None) -> Source:
        """Return the `Source` of a file that just arrived from `step`, or from version control if `step` is None."""
        if step is None:
            return Source(SourceKind.VCS, _VCS, time.time())
        return Source(SourceKind.UPSTREAM, step.redacted, time.time(), is_unconfirmed=not is_among(step, self.steps))

    async def _get(
        self,
        step: ProxyStep,
        path: str,
        kind: ResourceKind,
        *,
        anonymous: bool = False,
        client_env: ClientEnvironment | None = None,
    ) -> bytes:
        sink = BytesSink()
        await self._fetch(step, path, kind, sink, anonymous=anonymous, client_env=client_env)
        return sink.getvalue()

    async def _fetch(
        self,
        step: ProxyStep,
        path: str,
        kind: ResourceKind,
        sink: Sink,
        listener: TransferListener = NULL_LISTENER,
        *,
        anonymous: bool = False,
        client_env: ClientEnvironment | None = None,
    ) -> None:
        assert step.url is not None
        if not step.url.startswith("file:"):
            try:
                await self._client.fetch(
                    step.url,
                    path,
                    kind,
                    sink,
                    listener,
                    anonymous=anonymous,
                    has_fallback=step.fall_through_any,
                    client_env=client_env,
                )
            except UpstreamRefused as error:
                if anonymous or kind in (ResourceKind.LIST, ResourceKind.SUMDB) or not is_among(step, self.steps):
                    raise
                raise (
                    await self._clients.policy.classify_refusal(error, step.url, client_env) or error
                ) from error.__cause__
        elif anonymous or is_for_guest():
            raise UpstreamRefused(step.redacted, "local directories are not read on behalf of peers")
        else:
            await fetch_from_directory(step.redacted, path, kind, sink)


def _without_final_pipe(steps: tuple[ProxyStep, ...]) -> tuple[ProxyStep, ...]:
    """Return equivalent steps in which `fall_through_any` means that another entry follows."""
    if steps and steps[-1].fall_through_any:
        return (*steps[:-1], replace(steps[-1], fall_through_any=False))
    return steps


async def _run_accept(accept: Callable[[Source], Awaitable[T]], source: Source) -> T:
    """Call `accept`, and convert its SourceError into the corresponding UpstreamFailed."""
    try:
        return await accept(source)
    except UpstreamFailed:
        raise
    except Refused as error:
        raise UpstreamRefused(error.source, error.reason, advice=error.advice) from error
    except SourceError as error:
        raise UpstreamUnavailable(error.source, error.reason) from error


def fails_go_too(error: SourceError) -> bool:
    """Return whether a proxy would also fail for `go`, which is more patient and has the user's login."""
    lacks_login = isinstance(error, LoginRejected) and not current_context().purpose.may_prompt
    is_impatient = isinstance(error, Unresponsive) and is_fail_fast()
    return not (lacks_login or is_impatient or isinstance(error, (Abandoned, Postponed, Withheld)))


def _first_proxy(route: Route) -> str | None:
    return route.steps[0].url if route.uses_proxies and route.steps else None


def _is_remote(url: str) -> bool:
    host = urlsplit(url).hostname
    return host is not None and not is_loopback_host(host)

"""Try the steps of the upstream list (GOPROXY) as the go command does, and report the same failure."""

from __future__ import annotations

import math
import time
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from p2pmods.concurrency.request_context import is_in_haste
from p2pmods.errors import NotFound, Refused, SourceError
from p2pmods.gomod.module import FileKey, escape_path, escape_version, unescape_path
from p2pmods.trust.evidence import Source, SourceKind
from p2pmods.upstream.errors import (
    MalwareRefusal,
    Silent,
    StepFailures,
    UpstreamFailed,
    UpstreamNotFound,
    UpstreamRefused,
    UpstreamUnavailable,
)
from p2pmods.upstream.file_url import fetch_from_directory
from p2pmods.upstream.limits import WANTS, Want
from p2pmods.upstream.policy import Availability, PolicyClient
from p2pmods.upstream.prefix_search import LIST, current_probe
from p2pmods.upstream.proxy.client_env import CommandShell, shell_for
from p2pmods.upstream.sink import SILENT, BytesSink, Sink, TransferListener
from p2pmods.upstream.sumdb import SumdbAccess
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.gomod.goproxy import ProxyStep
    from p2pmods.gomod.patterns import PathMatcher
    from p2pmods.upstream.net.reachability import OfflineState
    from p2pmods.upstream.proxy.client import ProxyClient
    from p2pmods.upstream.proxy.hosts import HostStatistics
    from p2pmods.upstream.vcs.client import VersionControl

_VCS: Final = "version control"
MAX_NAMED: Final = 64  # files that `statistics` can name

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class UpstreamStatistics:
    """`state` is `online`, `offline`, or `off` when the list is empty or begins with `off`.

    `is_captive`: there is probably a captive portal. `last_success` is Unix time. `fetching`: files under way, and
    those that came just now. `is_tried`: without it nothing has been asked yet, and `online` is a hope.
    """

    state: str
    is_captive: bool
    steps: tuple[str, ...]
    last_success: float | None
    hosts: tuple[HostStatistics, ...]
    fetching: tuple[FileKey, ...] = ()
    is_tried: bool = True


class Upstream:
    """The upstream list, with go's meaning of `,` and `|`, `off` and `direct`, and of GONOPROXY."""

    def __init__(
        self,
        steps: tuple[ProxyStep, ...],
        *,
        no_proxy: PathMatcher,
        client: ProxyClient,
        vcs: VersionControl | None,
        offline: OfflineState,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._steps = steps
        self._no_proxy = no_proxy
        self._client = client
        self._vcs = vcs
        self._offline = offline
        self._clock = clock
        self._fetched: BoundedDict[FileKey, float] = BoundedDict(MAX_NAMED)  # and when that ended
        self._policy = PolicyClient(client, steps)
        self._sumdb = SumdbAccess(steps, self._get, offline)
        self._sumdb_for_peers = SumdbAccess(steps, partial(self._get, anonymous=True), offline)

    async def fetch_file(
        self,
        key: FileKey,
        sink: Sink,
        accept: Callable[[Source], Awaitable[T]],
        *,
        anonymous: bool = False,
        listener: TransferListener = SILENT,
    ) -> T:
        """Fetch one immutable file into an empty sink, and return the result of `accept`. Raises UpstreamFailed.

        A SourceError of `accept` (wrong bytes, say) counts as a failure of the step that delivered the file.
        `anonymous`: for another node, so only from proxies that anybody may ask, without the user's credentials.
        `listener` is told about transfers from a proxy.
        """

        async def from_proxy(step: ProxyStep) -> T:
            sink.restart()
            shell = None if anonymous else shell_for(key.module.path)
            want = WANTS[key.kind]
            await self._fetch(step, key.url_path, want, sink, listener, anonymous=anonymous, shell=shell)
            return await _accepted(accept, self._source(step))

        async def from_vcs(vcs: VersionControl) -> T:
            if anonymous:
                raise UpstreamRefused(
                    _VCS, "not used on behalf of peers, because it may send this user's credentials"
                )
            sink.restart()
            await vcs.fetch_file(key, sink)
            return await _accepted(accept, self._source(None))

        self._fetched[key] = math.inf
        try:
            return (await self._search(key.module.path, key.url_path, from_proxy, from_vcs))[0]
        finally:
            self._fetched[key] = trio.current_time()

    async def probe_zip(self, key: FileKey, *, corporate_only: bool) -> Availability:
        """Find out whether the proxies serve a zip; see `PolicyClient.probe`. Raises PolicyRefusal."""
        path = key.module.path
        if self.is_forbidden or not self._steps:
            return Availability.UNKNOWN
        if self._no_proxy.matches(path):
            return Availability.ABSENT
        return await self._policy.probe(key.url_path, shell_for(path), corporate_only=corporate_only)

    async def fetch_list(self, path: str) -> tuple[bytes, Source]:
        """The body of `@v/list`. Raises UpstreamFailed, InvalidPath."""
        url = f"{escape_path(path)}/@v/list"
        ask = partial(self._get, path=url, want=Want.LIST, shell=shell_for(path))
        return await self._search(path, url, ask, lambda vcs: vcs.versions(path))

    async def fetch_latest(self, path: str) -> tuple[bytes, Source]:
        """The `.info` of `@latest`. Raises NotFound if the upstream has none; then use the list."""
        url = f"{escape_path(path)}/@latest"
        ask = partial(self._get, path=url, want=Want.INFO, shell=shell_for(path))
        return await self._search(path, url, ask, lambda vcs: vcs.query(path, "latest"))

    async def fetch_query(self, path: str, query: str) -> tuple[bytes, Source]:
        """The `.info` for a branch, a tag or a commit hash. Raises UpstreamFailed, InvalidVersion."""
        url = f"{escape_path(path)}/@v/{escape_version(query)}.info"
        ask = partial(self._get, path=url, want=Want.INFO, shell=shell_for(path))
        return await self._search(path, url, ask, lambda vcs: vcs.query(path, query))

    async def fetch_sumdb(
        self, name: str, endpoint: str, *, url: str | None = None, anonymous: bool = False
    ) -> bytes:
        """`lookup/…`, `tile/…`, `latest` or `supported` of the checksum database `name`. Raises UpstreamFailed.

        Asks the first proxy that supports the database, else the database itself; with `url` (of GOSUMDB) only that.
        Module paths in GONOPROXY are looked up at the database itself. `anonymous`: as for `fetch_file`.
        """
        if url is None and self._is_for_version_control_alone(endpoint):
            url = f"https://{name}"
        return await (self._sumdb_for_peers if anonymous else self._sumdb).fetch(name, endpoint, url)

    def _is_for_version_control_alone(self, endpoint: str) -> bool:
        """Whether `endpoint` names a module path in GONOPROXY."""
        if not endpoint.startswith("lookup/"):
            return False
        return self._no_proxy.matches(unescape_path(endpoint.removeprefix("lookup/").rpartition("@")[0]))

    def when_lost(self, told: Callable[[], None]) -> None:
        """Call `told` when nothing outside answers any more."""
        self._offline.on_lost = told

    def when_back(self, told: Callable[[], None]) -> None:
        """Call `told` when the node was offline and an upstream answers again."""
        self._offline.on_back = told

    def network_changed(self) -> None:
        """As of ProxyClient."""
        self._client.network_changed()

    @property
    def is_forbidden(self) -> bool:
        """Whether the node, or the command that this task works for, is set to be offline."""
        return self._offline.forced

    @property
    def is_lost(self) -> bool:
        """Whether nothing outside answers, though it may be asked."""
        return self._offline.offline and not self.is_forbidden

    @property
    def is_offline(self) -> bool:
        """Whether nothing outside is asked now, or would answer."""
        return not self._steps or self._steps[0].kind == "off" or self._offline.offline

    def statistics(self) -> UpstreamStatistics:
        """Frozen figures for status, metrics and dashboard."""
        hosts = self._client.statistics()
        successes = [host.last_success for host in hosts if host.last_success is not None]
        state = "offline" if self._offline.offline else "online"
        if not self._steps or self._steps[0].kind == "off":
            state = "off"
        return UpstreamStatistics(
            state,
            self._offline.is_captive(now=trio.current_time()),
            tuple(step.redacted for step in self._steps),
            max(successes, default=None),
            hosts,
            tuple(
                key
                for key, ended in self._fetched.items()
                if trio.current_time() < ended + self._client.limits.just_now
            ),
            not self._offline.is_untried,
        )

    async def _search(
        self,
        path: str,
        url: str,
        from_proxy: Callable[[ProxyStep], Awaitable[T]],
        from_vcs: Callable[[VersionControl], Awaitable[T]],
    ) -> tuple[T, Source]:
        """Walk the upstream list for `url`. A prefix probe stops where `go` would; see prefix_search.py."""
        probe, steps = current_probe(url), [step for step in self._steps if step.kind != "off"]
        if probe is None or len(steps) < 2:
            return await self._walk(path, from_proxy, from_vcs)

        async def request(step: ProxyStep, other: str) -> bytes:
            if self._no_proxy.matches(other):
                raise UpstreamNotFound(step.redacted, "private module paths are not sent to a proxy")
            want = Want.LIST if probe.endpoint == LIST else Want.INFO
            return await self._get(step, f"{escape_path(other)}/{probe.endpoint}", want, shell=shell_for(other))

        return await probe.walk(lambda step: self._walk(path, step, from_vcs), from_proxy, request, steps)

    async def _walk(
        self,
        path: str,
        from_proxy: Callable[[ProxyStep], Awaitable[T]],
        from_vcs: Callable[[VersionControl], Awaitable[T]],
    ) -> tuple[T, Source]:
        """As go's modfetch.TryProxies. Paths in `no_proxy` are never sent to a proxy, whatever the list says."""
        if self.is_forbidden:
            raise UpstreamUnavailable("upstream", self._offline.offline_reason)
        tried = StepFailures()
        if self._no_proxy.matches(path):
            return await self._from_vcs(from_vcs)
        for step in self._steps:
            try:
                if step.kind == "direct":
                    return await self._from_vcs(from_vcs)
                if step.kind == "off":
                    raise UpstreamNotFound("off", "module lookup disabled by GOPROXY=off")
                result = await from_proxy(step)
            except UpstreamFailed as error:
                if isinstance(error, Silent) and is_in_haste():
                    raise  # the next step is for those that wait for this one
                tried.add(error, direct=step.kind == "direct")
                if isinstance(error, MalwareRefusal) or not (step.fall_through_any or isinstance(error, NotFound)):
                    break
            else:
                return result, self._source(step)
        raise tried.error()

    async def _from_vcs(self, fetch: Callable[[VersionControl], Awaitable[T]]) -> tuple[T, Source]:
        if self._vcs is None:
            raise UpstreamUnavailable(_VCS, "the `go` command is required but was not found")
        result = await fetch(self._vcs)
        return result, self._source(None)

    def _source(self, step: ProxyStep | None) -> Source:
        """The source of a file that arrived now from a proxy, or (None) from version control."""
        if step is None:
            return Source(SourceKind.VCS, _VCS, self._clock())
        return Source(SourceKind.UPSTREAM, step.redacted, self._clock())

    async def _get(
        self,
        step: ProxyStep,
        path: str,
        want: Want,
        *,
        anonymous: bool = False,
        shell: CommandShell | None = None,
    ) -> bytes:
        sink = BytesSink()
        await self._fetch(step, path, want, sink, anonymous=anonymous, shell=shell)
        return sink.getvalue()

    async def _fetch(
        self,
        step: ProxyStep,
        path: str,
        want: Want,
        sink: Sink,
        listener: TransferListener = SILENT,
        *,
        anonymous: bool = False,
        shell: CommandShell | None = None,
    ) -> None:
        assert step.url is not None
        if not step.url.startswith("file:"):
            has_next = step.fall_through_any and step is not self._steps[-1]
            try:
                await self._client.fetch(
                    step.url, path, want, sink, listener, anonymous=anonymous, has_next=has_next, shell=shell
                )
            except UpstreamRefused as error:
                if anonymous or want in (Want.LIST, Want.SUMDB):
                    raise
                raise await self._policy.refusal_in(error, step.url, shell) or error from error.__cause__
        elif anonymous:
            raise UpstreamRefused(step.redacted, "local directories are not read on behalf of peers")
        else:
            await fetch_from_directory(step.redacted, path, want, sink)


async def _accepted(accept: Callable[[Source], Awaitable[T]], source: Source) -> T:
    try:
        return await accept(source)
    except UpstreamFailed:
        raise
    except Refused as error:
        raise UpstreamRefused(error.source, error.reason, advice=error.advice) from error
    except SourceError as error:
        raise UpstreamUnavailable(error.source, error.reason) from error

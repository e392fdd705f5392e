"""Keep the prefix probes of `go get` from reaching upstreams that `go` alone would not contact.

To find the module of the package a/b/c, `go` requests a/b/c, a/b and a from the first GOPROXY entry, all at once. It
moves to the next entry only if the first has none of them (modload.QueryPattern). The node receives these probes as
separate requests. If it tried its whole upstream list for each, every `go get` would wait for version control to
reject the prefixes that are not modules, and behind a firewall that takes minutes.

So after a proxy answers "not found" to a probe, the node checks whether that proxy has another prefix of the same
import path, and stops there if it does. One case is ambiguous: when the import paths are not on the command line, as
with `go mod tidy`, a request for a/b may be both a probe for a/b/c and an import of a/b. If the client has no other
GOPROXY entry to fall back on, the remaining upstreams then get AMBIGUOUS_TIMEOUT to answer.

`go` also waits for all of its probes, even after one has found the module. So a probe does not wait for an
unresponsive upstream if there is a copy of the module that the search will find; see `is_redundant_probe`.
"""

from __future__ import annotations

import math
import re
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from p2pmods.base.concurrency.race import DEFAULT_HEAD_START, Attempt, race
from p2pmods.base.errors import InvalidPath, NotFound
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gomod.module import escape_path
from p2pmods.go.gomod.version_query import may_move
from p2pmods.sources.upstream.errors import Unresponsive, UpstreamFailed

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence

    from p2pmods.go.gomod.goproxy import ProxyStep

    ProxyRequest = Callable[[ProxyStep, str], Awaitable[object]]  # Requests a module path from a proxy.
    # Returns the path of the module that provides an import path at a query, if there is a copy of that module.
    # If the last argument is true, only copies on this machine count.
    FindCopy = Callable[[str, str | None, bool], Awaitable[str | None]]

T = TypeVar("T")
R = TypeVar("R")

LIST: Final = "@v/list"
LATEST: Final = "@latest"
AMBIGUOUS_TIMEOUT: Final = 1.5  # seconds
MAX_ARRIVAL_DELAY: Final = 0.1  # seconds by which the other probes of the same search may arrive later
BURST_WINDOW: Final = 1.0  # seconds within which the requests of an unidentified client count as one command
MAX_TRACKED_REQUESTS: Final = 2048  # requests per command
MAX_DEPTH: Final = 32  # elements of an import path; longer paths are not treated as probes
_QUERY_FOR_LIST: Final = re.compile(r"|latest|upgrade|patch|[<>].*|v[0-9]+(\.[0-9]+)?")  # modload.newQueryMatcher

_current: ContextVar[PrefixProbe | None] = ContextVar("probe", default=None)


@dataclass(slots=True)
class _ProbeResult:
    """The result of one request to a proxy.

    `is_found` is None until the request ends, and stays None after any error other than "not found" or an invalid
    path. A canceled request counts as not found.
    """

    started: float
    done: trio.Event = field(default_factory=trio.Event)
    is_found: bool | None = None


class PrefixSearch:
    """The requests of one `go` command, and the proxies' responses to them.

    `targets` are the `PATH[@QUERY]` arguments that the command resolves by prefix search, or None if the client is
    not an identified command. `has_fallback` is true if the command's GOPROXY has other entries besides this node.
    `is_listed` reports whether its go.sum lists a module path, at the given version unless that is None.
    `upgrades_all` is true for `go get -u`, and `may_downgrade` reports whether a target may lower a requirement.
    """

    def __init__(
        self,
        targets: Iterable[str] | None = None,
        *,
        has_fallback: bool = False,
        upgrades_all: bool = False,
        is_listed: Callable[[str, str | None], bool] = lambda _path, _version: False,
        may_downgrade: Callable[[], bool] = lambda: False,
    ) -> None:
        self.may_downgrade = may_downgrade
        self.is_identified = targets is not None
        self.targets = set(map(_parse_target, targets or ()))
        self.has_fallback = has_fallback
        endpoints = {endpoint for _, endpoint in self.targets}
        # Such a command usually reads version lists only to report retracted and deprecated modules.
        self.has_fixed_versions = bool(endpoints) and LIST not in endpoints and not upgrades_all
        self._is_listed = is_listed
        self.requested: BoundedDict[tuple[str, str], float] = BoundedDict(MAX_TRACKED_REQUESTS)
        self.results: BoundedDict[tuple[ProxyStep, str, str], _ProbeResult] = BoundedDict(MAX_TRACKED_REQUESTS)
        self._modules: BoundedDict[tuple[str, str | None], None] = BoundedDict(MAX_TRACKED_REQUESTS)

    @property
    def is_over(self) -> bool:
        """Whether an unidentified client has paused for so long that its next request belongs to another command."""
        return next(reversed(self.requested.values()), -math.inf) < trio.current_time() - BURST_WINDOW

    def record_request(self, path: str, endpoint: str) -> None:
        """Record a request that may be a probe."""
        self.requested[path, endpoint] = trio.current_time()

    def record_module(self, path: str, version: str) -> None:
        """Record that the command requested this module's go.mod, which it never does as a mere probe."""
        if self.is_identified:  # Otherwise the record would outlive the command.
            self._modules[path, version] = self._modules[path, None] = None

    def is_dependency(self, path: str, version: str | None) -> bool:
        """Report whether the command is known to need this module, so that every upstream must be tried."""
        return (path, version) in self._modules or self._is_listed(path, version)

    @contextmanager
    def probing(
        self,
        path: str,
        endpoint: str,
        version: str | None,
        is_package: Callable[[], Awaitable[bool]],
        find_copy: FindCopy | None = None,
    ) -> Iterator[None]:
        """Mark the block as the handler of a request for `endpoint` (LIST, LATEST or `@v/VERSION.info`) of `path`.

        `is_package` reports whether `path` is a directory inside a cached module.
        """
        self.record_request(path, endpoint)
        token = _current.set(PrefixProbe(self, path, endpoint, version, is_package, find_copy))
        try:
            yield
        finally:
            _current.reset(token)


def current_probe(url: str) -> PrefixProbe | None:
    """Return the client request that the calling task serves if it is for `url`, else None.

    `url` is a path of the module proxy protocol, such as `example.com/m/@v/list`.
    """
    probe = _current.get()
    return probe if probe is not None and url == f"{escape_path(probe.path)}/{probe.endpoint}" else None


async def is_redundant_probe(path: str, *, only_if_nested: bool = False) -> bool:
    """Return whether the request for module `path` is a probe in a search that a copy of another one answers.

    With `only_if_nested`, that module's path must be longer, in which case `go` ignores any failure of the probe.
    """
    probe = _current.get()
    return probe is not None and probe.path == path and await probe.is_redundant(only_if_nested=only_if_nested)


async def unless_redundant(path: str, ask_peers: Callable[[], Awaitable[T]], give_up: Callable[[], T]) -> T:
    """Return the result of `ask_peers`. If they are slow, return `give_up()` once a local copy answers the search.

    `go` downloads the module that it has found while the search's other probes are still waiting.
    """
    probe = _current.get()
    if probe is None or probe.path != path:
        return await ask_peers()

    async def watch() -> T:
        while not await probe.is_redundant(cached_only=True):  # noqa: ASYNC110 - no event marks a new copy
            await trio.sleep(MAX_ARRIVAL_DELAY)
        return give_up()

    return await race([Attempt(ask_peers, DEFAULT_HEAD_START), Attempt(watch)])


def needs_newest() -> bool:
    """Return whether the calling task's command may choose a version from the list that it has requested."""
    probe = _current.get()
    return probe is None or probe.needs_newest()


async def seems_to_check_deprecation() -> bool:
    """Return whether an unidentified client's request looks like the one that ends `go run PACKAGE@VERSION`."""
    probe = _current.get()
    return probe is not None and await probe.follows_exact_search()


class PrefixProbe:
    """One request that may be part of a prefix search."""

    def __init__(
        self,
        search: PrefixSearch,
        path: str,
        endpoint: str,
        version: str | None,
        is_package: Callable[[], Awaitable[bool]],
        find_copy: FindCopy | None = None,
    ) -> None:
        self._search = search
        self.path = path
        self.endpoint = endpoint
        self._version = version
        self._is_package = is_package
        self._find_copy = find_copy
        self._all_arrived = trio.current_time() + MAX_ARRIVAL_DELAY
        # Requests before this time belong to another command.
        self._since = -math.inf if search.is_identified else trio.current_time() - BURST_WINDOW

    async def walk(
        self,
        walk: Callable[[Callable[[ProxyStep], Awaitable[T]]], Awaitable[R]],
        from_proxy: Callable[[ProxyStep], Awaitable[T]],
        request: ProxyRequest,
        steps: Sequence[ProxyStep],
    ) -> R:
        """Run `walk(from_proxy)` over `steps`, but raise a proxy's "not found" where `go` would stop.

        `request` is used to look up other prefixes that the client has not already requested from that proxy.
        """
        error: Exception | None = None
        silent: list[ProxyStep] = []  # These get another attempt after the last step.

        async def stop_if_unneeded(step: ProxyStep, not_found: UpstreamFailed, waited: float) -> None:
            nonlocal error
            if waited >= await self._time_left(step, request):
                error = not_found
                nursery.cancel_scope.cancel()
                await trio.lowlevel.checkpoint()

        async def recheck(step: ProxyStep, not_found: UpstreamFailed) -> None:
            started, delay = trio.current_time(), MAX_ARRIVAL_DELAY
            while True:
                await trio.sleep(delay)
                await stop_if_unneeded(step, not_found, trio.current_time() - started)
                delay = min(2 * delay, AMBIGUOUS_TIMEOUT)

        async def try_step(step: ProxyStep) -> T:
            try:
                return await self._record(step, self.path, partial(from_proxy, step))
            except UpstreamFailed as failure:
                later = [*steps[steps.index(step) + 1 :], *silent]
                silent.extend([step] if isinstance(failure, Unresponsive) else [])
                if isinstance(failure, NotFound) and later:
                    await stop_if_unneeded(step, failure, 0)
                    if later[0].kind == "direct":  # Starting Git can prompt for a login.
                        await trio.sleep_until(self._all_arrived)
                        await stop_if_unneeded(step, failure, 0)
                    nursery.start_soon(recheck, step, failure)
                raise

        async with trio.open_nursery() as nursery:
            try:
                return await walk(try_step)
            except Exception as failure:  # Re-raised outside the nursery, which would wrap it in an ExceptionGroup.
                error = failure
            finally:
                nursery.cancel_scope.cancel()
        assert error is not None
        raise error

    def needs_newest(self) -> bool:
        """See `needs_newest`. Even a command with fixed versions searches for an import that no go.mod provides."""
        if not self._search.has_fixed_versions:
            return True
        is_target = any(f"{target}/".startswith(f"{self.path}/") for target, _ in self._search.targets)
        if not is_target and self._search.may_downgrade():  # The modules that require a target go down their lists.
            return True
        return not self._search.is_dependency(self.path, None) and bool(self._import_paths())

    async def follows_exact_search(self) -> bool:
        """See `seems_to_check_deprecation`. Only a search requests the bare host, so that shows its query."""
        if self._search.is_identified or self._version is not None:
            return False
        await trio.sleep_until(self._all_arrived)
        host = self.path.partition("/")[0]
        endpoints = [endpoint for path, endpoint in self._search.requested if path == host]
        return bool(endpoints) and not may_move(endpoints[-1].removeprefix("@v/").removesuffix(".info"))

    async def is_redundant(self, *, only_if_nested: bool = False, cached_only: bool = False) -> bool:
        """See `is_redundant_probe`."""
        if self._find_copy is None or self._search.is_dependency(self.path, self._version):
            return False
        await trio.sleep_until(self._all_arrived)
        for import_path in self._import_paths() or {self.path}:
            found = await self._find_copy(import_path, self._version, cached_only)
            if found is None or found == self.path or (only_if_nested and len(found) < len(self.path)):
                return False
        return True

    async def _time_left(self, step: ProxyStep, request: ProxyRequest) -> float:
        """Return how many seconds the upstreams after `step` get: zero, AMBIGUOUS_TIMEOUT or infinity."""
        search = self._search
        if self.endpoint == LATEST:  # `go` requests it only from a proxy that has just served the version list.
            listed = search.results.get((step, self.path, LIST))
            is_final = listed is not None and listed.is_found and listed.started >= self._since
            return AMBIGUOUS_TIMEOUT if is_final and not step.fall_through_any else math.inf
        import_paths = self._import_paths()
        if not import_paths or search.is_dependency(self.path, self._version):
            return math.inf
        is_certain = search.is_identified
        for import_path in import_paths:
            found = await self._find_module(step, import_path, request)
            if found is None:
                return math.inf
            if len(found) > len(self.path) and (import_path, self.endpoint) not in search.targets:
                is_certain &= search.has_fallback
        return 0 if is_certain else AMBIGUOUS_TIMEOUT

    def _import_paths(self) -> set[str]:
        """Return the import paths whose search includes this request.

        They are the command's targets, and the longest paths of which the client has requested every prefix.
        """
        search, subtree = self._search, f"{self.path}/"

        def is_included(path: str, endpoint: str) -> bool:
            return endpoint == self.endpoint and f"{path}/".startswith(subtree) and path.count("/") < MAX_DEPTH

        def is_requested(path: str) -> bool:
            return (path, self.endpoint) in search.requested and search.requested[path, self.endpoint] >= self._since

        seen = {
            path
            for path, end in search.requested
            if is_included(path, end) and all(map(is_requested, _prefixes(path)))
        }
        named = {path for path, end in search.targets if is_included(path, end)}
        return named | seen.difference(prefix for path in seen | named for prefix in _prefixes(path)[1:])

    async def _find_module(self, step: ProxyStep, import_path: str, request: ProxyRequest) -> str | None:
        """Return a prefix of `import_path` whose response makes `go` stop at this proxy, or None if there is none."""
        for prefix in _prefixes(import_path):
            is_found = prefix != self.path and await self._proxy_has(step, prefix, request)
            if len(prefix) > len(self.path):
                # If a comma follows this GOPROXY entry, an error ends the search too.
                if is_found or (is_found is None and not step.fall_through_any):
                    return prefix
            # If a pipe follows it, `go` moves on if the module that it found does not contain the package.
            elif is_found and (not step.fall_through_any or await self._is_package()):
                return prefix
        return None

    async def _proxy_has(self, step: ProxyStep, path: str, request: ProxyRequest) -> bool | None:
        key = (step, path, self.endpoint)
        result = self._search.results.get(key)
        if result is None or result.started < self._since:
            try:
                await self._record(step, path, partial(request, step, path))
            except (NotFound, InvalidPath):
                return False
            except UpstreamFailed:
                return None
            return True
        await result.done.wait()
        return result.is_found

    async def _record(self, step: ProxyStep, path: str, request: Callable[[], Awaitable[T]]) -> T:
        """Make a request and share its outcome with the command's other probes."""
        record = self._search.results[step, path, self.endpoint] = _ProbeResult(trio.current_time())
        try:
            result = await request()
        except (NotFound, InvalidPath, trio.Cancelled):
            record.is_found = False
            raise
        else:
            record.is_found = True
            return result
        finally:
            record.done.set()


def _prefixes(path: str) -> list[str]:
    """Return a/b/c, a/b and a for the path a/b/c."""
    elements = path.split("/")
    return ["/".join(elements[:count]) for count in range(len(elements), 0, -1)]


def _parse_target(target: str) -> tuple[str, str]:
    """Return the import path of a `PATH[@QUERY]` argument, and the endpoint that `go` requests for its prefixes."""
    path, _, query = target.partition("@")
    if "..." in path:
        path = path.partition("...")[0].rpartition("/")[0]
    if _QUERY_FOR_LIST.fullmatch(query):
        return path.rstrip("/"), LIST
    return path.rstrip("/"), "@v/" + re.sub("[A-Z]", lambda capital: f"!{capital[0].lower()}", query) + ".info"

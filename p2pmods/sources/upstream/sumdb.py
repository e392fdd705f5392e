"""Reach a checksum database through a proxy that supports it, or else directly, like modfetch.dbClient."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

import trio

from p2pmods.base.concurrency.request_context import current_context, is_fail_fast
from p2pmods.base.errors import NotFound
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gomod.goproxy import ProxyStep
from p2pmods.sources.upstream.errors import (
    Postponed,
    StepFailures,
    Unresponsive,
    UpstreamFailed,
    UpstreamNotFound,
    UpstreamUnavailable,
    Withheld,
)
from p2pmods.sources.upstream.limits import ResourceKind
from p2pmods.sources.upstream.net.web_routes import MAX_ROUTES

if TYPE_CHECKING:
    from p2pmods.sources.upstream.net.circuit_breaker import HostReachability

ROUTE_TTL: Final = 600.0  # seconds until the route is chosen again; `go` chooses it once per process

# Sent by some corporate proxies that do not proxy checksum databases.
_UNSUPPORTED_STATUSES: Final = frozenset({400, 501})
_PARTIAL_TILE: Final = re.compile(r"(tile/8/[0-9]+/(?:x[0-9]{3}/)*[0-9]{3})\.p/([0-9]{1,3})")
_HASH_SIZE: Final = 32

Get = Callable[[ProxyStep, str, ResourceKind], Awaitable[bytes]]


@dataclass(frozen=True, slots=True)
class _Route:
    """The route to one database: requests go to `prefix` under the URL of `step`. `chosen_at` is a trio time."""

    step: ProxyStep
    prefix: str
    chosen_at: float


class SumdbAccess:
    """Sends requests to checksum databases, through a proxy or directly.

    The route to each database is cached for ROUTE_TTL seconds. Safe for concurrent use by many tasks.
    """

    def __init__(self, steps: tuple[ProxyStep, ...], get: Get, reachability: HostReachability) -> None:
        self._steps = steps
        self._get = get
        self._reachability = reachability
        self._routes: BoundedDict[object, _Route] = BoundedDict(MAX_ROUTES)
        self._route_locks: WeakValueDictionary[object, trio.Lock] = WeakValueDictionary()  # by web route

    async def fetch(self, name: str, endpoint: str, url: str | None) -> bytes:
        """Return the body of `endpoint` in the database `name`, from `url` if it is given. Raises UpstreamFailed."""
        if self._reachability.is_forced_offline:
            raise UpstreamUnavailable(name, self._reachability.offline_reason)
        route = await self._route(name, url)
        try:
            return await self._get_endpoint(route, endpoint)
        except (NotFound, Postponed, Withheld):
            raise
        except UpstreamFailed:
            if self._routes.get(_route_key(name, url)) is route:
                del self._routes[_route_key(name, url)]
            raise

    async def server(self, name: str, url: str | None) -> ProxyStep:
        """Return the server to which `fetch` sends its requests. Raises UpstreamFailed."""
        return (await self._route(name, url)).step

    async def _get_endpoint(self, route: _Route, endpoint: str) -> bytes:
        try:
            return await self._get(route.step, route.prefix + endpoint, ResourceKind.SUMDB)
        except NotFound:
            # A file:// proxy may have only the full tile, and a partial tile is a prefix of it.
            match = _PARTIAL_TILE.fullmatch(endpoint)
            if match is None:
                raise
            full = await self._get(route.step, route.prefix + match[1], ResourceKind.SUMDB)
            return full[: int(match[2]) * _HASH_SIZE]

    async def _route(self, name: str, url: str | None) -> _Route:
        if (route := self._cached_route(name, url)) is not None:
            return route
        if self._reachability.is_network_down:
            # Skip the lock: one request may try the host, and the others must fail fast.
            return await self._refresh_route(name, url)
        async with self._route_locks.setdefault(current_context().route_key, trio.Lock()):
            return self._cached_route(name, url) or await self._refresh_route(name, url)

    def _cached_route(self, name: str, url: str | None) -> _Route | None:
        route = self._routes.get(_route_key(name, url))
        return None if route is None or trio.current_time() - route.chosen_at > ROUTE_TTL else route

    async def _refresh_route(self, name: str, url: str | None) -> _Route:
        route = self._routes[_route_key(name, url)] = await self._choose_route(name, url)
        return route

    async def _choose_route(self, name: str, url: str | None) -> _Route:
        """Choose the first proxy that serves `supported`, or else the database itself, like dbClient.initBase.

        Unlike the `go` command, this treats a 400 or 501 as "not supported" and tries the next entry.
        """
        direct = _Route(ProxyStep("url", url or f"https://{name}"), "", trio.current_time())
        if url is not None:
            return direct
        failures = StepFailures()
        for step in self._steps:
            try:
                if step.kind != "url":
                    raise UpstreamNotFound(step.kind, "not a proxy")
                await self._check_support(step, name)
            except UpstreamFailed as error:
                if isinstance(error, Postponed) or (isinstance(error, Unresponsive) and is_fail_fast()):
                    raise
                failures.add(error, direct=step.kind == "direct")
                if not (step.fall_through_any or isinstance(error, NotFound)):
                    break
            else:
                return _Route(step, f"sumdb/{name}/", trio.current_time())
        if isinstance(failure := failures.error(), NotFound):
            return direct
        raise failure

    async def _check_support(self, step: ProxyStep, name: str) -> None:
        """Raise UpstreamNotFound if the proxy does not support the database, or UpstreamFailed on other errors."""
        try:
            await self._get(step, f"sumdb/{name}/supported", ResourceKind.SUMDB)
        except UpstreamFailed as error:
            status = error.attempts[-1].status
            if status in _UNSUPPORTED_STATUSES:
                raise UpstreamNotFound(error.source, error.reason, status=status) from error
            raise


def _route_key(name: str, url: str | None) -> object:
    """Return the key of a cached route. A proxy that one web route cannot reach may work on another."""
    return name, url, current_context().route_key

"""Reach a checksum database through a proxy that supports it, or else directly, like modfetch.dbClient."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.concurrency.request_context import is_in_haste
from p2pmods.errors import NotFound
from p2pmods.gomod.goproxy import ProxyStep
from p2pmods.upstream.errors import Silent, StepFailures, UpstreamFailed, UpstreamNotFound, UpstreamUnavailable
from p2pmods.upstream.limits import Want

if TYPE_CHECKING:
    from p2pmods.upstream.net.reachability import OfflineState

REMEMBERED: Final = 600.0  # seconds until the route is chosen again; `go` chooses it once per process

_NO_SUCH_SERVICE: Final = frozenset({400, 501})  # sent by some corporate proxies that do not proxy checksum databases
_PARTIAL_TILE: Final = re.compile(r"(tile/8/[0-9]+/(?:x[0-9]{3}/)*[0-9]{3})\.p/([0-9]{1,3})")
_HASH_SIZE: Final = 32

Get = Callable[[ProxyStep, str, Want], Awaitable[bytes]]


@dataclass(frozen=True, slots=True)
class _Base:
    """The route to one database: requests go to `prefix` under the URL of `step`. `chosen_at` is a trio time."""

    step: ProxyStep
    prefix: str
    since: float


class SumdbAccess:
    """Sends requests to checksum databases, through a proxy or directly.

    The route to each database is cached for ROUTE_TTL seconds. Safe for concurrent use by many tasks.
    """

    def __init__(self, steps: tuple[ProxyStep, ...], get: Get, offline: OfflineState) -> None:
        self._steps = steps
        self._get = get
        self._offline = offline
        self._bases: dict[tuple[str, str | None], _Base] = {}
        self._deciding = trio.Lock()

    async def fetch(self, name: str, endpoint: str, url: str | None) -> bytes:
        """Return the body of `endpoint` in the database `name`. Raises UpstreamFailed."""
        if self._offline.forced:
            raise UpstreamUnavailable(name, self._offline.offline_reason)
        route = await self._base(name, url)
        try:
            return await self._get_tile(route, endpoint)
        except NotFound:
            raise
        except UpstreamFailed:
            if self._bases.get((name, url)) is route:
                del self._bases[name, url]
            raise

    async def _get_tile(self, base: _Base, endpoint: str) -> bytes:
        try:
            return await self._get(base.step, base.prefix + endpoint, Want.SUMDB)
        except NotFound:
            # A file:// proxy may have only the full tile, and a partial tile is a prefix of it.
            match = _PARTIAL_TILE.fullmatch(endpoint)
            if match is None:
                raise
            full = await self._get(base.step, base.prefix + match[1], Want.SUMDB)
            return full[: int(match[2]) * _HASH_SIZE]

    async def _base(self, name: str, url: str | None) -> _Base:
        if self._offline.offline:  # Skip the lock: one request may try the host, and the others must fail fast.
            return self._fresh(name, url) or await self._decide_anew(name, url)
        async with self._deciding:
            return self._fresh(name, url) or await self._decide_anew(name, url)

    def _fresh(self, name: str, url: str | None) -> _Base | None:
        route = self._bases.get((name, url))
        return None if route is None or trio.current_time() - route.since > REMEMBERED else route

    async def _decide_anew(self, name: str, url: str | None) -> _Base:
        route = self._bases[name, url] = await self._decide(name, url)
        return route

    async def _decide(self, name: str, url: str | None) -> _Base:
        """Choose the first proxy that serves `supported`, or else the database itself, like dbClient.initBase.

        Unlike the `go` command, this treats a 400 or 501 as "not supported" and tries the next entry.
        """
        direct = _Base(ProxyStep("url", url or f"https://{name}"), "", trio.current_time())
        if url is not None:
            return direct
        failures = StepFailures()
        for step in self._steps:
            try:
                if step.kind != "url":
                    raise UpstreamNotFound(step.kind, "not a proxy")
                await self._ask_for_support(step, name)
            except UpstreamFailed as error:
                if isinstance(error, Silent) and is_in_haste():
                    raise
                failures.add(error, direct=step.kind == "direct")
                if not (step.fall_through_any or isinstance(error, NotFound)):
                    break
            else:
                return _Base(step, f"sumdb/{name}/", trio.current_time())
        if isinstance(failure := failures.error(), NotFound):
            return direct
        raise failure

    async def _ask_for_support(self, step: ProxyStep, name: str) -> None:
        """Raise UpstreamNotFound if the proxy does not support the database, or UpstreamFailed on other errors."""
        try:
            await self._get(step, f"sumdb/{name}/supported", Want.SUMDB)
        except UpstreamFailed as error:
            status = error.attempts[-1].status
            if status in _NO_SUCH_SERVICE:
                raise UpstreamNotFound(error.source, error.reason, status=status) from error
            raise

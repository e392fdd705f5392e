"""Finishes the version queries that were answered from the cache because their host was silent.

The host may only be slow. Finishing the query updates the saved response, and shows how long the next command has to
wait for that host. The query is repeated once a probe has had a reply, instead of being left to run, because a Git
process that waits for a dead host can hold the lock of a clone for minutes.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.waiting_clients import as_waiting_client
from p2pmods.base.errors import MalformedData, SourceError
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.sources.upstream.net.circuit_breaker import MAX_SILENCE_TIMEOUT
from p2pmods.sources.upstream.proxy.client_env import client_env_for

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.config.privacy.route import Route
    from p2pmods.sources.upstream.net.circuit_breaker import HostReachability

MAX_QUERIES: Final = 64
POLL_INTERVAL: Final = 0.25  # seconds between two checks whether the host has replied
QUERY_TIMEOUT: Final = 120.0  # seconds for the repeated query, which may connect several times


class AbandonedQueries:
    """The queries that are waiting for their hosts, or are being repeated."""

    def __init__(self, reachability: HostReachability, privacy: Privacy, nursery: Tasks) -> None:
        self._reachability = reachability
        self._privacy = privacy
        self._nursery = nursery
        # The values keep each command's credentials alive until its query has ended.
        self._pending: dict[tuple[str, str], object] = {}
        # For each host, how long its concurrent queries took. It is infinite for those that are running.
        self._durations: dict[str, list[float]] = {}

    def finish(self, path: str, query: str, host: str, repeat: Callable[[], Awaitable[object]]) -> None:
        """Call `repeat` in the background, in the caller's context, if `host` replies soon."""
        if (path, query) not in self._pending and len(self._pending) < MAX_QUERIES:
            self._pending[path, query] = client_env_for(path)
            self._nursery.start_soon(self._run, path, query, host, self._privacy.route(path), repeat)

    async def _run(
        self, path: str, query: str, host: str, route: Route, repeat: Callable[[], Awaitable[object]]
    ) -> None:
        try:
            # The path may have been private only while the command was running.
            if await self._wait_for_reply(host) and self._privacy.route(path) == route:
                await self._measure(host, repeat)
        finally:
            del self._pending[path, query]

    async def _wait_for_reply(self, host: str) -> bool:
        with trio.move_on_after(MAX_SILENCE_TIMEOUT):
            while self._reachability.is_in_outage(host):  # noqa: ASYNC110 - the circuit breakers have no events
                await trio.sleep(POLL_INTERVAL)
        return not self._reachability.is_in_outage(host)

    async def _measure(self, host: str, repeat: Callable[[], Awaitable[object]]) -> None:
        """Repeat the query. A slow host is slow again, whereas one whose outage has ended is not."""
        durations = self._durations.setdefault(host, [])
        durations.append(math.inf)
        self._reachability.expect_delay(host, math.inf)
        started = trio.current_time()
        duration = 0.0
        with (
            as_waiting_client(),
            trio.move_on_after(QUERY_TIMEOUT),
            suppress(SourceError, MalformedData, FetchFailed),
        ):
            await repeat()
            duration = trio.current_time() - started
        durations[durations.index(math.inf)] = duration
        self._reachability.expect_delay(host, max(durations))
        if math.inf not in durations:
            del self._durations[host]

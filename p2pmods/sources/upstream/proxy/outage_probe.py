"""Probe unreachable upstreams in the background, log slow requests, and close expired connections."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

import trio

from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.concurrency.waiting_clients import as_waiting_client
from p2pmods.sources.upstream.net.circuit_breaker import MAX_SILENCE_TIMEOUT, PROBE_DURATION

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.sources.upstream.proxy.client import ProxyClient


class OutageProbe:
    """The background task that detects the end of an outage.

    It probes one host per round, and only hosts that have had recent requests. One probe of each host at a time
    waits as long as `go` would, because the host may only be very slow.
    """

    def __init__(self, client: ProxyClient, random_fraction: Callable[[], float] = random.random) -> None:
        self._client = client
        self._random = random_fraction
        self._requested_at = trio.current_time()
        self._requested = trio.lowlevel.ParkingLot()
        self._awaited: set[str] = set()  # the hosts that have such a probe
        client.reachability.on_request.append(self._on_request)

    def _on_request(self) -> None:
        self._requested_at = trio.current_time()
        self._requested.unpark_all()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Probe until canceled."""
        async with open_tasks() as nursery:
            task_status.started()
            while True:
                if self._client.exchanges.is_busy:
                    self._requested_at = trio.current_time()
                elif trio.current_time() > self._requested_at + PROBE_DURATION:
                    await self._requested.park()
                await trio.sleep(self._client.limits.probe_interval * (1 + self._random() / 4))
                self._client.exchanges.log_long_waits()
                self._client.close_stale_connections()
                now = trio.current_time()
                host = self._client.reachability.next_to_probe(self._client.authorities, now=now)
                if host is not None:
                    # Do not wait for the response, because this probe's packets may have been lost in the outage.
                    nursery.start_soon(self._probe if host in self._awaited else self._probe_patiently, host)

    async def _probe(self, host: str) -> None:
        with trio.move_on_after(self._client.limits.probe_timeout):
            await self._client.probe(host)

    async def _probe_patiently(self, host: str) -> None:
        self._awaited.add(host)
        try:
            with as_waiting_client(), trio.move_on_after(MAX_SILENCE_TIMEOUT):
                await self._client.probe(host)
        finally:
            self._awaited.discard(host)

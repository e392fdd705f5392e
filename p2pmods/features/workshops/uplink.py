"""Decides whether the node downloads for the guests of `p2pmods share`, or serves only what it has.

One check stands in for all guests. Without it, each request of each guest would wait for a dead uplink.
"""

from __future__ import annotations

from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.concurrency.request_context import FetchPurpose, GuestBudget, RequestContext
from p2pmods.base.concurrency.waiting_clients import as_waiting_client
from p2pmods.base.errors import NotFound, StoreError
from p2pmods.config.settings.network_policy import Purpose
from p2pmods.sources.upstream.errors import Unreachable, UpstreamFailed, UpstreamRefused

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from contextlib import AbstractContextManager

    from p2pmods.config.settings.network_policy import NetworkPolicy
    from p2pmods.features.workshops.limits import ShareLimits
    from p2pmods.go.gomod.gosumdb import SumdbSetting
    from p2pmods.sources.upstream.goproxy_list import Upstream

_PROBE_PATH: Final = "golang.org"  # `go` requests this list in every search for a golang.org/x module.
_UNREACHABLE: Final = "the upstream is unreachable"


class GuestUplink:
    """The upstream as the guests of one share may use it. `problem` says why they may not, and `run` updates it.

    `room` returns the bytes that the store can gain without evicting anything.
    """

    def __init__(
        self,
        upstream: Upstream,
        sumdb: SumdbSetting,
        network: NetworkPolicy,
        room: Callable[[], Awaitable[float]],
        limits: ShareLimits,
    ) -> None:
        self.budget = GuestBudget(limits.max_guest_bytes, limits.max_guest_requests)
        self._upstream = upstream
        self._sumdb = sumdb
        self._network = network
        self._room = room
        self._limits = limits
        self._failure: str | None = None  # the result of the last check
        self._has_room = True
        self._is_suspect = True
        self._requests: set[trio.CancelScope] = set()

    @property
    def problem(self) -> str | None:
        return self._restriction() or self._failure

    @property
    def is_unreachable(self) -> bool:
        return self._failure == _UNREACHABLE

    @property
    def may_use_peers(self) -> bool:
        """Whether the limits on downloads for guests allow one from a peer."""
        return self._network.allows(Purpose.FETCH_FOR_GUEST) and not self._is_at_limit

    @property
    def _is_at_limit(self) -> bool:
        return self.budget.is_spent or not self._has_room

    def _restriction(self) -> str | None:
        if self._upstream.is_forced_offline:
            return "the node is in offline mode"
        if (problem := self._network.problem(Purpose.FETCH_FOR_GUEST)) is not None:
            return problem.text
        if not any(step.kind == "url" for step in self._upstream.steps):
            return "the node has no upstream proxy"
        if self._is_at_limit:
            is_disk = self.budget.max_bytes < self._limits.max_guest_bytes or not self._has_room
            return "the cache is near its disk_limit" if is_disk else "this share has reached its download limit"
        return None

    async def prepare(self) -> None:
        """Find out the limits that apply to the first request. Raises StoreError."""
        await self._network.wait_known()
        self.budget.max_bytes = min(self.budget.max_bytes, await self._room())

    def as_guest(self) -> AbstractContextManager[None]:
        """Return the context in which to work for a waiting guest."""
        return as_waiting_client(
            RequestContext(purpose=FetchPurpose.UNSOLICITED, guests=self.budget, started_at=trio.current_time())
        )

    @contextmanager
    def while_usable(self) -> Iterator[None]:
        """Cancel the block if a check of the upstream fails."""
        with trio.CancelScope() as scope:
            self._requests.add(scope)
            try:
                yield
            finally:
                self._requests.remove(scope)

    def suspect(self) -> None:
        """Check the upstream soon, because a request has failed."""
        self._is_suspect = True

    async def run(self) -> None:
        """Check the upstream at the start, while it is failing, and while guests are waiting for it."""
        while True:
            is_in_doubt = self._failure is not None or self._is_suspect
            needs_check = is_in_doubt or bool(self._requests)
            if needs_check and self._restriction() is None:
                self._is_suspect = False
                self._failure = await race([Attempt(self._probe, head_start=0), Attempt(self._wait_for_silence)])
            for scope in self._requests if self._failure else ():
                scope.cancel()
            await trio.sleep(self._limits.share_check_interval)
            try:
                self._has_room = await self._room() > 0  # Zips from peers do not count against the budget.
            except StoreError:
                self._has_room = False

    async def _probe(self) -> str | None:
        """Return why the proxy or the checksum database cannot be used, or None.

        One error status is no reason, because a proxy with an allow list refuses the first request.
        """
        upstream = self._upstream
        statuses = []
        for request in (
            partial(upstream.fetch_list, _PROBE_PATH),
            partial(upstream.fetch_sumdb, self._sumdb.name, "latest", url=self._sumdb.url),
        ):
            try:
                with self.as_guest():
                    await request()
            except NotFound:
                pass
            except UpstreamFailed as error:
                status = error.attempts[-1].status
                if isinstance(error, UpstreamRefused) and status in (None, HTTPStatus.UNAUTHORIZED):
                    return "the upstream is internal or needs your credentials"
                if isinstance(error, Unreachable) or status is None:
                    return _UNREACHABLE
                statuses.append(status)
        return f"the upstream responds with status {statuses[0]}" if len(statuses) > 1 else None

    async def _wait_for_silence(self) -> str | None:
        """Return once nothing has arrived for a while. On a full uplink, the probe itself may take longer."""
        received = None
        while received != self.budget.bytes:
            received = self.budget.bytes
            with lag_tolerant_timeout(self._limits.share_silence_timeout):
                await trio.sleep_forever()
        return _UNREACHABLE

"""The choice of source for missing checksum database data: the upstream, then peers if it fails or is slow.

A `LogCopy` is asked for a record before the upstream, because a record never changes. Otherwise it comes after.
So are peers while many of them are downloading, because each would fetch the same 12 KB through the same uplink.
"""

from __future__ import annotations

import math
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.race import Attempt, NoResult, race
from p2pmods.base.concurrency.request_context import fail_fast
from p2pmods.base.concurrency.waiting_clients import has_waiting_client, timeout_unless_client_waits
from p2pmods.base.errors import (
    MalformedData,
    NotFound,
    P2pmodsError,
    PeerError,
    PeerTimeout,
    SourceError,
    SumdbError,
    SumdbSecurityError,
    Unavailable,
    problem_of,
)
from p2pmods.sources.sumdb_client.peer_source import PeerLog
from p2pmods.sources.upstream.errors import Abandoned, Postponed, Unresponsive, Withheld

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.go.sumdb.tiles import Position
    from p2pmods.protocol.wire.sumdb_messages import RecordBundle
    from p2pmods.sources.sumdb_client.log import VerifiedLog
    from p2pmods.sources.sumdb_client.peer_source import PeerSumdbSource
    from p2pmods.sources.sumdb_client.upstream_source import LogCopy, LogSource


T = TypeVar("T")


class LogSources:
    """Runs an operation against one source after another, and bans a peer that sends invalid data.

    `peers` returns the current mesh. Without `privacy`, no module path is sent to peers or to `copy`.
    `has_many_downloaders` returns whether peers are likely to need the same records as this node.
    """

    def __init__(
        self,
        log: VerifiedLog,
        upstream: LogSource,
        peers: Callable[[], PeerSumdbSource],
        privacy: Privacy | None,
        nursery: Tasks,
        copy: LogCopy | None = None,
        has_many_downloaders: Callable[[], bool] = bool,
    ) -> None:
        self._has_many_downloaders = has_many_downloaders
        self.upstream_failure: str | None = None  # why the last attempt failed, if it did
        self._copy = copy
        self._log = log
        self._limits = log.limits
        self._upstream = upstream
        self._peers = peers
        self._privacy = privacy
        self._nursery = nursery

    async def fetch(self, attempt: Callable[[LogSource], Awaitable[T]], module: ModuleVersion | None = None) -> T:
        """Run `attempt`, which needs the record of `module` if that is given, against all sources in turn."""
        copy = self._copy if self._may_share(module) else None
        if copy is not None and module is not None:
            with suppress(NoResult):
                if not copy.lacks(module):
                    return await self._with_copy(copy, attempt, module)
        if module is not None and self._may_share(module) and self._has_many_downloaders():
            with suppress(NoResult), lag_tolerant_timeout(self._limits.peers_head_start):
                return await self._with_likely_peers(attempt, module)
        return await self._race(attempt, module, copy)

    async def tile(self, position: Position) -> bytes:
        """Return a verified tile, from the sources only if it is not cached."""
        return self._log.cached_tile(position) or await self.fetch(partial(self._log.tile, position))

    async def _race(
        self, attempt: Callable[[LogSource], Awaitable[T]], module: ModuleVersion | None, copy: LogCopy | None
    ) -> T:
        """Run `attempt` against the upstream and then against peers, and return the first successful result.

        This is a hedged request. Peers are tried once the upstream has failed or used up its head start, because a
        dead uplink can take a long time to fail. "Not found" from the upstream is final, and so is a database that
        contradicts itself. `copy` is tried together with peers.

        If no peer succeeds either, the upstream's error is raised, wrapped in Unavailable if any peer was tried. If
        the upstream was only unresponsive and a client is waiting, it is instead tried again without failing fast.
        """
        tried_peers: list[str] = []
        final = (NotFound, SumdbSecurityError, Withheld)
        attempts = [
            # This attempt continues even if a peer wins, because later requests need to know whether the upstream is
            # reachable.
            Attempt(
                partial(self.with_upstream, attempt),
                self._limits.upstream_head_start,
                final,
                background=self._nursery,
            ),
            Attempt(partial(self._with_peers, attempt, module, tried_peers), final_errors=Exception),
        ]
        if copy is not None:
            with_copy = partial(self._with_copy, copy.as_last_resort(), attempt, module)
            attempts.insert(1, Attempt(with_copy, 0.0, final_errors=Exception))
        try:
            return await race(attempts, recoverable=Exception)
        except NoResult:
            raise Unavailable(self._log.name, "the node is shutting down") from None
        except P2pmodsError as failure:
            if isinstance(failure, Unresponsive) and has_waiting_client():
                return await self.with_upstream(attempt, should_fail_fast=False)
            if isinstance(failure, final) or not tried_peers:
                raise
            raise Unavailable(
                self._log.name, f"{failure} (also tried {len(tried_peers)} peer{'s' * (len(tried_peers) > 1)})"
            ) from failure

    async def _with_copy(
        self, copy: LogCopy, attempt: Callable[[LogSource], Awaitable[T]], module: ModuleVersion | None
    ) -> T:
        """Run `attempt` against `copy`. Raises NoResult if it cannot help, and SumdbSecurityError."""
        try:
            return await attempt(copy)
        except SumdbSecurityError:
            raise
        except (SumdbError, MalformedData) as error:
            copy.reject(module, str(error))
        except SourceError:
            pass
        raise NoResult

    async def _with_likely_peers(self, attempt: Callable[[LogSource], Awaitable[T]], module: ModuleVersion) -> T:
        """Like `_with_peers`, but a peer that is asleep does not hold up the others."""
        nodes = (await self._peers().candidates(module))[: self._limits.max_peers]
        head_start = self._limits.peer_head_start
        return await race([Attempt(partial(self._try_peer, node, attempt), head_start) for node in nodes])

    async def _with_peers(
        self, attempt: Callable[[LogSource], Awaitable[T]], module: ModuleVersion | None, tried_peers: list[str]
    ) -> T:
        if self._may_share(module):
            tried_peers += (await self._peers().candidates(module))[: self._limits.max_peers]
        for node_id in tried_peers:
            with suppress(NoResult):
                return await self._try_peer(node_id, attempt)
        raise NoResult

    async def _try_peer(self, node_id: str, attempt: Callable[[LogSource], Awaitable[T]]) -> T:
        """Run `attempt` against one peer. Raises NoResult if it cannot help, and SumdbSecurityError."""
        try:
            return await self.with_peer(node_id, attempt)
        except PeerTimeout as error:
            self._peers().ban(error)
        except (PeerError, SourceError):
            pass
        raise NoResult

    async def with_upstream(
        self, attempt: Callable[[LogSource], Awaitable[T]], *, should_fail_fast: bool = True
    ) -> T:
        """Run `attempt` against the upstream only.

        With `should_fail_fast`, give up early on an unresponsive host so that peers can be tried.
        """
        try:
            with fail_fast(0.0 if should_fail_fast else math.inf):
                result = await self._with_timeout(attempt)
        except (Abandoned, Postponed, Withheld):  # These say nothing about the upstream.
            raise
        except (SourceError, SumdbError, MalformedData) as error:
            self.upstream_failure = problem_of(error).text
            raise
        self.upstream_failure = None
        return result

    async def _with_timeout(self, attempt: Callable[[LogSource], Awaitable[T]]) -> T:
        with timeout_unless_client_waits(self._limits.upstream_timeout):
            return await attempt(self._upstream)
        raise Unavailable(self._log.name, f"lookup timed out after {self._limits.upstream_timeout:g} seconds")

    async def with_peer(
        self, node_id: str, attempt: Callable[[LogSource], Awaitable[T]], bundle: RecordBundle | None = None
    ) -> T:
        """Run `attempt` against one peer, which may already have sent `bundle`.

        If the peer's data fails verification, bans it and raises PeerError. A timeout here is not the peer's fault,
        because the attempt may be waiting for other work. The mesh times each of the peer's replies separately.
        """
        source = PeerLog(self._log, self._peers, node_id, bundle)
        try:
            with trio.fail_after(self._limits.peer_timeout):
                return await attempt(source)
        except trio.TooSlowError:
            raise Unavailable(node_id, f"lookup timed out after {self._limits.peer_timeout:g} seconds") from None
        except (SumdbSecurityError, PeerTimeout):
            raise
        except PeerError as error:
            self._peers().ban(error)
            raise
        except (SumdbError, MalformedData) as error:
            invalid = PeerError(node_id, f"sent an invalid proof: {error}")
            self._peers().ban(invalid)
            raise invalid from error

    def _may_share(self, module: ModuleVersion | None) -> bool:
        return module is None or (self._privacy is not None and self._privacy.may_tell_peers(module.path))

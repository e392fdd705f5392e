"""Asks the upstream for missing parts of the checksum database and, if that fails or is slow, peers as well."""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import trio

from p2pmods.concurrency.race import Attempt, NoOffer, race
from p2pmods.concurrency.request_context import in_haste
from p2pmods.concurrency.waiters import is_awaited, patience
from p2pmods.errors import (
    MalformedData,
    NotFound,
    P2pmodsError,
    PeerError,
    SourceError,
    SumdbError,
    SumdbSecurityError,
    Unavailable,
)
from p2pmods.sumdb_client.peer_source import PeerLog
from p2pmods.upstream.errors import Silent

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.protocol.wire.sumdb_messages import RecordBundle
    from p2pmods.sumdb_client.log import CheckedLog
    from p2pmods.sumdb_client.peer_source import PeerChecksumSource
    from p2pmods.sumdb_client.upstream_source import LogSource


T = TypeVar("T")


class LogSources:
    """Runs an attempt with one source after the other, and blames the peer that sent wrong data.

    `peers` returns the present mesh. `may_name` says whether peers may be told a module path.
    """

    def __init__(
        self,
        log: CheckedLog,
        upstream: LogSource,
        peers: Callable[[], PeerChecksumSource],
        may_name: Callable[[str], bool],
        nursery: Tasks,
    ) -> None:
        self._log = log
        self._limits = log.limits
        self._upstream = upstream
        self._peers = peers
        self._may_name = may_name
        self._nursery = nursery

    async def use(self, attempt: Callable[[LogSource], Awaitable[T]], module: ModuleVersion | None = None) -> T:
        """The result of `attempt` with the first source that succeeds.

        Peers are asked when the upstream has failed or used its head start, as a dead uplink may stay silent for
        long. The upstream's "not found" is final, and so is a database that contradicts itself. When no peer helps
        either, the upstream's error is raised; if it was only silent, a client's request waits for it now.
        """
        asked: list[str] = []
        final = (NotFound, SumdbSecurityError)
        attempts = [
            # It goes on when a peer is faster: later requests need to know whether the upstream is reachable.
            Attempt(partial(self.with_upstream, attempt), self._limits.patience, final, lasting=self._nursery),
            Attempt(partial(self._with_peers, attempt, module, asked), final=Exception),
        ]
        try:
            return await race(attempts, losing=Exception)
        except NoOffer:
            raise Unavailable(self._log.name, "the node is shutting down") from None
        except P2pmodsError as failure:
            if isinstance(failure, Silent) and is_awaited():
                return await self.with_upstream(attempt, is_hasty=False)
            if isinstance(failure, final) or not asked:
                raise
            raise Unavailable(
                self._log.name, f"{failure} (also tried {len(asked)} peer{'s' * (len(asked) > 1)})"
            ) from failure

    async def _with_peers(
        self, attempt: Callable[[LogSource], Awaitable[T]], module: ModuleVersion | None, asked: list[str]
    ) -> T:
        if module is None or self._may_name(module.path):
            asked += (await self._peers().candidates(module))[: self._limits.peers]
        for node_id in asked:
            try:
                return await self.with_peer(node_id, attempt)
            except PeerError as error:
                self._peers().blame(error)
            except SourceError:
                pass  # it cannot help
        raise NoOffer

    async def with_upstream(self, attempt: Callable[[LogSource], Awaitable[T]], *, is_hasty: bool = True) -> T:
        """Run `attempt` with the upstream alone. `is_hasty`: give up when it is silent, as others can be asked."""
        with in_haste(0.0 if is_hasty else math.inf), patience(self._limits.upstream):
            return await attempt(self._upstream)
        raise Unavailable(self._log.name, f"lookup timed out after {self._limits.upstream:.0f} seconds")

    async def with_peer(
        self, node_id: str, attempt: Callable[[LogSource], Awaitable[T]], bundle: RecordBundle | None = None
    ) -> T:
        """Run `attempt` with one peer, which may have sent `bundle` already. PeerError when its data proves nothing.

        A time-out here is not blamed on the peer, as the attempt may wait for others; the mesh times each answer.
        """
        source = PeerLog(self._log, self._peers, node_id, bundle)
        try:
            with trio.fail_after(self._limits.peer):
                return await attempt(source)
        except trio.TooSlowError:
            raise Unavailable(node_id, f"lookup timed out after {self._limits.peer:.0f} seconds") from None
        except SumdbSecurityError:
            raise
        except (SumdbError, MalformedData) as error:
            raise PeerError(node_id, f"sent an invalid proof: {error}") from error

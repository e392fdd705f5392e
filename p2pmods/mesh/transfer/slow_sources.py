"""Lets a slow peer go on sending a zip while the node looks for a faster source.

The slow-peer rule assumes that the upstream is faster. In an outage it is not, and the slow peer may have the only
copy. Its transfer is then *kept*, and a *rival* search, which avoids that peer, runs beside it and is repeated now
and then. The first result wins, so a peer that trickles delays no other source.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from p2pmods.base.concurrency.race import Attempt, race_outcomes
from p2pmods.base.errors import SourceError
from p2pmods.sources.upstream.errors import PolicyRefusal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from p2pmods.go.gomod.module import FileKey
    from p2pmods.protocol.directory.slow_peer import Progress

T = TypeVar("T")

RIVAL_INTERVAL: Final = 15.0  # seconds between rival searches; the outage may have ended
# How much faster a rival's slow peer must be to be kept too. If this node's connection is the limit, none is.
MIN_SPEEDUP: Final = 2

_current: Final[ContextVar[SlowSources | None]] = ContextVar("slow_sources", default=None)


class SlowSources:
    """The slow peers of one search for the file `key`. `rival_of` belongs to the search that has kept a transfer."""

    def __init__(self, key: FileKey, is_upstream_failing: Callable[[], bool], rival_of: SlowSources | None) -> None:
        self._key = key
        self._is_upstream_failing = is_upstream_failing
        self._rival_of = rival_of
        self._nodes: set[str] = set() if rival_of is None else rival_of._nodes
        self._kept: list[Progress] = []
        self._needs_rival = trio.Event()
        self._ended = trio.Event()

    @classmethod
    def of(cls, key: FileKey) -> SlowSources:
        """Return those of the calling task's search. Outside of one, no transfer is kept."""
        current = _current.get()
        is_own = current is not None and current._key == key and not current._ended.is_set()
        return current if current is not None and is_own else cls(key, lambda: False, None)

    @property
    def is_rival(self) -> bool:
        return self._rival_of is not None

    @property
    def avoided(self) -> frozenset[str]:
        """The peers that this search must not download from."""
        return frozenset(self._nodes if self.is_rival else ())

    def keep(self, nodes: Iterable[str], progress: Progress) -> bool:
        """Record that the transfer from `nodes` is too slow, and return whether it may go on until `progress.due`."""
        now = trio.current_time()
        self._nodes.update(nodes)
        others = [] if self._rival_of is None else [other for other in self._rival_of._kept if now < other.due]
        if any(progress.rate(now=now) <= MIN_SPEEDUP * other.rate(now=now) for other in others):
            return False
        if now >= progress.due or not self._is_upstream_failing():
            return False
        self._kept.append(progress)
        self._needs_rival.set()
        return True

    async def run(
        self,
        search: Callable[[], Awaitable[T | SourceError | None]],
        rival: Callable[[], Awaitable[T | SourceError | None]],
    ) -> T | SourceError | None:
        """Return the outcome of `search`, unless `rival` has a result or a PolicyRefusal first."""

        async def run_search() -> T | SourceError | None:
            token = _current.set(self)
            try:
                return await search()
            finally:
                _current.reset(token)
                # Tasks that outlive the search inherit `self`. Through this function, they would keep its file open.
                self._is_upstream_failing = lambda: False
                self._ended.set()
                self._needs_rival.set()

        async def run_rivals() -> T | SourceError | None:
            await self._needs_rival.wait()
            while not self._ended.is_set():
                count = len(self._nodes)
                outcome = await rival()
                if isinstance(outcome, PolicyRefusal) or not isinstance(outcome, SourceError | None):
                    return outcome
                if len(self._nodes) == count:  # Otherwise, another slow peer may have hidden a fast one.
                    with trio.move_on_after(RIVAL_INTERVAL):
                        await self._ended.wait()
            return None

        attempts = Attempt(run_rivals, 0, PolicyRefusal), Attempt(run_search, final_errors=PolicyRefusal)
        return await race_outcomes(attempts, SourceError)

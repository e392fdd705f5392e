"""A provider's side of advertising: it tells every home, in batches and at a limited rate, what this node holds.

A leaf in a crowd tells two of its directors instead, and these tell the homes along with their own.
"""

from __future__ import annotations

import itertools
import math
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.directory.actions import Ask
from p2pmods.protocol.directory.advert_log import AdvertLog, OfLeaf
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import (
    MAX_DELTAS,
    Advertised,
    Holding,
)
from p2pmods.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.protocol.directory.rendezvous import Rendezvous

TIMEOUT: Final = 5.0  # seconds; no build waits for an advert
PER_SECOND: Final = 20.0  # adverts of at most 256 changes: 300 KB/s while a full list is sent
BURST: Final = 8.0  # adverts
LEAST_SHARE: Final = 0.1  # what an advert of few changes counts as: all homes of a crowd hear within a second
THROUGH: Final = 2  # directors that a leaf tells, so that it stays known when one goes
KEYS_PER_TURN: Final = 250  # keys whose homes are computed in one call: some 5 ms


class Advertiser:
    """Advertises every key that this node holds to the key's homes. `record` is the node's own signed record.

    `on_back` is called with a home that answers again after it did not.
    """

    def __init__(
        self, session: bytes, record: bytes, rendezvous: Rendezvous, limits: DirectoryLimits | None = None
    ) -> None:
        self._limits = limits or DirectoryLimits()
        self.record = record
        self.on_back: Callable[[str], None] = lambda _home: None
        self._session = session
        self._rendezvous = rendezvous
        self._holdings: dict[bytes, Holding] = {}  # the node's own, or else that of a leaf
        self._of_leaves: dict[bytes, OfLeaf] = {}
        self._through: tuple[str, ...] | None = None  # as of the last `directors_changed`, and so are these:
        self._older: frozenset[str] = frozenset()
        self._homes: dict[bytes, tuple[str, ...]] = {}  # that know of the key, or will
        self._directors = rendezvous.directors  # who may be told anything
        self._unplaced: dict[bytes, Holding] = {}  # keys whose homes may have changed and are to be computed again
        self._joined: frozenset[str] = frozenset()  # directors that came since `_unplaced` was last empty
        self._left: frozenset[str] = frozenset()  # directors that went since; one that is back has forgotten all
        self._logs: dict[str, AdvertLog] = {}  # by home
        self._busy: dict[str, AdvertLog] = {}  # those of them that may have something to send
        self._asks: dict[int, AdvertLog] = {}
        self._numbers = itertools.count(1)
        self._rate = TokenBucket(PER_SECOND, BURST)

    def hold(self, holding: Holding) -> None:
        """This node holds it, verified. Advertised once; another holding of the same key replaces it."""
        if self._holdings.get(holding.key) == holding:
            return
        self._holdings[holding.key] = holding
        before = self._homes.get(holding.key, ())
        homes = self._homes[holding.key] = self._told_of(holding.key)
        for home in homes:
            self._log_of(home).put(holding.key, holding)
        self._withdraw_from(before, holding.key, but=homes)

    def withdraw(self, key: bytes) -> None:
        """This node no longer holds it."""
        if key in self._of_leaves:
            self.hold(self._of_leaves[key])
        elif self._holdings.pop(key, None) is not None:
            self._withdraw_from(self._homes.pop(key), key)

    def hold_for_leaf(self, key: bytes, holding: OfLeaf | None) -> None:
        """Name this leaf for `key` unless this node holds it itself; None when no leaf does."""
        if holding is None:
            self._of_leaves.pop(key, None)
        else:
            self._of_leaves[key] = holding
        if key not in self._holdings or isinstance(self._holdings[key], OfLeaf):
            self.withdraw(key)

    def linked(self, node: str) -> None:
        """There is a new link. A director forgets a leaf with its last link, so it is asked whether it has."""
        if node in (self._through or ()) and node in self._logs:
            self._log_of(node).check()

    def directors_changed(self) -> None:
        """The view changed: `due` will advertise the keys whose homes changed, and no others."""
        view = self._rendezvous.view
        through = None if view.through is None else view.through[:THROUGH]
        directors = view.directors if through is None else view.older.union(through)
        if (through is None) != (self._through is None):
            self._directors, self._logs, self._busy = frozenset(), {}, {}
            self._homes = dict.fromkeys(self._homes, ())
        elif (directors, view.older) == (self._directors, self._older) and not (through and view.older):
            return
        for home in self._logs.keys() - directors:
            del self._logs[home]
            self._busy.pop(home, None)
        if not self._unplaced:
            self._joined = self._left = frozenset()
        self._joined |= directors - self._directors
        self._left |= self._directors - directors
        self._directors, self._through, self._older = directors, through, view.older
        self._unplaced = self._holdings.copy()

    def _told_of(
        self, key: bytes, before: tuple[str, ...] = (), joined: frozenset[str] = frozenset()
    ) -> tuple[str, ...]:
        """Who is to know of `key`. Older homes take no word of a director about its leaves, so these tell them."""
        if self._through is not None:
            homes = self._rendezvous.homes(key) if self._older else ()
            return *self._through, *(home for home in homes if home in self._older)
        homes = self._rendezvous.homes_after(key, before, joined) if before else self._rendezvous.homes(key)
        is_own = not isinstance(self._holdings[key], OfLeaf)
        return tuple([home for home in homes if is_own or home not in self._older])

    def _withdraw_from(self, homes: Iterable[str], key: bytes, but: tuple[str, ...] = ()) -> None:
        for home in homes:
            if home in self._directors and home not in but:
                self._log_of(home).put(key, None)

    def _place_some(self) -> None:
        joined = self._joined & self._directors
        for key in list(itertools.islice(self._unplaced, KEYS_PER_TURN)):
            del self._unplaced[key]
            if key in self._holdings:
                self._place(key, joined)

    def _place(self, key: bytes, joined: frozenset[str]) -> None:
        before = self._homes[key]
        after = self._homes[key] = self._told_of(key, before, joined)
        if before == after and self._left.isdisjoint(after):
            return
        informed = [home for home in before if home not in self._left]
        for home in after:
            if home not in informed:
                self._log_of(home).put(key, self._holdings[key])
        self._withdraw_from(informed, key, but=after)

    def answered(self, ask: int, answer: Advertised, *, now: float) -> None:
        """A home accepted an advert, or wants a new log."""
        log = self._asks.pop(ask, None)
        if log is None:
            return
        if log.is_unanswered:
            self.on_back(log.home)
        if not log.acknowledge(answer, now=now):
            log.begin_again(self._holdings[key] for key, homes in self._homes.items() if log.home in homes)
        if log.next_timer() == math.inf and self._busy.get(log.home) is log:
            del self._busy[log.home]

    def unanswered(self, ask: int, *, now: float) -> None:
        """A home did not answer: the advert is sent again later."""
        log = self._asks.pop(ask, None)
        if log is not None:
            log.failed(now=now)

    def due(self, *, now: float) -> list[Ask]:
        """The adverts to send now. Each call handles a part of the keys that a change of directors affects."""
        self._place_some()
        asks = []
        for log in self._busy.values():
            if log.next_timer() > now:
                continue
            if not self._rate.take(now=now, share=max(log.size / MAX_DELTAS, LEAST_SHARE)):
                break
            ask = next(self._numbers)
            self._asks[ask] = log
            asks.append(Ask(ask, log.home, log.advert(self._session, self.record), TIMEOUT))
        return asks

    def next_timer(self) -> float:
        """When to call `due`; math.inf while there is nothing to send."""
        if self._unplaced:
            return -math.inf
        soonest = min((log.next_timer() for log in self._busy.values()), default=math.inf)
        return max(soonest, self._rate.next_at())

    def _log_of(self, home: str) -> AdvertLog:
        if home not in self._logs:
            self._logs[home] = AdvertLog(home, self._limits, is_through=home in (self._through or ()))
        self._busy[home] = self._logs[home]
        return self._logs[home]

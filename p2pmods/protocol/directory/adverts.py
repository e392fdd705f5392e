"""A provider's side of advertising: it tells every home, in batches and at a limited rate, what this node holds."""

from __future__ import annotations

import itertools
import math
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.directory.actions import Ask
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import MAX_DELTAS, Advert, Advertised, Holding
from p2pmods.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.protocol.directory.rendezvous import Rendezvous

TIMEOUT: Final = 5.0  # seconds; no build waits for an advert
PER_SECOND: Final = 20.0  # adverts of at most 256 changes: 300 KB/s while a full list is sent
BURST: Final = 8.0  # adverts
KEYS_PER_TURN: Final = 250  # keys whose homes are computed in one call: some 5 ms
_PAUSE: Final = 0.1  # seconds between an answer and the next advert, so that changes are batched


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
        self._holdings: dict[bytes, Holding] = {}
        self._homes: dict[bytes, tuple[str, ...]] = {}  # that know of the key, or will
        self._directors = rendezvous.directors  # as of the last `directors_changed`
        self._unplaced: dict[bytes, Holding] = {}  # keys whose homes may have changed and are to be computed again
        self._joined: frozenset[str] = frozenset()  # directors that came since `_unplaced` was last empty
        self._left: frozenset[str] = frozenset()  # directors that went since; one that is back has forgotten all
        self._logs: dict[str, AdvertLog] = {}  # by home
        self._asks: dict[int, AdvertLog] = {}
        self._numbers = itertools.count(1)
        self._rate = TokenBucket(PER_SECOND, BURST)

    def hold(self, holding: Holding) -> None:
        """This node holds it, verified. Advertised once; another holding of the same key replaces it."""
        if self._holdings.get(holding.key) == holding:
            return
        self._holdings[holding.key] = holding
        homes = self._homes[holding.key] = self._rendezvous.homes(holding.key)
        for home in homes:
            self._log_of(home).put(holding.key, holding)

    def withdraw(self, key: bytes) -> None:
        """This node no longer holds it."""
        if self._holdings.pop(key, None) is not None:
            for home in self._directors.intersection(self._homes.pop(key)):
                self._log_of(home).put(key, None)

    def directors_changed(self) -> None:
        """The set of directors changed: `due` will advertise the keys whose homes changed, and no others."""
        directors = self._rendezvous.directors
        for home in self._logs.keys() - directors:
            del self._logs[home]
        if not self._unplaced:
            self._joined = self._left = frozenset()
        self._joined |= directors - self._directors
        self._left |= self._directors - directors
        self._directors = directors
        self._unplaced = self._holdings.copy()

    def _place_some(self) -> None:
        joined = self._joined & self._directors
        for key in list(itertools.islice(self._unplaced, KEYS_PER_TURN)):
            del self._unplaced[key]
            if key in self._holdings:
                self._place(key, joined)

    def _place(self, key: bytes, joined: frozenset[str]) -> None:
        before = self._homes[key]
        after = self._homes[key] = self._rendezvous.homes_after(key, before, joined)
        if before == after and self._left.isdisjoint(after):
            return
        informed = set(before) - self._left
        for home in set(after) - informed:
            self._log_of(home).put(key, self._holdings[key])
        for home in (informed - set(after)) & self._directors:
            self._log_of(home).put(key, None)

    def answered(self, ask: int, answer: Advertised, *, now: float) -> None:
        """A home accepted an advert, or wants a new log."""
        log = self._asks.pop(ask, None)
        if log is None:
            return
        if log.is_unanswered:
            self.on_back(log.home)
        if not log.acknowledge(answer, now=now):
            log.begin_again(self._holdings[key] for key, homes in self._homes.items() if log.home in homes)

    def unanswered(self, ask: int, *, now: float) -> None:
        """A home did not answer: the advert is sent again later."""
        log = self._asks.pop(ask, None)
        if log is not None:
            log.failed(now=now)

    def due(self, *, now: float) -> list[Ask]:
        """The adverts to send now. Each call handles a part of the keys that a change of directors affects."""
        self._place_some()
        asks = []
        for log in tuple(self._logs.values()):
            if log.next_timer() > now:
                continue
            if not self._rate.take(now=now):
                break
            ask = next(self._numbers)
            self._asks[ask] = log
            asks.append(Ask(ask, log.home, log.advert(self._session, self.record), TIMEOUT))
        return asks

    def next_timer(self) -> float:
        """When to call `due`; math.inf while there is nothing to send."""
        if self._unplaced:
            return -math.inf
        soonest = min((log.next_timer() for log in self._logs.values()), default=math.inf)
        return max(soonest, self._rate.next_at())

    def _log_of(self, home: str) -> AdvertLog:
        if home not in self._logs:
            self._logs[home] = AdvertLog(home, self._limits)
        return self._logs[home]


class AdvertLog:
    """What is advertised to one home, one advert at a time. Changes meanwhile wait, only the latest of each key."""

    def __init__(self, home: str, limits: DirectoryLimits) -> None:
        self._limits = limits
        self.home = home
        self.is_unanswered = False  # the home did not answer the last advert
        self._waiting: dict[bytes, Holding | None] = {}
        self._advertised: set[bytes] = set()  # keys that the home knows as held, or will once all is sent
        self._unacknowledged: dict[bytes, Holding | None] | None = None  # sent, or to be sent again
        self._is_waiting_for_answer = False
        self._sequence = 0
        self._begun = False
        self._not_before = 0.0
        self._retry = self._limits.first_retry

    def put(self, key: bytes, holding: Holding | None) -> None:
        """Queue that `key` is held, or is not (None). Dropped if the home did not know, or would not keep it."""
        if holding is None and key in self._advertised:
            self._advertised.remove(key)
        elif holding is None or (key not in self._advertised and len(self._advertised) >= self._limits.keys_of_peer):
            return
        else:
            self._advertised.add(key)
        self._waiting[key] = holding

    def begin_again(self, holdings: Iterable[Holding]) -> None:
        """The home needs a new log: queue everything."""
        self._waiting = {one.key: one for one in itertools.islice(holdings, self._limits.keys_of_peer)}
        self._advertised = set(self._waiting)
        self._unacknowledged = None
        self._begun = False

    def advert(self, session: bytes, record: bytes) -> Advert:
        """The next advert to send; the same again until it is acknowledged."""
        if self._unacknowledged is None:
            keys = tuple(itertools.islice(self._waiting, MAX_DELTAS))
            self._unacknowledged = {key: self._waiting.pop(key) for key in keys}
        self._is_waiting_for_answer = True
        added = tuple([held for held in self._unacknowledged.values() if held is not None])
        removed = tuple([key for key, held in self._unacknowledged.items() if held is None])
        return Advert(session, self._sequence, not self._begun, record, added, removed)

    def acknowledge(self, answer: Advertised, *, now: float) -> bool:
        """The home answered. False when it did not accept the advert: call `begin_again`."""
        self._is_waiting_for_answer = self.is_unanswered = False
        if answer.wanted != self._sequence + 1:
            self._delay(now)
            return False
        self._sequence += 1
        self._begun, self._unacknowledged = True, None
        self._not_before, self._retry = now + _PAUSE, self._limits.first_retry
        return True

    def failed(self, *, now: float) -> None:
        """No answer came: retry later."""
        self._is_waiting_for_answer, self.is_unanswered = False, True
        self._delay(now)

    def next_timer(self) -> float:
        """When the next advert may go; math.inf while there is none to send."""
        if self._is_waiting_for_answer or not (self._waiting or self._unacknowledged):
            return math.inf
        return self._not_before

    def _delay(self, now: float) -> None:
        self._not_before = now + self._retry
        self._retry = min(self._retry * 2, self._limits.last_retry)

"""The provider's side of advertising: tells the homes, in rate-limited batches, which files this node has.

A file's homes are the three directors that index it (`rendezvous.py`). In crowd mode, which a large swarm uses
(`roles/machine.py`), a leaf advertises to two of its directors instead. They include the leaf's files in their own
advertisements to the homes.
"""

from __future__ import annotations

import itertools
import math
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.token_bucket import TokenBucket
from p2pmods.protocol.directory.actions import Ask
from p2pmods.protocol.directory.advert_log import AdvertLog, LeafHolding
from p2pmods.protocol.directory.messages import (
    MAX_DELTAS,
    AdvertAck,
    Holding,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.protocol.directory.limits import DirectoryLimits
    from p2pmods.protocol.directory.rendezvous import Rendezvous

ADVERT_TIMEOUT: Final = 5.0  # seconds; can be generous, because no build waits for an advert
ADVERT_RATE: Final = 20.0  # full adverts (256 changes) per second: 300 KB/s while a whole list is being sent
ADVERT_BURST: Final = 8.0  # full adverts that may be sent back to back
# The fraction of a full advert that a small one costs against the rate limit. It is low enough to reach every home of
# a large cluster within a second.
MIN_ADVERT_COST: Final = 0.1
DIRECTORS_PER_LEAF: Final = 2  # directors that a leaf advertises to, so that its files stay listed if one fails
KEYS_PER_CALL: Final = 250  # keys whose homes are recomputed in one call to `due`: about 5 ms of work


class Advertiser:
    """Advertises each of this node's files to the homes of its key.

    `record` is the node's own signed record. `on_home_recovered` is called with the ID of a home that responds again
    after a failure.
    """

    def __init__(
        self,
        session: bytes,
        record: bytes,
        rendezvous: Rendezvous,
        limits: DirectoryLimits,
        *,
        on_home_recovered: Callable[[str], None] = lambda _home: None,
    ) -> None:
        self._limits = limits
        self.record = record
        self.on_home_recovered = on_home_recovered
        self._session = session
        self._rendezvous = rendezvous
        self._holdings: dict[bytes, Holding] = {}  # this node's own file for each key, or else a leaf's
        self._leaf_holdings: dict[bytes, LeafHolding] = {}
        # `_via_directors` and `_legacy_directors` reflect the view at the last call to `directors_changed`.
        self._via_directors: tuple[str, ...] | None = None
        self._legacy_directors: frozenset[str] = frozenset()
        self._homes: dict[bytes, tuple[str, ...]] = {}  # for each key, the nodes to which it is advertised
        self._directors = rendezvous.directors  # the nodes that may be sent adverts
        self._keys_to_reassign: dict[bytes, Holding] = {}  # keys whose homes may have changed and must be recomputed
        self._joined: frozenset[str] = frozenset()  # directors that joined since `_keys_to_reassign` was last empty
        # Directors that left since `_keys_to_reassign` was last empty. One that has returned has lost this node's
        # entries.
        self._left: frozenset[str] = frozenset()
        self._logs: dict[str, AdvertLog] = {}  # by home
        self._active_logs: dict[str, AdvertLog] = {}  # the logs that may have something to send
        self._asks: dict[int, AdvertLog] = {}
        self._ask_ids = itertools.count(1)
        self._rate = TokenBucket(ADVERT_RATE, ADVERT_BURST)

    def advertise(self, holding: Holding) -> None:
        """Advertise a verified file, replacing any earlier entry for its key. Repeated calls have no effect."""
        if self._holdings.get(holding.key) == holding:
            return
        self._holdings[holding.key] = holding
        before = self._homes.get(holding.key, ())
        homes = self._homes[holding.key] = self._recipients(holding.key)
        for home in homes:
            self._activate_log(home).put(holding.key, holding)
        self._unadvertise_from(before, holding.key, keep=homes)

    def unadvertise(self, key: bytes) -> None:
        """Stop advertising this node's copy of `key`. If a leaf has the file, advertise the leaf instead."""
        if key in self._leaf_holdings:
            self.advertise(self._leaf_holdings[key])
        elif self._holdings.pop(key, None) is not None:
            self._unadvertise_from(self._homes.pop(key), key)

    def advertise_for_leaf(self, key: bytes, holding: LeafHolding | None) -> None:
        """Set the leaf to advertise for `key` when this node lacks the file. None means that no leaf has it."""
        if holding is None:
            self._leaf_holdings.pop(key, None)
        else:
            self._leaf_holdings[key] = holding
        if key not in self._holdings or isinstance(self._holdings[key], LeafHolding):
            self.unadvertise(key)

    def on_connected(self, node: str) -> None:
        """Handle a new link to `node`, by checking whether it still has this node's log.

        A director forgets a leaf's files when their last link closes. A home forgets all files when its mesh
        restarts, as after a short sleep, which may be over before anyone has noticed its absence.
        """
        if node in self._logs:
            self._activate_log(node).probe()

    def directors_changed(self) -> None:
        """Handle a change of directors. Later calls to `due` re-advertise only the keys whose homes changed."""
        view = self._rendezvous.view
        via_directors = None if view.via_directors is None else view.via_directors[:DIRECTORS_PER_LEAF]
        directors = view.directors if via_directors is None else view.legacy_directors.union(via_directors)
        if (via_directors is None) != (self._via_directors is None):
            self._directors, self._logs, self._active_logs = frozenset(), {}, {}
            self._homes = dict.fromkeys(self._homes, ())
        elif (directors, view.legacy_directors) == (self._directors, self._legacy_directors) and not (
            via_directors and view.legacy_directors
        ):
            return
        for home in self._logs.keys() - directors:
            del self._logs[home]
            self._active_logs.pop(home, None)
        if not self._keys_to_reassign:
            self._joined = self._left = frozenset()
        self._joined |= directors - self._directors
        self._left |= self._directors - directors
        self._directors, self._via_directors, self._legacy_directors = directors, via_directors, view.legacy_directors
        self._keys_to_reassign = self._holdings.copy()

    def _recipients(
        self, key: bytes, before: tuple[str, ...] = (), joined: frozenset[str] = frozenset()
    ) -> tuple[str, ...]:
        """Return the nodes to which `key` should be advertised.

        Legacy homes do not accept a director's advertisements on behalf of its leaves, so leaves contact them
        directly.
        """
        if self._via_directors is not None:
            homes = self._rendezvous.homes(key) if self._legacy_directors else ()
            return *self._via_directors, *(home for home in homes if home in self._legacy_directors)
        homes = self._rendezvous.homes_after(key, before, joined) if before else self._rendezvous.homes(key)
        is_own = not isinstance(self._holdings[key], LeafHolding)
        return tuple([home for home in homes if is_own or home not in self._legacy_directors])

    def _unadvertise_from(self, homes: Iterable[str], key: bytes, keep: tuple[str, ...] = ()) -> None:
        for home in homes:
            if home in self._directors and home not in keep:
                self._activate_log(home).put(key, None)

    def _reassign_batch(self) -> None:
        joined = self._joined & self._directors
        for key in list(itertools.islice(self._keys_to_reassign, KEYS_PER_CALL)):
            del self._keys_to_reassign[key]
            if key in self._holdings:
                self._assign_to_homes(key, joined)

    def _assign_to_homes(self, key: bytes, joined: frozenset[str]) -> None:
        before = self._homes[key]
        after = self._homes[key] = self._recipients(key, before, joined)
        if before == after and self._left.isdisjoint(after):
            return
        informed = [home for home in before if home not in self._left]
        for home in after:
            if home not in informed:
                self._activate_log(home).put(key, self._holdings[key])
        self._unadvertise_from(informed, key, keep=after)

    def answered(self, ask_id: int, response: AdvertAck, *, now: float) -> None:
        """Process a home's response, which either acknowledges the advert or asks for a new log."""
        log = self._asks.pop(ask_id, None)
        if log is None:
            return
        if log.is_unanswered:
            self.on_home_recovered(log.home)
        if not log.acknowledge(response, now=now):
            log.restart(self._holdings[key] for key, homes in self._homes.items() if log.home in homes)
        if log.next_timer() == math.inf and self._active_logs.get(log.home) is log:
            del self._active_logs[log.home]

    def unanswered(self, ask_id: int, *, now: float) -> None:
        """Schedule a retransmission of an advert that got no response."""
        log = self._asks.pop(ask_id, None)
        if log is not None:
            log.failed(now=now)

    def due(self, *, now: float) -> list[Ask]:
        """Return the adverts to send now. After a change of directors, also reassign the next batch of keys."""
        self._reassign_batch()
        asks = []
        for log in self._active_logs.values():
            if log.next_timer() > now:
                continue
            if not self._rate.take(now=now, cost=max(log.size / MAX_DELTAS, MIN_ADVERT_COST)):
                break
            ask_id = next(self._ask_ids)
            self._asks[ask_id] = log
            asks.append(Ask(ask_id, log.home, log.next_advert(self._session, self.record), ADVERT_TIMEOUT))
        return asks

    def next_timer(self) -> float:
        """Return the time at which to call `due`, or math.inf if there is nothing to send."""
        if self._keys_to_reassign:
            return -math.inf
        soonest = min((log.next_timer() for log in self._active_logs.values()), default=math.inf)
        return max(soonest, self._rate.next_at())

    def _activate_log(self, home: str) -> AdvertLog:
        if home not in self._logs:
            self._logs[home] = AdvertLog(home, self._limits, is_via_director=home in (self._via_directors or ()))
        self._active_logs[home] = self._logs[home]
        return self._logs[home]

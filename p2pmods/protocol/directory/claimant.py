"""A node's claim to a zip: it leads to bytes from peers, or to a fetch from upstream, for everyone or alone.

A claimant trusts the bytes that it receives, not what homes say: `patience.py` tells when a source is too slow. Of a
fetcher it then asks a home, and complains if there is no excuse. At its deadline it goes upstream.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.directory.actions import Ask, Tell
from p2pmods.protocol.directory.claim_states import TRANSITIONS, UNDECIDED, Change, ClaimState
from p2pmods.protocol.directory.home_query import ClaimContext, HomeQuery, WantedZip
from p2pmods.protocol.directory.lease import RENEWED_EVERY, is_genuine
from p2pmods.protocol.directory.messages import (
    DONE,
    FAILED,
    LARGE,
    LEFT,
    MAX_SIZE,
    STOPPED,
    Alone,
    BeingFetched,
    Grant,
    Holder,
    Holding,
    Later,
    Providers,
    Release,
    Renew,
    Stop,
    Terms,
    Wait,
)
from p2pmods.protocol.directory.slow_peer import Deadline, Patience

if TYPE_CHECKING:
    from p2pmods.protocol.directory.rendezvous import Rendezvous


@dataclass(frozen=True, slots=True)
class FetchFrom:
    """Download the object from any of these. Earlier transfers of this claim may stop once this one does better.

    `records` are signed node records with the holders' addresses.
    """

    holders: tuple[Holder, ...]
    records: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Relay:
    """Stream the object from its fetcher, which is still downloading it."""

    growing: BeingFetched
    record: bytes | None


@dataclass(frozen=True, slots=True)
class GoUpstream:
    """Fetch it from upstream: for everyone under `held_lease`, or for this node alone when that is None."""

    held_lease: HeldLease | None


@dataclass(frozen=True, slots=True)
class Settle:
    """Give up the transfers of this claim; what to do instead follows in a later action."""


ClaimAction = Ask | Tell | FetchFrom | Relay | GoUpstream | Settle


class HeldLease:
    """The lease `terms` of `key`, which its fetcher renews and releases. `record` is its own signed record."""

    def __init__(self, key: bytes, terms: Terms, record: bytes, rendezvous: Rendezvous, *, now: float) -> None:
        self.key = key
        self.terms = terms
        self.is_over = False  # it no longer fetches for everyone; others may still download what it has
        self._record = record
        self._rendezvous = rendezvous
        self._received = 0
        self._limited_until = -math.inf
        self._renew_at = now

    def progress(self, received: int, limited: float = 0.0, *, now: float) -> None:
        """Peers may know of `received` bytes. For `limited` seconds they need expect no more, and yet wait:
        the upstream said to slow down, or the zip will be passed on as a whole."""
        self._received, self._limited_until = min(received, MAX_SIZE), now + limited

    def renewals(self, *, now: float) -> list[Tell]:
        """The renewals to send now; none before the next is due."""
        if self.is_over or now < self._renew_at:
            return []
        self._renew_at = now + RENEWED_EVERY
        renew = Renew(self.key, self.terms, self._received, now < self._limited_until, self._record)
        return [Tell(home, renew) for home in self.homes()]

    def release(self, how: int, holding: Holding | None = None) -> list[Tell]:
        """End the lease (DONE, FAILED, LEFT or STOPPED); `holding` is the verified object, if there is one."""
        if self.is_over:
            return []
        self.is_over = True
        release = Release(self.key, self.terms.token, how, holding)
        return [Tell(home, release) for home in self.homes()]

    def next_timer(self) -> float:
        """When to ask for `renewals`; math.inf when it is over."""
        return math.inf if self.is_over else self._renew_at

    def homes(self) -> tuple[str, ...]:
        """The present homes of the key, and the one that granted the lease."""
        return tuple(dict.fromkeys([*self._rendezvous.homes(self.key), self.terms.home]))


MAX_SOURCES: Final = 6  # fetchers and sets of providers that one claim tries
INSIST: Final = 2  # times that a complaint is repeated: other waiters may find the fetcher too slow a second later
BACKING_OFF: Final = 0.25  # of the time for which a claim has been put off, until it asks again at least
UNNOTICED: Final = 3.0  # seconds that a node may take to notice a change of network


class Claimant:
    """One claim. Of the actions FetchFrom, Relay and GoUpstream the latest counts; received bytes are kept."""

    def __init__(self, wanted: WantedZip, context: ClaimContext, *, now: float) -> None:
        self.state = ClaimState.SETTLING
        self.held_lease: HeldLease | None = None
        self._wanted = wanted
        self._context = context
        self._deadline = Deadline(context.receive_rate.limits, now=now)
        self._query = HomeQuery(wanted, context)
        self._patience = Patience(context.receive_rate, now=now)
        self._source: BeingFetched | tuple[str, ...] = ()  # a fetcher, or providers
        self._sources = 0
        self._losses = 0  # how often the present source was lost
        self._insisted = 0  # how often the complaint about it was repeated
        self._fetched = 0  # bytes from upstream
        self._lost: set[bytes] = set()  # tokens of fetchers that were given up
        self._vouchers: list[str] = []  # homes that named the present fetcher
        self._alone_at = math.inf
        self._turn_at = math.inf  # when to ask again, after a Later
        self._first_later = self._later_of_home = math.inf  # when the first came, and the first of the present home
        self._upstream_since = -math.inf
        self._has_returned = False  # from upstream, after a change of network

    @property
    def is_asking(self) -> bool:
        """Whether a home has yet to answer."""
        return self._query.ask is not None

    @property
    def deadline(self) -> float:
        """When it goes upstream unless more bytes come, or a good reason why they do not."""
        return self._deadline.at

    def answered(self, ask: int, answer: object, *, now: float) -> list[ClaimAction]:
        """A home answered. A useless answer counts against it."""
        if not self._query.is_current(ask):
            return []
        match answer:
            case Providers(holders) if holders:
                return self._providers_named(answer, now)
            case Wait(growing) if growing.fetcher != self._context.node:
                is_same = not isinstance(self._source, tuple) and self._source.token == growing.token
                is_present = is_same and self.state is ClaimState.RECEIVING
                return self._fetcher_confirmed(answer, now) if is_present else self._fetcher_named(answer, now)
            case Grant(terms) if terms.fetcher == self._context.node and is_genuine(terms, self._wanted.key):
                if self.held_lease is not None and self.held_lease.terms.token == terms.token:
                    return self._refuse(terms.token, now)
                self._strike_vouchers(now)
                self._change(Change.GRANTED)
                self._upstream_since = now
                self.held_lease = HeldLease(
                    self._wanted.key, terms, self._wanted.record, self._context.rendezvous, now=now
                )
                return [GoUpstream(self.held_lease), *self.held_lease.renewals(now=now)]
            case Later(delay) if self._query.stalled is None:
                self._later_of_home = min(self._later_of_home, now)
                return self._queue(now, delay / 1000)
            case Alone(delay):
                self._strike_vouchers(now)
                return self._send_away(now, delay / 1000)
        return self._no_help(now, is_silence=False)

    def unanswered(self, ask: int, *, now: float) -> list[ClaimAction]:
        """A home did not answer in time, or refused."""
        return self._no_help(now) if self._query.is_current(ask) else []

    def received(self, count: int, *, now: float) -> None:
        """`count` bytes of the zip came from peers."""
        self._deadline.put_off(math.inf if self._context.receive_rate.is_line_slow(now=now) else count, now=now)
        self._patience.received(count, now=now)

    def complete(self, *, now: float) -> None:
        """The present source has sent all its bytes; they are being verified until `finished` or `lost`."""
        self._patience.complete(now=now)

    def progress(self, received: int, shown: int, limited: float = 0.0, *, now: float) -> None:
        """The fetch from upstream has `received` bytes; homes are told `shown` and `limited`, see `HeldLease`."""
        if self.held_lease is None:
            return
        self.held_lease.progress(shown, limited, now=now)
        count, self._fetched = received - self._fetched, received  # less than 0 if it began again
        if count > 0:
            self._context.receive_rate.fetched(count, is_first=count == received, now=now)

    def lost(self, *, now: float) -> list[ClaimAction]:
        """The present source cannot be reached, ended early or sent wrong data."""
        if self.state is not ClaimState.RECEIVING or (self.is_asking and self._query.urgent):
            return []  # a home has been told; if the open question is not a complaint, the one below replaces it
        self._losses += 1
        return [*self._query.best(self._drop_source(now), now=now)] or self._go_alone(now)

    def stopped(self, peer: str, stop: Stop, *, now: float) -> list[ClaimAction]:
        """The home `peer` ended this node's lease: another fetcher goes on, or no other node waits."""
        held_lease = self.held_lease
        if self.state is not ClaimState.FETCHING or held_lease is None or stop.token != held_lease.terms.token:
            return []
        other = stop.instead
        if peer not in held_lease.homes() or (other is not None and other.token in self._lost):
            return []  # this node gave that fetcher up, and the home does not know yet
        if other is None or other.fetcher in {self._context.node, *self._context.givers.struck(now=now)}:
            held_lease.is_over = True
            self._change(Change.GAVE_UP)
            return []
        self._query.reset()
        self._query.home = peer
        self._vouchers = [peer]
        return [*held_lease.release(STOPPED), *self._receive(other, Relay(other, stop.record), now)]

    def finished(self, holding: Holding | None = None) -> list[ClaimAction]:
        """The zip is here; `holding` if it is verified as well."""
        return self._end(DONE, holding)

    def failed(self, *, out_of_reach: bool = False) -> list[ClaimAction]:
        """Upstream did not deliver. `out_of_reach`: it could not be reached, which is not the fetcher's fault."""
        return self._end(STOPPED if out_of_reach else FAILED)

    def leave(self) -> list[ClaimAction]:
        """The node leaves the swarm."""
        return self._end(LEFT)

    def wake(self, *, now: float) -> list[ClaimAction]:
        """The node slept: its lease has expired, and the homes' answers are old."""
        self._query.drop()
        self._query.reset()
        if self.state is ClaimState.FETCHING and self.held_lease is not None:
            self.held_lease.is_over = True
        self._change(Change.WOKE)
        if self.state is not ClaimState.ASKING:
            return []
        return [*self._query.next(now=now)] or self._go_alone(now)

    def moved(self, *, now: float) -> list[ClaimAction]:
        """The node's network changed: drop the open question, and a fetch from upstream that has just begun."""
        if self.state not in UNDECIDED and not self._returns(now):
            return []
        released = (
            self.held_lease.release(STOPPED)
            if self.state is ClaimState.FETCHING and self.held_lease is not None
            else []
        )
        self._query.drop()
        self._query.reset()
        self._sources, self._vouchers, self._alone_at = 0, [], math.inf
        self._change(Change.MOVED)
        return [*released, Settle()]

    def _returns(self, now: float) -> bool:
        """Whether to give up the fetch from upstream: only once, or frequent changes would keep it from ending."""
        returns = (
            self.state is not ClaimState.ENDED and now <= self._upstream_since + UNNOTICED and not self._has_returned
        )
        self._has_returned = self._has_returned or returns
        return returns

    def next_timer(self, *, now: float) -> float:
        """When to call `handle_timer`; math.inf for never."""
        if self.state is ClaimState.FETCHING and self.held_lease is not None:
            return self.held_lease.next_timer()
        if self.state not in UNDECIDED:
            return math.inf
        soonest = self._deadline.at
        if self.state is ClaimState.SETTLING:
            soonest = min(soonest, self._context.cold_start.settled_at())
        elif self.state is ClaimState.QUEUED:
            soonest = min(soonest, self._turn_at)
        elif self.state is ClaimState.RECEIVING and not self.is_asking:
            soonest = min(soonest, self._patience.due(now=now))
        return min(soonest, self._alone_at)

    def handle_timer(self, *, now: float) -> list[ClaimAction]:
        """Start the claim, renew the lease, ask another home, or go upstream. Called first when the claim begins."""
        if self.state is ClaimState.FETCHING and self.held_lease is not None:
            return [*self.held_lease.renewals(now=now)]
        if self.state not in UNDECIDED:
            return []
        if now >= self._deadline.at or now >= self._alone_at:
            return self._upstream(now)
        if self.state is ClaimState.SETTLING and now >= self._context.cold_start.settled_at():
            self._change(Change.SETTLED)
            return [*self._query.next(now=now)] or self._go_alone(now)
        if self.state is ClaimState.QUEUED and now >= self._turn_at:
            return self._ask_again(now)
        if self.state is ClaimState.RECEIVING and not self.is_asking and now >= self._patience.due(now=now):
            return self._too_slow(now)
        return []

    def _change(self, change: Change) -> None:
        self.state = TRANSITIONS[change].get(self.state, self.state)

    def _ask_again(self, now: float) -> list[ClaimAction]:
        """The same home; after a while the next, which knows the same givers, or else finds that there are none."""
        self._change(Change.SETTLED)
        query = self._query
        if now < self._later_of_home + self._context.receive_rate.limits.excuse:
            return [*query.same(None, urgent=query.urgent, now=now)]
        self._later_of_home = math.inf
        asks = query.next(urgent=query.urgent, now=now) or query.best(None, urgent=query.urgent, now=now)
        return [*asks] or self._go_alone(now)

    def _providers_named(self, answer: Providers, now: float) -> list[ClaimAction]:
        fetcher = None if isinstance(self._source, tuple) else self._source.fetcher
        if finished := next((holder for holder in answer.holders if holder.node == fetcher), None):
            self._vouchers = []  # they were right
            is_in_pieces = finished.size >= LARGE and self.state is ClaimState.RECEIVING and not self._query.urgent
            if is_in_pieces and self._patience.bear(now=now):
                return []  # all who wait give pieces of the fetcher's object; the provider would be one for all
        self._strike_vouchers(now)
        nodes = tuple([holder.node for holder in answer.holders])
        return self._receive(nodes, FetchFrom(answer.holders, answer.records), now)

    def _fetcher_confirmed(self, answer: Wait, now: float) -> list[ClaimAction]:
        """A home stands by the present fetcher."""
        self._vouchers.append(self._query.home)
        has_complained, is_promised = self._query.urgent, self._hear(answer, now)
        match min(self._losses, 2), has_complained, is_promised:
            case (1, _, _):  # lost once, and others may still reach it: try it once more
                self._losses += 1
                return [Relay(answer.growing, answer.record)]
            case (2, True, _) | (0, True, False):  # lost again, or too slow without an excuse
                return self._insist(answer.growing, now, may_repeat=self._patience.has_begun or answer.limited)
            case (_, False, False):  # only asked about
                return [] if self._is_excused(answer.growing, now) else self._give_up(now)
        return []

    def _fetcher_named(self, answer: Wait, now: float) -> list[ClaimAction]:
        growing = answer.growing
        self._strike_vouchers(now)
        self._vouchers = [self._query.home]
        if growing.fetcher in self._context.givers.struck(now=now):
            return [*self._query.next(growing.token, urgent=True, now=now)] or self._go_alone(now)
        actions = self._receive(growing, Relay(growing, answer.record), now)
        self._hear(answer, now)
        return actions

    def _hear(self, answer: Wait, now: float) -> bool:
        """Whether the home says that the fetcher makes progress though it passes nothing on now, and is believed."""
        is_promised = answer.limited and self._patience.promise(answer.growing.received, now=now)
        if is_promised:
            self._deadline.put_off(now=now)
        return is_promised

    def _is_excused(self, growing: BeingFetched, now: float) -> bool:
        is_excused = now < self._patience.due(now=now) or self._patience.excuse(growing.received, now=now)
        if is_excused and self._patience.was_promised:
            self._deadline.put_off(now=now)
        return is_excused

    def _insist(self, growing: BeingFetched, now: float, *, may_repeat: bool) -> list[ClaimAction]:
        """The home still trusts the fetcher: repeat the complaint, as other waiters may complain only now."""
        if may_repeat and self._insisted < INSIST:
            self._insisted += 1
            return [*self._query.same(growing.token, urgent=True, now=now)]
        self._context.givers.strike(growing.fetcher, now=now)  # the homes agree on it, so it is to blame, not they
        return self._go_alone(now)

    def _receive(self, source: BeingFetched | tuple[str, ...], action: ClaimAction, now: float) -> list[ClaimAction]:
        self._sources += 1
        if self._sources > MAX_SOURCES:
            return self._go_alone(now)
        self._change(Change.NAMED)
        self._source, self._losses, self._insisted = source, 0, 0
        self._patience = Patience(self._context.receive_rate, before=self._patience, now=now)
        return [action]

    def _too_slow(self, now: float) -> list[ClaimAction]:
        """Ask a home about a fetcher. Nothing excuses providers."""
        if isinstance(self._source, tuple) or self._patience.is_complete:
            return self._give_up(now)
        token, asks = self._source.token, []
        if self._patience.was_promised:  # the best home hears first how such a fetch ends
            asks = self._query.best(token, urgent=False, now=now)
        elif len(self._vouchers) < 2:  # a second home is to confirm it; the third is kept for the complaint
            asks = self._query.confirm(token, now=now)
        return [*(asks or self._query.same(token, urgent=False, now=now))]

    def _give_up(self, now: float) -> list[ClaimAction]:
        """Complain about the present source, and ask for another."""
        stalled = self._drop_source(now)
        if self._patience.got or self._patience.was_promised:  # so the homes' answers were right
            return [*self._query.best(stalled, now=now)] or self._go_alone(now)
        return [*self._query.next(stalled, urgent=True, now=now)] or self._go_alone(now)

    def _drop_source(self, now: float) -> bytes | None:
        """Give up the present source. Returns the token to complain about if it is a fetcher."""
        if isinstance(self._source, tuple):
            liars = [node for node in self._source if self._context.givers.has(node, now=now)]
            self._query.useless(liars or list(self._source), are_providers=True)  # the others may not have been tried
            return None
        self._query.useless([self._source.fetcher])
        self._lost.add(self._source.token)
        return self._source.token

    def _refuse(self, token: bytes, now: float) -> list[ClaimAction]:
        """The home granted a lease that this node has given up: tell it, and ask for another."""
        if self._query.stalled == token:
            return self._no_help(now, is_silence=False)
        return [*self._query.same(token, urgent=False, now=now)]

    def _no_help(self, now: float, *, is_silence: bool = True) -> list[ClaimAction]:
        """The home did not answer, or not usefully: count that against it, and ask another."""
        if self._context.strikes.is_apart(self._query.home):
            self._query.not_reached()
        else:
            self._context.strikes.strike(self._query.home, now=now, is_silence=is_silence)
        actions: list[ClaimAction] = [*self._query.repeat(now=now)]
        if not actions and self.state is ClaimState.RECEIVING and self._patience.has_begun and not self._query.urgent:
            actions = [*self._query.best(self._drop_source(now), now=now)]  # bytes came, so homes can help
        return actions or self._go_alone(now)

    def _strike_vouchers(self, now: float) -> None:
        """Another home corrects those that named the present source: strike these, unless it sent any bytes."""
        for home in self._vouchers:
            if home != self._query.home and not (self._patience.has_begun or self._patience.was_promised):
                self._context.strikes.strike(home, now=now)
        self._vouchers = []

    def _send_away(self, now: float, after: float) -> list[ClaimAction]:
        if after <= 0:
            return self._upstream(now)
        self._change(Change.SENT_AWAY)
        self._alone_at = now + after
        return []

    def _go_alone(self, now: float) -> list[ClaimAction]:
        """Nothing has helped. In a crowd, where thousands would go upstream for the same reason, a zip that is known
        to be there is asked for again until the deadline."""
        view = self._context.rendezvous.view
        if not (view.is_crowded and view.directors and (self._sources or self._first_later < math.inf)):
            return self._upstream(now)
        self._query.drop()
        self._query.reset()
        self._sources, self._later_of_home = 0, -math.inf
        return self._queue(now, self._context.receive_rate.limits.excuse)

    def _queue(self, now: float, least: float) -> list[ClaimAction]:
        self._change(Change.PUT_OFF)
        self._first_later = min(self._first_later, now)
        self._turn_at = now + max(least, (now - self._first_later) * BACKING_OFF)
        return [Settle()]

    def _upstream(self, now: float) -> list[ClaimAction]:
        self._query.drop()
        self._change(Change.GAVE_UP)
        self._upstream_since = now
        return [GoUpstream(None)]

    def _end(self, how: int, holding: Holding | None = None) -> list[ClaimAction]:
        self._query.drop()
        self._change(Change.OVER)
        return [*self.held_lease.release(how, holding)] if self.held_lease is not None else []

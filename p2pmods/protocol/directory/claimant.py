"""The claimant's side of the lease protocol: one node's attempt to get one zip. `home.py` explains the protocol.

A claim ends with the zip arriving from peers, or with a download from the upstream, either under a lease or for this
node alone. The usual paths through `ClaimState` are:

    WARMING_UP --> ASKING --+-- Providers, Wait --> RECEIVING --(source lost or too slow)--> ask a home again
                            +-- Grant ------------> FETCHING  --(Stop)--> RECEIVING or ALONE
                            +-- RetryAfter -------> QUEUED --> ASKING
                            +-- FetchYourself ----> DELAYED --> ALONE
                            +-- no home helps ----> ALONE

Homes and fetchers may be slow, dead or malicious, so a claimant judges a source by the bytes that actually arrive
(see `slow_peer.py`). If providers are too slow, it asks a home for others. If a fetcher is too slow, it first asks a
home whether the lease is still good. If that gives it no reason to wait longer, it complains, and enough complaints
make the home grant a new lease.

Whatever its peers do, a claim tries a limited number of sources and goes to the upstream at its deadline.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.directory.actions import Ask, Tell
from p2pmods.protocol.directory.home_selection import ClaimContext, HomeQuery, WantedZip
from p2pmods.protocol.directory.lease import RENEW_INTERVAL, has_valid_signature
from p2pmods.protocol.directory.messages import (
    DONE,
    FAILED,
    LEFT,
    MAX_ZIP_SIZE,
    PIECE_THRESHOLD,
    STOPPED,
    ActiveDownload,
    FetchYourself,
    Grant,
    Holding,
    Provider,
    Providers,
    Release,
    Renew,
    RetryAfter,
    SignedLease,
    Stop,
    Wait,
)
from p2pmods.protocol.directory.slow_peer import ClaimDeadline, SlowPeerDetector

if TYPE_CHECKING:
    from p2pmods.protocol.directory.rendezvous import Rendezvous


class ClaimState(Enum):
    """The state of a claim."""

    WARMING_UP = auto()  # waiting to discover peers, after startup or a network change
    ASKING = auto()  # asking a home for a source
    QUEUED = auto()  # waiting to retry, in crowd mode
    RECEIVING = auto()  # downloading from providers or from a fetcher
    FETCHING = auto()  # downloading from the upstream under a lease
    DELAYED = auto()  # waiting out a random delay, which spreads the load, before going to the upstream
    ALONE = auto()  # downloading from the upstream without a lease
    ENDED = auto()


class ClaimEvent(Enum):
    """An event that may change the state of a claim."""

    READY = auto()  # the warm-up period or the retry delay is over
    SOURCE_NAMED = auto()  # a home named a source
    DEFERRED = auto()  # a home responded with RetryAfter
    GRANTED = auto()  # a home granted the lease
    LEASE_DENIED = auto()  # a home responded with FetchYourself and a delay
    GAVE_UP = auto()  # no home helped, the deadline passed, or the lease ended
    WOKE = auto()  # the node woke from sleep
    NETWORK_CHANGED = auto()  # the node's network changed
    FINISHED = auto()  # the claim finished, failed or was abandoned


WARMING_UP, ASKING, QUEUED, RECEIVING, FETCHING, DELAYED, ALONE, ENDED = ClaimState
# The states in which the claim has neither gone to the upstream nor ended.
UNDECIDED: Final = (WARMING_UP, ASKING, QUEUED, RECEIVING, DELAYED)

# For each event, the new state by old state. A state that is not listed for an event does not change.
TRANSITIONS: Final[dict[ClaimEvent, dict[ClaimState, ClaimState]]] = {
    ClaimEvent.READY: dict.fromkeys((WARMING_UP, QUEUED), ASKING),
    ClaimEvent.DEFERRED: dict.fromkeys((ASKING, RECEIVING), QUEUED),
    ClaimEvent.SOURCE_NAMED: dict.fromkeys((ASKING, RECEIVING, FETCHING), RECEIVING),
    ClaimEvent.GRANTED: dict.fromkeys((ASKING, RECEIVING), FETCHING),
    ClaimEvent.LEASE_DENIED: dict.fromkeys((ASKING, RECEIVING), DELAYED),
    ClaimEvent.GAVE_UP: dict.fromkeys((*UNDECIDED, FETCHING), ALONE),
    ClaimEvent.WOKE: {QUEUED: ASKING, RECEIVING: ASKING, FETCHING: ALONE},
    ClaimEvent.NETWORK_CHANGED: dict.fromkeys((*UNDECIDED, FETCHING, ALONE), WARMING_UP),
    ClaimEvent.FINISHED: dict.fromkeys(ClaimState, ENDED),
}


@dataclass(frozen=True, slots=True)
class FetchFrom:
    """Download the zip from any of these providers.

    The claim's earlier transfers may be stopped once this one outperforms them. `records` are signed node records
    that contain the providers' addresses.
    """

    holders: tuple[Provider, ...]
    records: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class StreamFromFetcher:
    """Stream the zip from a fetcher that is still downloading it."""

    download: ActiveDownload
    record: bytes | None


@dataclass(frozen=True, slots=True)
class GoUpstream:
    """Download the zip from the upstream: for all nodes under `owned_lease`, or for this node alone if it is None."""

    owned_lease: OwnedLease | None


@dataclass(frozen=True, slots=True)
class CancelTransfers:
    """Cancel the claim's transfers. A later action says what to do instead."""


ClaimAction = Ask | Tell | FetchFrom | StreamFromFetcher | GoUpstream | CancelTransfers


class OwnedLease:
    """A lease that was granted to this node, which must renew and release it.

    `record` is this node's signed record.
    """

    def __init__(self, key: bytes, terms: SignedLease, record: bytes, rendezvous: Rendezvous, *, now: float) -> None:
        self.key = key
        self.terms = terms
        self.is_over = False  # the lease has ended, though peers may still download what this node has
        self._record = record
        self._rendezvous = rendezvous
        self._received = 0
        self._limited_until = -math.inf
        self._renew_at = now

    def progress(self, received: int, limited: float = 0.0, *, now: float) -> None:
        """Set the progress that the next renewal reports.

        `received` is the number of bytes that peers may be told about. For the next `limited` seconds, peers should
        keep waiting even if they get no data: either the upstream is throttling this node, or the zip cannot be
        shared until it is complete.

        A renewal is due at once when the zip turns out to be large, because the homes then refer more claimants.
        """
        if self._received < PIECE_THRESHOLD <= received:
            self._renew_at = now
        self._received, self._limited_until = min(received, MAX_ZIP_SIZE), now + limited

    def renewals(self, *, now: float) -> list[Tell]:
        """Return a renewal for each home if one is due."""
        if self.is_over or now < self._renew_at:
            return []
        # All of a node's leases are renewed together, because a large build holds hundreds of them.
        self._renew_at = (now // RENEW_INTERVAL + 1) * RENEW_INTERVAL
        renew = Renew(self.key, self.terms, self._received, now < self._limited_until, self._record)
        return [Tell(home, renew) for home in self.homes()]

    def release(self, reason: int, holding: Holding | None = None) -> list[Tell]:
        """End the lease, and return the notices for the homes.

        `reason` is DONE, FAILED, LEFT or STOPPED. `holding` describes the verified zip, if there is one.
        """
        if self.is_over:
            return []
        self.is_over = True
        release = Release(self.key, self.terms.token, reason, holding)
        return [Tell(home, release) for home in self.homes()]

    def next_timer(self) -> float:
        """Return the time at which to call `renewals`, or math.inf if the lease has ended."""
        return math.inf if self.is_over else self._renew_at

    def homes(self) -> tuple[str, ...]:
        """Return the key's current homes and the home that granted the lease."""
        return tuple(dict.fromkeys([*self._rendezvous.homes(self.key), self.terms.home]))


MAX_SOURCES: Final = 6  # fetchers and sets of providers that one claim tries
# A complaint is repeated because other waiting nodes may find the fetcher too slow a second later.
MAX_COMPLAINT_REPEATS: Final = 2
RETRY_BACKOFF_FACTOR: Final = 0.25  # minimum retry delay, as a fraction of the time since the first RetryAfter
NETWORK_CHANGE_DELAY: Final = 3.0  # seconds that a node may take to notice a network change


class Claimant:
    """The state machine of one claim.

    Each FetchFrom, StreamFromFetcher or GoUpstream action supersedes the previous one. The bytes received so far are
    kept.
    """

    def __init__(self, wanted: WantedZip, context: ClaimContext, *, now: float) -> None:
        self.state = ClaimState.WARMING_UP
        self.owned_lease: OwnedLease | None = None
        self._wanted = wanted
        self._context = context
        self._deadline = ClaimDeadline(context.receive_rate.limits, now=now)
        self._query = HomeQuery(wanted, context)
        self._detector = SlowPeerDetector(context.receive_rate, now=now)
        self._source: ActiveDownload | tuple[str, ...] = ()  # a fetcher, or the IDs of providers
        self._source_count = 0
        self._losses = 0  # times that the current source was lost
        self._complaint_repeats = 0  # times that the complaint about the current source was repeated
        self._fetched = 0  # bytes received from the upstream
        self._abandoned_tokens: set[bytes] = set()  # lease tokens of the fetchers that this claim gave up on
        self._referrers: list[str] = []  # homes that named the current fetcher
        self._go_upstream_at = math.inf
        self._retry_at = math.inf  # when to claim again after a RetryAfter
        # When the first RetryAfter arrived from any home, and from the current home.
        self._first_deferred_at = self._home_deferred_at = math.inf
        self._upstream_since = -math.inf
        self._was_upstream_canceled = False  # a network change has already canceled an upstream download once

    @property
    def is_asking(self) -> bool:
        """Whether a request to a home is in flight."""
        return self._query.ask_id is not None

    @property
    def deadline(self) -> float:
        """The time at which the claim goes to the upstream, unless data or a valid reason to wait extends it."""
        return self._deadline.at

    def answered(self, ask_id: int, response: object, *, now: float) -> list[ClaimAction]:
        """Process a home's response. A home that sends an unusable response is banned."""
        if not self._query.complete(ask_id):
            return []
        match response:
            case Providers(holders) if holders:
                return self._providers_named(response, now)
            case Wait(download) if download.fetcher != self._context.node:
                is_same = not isinstance(self._source, tuple) and self._source.token == download.token
                is_current = is_same and self.state is ClaimState.RECEIVING
                return self._fetcher_confirmed(response, now) if is_current else self._fetcher_named(response, now)
            case Grant(terms) if terms.fetcher == self._context.node and has_valid_signature(terms, self._wanted.key):
                if self.owned_lease is not None and self.owned_lease.terms.token == terms.token:
                    return self._reject_grant(terms.token, now)
                self._ban_referrers(now)
                self._transition(ClaimEvent.GRANTED)
                self._upstream_since = now
                self.owned_lease = OwnedLease(
                    self._wanted.key, terms, self._wanted.record, self._context.rendezvous, now=now
                )
                return [GoUpstream(self.owned_lease), *self.owned_lease.renewals(now=now)]
            case RetryAfter(delay) if self._query.stalled is None:
                self._home_deferred_at = min(self._home_deferred_at, now)
                return self._queue(now, delay / 1000)
            case FetchYourself(delay):
                self._ban_referrers(now)
                return self._go_upstream_after(now, delay / 1000)
        return self._home_failed(now, timed_out=False)

    def unanswered(self, ask_id: int, *, now: float) -> list[ClaimAction]:
        """Handle a request that the home refused or did not answer in time."""
        return self._home_failed(now) if self._query.complete(ask_id) else []

    def received(self, count: int, *, now: float) -> None:
        """Record that `count` bytes of the zip arrived from peers."""
        self._deadline.extend(math.inf if self._context.receive_rate.is_uplink_slow(now=now) else count, now=now)
        self._detector.received(count, now=now)

    def complete(self, *, now: float) -> None:
        """Record that the source has sent the whole zip. The driver verifies it, then calls `finished` or `lost`."""
        self._detector.complete(now=now)

    def progress(self, received: int, reported: int, limited: float = 0.0, *, now: float) -> None:
        """Record that `received` bytes have arrived from the upstream so far.

        The homes are told `reported` and `limited`; see `OwnedLease.progress`.
        """
        if self.owned_lease is None:
            return
        self.owned_lease.progress(reported, limited, now=now)
        count, self._fetched = received - self._fetched, received  # negative if the download restarted
        if count > 0:
            self._context.receive_rate.fetched(count, is_first=count == received, now=now)

    def lost(self, *, now: float) -> list[ClaimAction]:
        """Handle a source that is unreachable, ended its transfer early or sent bad data."""
        if self.state is not ClaimState.RECEIVING or (self.is_asking and self._query.urgent):
            return []  # A complaint is already in flight. Any other request in flight is replaced below.
        self._losses += 1
        return [*self._query.ask_first(self._drop_source(now), now=now)] or self._fall_back(now)

    def stopped(self, peer: str, stop: Stop, *, now: float) -> list[ClaimAction]:
        """Handle a Stop from the home `peer`: another fetcher takes over, or this node continues without a lease.

        A Stop that is not for the current lease, or not from one of its homes, is ignored.
        """
        owned_lease = self.owned_lease
        if self.state is not ClaimState.FETCHING or owned_lease is None or stop.token != owned_lease.terms.token:
            return []
        other = stop.instead
        if peer not in owned_lease.homes() or (other is not None and other.token in self._abandoned_tokens):
            return []  # the home does not know yet that this node gave up on that fetcher
        if other is None or other.fetcher in {self._context.node, *self._context.provider_bans.avoided(now=now)}:
            owned_lease.is_over = True
            self._transition(ClaimEvent.GAVE_UP)
            return []
        self._query.reset()
        self._query.home = peer
        self._referrers = [peer]
        return [*owned_lease.release(STOPPED), *self._receive(other, StreamFromFetcher(other, stop.record), now)]

    def finished(self, holding: Holding | None = None) -> list[ClaimAction]:
        """End the claim because the zip has arrived. Pass `holding` if it has also been verified."""
        return self._end(DONE, holding)

    def failed(self, *, unreachable: bool = False) -> list[ClaimAction]:
        """End the claim because the upstream download failed.

        If the upstream was `unreachable`, the lease is released without counting against this node.
        """
        return self._end(STOPPED if unreachable else FAILED)

    def leave(self) -> list[ClaimAction]:
        """End the claim because the node is leaving the swarm."""
        return self._end(LEFT)

    def wake(self, *, now: float) -> list[ClaimAction]:
        """Recover from sleep, during which the lease has expired and the homes' responses have become stale."""
        self._query.cancel()
        self._query.reset()
        if self.state is ClaimState.FETCHING and self.owned_lease is not None:
            self.owned_lease.is_over = True
        self._transition(ClaimEvent.WOKE)
        if self.state is not ClaimState.ASKING:
            return []
        return [*self._query.ask_next(now=now)] or self._fall_back(now)

    def network_changed(self, *, now: float) -> list[ClaimAction]:
        """Restart the claim after a network change. An upstream download is canceled only if it has just begun."""
        if self.state not in UNDECIDED and not self._should_cancel_upstream(now):
            return []
        released = (
            self.owned_lease.release(STOPPED)
            if self.state is ClaimState.FETCHING and self.owned_lease is not None
            else []
        )
        self._query.cancel()
        self._query.reset()
        self._source_count, self._referrers, self._go_upstream_at = 0, [], math.inf
        self._transition(ClaimEvent.NETWORK_CHANGED)
        return [*released, CancelTransfers()]

    def _should_cancel_upstream(self, now: float) -> bool:
        """Decide whether to cancel the upstream download after a network change.

        This happens at most once per claim, so that frequent changes cannot keep the download from finishing.
        """
        should_cancel = (
            self.state is not ClaimState.ENDED
            and now <= self._upstream_since + NETWORK_CHANGE_DELAY
            and not self._was_upstream_canceled
        )
        self._was_upstream_canceled = self._was_upstream_canceled or should_cancel
        return should_cancel

    def next_timer(self, *, now: float) -> float:
        """Return the time at which to call `handle_timer`, or math.inf if no timer is set."""
        if self.state is ClaimState.FETCHING and self.owned_lease is not None:
            return self.owned_lease.next_timer()
        if self.state not in UNDECIDED:
            return math.inf
        soonest = self._deadline.at
        if self.state is ClaimState.WARMING_UP:
            soonest = min(soonest, self._context.cold_start.warmed_up_at())
        elif self.state is ClaimState.QUEUED:
            soonest = min(soonest, self._retry_at)
        elif self.state is ClaimState.RECEIVING and not self.is_asking:
            soonest = min(soonest, self._detector.due(now=now))
        return min(soonest, self._go_upstream_at)

    def handle_timer(self, *, now: float) -> list[ClaimAction]:
        """Do whatever is due: ask a home, renew the lease or go to the upstream. The first call starts the claim."""
        if self.state is ClaimState.FETCHING and self.owned_lease is not None:
            return [*self.owned_lease.renewals(now=now)]
        if self.state not in UNDECIDED:
            return []
        if now >= self._deadline.at or now >= self._go_upstream_at:
            return self._go_upstream(now)
        if self.state is ClaimState.WARMING_UP and now >= self._context.cold_start.warmed_up_at():
            self._transition(ClaimEvent.READY)
            return [*self._query.ask_next(now=now)] or self._fall_back(now)
        if self.state is ClaimState.QUEUED and now >= self._retry_at:
            return self._ask_again(now)
        if self.state is ClaimState.RECEIVING and not self.is_asking and now >= self._detector.due(now=now):
            return self._too_slow(now)
        return []

    def _transition(self, event: ClaimEvent) -> None:
        self.state = TRANSITIONS[event].get(self.state, self.state)

    def _ask_again(self, now: float) -> list[ClaimAction]:
        """Retry the claim with the same home or, after a while, with the next one.

        The next home either knows the same providers or finds that there are none.
        """
        self._transition(ClaimEvent.READY)
        query = self._query
        if now < self._home_deferred_at + self._context.receive_rate.limits.extension:
            return [*query.ask_same(None, urgent=query.urgent, now=now)]
        self._home_deferred_at = math.inf
        asks = query.ask_next(urgent=query.urgent, now=now) or query.ask_first(None, urgent=query.urgent, now=now)
        return [*asks] or self._fall_back(now)

    def _providers_named(self, response: Providers, now: float) -> list[ClaimAction]:
        fetcher = None if isinstance(self._source, tuple) else self._source.fetcher
        if finished := next((holder for holder in response.holders if holder.node == fetcher), None):
            self._referrers = []  # the fetcher has finished, so its referrers were right
            is_in_pieces = (
                finished.size >= PIECE_THRESHOLD and self.state is ClaimState.RECEIVING and not self._query.urgent
            )
            if is_in_pieces and self._detector.extend_while_receiving(now=now):
                # Stay with the current download: all waiting nodes exchange its pieces, whereas after a switch they
                # would all depend on the one provider.
                return []
        self._ban_referrers(now)
        nodes = tuple([holder.node for holder in response.holders])
        return self._receive(nodes, FetchFrom(response.holders, response.records), now)

    def _fetcher_confirmed(self, response: Wait, now: float) -> list[ClaimAction]:
        """Handle a Wait that names the current fetcher again."""
        self._referrers.append(self._query.home)
        has_complained, is_limited = self._query.urgent, self._accept_limited(response, now)
        match min(self._losses, 2), has_complained, is_limited:
            case (1, _, _):  # lost once, but others may still reach it: try one more time
                self._losses += 1
                return [StreamFromFetcher(response.download, response.record)]
            case (2, True, _) | (0, True, False):  # lost again, or too slow for no accepted reason
                return self._repeat_complaint(
                    response.download, now, may_repeat=self._detector.has_begun or response.limited
                )
            case (_, False, False):  # this node only asked, without complaining
                return [] if self._extend_wait(response.download, now) else self._give_up(now)
        return []

    def _fetcher_named(self, response: Wait, now: float) -> list[ClaimAction]:
        download = response.download
        self._ban_referrers(now)
        self._referrers = [self._query.home]
        if download.fetcher in self._context.provider_bans.avoided(now=now):
            return [*self._query.ask_next(download.token, urgent=True, now=now)] or self._fall_back(now)
        actions = self._receive(download, StreamFromFetcher(download, response.record), now)
        self._accept_limited(response, now)
        return actions

    def _accept_limited(self, response: Wait, now: float) -> bool:
        """Extend the deadline and return True if the home credibly says that the fetcher is limited."""
        is_limited = response.limited and self._detector.extend_for_limited(response.download.received, now=now)
        if is_limited:
            self._deadline.extend(now=now)
        return is_limited

    def _extend_wait(self, download: ActiveDownload, now: float) -> bool:
        is_extended = now < self._detector.due(now=now) or self._detector.extend_for_confirmed(
            download.received, now=now
        )
        if is_extended and self._detector.was_limited:
            self._deadline.extend(now=now)
        return is_extended

    def _repeat_complaint(self, download: ActiveDownload, now: float, *, may_repeat: bool) -> list[ClaimAction]:
        """Repeat a complaint that did not end the lease, since other waiting nodes may only now be complaining."""
        if may_repeat and self._complaint_repeats < MAX_COMPLAINT_REPEATS:
            self._complaint_repeats += 1
            return [*self._query.ask_same(download.token, urgent=True, now=now)]
        # The homes agree on this fetcher, so ban the fetcher and not the homes.
        self._context.provider_bans.ban(download.fetcher, now=now)
        return self._fall_back(now)

    def _receive(
        self, source: ActiveDownload | tuple[str, ...], action: ClaimAction, now: float
    ) -> list[ClaimAction]:
        self._source_count += 1
        if self._source_count > MAX_SOURCES:
            return self._fall_back(now)
        self._transition(ClaimEvent.SOURCE_NAMED)
        self._source, self._losses, self._complaint_repeats = source, 0, 0
        self._detector = SlowPeerDetector(self._context.receive_rate, previous=self._detector, now=now)
        return [action]

    def _too_slow(self, now: float) -> list[ClaimAction]:
        """Handle a slow source: ask a home about a fetcher, but give up on providers immediately."""
        if isinstance(self._source, tuple) or self._detector.is_complete:
            return self._give_up(now)
        token, asks = self._source.token, []
        if self._detector.was_limited:  # the first home is the first to learn how a limited download ends
            asks = self._query.ask_first(token, urgent=False, now=now)
        elif len(self._referrers) < 2:  # get a second home's confirmation; save the third for the complaint
            asks = self._query.ask_to_confirm(token, now=now)
        return [*(asks or self._query.ask_same(token, urgent=False, now=now))]

    def _give_up(self, now: float) -> list[ClaimAction]:
        """Complain about the current source, and ask for another."""
        stalled = self._drop_source(now)
        if self._detector.total_received or self._detector.was_limited:  # the homes' responses were correct
            return [*self._query.ask_first(stalled, now=now)] or self._fall_back(now)
        return [*self._query.ask_next(stalled, urgent=True, now=now)] or self._fall_back(now)

    def _drop_source(self, now: float) -> bytes | None:
        """Abandon the current source. If it is a fetcher, return the lease token to complain about."""
        if isinstance(self._source, tuple):
            banned = [node for node in self._source if self._context.provider_bans.is_banned(node, now=now)]
            # If some providers are banned, list only those: the others may not have been tried.
            self._query.add_failed_sources(banned or list(self._source), are_providers=True)
            return None
        self._query.add_failed_sources([self._source.fetcher])
        self._abandoned_tokens.add(self._source.token)
        return self._source.token

    def _reject_grant(self, token: bytes, now: float) -> list[ClaimAction]:
        """Reject a Grant for a lease that this node has already given up, and ask for a new one."""
        if self._query.stalled == token:
            return self._home_failed(now, timed_out=False)
        return [*self._query.ask_same(token, urgent=False, now=now)]

    def _home_failed(self, now: float, *, timed_out: bool = True) -> list[ClaimAction]:
        """Ban a home that gave no usable response, and ask the next one."""
        if self._context.home_bans.needs_relay(self._query.home):
            self._query.home_unreachable()
        else:
            self._context.home_bans.ban(self._query.home, now=now, timed_out=timed_out)
        actions: list[ClaimAction] = [*self._query.retry_with_next(now=now)]
        if not actions and self.state is ClaimState.RECEIVING and self._detector.has_begun and not self._query.urgent:
            # The homes named a working source before, so they are worth asking again.
            actions = [*self._query.ask_first(self._drop_source(now), now=now)]
        return actions or self._fall_back(now)

    def _ban_referrers(self, now: float) -> None:
        """Ban the homes that named the current source, now that another home has contradicted them.

        They are spared if the source sent any data or was reported as limited.
        """
        for home in self._referrers:
            if home != self._query.home and not (self._detector.has_begun or self._detector.was_limited):
                self._context.home_bans.ban(home, now=now)
        self._referrers = []

    def _go_upstream_after(self, now: float, delay: float) -> list[ClaimAction]:
        if delay <= 0:
            return self._go_upstream(now)
        self._transition(ClaimEvent.LEASE_DENIED)
        self._go_upstream_at = now + delay
        return []

    def _fall_back(self, now: float) -> list[ClaimAction]:
        """Go to the upstream because no home or peer has helped.

        In crowd mode, thousands of nodes would do so for the same reason. If the swarm is known to have the zip, the
        claim is therefore retried until its deadline instead.
        """
        view = self._context.rendezvous.view
        if not (view.is_crowded and view.directors and (self._source_count or self._first_deferred_at < math.inf)):
            return self._go_upstream(now)
        self._query.cancel()
        self._query.reset()
        self._source_count, self._home_deferred_at = 0, -math.inf
        return self._queue(now, self._context.receive_rate.limits.extension)

    def _queue(self, now: float, min_delay: float) -> list[ClaimAction]:
        self._transition(ClaimEvent.DEFERRED)
        self._first_deferred_at = min(self._first_deferred_at, now)
        self._retry_at = now + max(min_delay, (now - self._first_deferred_at) * RETRY_BACKOFF_FACTOR)
        return [CancelTransfers()]

    def _go_upstream(self, now: float) -> list[ClaimAction]:
        self._query.cancel()
        self._transition(ClaimEvent.GAVE_UP)
        self._upstream_since = now
        return [GoUpstream(None)]

    def _end(self, reason: int, holding: Holding | None = None) -> list[ClaimAction]:
        self._query.cancel()
        self._transition(ClaimEvent.FINISHED)
        return [*self.owned_lease.release(reason, holding)] if self.owned_lease is not None else []

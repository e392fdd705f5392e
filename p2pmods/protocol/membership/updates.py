"""Applies membership updates (news) to the member table: members join, change, are suspected, die and leave."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.base.errors import MalformedData
from p2pmods.base.util.token_bucket import TokenBucket
from p2pmods.protocol.identity.records import SignedRecord, open_record
from p2pmods.protocol.membership.actions import Changed, ClonedIdentity, Died, Joined, Left, Outranked, Suspected
from p2pmods.protocol.membership.director_seats import rank
from p2pmods.protocol.membership.messages import Accusation, accuse
from p2pmods.protocol.membership.shared_state import MembershipCore, Timer
from p2pmods.protocol.membership.table import FormerMember, Member, OfferResult, Suspicion
from p2pmods.protocol.membership.timing import ALONE_REVIVE_INTERVAL

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.protocol.membership.probing import Awareness, ProbeOrder


# Refutations per second. They are rate-limited because peers can send any number of accusations, and each refutation
# is gossiped to the whole swarm.
_REFUTE_RATE = 0.2
_REFUTE_BURST = 5.0
# Seconds until a refutation that was rate-limited is tried again.
_REFUTE_RETRY_DELAY = 1.0


class Updates:
    """Verifies incoming records and accusations, applies them to the table, and manages suspicions.

    `vet` checks whether a director is really at the address in its record, and if so calls `admit`.
    """

    def __init__(
        self, core: MembershipCore, order: ProbeOrder, awareness: Awareness, vet: Callable[[SignedRecord], None]
    ) -> None:
        self._vet = vet
        self._core = core
        self._order = order
        self._awareness = awareness
        self._refutations = TokenBucket(_REFUTE_RATE, _REFUTE_BURST)
        self._cloned = False

    def apply(self, records: Iterable[bytes], accusations: Iterable[Accusation], now: float) -> None:
        """Apply news. Records go first, because an accusation may refer to one of them."""
        for raw in records:
            if not self._core.table.has_record(raw):
                self._apply_record(raw, now)
        for accusation in accusations:
            self._apply_accusation(accusation, now)

    def add_known_members(self, records: Iterable[SignedRecord], now: float) -> None:
        """Add members that all other nodes already know, without gossiping them."""
        for record in records:
            self._offer(record)
        self._core.activate(now)

    def admit(self, record: SignedRecord, now: float) -> None:
        """Apply another node's record, and gossip it if it is new."""
        if self._offer(record):
            self._core.gossip_queue.add_record(record)
            self._core.activate(now)

    def probe_soon(self, records: Iterable[bytes]) -> None:
        """Probe these members soon. Another member lacks their records, so they may be gone."""
        for raw in records:
            self._order.prioritize(open_record(raw).record.public_key)

    def check_seats(self) -> None:
        """Report Outranked if this node should step down.

        Only a director itself makes this decision, so that no node can be removed by what others say about it.
        """
        core = self._core
        if core.table.own is not None:
            own = core.table.own.record
            own_rank = rank(own)
            if (
                sum(rank(member.record.record) < own_rank for member in core.table.members.values())
                >= core.seats.maximum
            ):
                core.events.append(Outranked(own.node_id))

    def accuse(self, node: bytes, now: float) -> None:
        """Suspect a member because this node's probe of it failed."""
        member = self._core.table.members.get(node)
        if member is None:
            return
        if member.suspicion is not None and self._core.own.public_key in member.suspicion.accusations:
            if self._core.distrust_accusations:
                member.suspicion.repeat()
                self._set_deadline(node, member)
        else:
            self._suspect(node, member, accuse(member.record.record, self._core.own.key), now)
        if self._core.distrust_accusations:
            self._order.prioritize(node)

    def expire(self, node: bytes, now: float) -> None:
        """Declare a suspect dead because it has not refuted in time.

        No message announces this, since the other members have their own timers for the same suspicion.
        """
        member = self._core.table.members.get(node)
        if member is None or member.suspicion is None:
            return
        self._core.table.mark_gone(node, FormerMember(member.record, tuple(member.suspicion.accusations.values())))
        self._core.gossip_queue.forget(node)
        self._core.events.append(Died(member.record.record.node_id))
        if not self._core.table.members:
            self._core.timers.set_no_later(Timer.REVIVE, now + ALONE_REVIVE_INTERVAL)

    def drop_suspicions(self) -> None:
        for node, member in self._core.table.members.items():
            member.suspicion = None
            self._core.timers.cancel(("suspicion", node))

    def shift(self, seconds: float) -> None:
        """Postpone all suspicions by `seconds`."""
        for member in self._core.table.members.values():
            if member.suspicion is not None:
                member.suspicion.started_at += seconds

    def refute(self, now: float) -> None:
        """Publish a record with a higher incarnation, now or as soon as the rate limit allows."""
        if not self._core.is_director:
            return
        if not self._refutations.take(now=now):
            self._core.timers.set_no_later(Timer.REFUTE, now + _REFUTE_RETRY_DELAY)
            return
        self._core.counters.refutations += 1
        self.publish(self._core.own.refute(), now)

    def publish(self, record: SignedRecord, now: float) -> None:
        """Store this node's new record, and gossip it."""
        self._core.table.set_own(record if record.record.is_director else None)
        self._core.gossip_queue.add_record(record)
        self._core.activate(now)

    def _apply_record(self, raw: bytes, now: float) -> None:
        core = self._core
        try:
            record = open_record(raw)
        except MalformedData:
            core.counters.malformed += 1
            return
        if record.record.public_key == core.own.public_key:
            self._apply_own_record(record, now)
        elif self._must_vet() and core.table.is_newcomer(record):
            self._vet(record)
        else:
            self.admit(record, now)

    def _must_vet(self) -> bool:
        """Return whether new members must answer at their address first.

        Untrusted peers can invent any number of directors. The check is impossible if datagrams are blocked.
        """
        core = self._core
        return core.distrust_accusations and len(core.table) >= core.seats.vetting_threshold and core.datagrams_work

    def _offer(self, record: SignedRecord) -> bool:
        """Offer a record to the table, and return whether the table accepted it."""
        core, node = self._core, record.record.public_key
        offer = core.table.offer(record)
        if offer in (OfferResult.IGNORED, OfferResult.REFUSED):
            return False
        if offer is OfferResult.JOINED:
            self._order.add(node)
        core.timers.cancel(("suspicion", node))
        core.events.append(_event(offer, record))
        return True

    def _apply_own_record(self, record: SignedRecord, now: float) -> None:
        core = self._core
        if core.own.must_refute(record, now):
            self.refute(now)
        if core.own.is_cloned and not self._cloned:
            self._cloned = True
            core.events.append(ClonedIdentity(record.record.node_id))

    def _apply_accusation(self, accusation: Accusation, now: float) -> None:
        core = self._core
        if accusation.subject == core.own.public_key:
            own = core.own.record
            if own is not None and accusation.is_about(own.record) and self._is_signed(accusation):
                # If every accusation counted, untrusted peers could make this node's probes eight times as slow.
                if not core.distrust_accusations:
                    self._awareness.degrade()
                self.refute(now)
            return
        member = core.table.members.get(accusation.subject)
        # Only accusations by other members count. This node already knows its own.
        if member is None or accusation.accuser not in core.table.members:
            return
        if not accusation.is_about(member.record.record):
            return
        if core.distrust_accusations:
            if self._is_signed(accusation):
                self._order.prioritize(accusation.subject)
                core.activate(now)
            return
        is_redundant = member.suspicion is not None and member.suspicion.is_redundant(accusation.accuser)
        if not is_redundant and self._is_signed(accusation):
            self._suspect(accusation.subject, member, accusation, now)

    def _suspect(self, node: bytes, member: Member, accusation: Accusation, now: float) -> None:
        """Start a suspicion, or confirm an existing one."""
        core = self._core
        if member.suspicion is None:
            member.suspicion = Suspicion(accusation, now)
            core.events.append(Suspected(member.record.record.node_id))
        elif not member.suspicion.confirm(accusation):
            return
        self._set_deadline(node, member)
        core.gossip_queue.add_accusation(accusation)
        core.activate(now)

    def _set_deadline(self, node: bytes, member: Member) -> None:
        if member.suspicion is not None:
            self._core.timers.set(("suspicion", node), member.suspicion.deadline(len(self._core.table)))

    def _is_signed(self, accusation: Accusation) -> bool:
        try:
            accusation.check()
        except MalformedData:
            self._core.counters.malformed += 1
            return False
        return True


def _event(offer: OfferResult, record: SignedRecord) -> Joined | Changed | Left:
    node_id = record.record.node_id
    if offer is OfferResult.LEFT:
        return Left(node_id)
    return Joined(node_id, record) if offer is OfferResult.JOINED else Changed(node_id, record)

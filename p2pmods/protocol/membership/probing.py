"""SWIM's probe cycle (section 3.1): a direct ping, then indirect probes through relays and over the link."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.identity.key import id_from_public_key
from p2pmods.protocol.membership import timing
from p2pmods.protocol.membership.actions import Address, ProbeByLink
from p2pmods.protocol.membership.messages import NONCE_SIZE, Ack, Ping, ProbeReport, ProbeRequest
from p2pmods.protocol.membership.shared_state import MembershipCore, Timer
from p2pmods.protocol.wire.entropy import Entropy, jitter, sample

if TYPE_CHECKING:
    from collections.abc import Collection

    from p2pmods.protocol.membership.sender import MessageSender


MAX_MULTIPLIER: Final = 8  # the highest local health multiplier


class Awareness:
    """Lifeguard's local health (section IV-A): a node that notices that it is slow gives its peers more time.

    `multiplier` ranges from 1 (healthy) to 8, and scales the probe interval and timeout.
    """

    def __init__(self) -> None:
        self.multiplier = 1

    def degrade(self, by: int = 1) -> None:
        """Raise the multiplier: a probe failed, a relay did not report, or this node had to refute a suspicion."""
        self.multiplier = min(self.multiplier + by, MAX_MULTIPLIER)

    def improve(self) -> None:
        self.multiplier = max(self.multiplier - 1, 1)


MAX_RELAYED: Final = 64  # probes in flight on behalf of other nodes
_MAX_URGENT: Final = 16  # members that are waiting for an urgent probe
_MAX_SAMPLES: Final = 100  # round-trip times that are kept


@dataclass(slots=True)
class Probe:
    """This node's probe in flight. `pending_relays` has the nonces of the relays that have not reported yet."""

    target: bytes
    ping: Ping
    started_at: float
    is_indirect: bool = False
    pending_relays: set[bytes] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class RelayedProbe:
    """A probe that this node relays for `requester`."""

    target: bytes
    requester: Address
    nonce: bytes


class Prober:
    """Runs this node's probes, one at a time, and the indirect probes that other nodes request."""

    def __init__(
        self, core: MembershipCore, message_sender: MessageSender, order: ProbeOrder, awareness: Awareness
    ) -> None:
        self._core = core
        self._message_sender = message_sender
        self._order = order
        self._awareness = awareness
        self._round_trips = RoundTrips()
        self._probe: Probe | None = None
        self._relayed: dict[bytes, RelayedProbe] = {}

    @property
    def timeout(self) -> float:
        """The seconds that a healthy node waits for a direct ack."""
        return timing.probe_timeout(self._round_trips.p99())

    def begin(self, now: float) -> None:
        """Start the next probe, and set the timer for the one after it."""
        core, multiplier = self._core, self._awareness.multiplier
        deadline = timing.probe_deadline(self.timeout)
        if self._probe is not None:
            core.timers.set(Timer.PROBE, core.timers.when(Timer.PROBE_DEADLINE))  # a stall has postponed its deadline
            return
        idle = now >= core.active_until
        interval = timing.IDLE_INTERVAL if idle else deadline
        core.timers.set(Timer.PROBE, now + jitter(core.entropy, max(interval, deadline) * multiplier))
        if (target := self._order.next(core.table.members)) is None:
            return
        address = core.table.members[target].address()
        ping = self._message_sender.ping(target, with_gossip=core.may_gossip_to(address, now))
        self._probe = Probe(target, ping, now)
        core.counters.probes += 1
        self._message_sender.send(ping, address)
        core.timers.set(Timer.DIRECT_TIMEOUT, now + self.timeout * multiplier)
        core.timers.set(Timer.PROBE_DEADLINE, now + deadline * multiplier)

    def probe_indirectly(self, now: float) -> None:
        """Follow up on a direct probe that timed out: try the target's next address, three relays and the link."""
        core, probe = self._core, self._probe
        if probe is None or (member := core.table.members.get(probe.target)) is None:
            return
        probe.is_indirect = True
        if len(member.record.record.endpoints) > 1:
            member.endpoint += 1
            self._message_sender.send(probe.ping, member.address())
        others = [m for node, m in core.table.members.items() if node != probe.target and m.suspicion is None]
        for relay in sample(core.entropy, others, timing.INDIRECT_PROBES):
            nonce = core.entropy.randbytes(NONCE_SIZE)
            probe.pending_relays.add(nonce)
            self._message_sender.send(ProbeRequest(nonce, probe.target), relay.address())
        core.actions.append(ProbeByLink(id_from_public_key(probe.target), probe.ping))

    def end(self) -> bytes | None:
        """End the probe in flight, and return its target, which failed to answer.

        Return None if there is no probe, or if its target is no longer a member. Relays that did not report count
        against this node's own health.
        """
        probe = self._close()
        if probe is None or probe.target not in self._core.table.members:
            return None
        self._core.counters.failed_probes += 1
        self._awareness.degrade(len(probe.pending_relays) if len(self._core.table.members) > 1 else 1)
        return probe.target

    def on_ack(self, ack: Ack, sender: Address, now: float) -> bytes | None:
        """Process an ack. Return the target of the probe, local or relayed, that it answers, or None."""
        probe = self._probe
        if probe is not None and (ack.nonce, ack.sender) == (probe.ping.nonce, probe.target):
            if not probe.is_indirect:
                self._round_trips.add(now - probe.started_at)
            self._succeed()
            return ack.sender
        relayed = self._relayed.get(ack.nonce)
        if relayed is not None and relayed.target == ack.sender:
            self._report(ack.nonce, answered=True)
            return ack.sender
        return None

    def on_report(self, report: ProbeReport) -> None:
        """Process a relay's report on whether the target answered."""
        if self._probe is None or report.nonce not in self._probe.pending_relays:
            return
        self._probe.pending_relays.discard(report.nonce)
        if report.answered:
            self._succeed()

    def on_link_ack(self, node: bytes) -> None:
        """Record that `node` answered over the link."""
        if self._probe is not None and self._probe.target == node:
            self._succeed()

    def relay(self, request: ProbeRequest, sender: Address, now: float) -> None:
        """Probe a member on behalf of another node, at its known address and without gossip."""
        member = self._core.table.members.get(request.target)
        if member is None or len(self._relayed) >= MAX_RELAYED:
            self._message_sender.send(ProbeReport(request.nonce, answered=False), sender)
            return
        ping = self._message_sender.ping(request.target, with_gossip=False)
        self._relayed[ping.nonce] = RelayedProbe(request.target, sender, request.nonce)
        # Report before the requester takes the silence as a sign of its own poor health (Lifeguard's nack).
        self._core.timers.set(("relay", ping.nonce), now + 0.8 * timing.MIN_PROBE_TIMEOUT)
        self._message_sender.send(ping, member.address())

    def relay_failed(self, nonce: bytes) -> None:
        """Tell the requester that the target of a relayed probe did not answer in time."""
        if nonce in self._relayed:
            self._report(nonce, answered=False)

    def cancel_all(self) -> None:
        """Abandon this node's probe and all relayed probes, without reporting any result."""
        self._close()
        for nonce in self._relayed:
            self._core.timers.cancel(("relay", nonce))
        self._relayed.clear()

    def _report(self, nonce: bytes, *, answered: bool) -> None:
        relayed = self._relayed.pop(nonce)
        self._core.timers.cancel(("relay", nonce))
        self._message_sender.send(ProbeReport(relayed.nonce, answered=answered), relayed.requester)

    def _succeed(self) -> None:
        self._close()
        self._awareness.improve()

    def _close(self) -> Probe | None:
        probe, self._probe = self._probe, None
        self._core.timers.cancel(Timer.DIRECT_TIMEOUT)
        self._core.timers.cancel(Timer.PROBE_DEADLINE)
        return probe


class ProbeOrder:
    """Chooses the next member to probe: each once per round, in a new random order every round (SWIM, section 4.3).

    Urgent members go first, but get at most every other turn.
    """

    def __init__(self, entropy: Entropy) -> None:
        self._entropy = entropy
        self._round: deque[bytes] = deque()
        self._urgent: deque[bytes] = deque()
        self._urgent_turn = True

    def add(self, member: bytes) -> None:
        """Insert a new member at a random position in the current round."""
        self._round.insert(int(self._entropy.random() * (len(self._round) + 1)), member)

    def prioritize(self, member: bytes) -> None:
        """Probe `member` soon, because it may be dead."""
        if member not in self._urgent and len(self._urgent) < _MAX_URGENT:
            self._urgent.append(member)

    def next(self, members: Collection[bytes]) -> bytes | None:
        """Return the next of `members` to probe, or None if there are none."""
        if not members:
            return None
        self._urgent_turn = not self._urgent_turn
        if self._urgent_turn or not self._round:
            while self._urgent:
                if (urgent := self._urgent.popleft()) in members:
                    return urgent
        while True:
            if not self._round:
                self._round.extend(sample(self._entropy, list(members), len(members)))
            if (member := self._round.popleft()) in members:
                return member


class RoundTrips:
    """The round-trip times of the last hundred direct probes, in seconds."""

    def __init__(self) -> None:
        self._samples: deque[float] = deque(maxlen=_MAX_SAMPLES)

    def add(self, seconds: float) -> None:
        self._samples.append(max(0.0, seconds))

    def p99(self) -> float:
        """Return the 99th percentile, or 0 if there are no samples.

        This is the second slowest of 100 samples, or the slowest of fewer.
        """
        ordered = sorted(self._samples)
        return ordered[max(0, -(-len(ordered) * 99 // 100) - 1)] if ordered else 0.0

"""The state that the parts of the membership machine share: member table, timers, gossip queue and outputs."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.membership.messages import MAX_NEWS, Accusation, News
from p2pmods.protocol.membership.table import MAX_PER_HOST, MemberTable, OwnIncarnations
from p2pmods.protocol.membership.timing import IDLE_AFTER, PROBE_INTERVAL
from p2pmods.protocol.wire.codec import decode, encode_part
from p2pmods.protocol.wire.datagram_encryption import NONCE_SIZE, seal, unseal

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterable

    from p2pmods.protocol.identity.records import SignedRecord
    from p2pmods.protocol.membership.actions import Action, Address, Datagram, Event
    from p2pmods.protocol.membership.datagram_limits import SourceLimits
    from p2pmods.protocol.membership.director_seats import Seats
    from p2pmods.protocol.wire.entropy import Entropy

MAX_QUEUED: Final = 512  # items in the gossip queue
_RECORD_OVERHEAD: Final = 3  # bytes of encoding overhead for each record in a message

NewsKey = tuple[bytes, bytes]  # the subject, and its accuser (empty for the subject's own record)
NewsItem = bytes | Accusation


@dataclass(slots=True)
class _QueuedNews:
    """An item in the gossip queue."""

    item: NewsItem
    sent: int = 0  # times that it has been sent


class NewsBuilder:
    """Collects records and accusations into a News of at most `max_bytes`."""

    def __init__(self, max_bytes: int) -> None:
        self._free_bytes = max_bytes
        self._records: list[bytes] = []
        self._accusations: list[Accusation] = []

    def add(self, item: NewsItem) -> bool:
        """Add `item`, and return False if it does not fit."""
        items: list[bytes] | list[Accusation] = self._records if isinstance(item, bytes) else self._accusations
        if item in items:
            return True
        cost = encoded_size(item)
        if cost > self._free_bytes or len(items) >= MAX_NEWS:
            return False
        self._free_bytes -= cost
        items.append(item)  # type: ignore[arg-type]
        return True

    def news(self) -> News:
        return News(tuple(self._records), tuple(self._accusations))


def encoded_size(item: NewsItem) -> int:
    """Return an upper bound on the bytes that `item` takes up in a message."""
    return _RECORD_OVERHEAD + len(item) if isinstance(item, bytes) else len(encode_part(item))


class GossipQueue:
    """News that is waiting to be gossiped (SWIM, section 4.1).

    The least often sent items go first, and each is sent a limited number of times. Beyond MAX_QUEUED items, the most
    often sent one is dropped.
    """

    def __init__(self) -> None:
        self._queue: dict[NewsKey, _QueuedNews] = {}

    def __len__(self) -> int:
        return len(self._queue)

    def add_record(self, record: SignedRecord) -> None:
        """Queue a new record. It replaces all older news about that node, which it refutes."""
        subject = record.record.public_key
        self.forget(subject)
        self._add((subject, b""), record.raw)

    def add_accusation(self, accusation: Accusation) -> None:
        self._add((accusation.subject, accusation.accuser), accusation)

    def forget(self, subject: bytes) -> None:
        """Drop all news about `subject`."""
        for key in [key for key in self._queue if key[0] == subject]:
            del self._queue[key]

    def take(self, builder: NewsBuilder, limit: int) -> None:
        """Add as many items as fit to `builder`, and drop those that have now been sent `limit` times."""
        for key, queued in sorted(self._queue.items(), key=lambda pair: pair[1].sent):
            if builder.add(queued.item):
                queued.sent += 1
                if queued.sent >= limit:
                    del self._queue[key]

    def _add(self, key: NewsKey, item: NewsItem) -> None:
        if len(self._queue) >= MAX_QUEUED and key not in self._queue:
            del self._queue[max(self._queue, key=lambda k: self._queue[k].sent)]
        self._queue[key] = _QueuedNews(item)


def build_news(max_bytes: int, first: Iterable[NewsItem], gossip_queue: GossipQueue, limit: int) -> News:
    """Return news of at most `max_bytes`: the items in `first`, which this receiver needs most, then gossip."""
    builder = NewsBuilder(max_bytes)
    for item in first:
        builder.add(item)
    gossip_queue.take(builder, limit)
    return builder.news()


class Timers:
    """A set of named timers. Setting a timer again reschedules it."""

    def __init__(self) -> None:
        self._at: dict[Hashable, float] = {}

    def set(self, name: Hashable, when: float) -> None:
        self._at[name] = when

    def set_no_later(self, name: Hashable, when: float) -> None:
        """Set a timer, unless it is already due earlier."""
        self._at[name] = min(when, self._at.get(name, math.inf))

    def cancel(self, name: Hashable) -> None:
        self._at.pop(name, None)

    def clear(self) -> None:
        self._at.clear()

    def is_set(self, name: Hashable) -> bool:
        return name in self._at

    def when(self, name: Hashable) -> float:
        """Return the time at which a timer is due, or math.inf if it is not set."""
        return self._at.get(name, math.inf)

    def next(self) -> float:
        """Return the earliest time of any timer, or math.inf if none is set."""
        return min(self._at.values(), default=math.inf)

    def pop_due(self, now: float) -> Hashable | None:
        """Remove and return the earliest timer that is due at `now`, or return None."""
        if not self._at:
            return None
        name = min(self._at, key=self._at.__getitem__)
        if self._at[name] > now:
            return None
        del self._at[name]
        return name

    def shift(self, seconds: float) -> None:
        """Move all timers by `seconds`, which may be negative."""
        self._at = {name: when + seconds for name, when in self._at.items()}


class Timer(Enum):
    """The names of the singleton timers. In addition, each suspicion and each relayed probe has its own timer."""

    PROBE = auto()  # start the next probe
    DIRECT_TIMEOUT = auto()  # the direct probe has timed out
    PROBE_DEADLINE = auto()  # the whole probe has timed out
    GOSSIP = auto()  # send the next round of gossip
    REVIVE = auto()  # ping a dead member
    JOIN = auto()  # ping the addresses that have not answered
    REFUTE = auto()  # send a refutation that was rate-limited
    SEATS = auto()  # there are too many directors: check whether to step down


@dataclass(slots=True)
class MembershipCounters:
    """Event counts since the machine was created. Only tests and simulations read them, to observe the protocol."""

    datagrams_out: int = 0
    over_rate: int = 0  # datagrams dropped by the rate limits
    malformed: int = 0  # datagrams, records and accusations that cannot be decoded or have a bad signature
    probes: int = 0
    failed_probes: int = 0
    refutations: int = 0
    anti_entropy: int = 0  # exchanges started


@dataclass(slots=True)
class MembershipCore:
    """The shared state of one membership machine.

    `distrust_accusations` is for swarms of untrusted peers. There, another node's accusation only makes this node
    probe the accused itself.
    """

    own: OwnIncarnations
    datagram_key: bytes = field(repr=False)
    entropy: Entropy
    distrust_accusations: bool
    sources: SourceLimits
    seats: Seats
    table: MemberTable = field(init=False)
    timers: Timers = field(default_factory=Timers)
    gossip_queue: GossipQueue = field(default_factory=GossipQueue)
    counters: MembershipCounters = field(default_factory=MembershipCounters)
    datagrams: list[Datagram] = field(default_factory=list)
    actions: list[Action] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    # until when probes use the normal interval rather than the idle one
    active_until: float = 0.0

    def __post_init__(self) -> None:
        self.table = MemberTable(max_per_host=MAX_PER_HOST if self.distrust_accusations else None)

    @property
    def is_director(self) -> bool:
        return self.table.own is not None

    @property
    def datagrams_work(self) -> bool:
        """Whether any node has answered a datagram, which shows that this network lets them through."""
        return self.sources.sizes()[1] > 0

    def seal(self, plain: bytes) -> bytes:
        self.counters.datagrams_out += 1
        return seal(self.datagram_key, plain, self.entropy.randbytes(NONCE_SIZE))

    def unseal(self, data: bytes) -> object | None:
        """Decrypt and decode a datagram. Return None if it is not a valid message."""
        try:
            return decode(unseal(self.datagram_key, data))  # type: ignore[no-any-return]
        except MalformedData:
            self.counters.malformed += 1
            return None

    def activate(self, now: float) -> None:
        """React to news: return to the normal probe interval, and gossip immediately."""
        if now >= self.active_until or not self.timers.is_set(Timer.PROBE):
            self.timers.set_no_later(Timer.PROBE, now + self.entropy.random() * PROBE_INTERVAL)
        self.active_until = now + IDLE_AFTER
        if len(self.table) > self.seats.maximum:
            self.timers.set_no_later(Timer.SEATS, now + self.entropy.random() * PROBE_INTERVAL)
        if len(self.gossip_queue):
            self.timers.set_no_later(Timer.GOSSIP, now + self.entropy.random() * 0.05)

    def may_gossip_to(self, address: Address, now: float) -> bool:
        """Return whether `address` may be sent gossip.

        An untrusted peer may claim someone else's address, so in such swarms an address must first answer a ping.
        """
        return not self.distrust_accusations or self.sources.is_validated(address, now)

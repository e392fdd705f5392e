"""What the parts of a membership machine share: table, timers, gossip, and what is to be sent and reported."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from p2pmods.errors import MalformedData
from p2pmods.protocol.membership.messages import MAX_NEWS, Accusation, News
from p2pmods.protocol.membership.table import MAX_PER_HOST, MemberTable, OwnIncarnations
from p2pmods.protocol.membership.timing import IDLE_AFTER, PROBE_INTERVAL
from p2pmods.protocol.wire.codec import decode, encode_part
from p2pmods.protocol.wire.seal import NONCE_SIZE, seal, unseal

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterable

    from p2pmods.protocol.identity.records import SignedRecord
    from p2pmods.protocol.membership.actions import Action, Address, Datagram, Event
    from p2pmods.protocol.membership.seats import Seats
    from p2pmods.protocol.membership.source_limits import SourceLimits
    from p2pmods.protocol.wire.entropy import Entropy

MAX_QUEUED: Final = 512  # items of gossip
_HEAD: Final = 3  # bytes before a record in a message

Key = tuple[bytes, bytes]  # the node concerned; its accuser, empty for its own record
Item = bytes | Accusation


@dataclass(slots=True)
class _QueuedNews:
    item: Item
    sent: int = 0  # times


class NewsBuilder:
    """Collects news within `room` bytes."""

    def __init__(self, room: int) -> None:
        self._room = room
        self._records: list[bytes] = []
        self._accusations: list[Accusation] = []

    def add(self, item: Item) -> bool:
        """False when there is no room for it."""
        items: list[bytes] | list[Accusation] = self._records if isinstance(item, bytes) else self._accusations
        if item in items:
            return True
        cost = size_of(item)
        if cost > self._room or len(items) >= MAX_NEWS:
            return False
        self._room -= cost
        items.append(item)  # type: ignore[arg-type]
        return True

    def news(self) -> News:
        return News(tuple(self._records), tuple(self._accusations))


def size_of(item: Item) -> int:
    """The bytes that it takes in a message, at most."""
    return _HEAD + len(item) if isinstance(item, bytes) else len(encode_part(item))


class GossipQueue:
    """News still to be sent: the least often sent first, each a limited number of times (SWIM, section 4.1).

    At most MAX_QUEUED items; beyond that, the one sent most often is dropped.
    """

    def __init__(self) -> None:
        self._queue: dict[Key, _QueuedNews] = {}

    def __len__(self) -> int:
        return len(self._queue)

    def add_record(self, record: SignedRecord) -> None:
        """Queue a new record. It replaces all older news of the node, which it refutes."""
        subject = record.record.public_key
        self.forget(subject)
        self._add((subject, b""), record.raw)

    def add_accusation(self, accusation: Accusation) -> None:
        self._add((accusation.subject, accusation.accuser), accusation)

    def forget(self, subject: bytes) -> None:
        """Drop all news of that node."""
        for key in [key for key in self._queue if key[0] == subject]:
            del self._queue[key]

    def take(self, builder: NewsBuilder, limit: int) -> None:
        """Add as much as fits to `builder`; drop what has now been sent `limit` times."""
        for key, queued in sorted(self._queue.items(), key=lambda pair: pair[1].sent):
            if builder.add(queued.item):
                queued.sent += 1
                if queued.sent >= limit:
                    del self._queue[key]

    def _add(self, key: Key, item: Item) -> None:
        if len(self._queue) >= MAX_QUEUED and key not in self._queue:
            del self._queue[max(self._queue, key=lambda k: self._queue[k].sent)]
        self._queue[key] = _QueuedNews(item)


def fill(room: int, first: Iterable[Item], gossip_queue: GossipQueue, limit: int) -> News:
    """News of at most `room` bytes: `first` what this receiver needs most, then from the queue."""
    builder = NewsBuilder(room)
    for item in first:
        builder.add(item)
    gossip_queue.take(builder, limit)
    return builder.news()


class Timers:
    """Each name has one time; setting it again moves it."""

    def __init__(self) -> None:
        self._at: dict[Hashable, float] = {}

    def set(self, name: Hashable, when: float) -> None:
        self._at[name] = when

    def set_no_later(self, name: Hashable, when: float) -> None:
        """As `set`, unless it is due before that anyway."""
        self._at[name] = min(when, self._at.get(name, math.inf))

    def cancel(self, name: Hashable) -> None:
        self._at.pop(name, None)

    def clear(self) -> None:
        self._at.clear()

    def is_set(self, name: Hashable) -> bool:
        return name in self._at

    def when(self, name: Hashable) -> float:
        """When it is due; math.inf when it is not set."""
        return self._at.get(name, math.inf)

    def next(self) -> float:
        """The earliest time; math.inf when nothing is due."""
        return min(self._at.values(), default=math.inf)

    def pop_due(self, now: float) -> Hashable | None:
        """Remove and return the earliest timer that is due at `now`; None when there is none."""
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
    """The timers that exist once. Each suspicion and each relayed probe also has its own."""

    PROBE = auto()
    DIRECT = auto()  # a probe has had no direct answer
    END = auto()  # a probe has failed
    GOSSIP = auto()
    REVIVE = auto()
    JOIN = auto()
    REFUTE = auto()
    SEATS = auto()  # there are more directors than seats


@dataclass(slots=True)
class MembershipCounters:
    """Counted since the machine was created."""

    datagrams_out: int = 0
    datagrams_in: int = 0
    over_rate: int = 0  # datagrams dropped by the rate limits
    malformed: int = 0  # datagrams, records and accusations that do not decode or have a wrong signature
    probes: int = 0
    failed_probes: int = 0
    refutations: int = 0
    anti_entropy: int = 0  # diffs begun
    no_room: int = 0  # records of directors that the table could not take


@dataclass(slots=True)
class MembershipCore:
    """`hearsay_only`: in a swarm of strangers an accusation by others only makes us probe the accused ourselves."""

    own: OwnIncarnations
    datagram_key: bytes = field(repr=False)
    entropy: Entropy
    hearsay_only: bool
    sources: SourceLimits
    seats: Seats
    table: MemberTable = field(init=False)
    timers: Timers = field(default_factory=Timers)
    gossip_queue: GossipQueue = field(default_factory=GossipQueue)
    counters: MembershipCounters = field(default_factory=MembershipCounters)
    datagrams: list[Datagram] = field(default_factory=list)
    actions: list[Action] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    active_until: float = 0.0

    def __post_init__(self) -> None:
        self.table = MemberTable(per_host=MAX_PER_HOST if self.hearsay_only else None)

    @property
    def is_director(self) -> bool:
        return self.table.own is not None

    @property
    def is_answered(self) -> bool:
        return self.sources.sizes()[1] > 0

    def seal(self, plain: bytes) -> bytes:
        self.counters.datagrams_out += 1
        return seal(self.datagram_key, plain, self.entropy.randbytes(NONCE_SIZE))

    def unseal(self, data: bytes) -> object | None:
        """The message in a datagram; None for anything else."""
        try:
            return decode(unseal(self.datagram_key, data))  # type: ignore[no-any-return]
        except MalformedData:
            self.counters.malformed += 1
            return None

    def activate(self, now: float) -> None:
        """There is news: probe at the normal interval again, and gossip at once."""
        if now >= self.active_until or not self.timers.is_set(Timer.PROBE):
            self.timers.set_no_later(Timer.PROBE, now + self.entropy.random() * PROBE_INTERVAL)
        self.active_until = now + IDLE_AFTER
        if len(self.table) > self.seats.most:
            self.timers.set_no_later(Timer.SEATS, now + self.entropy.random() * PROBE_INTERVAL)
        if len(self.gossip_queue):
            self.timers.set_no_later(Timer.GOSSIP, now + self.entropy.random() * 0.05)

    def may_gossip_to(self, address: Address, now: float) -> bool:
        """Strangers may name another's address as theirs: until it answers a ping it gets nothing larger."""
        return not self.hearsay_only or self.sources.has_proved(address, now)

"""What a home knows of providers: which objects they hold, and how to reach them. Adverts keep it up to date."""

from __future__ import annotations

import contextlib
import math
from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.errors import MalformedData
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import (
    MAX_AGE,
    MAX_HOLDERS,
    Advert,
    AdvertFor,
    Advertised,
    HeldBy,
    Holder,
    Holding,
)
from p2pmods.protocol.identity.records import SignedRecord, open_record
from p2pmods.protocol.membership.actions import Died, Event, Joined, Left
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.protocol.wire.entropy import Entropy


class AddressBook:
    """The latest signed record, with the addresses, that each node gave of itself."""

    def __init__(self, limits: DirectoryLimits) -> None:
        self._records: BoundedDict[str, bytes] = BoundedDict(limits.nodes)

    def __len__(self) -> int:
        return len(self._records)

    def note(self, node: str, raw: bytes) -> None:
        """Store the record that `node` gave of itself. Raises MalformedData unless `node` signed it, about itself."""
        if self._records.get(node) != raw and open_record(raw).record.node_id != node:
            raise MalformedData("node record", "belongs to a different node")
        self._records[node] = raw

    def hear(self, record: SignedRecord) -> bool:
        """Store a record that another node passed on, unless a newer one of its session is known. Whether it did."""
        heard, raw = record.record, self._records.get(record.record.node_id)
        known = heard if raw is None else open_record(raw).record
        is_current = known.session != heard.session or known.incarnation <= heard.incarnation
        if is_current:
            self._records[heard.node_id] = record.raw
        return is_current

    def record_of(self, node: str) -> bytes | None:
        return self._records.get(node)

    def records_of(self, nodes: Iterable[str], most: int) -> tuple[bytes, ...]:
        """The known records among those of `nodes`, each once, at most `most`."""
        known = (self._records.get(node) for node in dict.fromkeys(nodes))
        return tuple([raw for raw in known if raw is not None][:most])


@dataclass(frozen=True, slots=True)
class _Held:
    node: str  # who advertised it, or a leaf of that one
    sha256: bytes
    size: int
    at: float  # when it was advertised


class ProviderTable:
    """One entry per key and node that advertises it. `on_change` gets the key of each that comes or goes."""

    def __init__(
        self, entropy: Entropy, limits: DirectoryLimits, on_change: Callable[[bytes], object] = lambda _key: None
    ) -> None:
        self._on_change = on_change
        self._limits = limits
        self._entropy = entropy
        self._keys: OrderedDict[bytes, dict[str, _Held]] = OrderedDict()
        self._nodes: dict[str, dict[bytes, None]] = {}  # their keys, in an order that is the same in every run
        self._dead: dict[str, float] = {}  # until when their entries are kept

    def __len__(self) -> int:
        return len(self._keys)

    def add(self, node: str, holding: Holding, *, now: float, leaf: str | None = None) -> bool:
        """`node` holds it, or that `leaf` of it. False when the node has too many entries already."""
        keys = self._nodes.setdefault(node, {})
        if holding.key not in keys and len(keys) >= self._limits.keys_of_peer:
            return False
        held = self._keys.setdefault(holding.key, {})
        held.pop(node, None)  # keeps the dict in order of arrival
        if len(held) >= self._limits.holders:
            oldest = list(held)[: self._limits.holders * 3 // 4]
            self.remove(oldest[int(self._entropy.random() * len(oldest))], holding.key)
        held[node] = _Held(leaf or node, holding.sha256, holding.size, now)
        self._on_change(holding.key)
        keys[holding.key] = None
        self._keys.move_to_end(holding.key)
        while len(self._keys) > self._limits.keys:
            self._drop(next(iter(self._keys)))
        return True

    def remove(self, node: str, key: bytes) -> None:
        """`node` does not hold it, or no longer."""
        keys = self._nodes.get(node)
        if keys is None or key not in keys:
            return
        del keys[key]
        if not keys:
            del self._nodes[node]
        held = self._keys[key]
        del held[node]
        self._on_change(key)
        if not held:
            del self._keys[key]

    def forget(self, node: str) -> None:
        """Remove all entries of `node`."""
        self._dead.pop(node, None)
        for key in tuple(self._nodes.get(node, ())):
            self.remove(node, key)

    def died(self, node: str, *, now: float) -> None:
        """Leave `node` out of answers, and remove its entries unless it is back in time."""
        if node in self._nodes:
            self._dead.setdefault(node, now + self._limits.dead_for)

    def is_dead(self, node: str) -> bool:
        return node in self._dead

    def is_back(self, node: str) -> None:
        """`node` is alive after all: its entries count again."""
        self._dead.pop(node, None)

    def holders(
        self, key: bytes, most: int | None, *, now: float, without: frozenset[str] = frozenset()
    ) -> tuple[Holder, ...]:
        """At most `most` providers of `key`, in random order."""
        held = self._keys.get(key)
        if held is None:
            return ()
        self._keys.move_to_end(key)
        live = {one.node: one for node, one in held.items() if one.node not in without and node not in self._dead}
        chosen = sorted(live.values(), key=lambda _: self._entropy.random())[:most]
        return tuple(
            [Holder(one.node, one.sha256, one.size, min(max(int(now - one.at), 0), MAX_AGE)) for one in chosen]
        )

    def next_timer(self) -> float:
        """When to call `handle_timer`; math.inf for never."""
        return min(self._dead.values(), default=math.inf)

    def handle_timer(self, *, now: float) -> None:
        """Remove the entries of nodes that did not come back."""
        for node in [node for node, until in self._dead.items() if until <= now]:
            self.forget(node)

    def clear(self) -> None:
        """Forget everything."""
        self._keys.clear()
        self._nodes.clear()
        self._dead.clear()

    def _drop(self, key: bytes) -> None:
        for node in tuple(self._keys[key]):
            self.remove(node, key)


class AdvertIntake:
    """The position in each provider's log."""

    def __init__(self, table: ProviderTable, book: AddressBook, limits: DirectoryLimits) -> None:
        self._limits = limits
        self._table = table
        self._book = book
        self._logs: dict[str, tuple[bytes, int]] = {}  # session, and the sequence number expected next

    def receive(self, peer: str, advert: Advert, *, now: float) -> Advertised:
        """Apply an advert of `peer`, and answer which is expected next. Raises MalformedData for another's record."""
        self._book.note(peer, advert.record)
        leaves = [(open_record(one.record), one) for one in advert.leaves] if isinstance(advert, AdvertFor) else []
        self._table.is_back(peer)
        session, wanted = self._logs.pop(peer, (b"", 0))
        if advert.begins:
            self._table.forget(peer)
        elif session != advert.session or advert.sequence not in (wanted - 1, wanted):
            return Advertised(advert.session, None)  # a gap
        if advert.begins or advert.sequence == wanted:
            self._apply(peer, advert, leaves, now)
        self._remember(peer, advert)
        return Advertised(advert.session, advert.sequence + 1)

    def forget(self, peer: str) -> None:
        """With all its entries: it has to begin a new log."""
        self._logs.pop(peer, None)
        self._table.forget(peer)

    def clear(self) -> None:
        """Forget all positions: every provider begins a new log."""
        self._logs.clear()

    def _apply(self, peer: str, advert: Advert, leaves: list[tuple[SignedRecord, HeldBy]], now: float) -> None:
        for key in advert.removed:
            self._table.remove(peer, key)
        for holding in advert.added:
            self._table.add(peer, holding, now=now)
        for record, held in leaves:
            self._book.hear(record)
            for holding in held.holdings:
                self._table.add(peer, holding, now=now, leaf=record.record.node_id)

    def _remember(self, peer: str, advert: Advert) -> None:
        while len(self._logs) >= self._limits.nodes:
            self.forget(next(iter(self._logs)))
        self._logs[peer] = (advert.session, advert.sequence + 1)


class ProviderRecords:
    """The table of providers, the intake of adverts that fills it, and the providers' node records."""

    def __init__(self, entropy: Entropy, limits: DirectoryLimits | None = None) -> None:
        limits = limits or DirectoryLimits()
        self.book = AddressBook(limits)
        self.table = ProviderTable(entropy, limits)
        self.intake = AdvertIntake(self.table, self.book, limits)

    def follow(self, events: Iterable[Event], *, now: float) -> None:
        """What a director has advertised goes with its seat."""
        for event in events:
            if isinstance(event, Joined):
                self.table.is_back(event.node_id)
            elif isinstance(event, Died | Left):
                self.table.died(event.node_id, now=now)

    def fetched(self, node: str, holding: Holding, *, now: float) -> None:
        """A fetcher has finished. If it has just lost its seat, that must not hide what it holds now."""
        if self.table.is_dead(node):
            self.intake.forget(node)
        self.table.add(node, holding, now=now)

    def records(self, holders: Iterable[Holder], most: int = MAX_HOLDERS) -> tuple[bytes, ...]:
        """The known signed records of these holders."""
        return self.book.records_of((holder.node for holder in holders), most)

    def note(self, node: str, records: Iterable[bytes]) -> None:
        """Store the record of `node` from `records`, which another node passed on, unless one is known."""
        if self.book.record_of(node) is None:
            for raw in records:
                with contextlib.suppress(MalformedData):
                    self.book.note(node, raw)

    def clear(self) -> None:
        """Forget who holds what, but keep the node records."""
        self.table.clear()
        self.intake.clear()

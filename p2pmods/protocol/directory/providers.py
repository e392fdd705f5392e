"""A home's index of providers: which files they have and how to reach them.

A home is one of the three directors that index a key (`rendezvous.py`). The providers' adverts keep the index up to
date (`advertiser.py`).
"""

from __future__ import annotations

import math
from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.base.errors import MalformedData
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.protocol.directory.messages import (
    MAX_AGE,
    MAX_HOLDERS,
    Advert,
    AdvertAck,
    DirectorAdvert,
    Holding,
    LeafFiles,
    Provider,
)
from p2pmods.protocol.identity.records import SignedRecord, open_record
from p2pmods.protocol.membership.actions import Died, Event, Joined, Left

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.protocol.directory.limits import DirectoryLimits
    from p2pmods.protocol.wire.entropy import Entropy


class AddressBook:
    """The latest known signed record of each node, which contains its addresses."""

    def __init__(self, limits: DirectoryLimits) -> None:
        self._records: BoundedDict[str, bytes] = BoundedDict(limits.max_nodes)

    def __len__(self) -> int:
        return len(self._records)

    def add(self, node: str, raw: bytes) -> None:
        """Store a record that came from `node`. Raises MalformedData unless it is that node's own, validly signed."""
        if self._records.get(node) != raw and open_record(raw).record.node_id != node:
            raise MalformedData("node record", "belongs to a different node")
        self._records[node] = raw

    def add_relayed(self, record: SignedRecord) -> bool:
        """Store a record that a third node passed on, and return whether it was stored.

        It is ignored if a newer record from the same session is known.
        """
        relayed, raw = record.record, self._records.get(record.record.node_id)
        known = relayed if raw is None else open_record(raw).record
        is_current = known.session != relayed.session or known.incarnation <= relayed.incarnation
        if is_current:
            self._records[relayed.node_id] = record.raw
        return is_current

    def get(self, node: str) -> bytes | None:
        return self._records.get(node)

    def get_many(self, nodes: Iterable[str], limit: int) -> tuple[bytes, ...]:
        """Return up to `limit` distinct records of those `nodes` whose records are known."""
        known = (self._records.get(node) for node in dict.fromkeys(nodes))
        return tuple([raw for raw in known if raw is not None][:limit])


@dataclass(frozen=True, slots=True)
class _ProviderEntry:
    """One provider's entry for one key."""

    node: str  # the node that advertised the file, or that node's leaf
    sha256: bytes
    size: int
    advertised_at: float


class ProviderTable:
    """The providers of each key, with one entry per key and advertising node.

    `on_change` is called with the key whenever an entry is added or removed.
    """

    def __init__(
        self, entropy: Entropy, limits: DirectoryLimits, on_change: Callable[[bytes], object] = lambda _key: None
    ) -> None:
        self._on_change = on_change
        self._limits = limits
        self._entropy = entropy
        self._keys: OrderedDict[bytes, dict[str, _ProviderEntry]] = OrderedDict()
        self._nodes: dict[str, dict[bytes, None]] = {}  # each node's keys; a dict, for a deterministic order
        self._dead: dict[str, float] = {}  # for each dead node, until when its entries are kept

    def __len__(self) -> int:
        return len(self._keys)

    def add(self, node: str, holding: Holding, *, now: float, leaf: str | None = None) -> bool:
        """Record that `node`, or its `leaf`, has a file. Return False if `node` already has too many entries."""
        keys = self._nodes.setdefault(node, {})
        if holding.key not in keys and len(keys) >= self._limits.max_keys_per_peer:
            return False
        entries = self._keys.setdefault(holding.key, {})
        entries.pop(node, None)  # re-inserting keeps the dict in order of arrival
        if len(entries) >= self._limits.max_holders_per_key:
            oldest = list(entries)[: self._limits.max_holders_per_key * 3 // 4]
            self.remove(oldest[int(self._entropy.random() * len(oldest))], holding.key)
        entries[node] = _ProviderEntry(leaf or node, holding.sha256, holding.size, now)
        self._on_change(holding.key)
        keys[holding.key] = None
        self._keys.move_to_end(holding.key)
        while len(self._keys) > self._limits.max_keys:
            self._drop(next(iter(self._keys)))
        return True

    def remove(self, node: str, key: bytes) -> None:
        """Remove the entry of `node` for `key`, if there is one."""
        keys = self._nodes.get(node)
        if keys is None or key not in keys:
            return
        del keys[key]
        if not keys:
            del self._nodes[node]
        entries = self._keys[key]
        del entries[node]
        self._on_change(key)
        if not entries:
            del self._keys[key]

    def forget(self, node: str) -> None:
        """Remove all entries of `node`."""
        self._dead.pop(node, None)
        for key in tuple(self._nodes.get(node, ())):
            self.remove(node, key)

    def mark_dead(self, node: str, *, now: float) -> None:
        """Leave `node` out of responses, and remove its entries unless it comes back in time."""
        if node in self._nodes:
            self._dead.setdefault(node, now + self._limits.dead_provider_ttl)

    def is_dead(self, node: str) -> bool:
        return node in self._dead

    def mark_alive(self, node: str) -> None:
        """Restore the entries of a node that was considered dead."""
        self._dead.pop(node, None)

    def holders(
        self, key: bytes, limit: int | None, *, now: float, without: frozenset[str] = frozenset()
    ) -> tuple[Provider, ...]:
        """Return up to `limit` live providers of `key` (all if it is None) other than `without`, in random order."""
        entries = self._keys.get(key)
        if entries is None:
            return ()
        self._keys.move_to_end(key)
        live = {
            entry.node: entry
            for node, entry in entries.items()
            if entry.node not in without and node not in self._dead
        }
        chosen = sorted(live.values(), key=lambda _: self._entropy.random())[:limit]
        return tuple(
            [
                Provider(entry.node, entry.sha256, entry.size, min(max(int(now - entry.advertised_at), 0), MAX_AGE))
                for entry in chosen
            ]
        )

    def next_timer(self) -> float:
        """Return the time at which to call `handle_timer`, or math.inf if no timer is set."""
        return min(self._dead.values(), default=math.inf)

    def handle_timer(self, *, now: float) -> None:
        """Remove the entries of dead nodes that did not come back in time."""
        for node in [node for node, until in self._dead.items() if until <= now]:
            self.forget(node)

    def clear(self) -> None:
        self._keys.clear()
        self._nodes.clear()
        self._dead.clear()

    def _drop(self, key: bytes) -> None:
        for node in tuple(self._keys[key]):
            self.remove(node, key)


class AdvertReceiver:
    """Applies adverts to a ProviderTable in sequence, tracking the position in each provider's log."""

    def __init__(self, table: ProviderTable, book: AddressBook, limits: DirectoryLimits) -> None:
        self._limits = limits
        self._table = table
        self._book = book
        self._logs: dict[str, tuple[bytes, int]] = {}  # by node: its session and the next expected sequence number

    def receive(self, peer: str, advert: Advert, *, now: float) -> AdvertAck:
        """Apply an advert from `peer`, and return the acknowledgment.

        Raises MalformedData if a record in it is invalid, or if the sender's record belongs to another node.
        """
        self._book.add(peer, advert.record)
        leaves = (
            [(open_record(leaf.record), leaf) for leaf in advert.leaves] if isinstance(advert, DirectorAdvert) else []
        )
        self._table.mark_alive(peer)
        session, expected = self._logs.pop(peer, (b"", 0))
        if advert.starts_log:
            self._table.forget(peer)
        elif session != advert.session or advert.sequence not in (expected - 1, expected):
            return AdvertAck(advert.session, None)  # there is a gap, so ask for a new log
        if advert.starts_log or advert.sequence == expected:
            self._apply(peer, advert, leaves, now)
        self._remember(peer, advert)
        return AdvertAck(advert.session, advert.sequence + 1)

    def forget(self, peer: str) -> None:
        """Remove the log position and all entries of `peer`, which must then start a new log."""
        self._logs.pop(peer, None)
        self._table.forget(peer)

    def clear(self) -> None:
        """Forget all log positions, so that every provider starts a new log."""
        self._logs.clear()

    def _apply(self, peer: str, advert: Advert, leaves: list[tuple[SignedRecord, LeafFiles]], now: float) -> None:
        for key in advert.removed:
            self._table.remove(peer, key)
        for holding in advert.added:
            self._table.add(peer, holding, now=now)
        for record, files in leaves:
            self._book.add_relayed(record)
            for holding in files.holdings:
                self._table.add(peer, holding, now=now, leaf=record.record.node_id)

    def _remember(self, peer: str, advert: Advert) -> None:
        while len(self._logs) >= self._limits.max_nodes:
            self.forget(next(iter(self._logs)))
        self._logs[peer] = (advert.session, advert.sequence + 1)


class ProviderRecords:
    """Everything that a home knows about providers: their files, their log positions and their node records."""

    def __init__(self, entropy: Entropy, limits: DirectoryLimits) -> None:
        self.book = AddressBook(limits)
        self.table = ProviderTable(entropy, limits)
        self.receiver = AdvertReceiver(self.table, self.book, limits)

    def apply_events(self, events: Iterable[Event], *, now: float) -> None:
        """Apply membership events. A director's entries are hidden once it dies or steps down."""
        for event in events:
            if isinstance(event, Joined):
                self.table.mark_alive(event.node_id)
            elif isinstance(event, Died | Left):
                self.table.mark_dead(event.node_id, now=now)

    def add_fetched(self, node: str, holding: Holding, *, now: float) -> None:
        """Add a fetcher that has finished as a provider.

        If it has just stopped being a director, its old entries are dropped so that the new one is not hidden with
        them.
        """
        if self.table.is_dead(node):
            self.receiver.forget(node)
        self.table.add(node, holding, now=now)

    def records(self, holders: Iterable[Provider], limit: int = MAX_HOLDERS) -> tuple[bytes, ...]:
        """Return the known signed records of these providers."""
        return self.book.get_many((holder.node for holder in holders), limit)

    def clear(self) -> None:
        """Forget all files and log positions, but keep the node records."""
        self.table.clear()
        self.receiver.clear()

"""A director's index of its leaves' files, which it advertises to the homes on their behalf in crowd mode.

`roles/machine.py` explains directors, leaves and crowd mode.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from p2pmods.protocol.directory.advert_log import LeafHolding
from p2pmods.protocol.directory.providers import AdvertReceiver, ProviderTable
from p2pmods.protocol.directory.rendezvous import score

if TYPE_CHECKING:
    from p2pmods.protocol.directory.advertiser import Advertiser
    from p2pmods.protocol.directory.limits import DirectoryLimits
    from p2pmods.protocol.directory.messages import AdvertAck, LeafAdvert
    from p2pmods.protocol.directory.providers import AddressBook
    from p2pmods.protocol.wire.entropy import Entropy


class LeafIndex:
    """Receives the adverts of a director's leaves, and picks one leaf per key for the director to advertise.

    A leaf's entries last as long as its link.
    """

    def __init__(self, advertiser: Advertiser, book: AddressBook, entropy: Entropy, limits: DirectoryLimits) -> None:
        self._advertiser = advertiser
        self._book = book
        limits = replace(
            limits,
            max_keys=limits.max_leaf_keys,
            max_keys_per_peer=limits.max_keys_per_leaf,
            max_holders_per_key=limits.max_leaves_per_key,
        )
        self._changed: dict[bytes, None] = {}
        self._table = ProviderTable(entropy, limits, self._changed.setdefault)
        self._receiver = AdvertReceiver(self._table, book, limits)

    def __len__(self) -> int:
        """Return the number of keys that the leaves have."""
        return len(self._table)

    def receive(self, leaf: str, advert: LeafAdvert, *, now: float) -> AdvertAck:
        """Apply a leaf's advert, and return the acknowledgment. Raises MalformedData for another node's record."""
        ack = self._receiver.receive(leaf, advert, now=now)
        self._advertise_changes(now)
        return ack

    def forget(self, leaf: str, *, now: float) -> None:
        """Remove all entries of `leaf`, and advertise another leaf for those keys if there is one."""
        self._receiver.forget(leaf)
        self._advertise_changes(now)

    def _advertise_changes(self, now: float) -> None:
        """Choose the leaf to advertise for each key that changed.

        Rendezvous hashing ranks the leaves differently for each key. That spreads the uploads among them, and a new
        leaf rarely changes what the homes have been told.
        """
        for key in self._changed:
            holders = self._table.holders(key, None, now=now)
            chosen = min(holders, key=lambda holder: score(key, holder.node), default=None)
            record = None if chosen is None else self._book.get(chosen.node)
            if chosen is None or record is None:
                self._advertiser.advertise_for_leaf(key, None)
            else:
                self._advertiser.advertise_for_leaf(key, LeafHolding(key, chosen.sha256, chosen.size, record))
        self._changed.clear()

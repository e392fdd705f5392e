"""A director's index of its leaves' files, which it advertises to the homes on their behalf in crowd mode."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from p2pmods.protocol.directory.advert_log import OfLeaf
from p2pmods.protocol.directory.providers import AdvertIntake, ProviderTable
from p2pmods.protocol.directory.rendezvous import score

if TYPE_CHECKING:
    from p2pmods.protocol.directory.adverts import Advertiser
    from p2pmods.protocol.directory.limits import DirectoryLimits
    from p2pmods.protocol.directory.messages import Advertised, AdvertThrough
    from p2pmods.protocol.directory.providers import AddressBook
    from p2pmods.protocol.wire.entropy import Entropy


class LeafHoldings:
    """Receives the adverts of a director's leaves, and picks one leaf per key for the director to advertise.

    A leaf's entries last as long as its link.
    """

    def __init__(self, advertiser: Advertiser, book: AddressBook, entropy: Entropy, limits: DirectoryLimits) -> None:
        self._advertiser = advertiser
        self._book = book
        limits = replace(limits, keys=limits.keys_of_leaves, keys_of_peer=limits.keys_of_leaf, holders=limits.leaves)
        self._changed: dict[bytes, None] = {}
        self._table = ProviderTable(entropy, limits, self._changed.setdefault)
        self._intake = AdvertIntake(self._table, book, limits)

    def __len__(self) -> int:
        """Return the number of keys that the leaves have."""
        return len(self._table)

    def receive(self, leaf: str, advert: AdvertThrough, *, now: float) -> Advertised:
        """Apply a leaf's advert, and return the acknowledgment. Raises MalformedData for another node's record."""
        answer = self._intake.receive(leaf, advert, now=now)
        self._pass_on(now)
        return answer

    def forget(self, leaf: str, *, now: float) -> None:
        self._intake.forget(leaf)
        self._pass_on(now)

    def _pass_on(self, now: float) -> None:
        """Choose the leaf to advertise for each key that changed.

        Rendezvous hashing ranks the leaves differently for each key. That spreads the uploads among them, and a new
        leaf rarely changes what the homes have been told.
        """
        for key in self._changed:
            holders = self._table.holders(key, None, now=now)
            chosen = min(holders, key=lambda holder: score(key, holder.node), default=None)
            record = None if chosen is None else self._book.record_of(chosen.node)
            if chosen is None or record is None:
                self._advertiser.hold_for_leaf(key, None)
            else:
                self._advertiser.hold_for_leaf(key, OfLeaf(key, chosen.sha256, chosen.size, record))
        self._changed.clear()

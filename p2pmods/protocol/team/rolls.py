"""Merges the rolls of a team's document: who is listed, who is removed, and which CI tickets are revoked.

A roll names the rolls that its signer has seen, and the removals that it lifts. The *heads* are the rolls that no
other one names. There are several after administrators have edited the team while they were apart. A key then stays
if any head lists it, unless a head has a removal of it that nobody has lifted.

A former administrator's roll that no head has seen still removes and revokes. It lifts nothing and lists nobody.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.team.entries import ID_SIZE, Roll, Seat, Signed, Standing, hash_ids
from p2pmods.protocol.wire.codec import MAX_ELEMENTS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

MAX_ROLLS_PER_ADMIN: Final = 16  # An administrator has several only if its data directory was restored or cloned.
_TIME_SIZE: Final = 4  # bytes at the start of a removal's tag


@dataclass(frozen=True, slots=True, order=True)
class Removal:
    """One decision to remove `node`. Its `tag` is a time followed by four bytes that make it unique."""

    tag: bytes
    node: str

    @classmethod
    def at(cls, time: int, nonce: bytes, node: str) -> Removal:
        return cls(time.to_bytes(_TIME_SIZE, "big") + nonce[:_TIME_SIZE], node)

    @property
    def time(self) -> int:
        """A ticket that was issued after this time is not the one with which the key had joined."""
        return int.from_bytes(self.tag[:_TIME_SIZE], "big")

    @property
    def id(self) -> bytes:
        """The ID that a roll covers to lift this removal."""
        return hashlib.sha256(b"p2pmods removal" + self.tag + self.node.encode()).digest()[:ID_SIZE]

    @property
    def seat(self) -> Seat:
        return Seat(self.node, Standing.REMOVED.value, self.tag)


class Rolls:
    """The result of the rolls of the `current` authorities and of `former` administrators.

    `state` is a hash of the `heads`. `seats` has the keys that they list, and those that have `removals`.
    `uncovered` has the former administrators' rolls that no authority has seen, and `is_contested` says whether they
    remove or revoke more than the heads do.
    """

    def __init__(self, team_id: str, current: Iterable[Signed[Roll]], former: Iterable[Signed[Roll]]) -> None:
        self._team_id = team_id
        self.current = self._latest(current)
        self.former = self._latest(former)
        self._covered = {other for roll in self.current for other in roll.body.covers}
        self.heads = [roll for roll in self.current if roll.id not in self._covered]
        self.uncovered = [roll for roll in self.former if roll.id not in self._covered]
        self.state = hash_ids(roll.id for roll in self.heads)

        by_heads = {removal for roll in self.heads for removal in self._in_effect(roll)}
        removed = {removal.node for removal in by_heads}
        by_former = {removal for roll in self.uncovered for removal in self._in_effect(roll, known=removed)}
        self.removals: dict[str, list[Removal]] = {}
        for removal in sorted(by_heads | by_former):
            self.removals.setdefault(removal.node, []).append(removal)

        revoked_by_heads = {ticket for roll in self.heads for ticket in roll.body.revoked}
        self.revoked = dict.fromkeys(
            ticket for roll in (*self.heads, *self.uncovered) for ticket in roll.body.revoked
        )
        self.is_contested = not by_former <= by_heads or len(self.revoked) > len(revoked_by_heads)

        # A full roll may have forgotten a removal, so the other heads cannot add to it.
        self._is_full = any(len(roll.body.seats) == MAX_ELEMENTS for roll in self.heads)
        self.seats = self.common_seats() if self._is_full else self._listed_seats()
        self.seats |= {node: removals[-1].seat for node, removals in self.removals.items()}

    def common_seats(self) -> dict[str, Seat]:
        """Return the seats as older nodes derive them: a key stays only if every head lists it."""
        lists = [{seat.node: seat for seat in roll.body.seats} for roll in self.heads]
        listed = sorted((seat for seats in lists for seat in seats.values()), key=lambda seat: seat.standing)
        return {
            seat.node: seat
            for seat in listed
            if seat.standing == Standing.REMOVED or all(seat.node in other for other in lists)
        }

    def listed_by_former(self) -> list[str]:
        """Return the keys that a former administrator has listed as members, and that have no seat."""
        seats = () if self._is_full else (seat for roll in self.former for seat in roll.body.seats)
        return sorted({seat.node for seat in seats if seat.standing == Standing.MEMBER} - self.seats.keys())

    def unreviewed(self) -> frozenset[str]:
        """Return the keys that only a former administrator has removed, in a roll that its dismissal had not seen."""
        by_former = {removal for roll in self.former for removal in self._in_effect(roll)}
        by_root = (roll for roll in self.current if roll.signer == self._team_id)
        seen = {removal.node for roll in by_root for removal in self._in_effect(roll)}
        return frozenset(node for node, removals in self.removals.items() if by_former.issuperset(removals)) - seen

    @property
    def has_diverged_signer(self) -> bool:
        """Whether one key has signed heads with different histories. Older nodes may keep only one of them."""
        histories = {(roll.signer, frozenset(roll.body.covers)) for roll in self.heads}
        return len(histories) > len({roll.signer for roll in self.heads})

    def _in_effect(self, roll: Signed[Roll], known: set[str] | None = None) -> Iterator[Removal]:
        """Yield the removals in `roll` that nobody has lifted.

        An older release writes no tags, so its removal of one of the `known` keys is taken to be the known one.
        """
        for seat in roll.body.seats:
            if seat.standing == Standing.REMOVED and (seat.ticket or known is None or seat.node not in known):
                untagged = Removal.at(roll.body.serial, roll.id, seat.node)
                removal = Removal(seat.ticket or untagged.tag, seat.node)
                if removal.id not in self._covered:
                    yield removal

    def _listed_seats(self) -> dict[str, Seat]:
        """Return the seats in any head. A member's seat wins, because its own profile says whether it has left."""
        listed = (seat for roll in self.heads for seat in roll.body.seats if seat.standing != Standing.REMOVED)
        return {seat.node: seat for seat in sorted(listed, key=lambda seat: -seat.standing)}

    def _latest(self, rolls: Iterable[Signed[Roll]]) -> list[Signed[Roll]]:
        """Drop the rolls that their own signer has replaced. The root signs on many machines, so its rolls stay."""
        by_signer: dict[tuple[str, int], list[Signed[Roll]]] = {}
        for roll in sorted(rolls, key=_order):
            by_signer.setdefault((roll.signer, roll.entry.term), []).append(roll)
        latest: list[Signed[Roll]] = []
        for (signer, _), own in by_signer.items():
            previous = max(roll.body.previous for roll in own)
            covered = {other for roll in own for other in roll.body.covers}
            kept = [roll for roll in own if roll.body.serial > previous and roll.id not in covered]
            latest += own if signer == self._team_id else kept[-MAX_ROLLS_PER_ADMIN:]
        return sorted(latest, key=_order)


def _order(roll: Signed[Roll]) -> tuple[int, bytes]:
    return roll.body.serial, roll.id

"""Derives a team's administrators, members, secret and policy from a set of signed entries.

1. The root's appointments say who is an administrator. An entry that needs an administrator counts only if the root
   signed it, or an administrator did in its current term. Dismissing an administrator thus voids all its entries.
2. Every removal is a roll, which lists the keys that stay. The *heads* are the rolls that no other covers. There are
   several after two administrators have removed someone at the same time, and a key then stays only if every head
   lists it. The team's *state* is a hash of the heads.
3. A secret, a ticket for members and an admission are valid only in the state that they name. So a removal voids all
   three, even those that its signer had not heard of, such as the admission of a removed machine's second key.
4. An admission counts if a member has signed it.

Entries that do not count are dropped, so the document does not grow with the team's age, and replaying an old entry
changes nothing. Every choice is made by an order that is the same on all nodes.
"""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, TypeVar

from p2pmods.protocol.team.entries import (
    KINDS,
    MAX_TEAM_ADDRESSES,
    Addresses,
    Admission,
    Appointment,
    Invitation,
    Policy,
    Profile,
    Roll,
    Seat,
    SecretHash,
    Signed,
    Standing,
    hash_ids,
    hash_secret,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable

MAX_MEMBERS: Final = 512
MAX_OPEN_TICKETS: Final = 128  # of each kind; an older ticket for members is still valid, but is not listed
MAX_ROLLS_PER_ADMIN: Final = 4  # An administrator has several only if its data directory was restored from a backup.

T = TypeVar("T")


def _best(
    entries: Iterable[Signed[T]], slot: Callable[[Signed[T]], Hashable], rank: Callable[[T], Any]
) -> list[Signed[T]]:
    """Return the entry with the highest rank in each slot, from the lowest rank to the highest."""
    ordered = sorted(entries, key=lambda signed: (rank(signed.body), signed.id))
    winners = {slot(signed): signed for signed in ordered}
    return [signed for signed in ordered if winners[slot(signed)] is signed]


class Document:
    """The document of the team whose root key is `team_id`. Immutable.

    `entries` has those that count, by ID, and `digest` is their hash. `epoch` grows with each change of the
    administrators. `seats` has all members, and the keys that have left or were removed. `secret` is the hash of the
    team's secret. It is None after simultaneous removals, because each of their secrets is known to a removed key.
    `addresses` are the latest that the administrators have given in invites, newest first.
    """

    def __init__(self, team_id: str, entries: Iterable[Signed[Any]] = ()) -> None:
        self.team_id = team_id
        given: dict[type, list[Signed[Any]]] = {cls: [] for cls in KINDS.values()}
        for signed in set(entries):
            given[type(signed.body)].append(signed)

        by_root = (signed for signed in given[Appointment] if signed.signer == team_id)
        appointments = _best(by_root, attrgetter("body.node"), attrgetter("term"))
        self.terms: dict[str, int] = {signed.body.node: signed.body.term for signed in appointments}
        self.admins = frozenset(node for node, term in self.terms.items() if term % 2)
        self.epoch = sum(self.terms.values())

        self.rolls = self._latest_rolls(filter(self.has_authority, given[Roll]))
        covered = {other for roll in self.rolls for other in roll.body.covers}
        self.heads = [roll for roll in self.rolls if roll.id not in covered]
        self.state = hash_ids(roll.id for roll in self.heads)
        self.revoked = frozenset(ticket for roll in self.heads for ticket in roll.body.revoked)

        current = [item for item in given[SecretHash] if self.has_authority(item) and item.body.state == self.state]
        secrets = _best(current, lambda _: None, lambda _: 0)
        self.secret: bytes | None = secrets[0].body.digest if secrets else None

        tickets = _best(filter(self.is_open, given[Invitation]), attrgetter("id"), attrgetter("expires"))
        self.invitations: list[Signed[Invitation]] = [
            *[signed for signed in tickets if not signed.body.label][-MAX_OPEN_TICKETS:],
            *[signed for signed in tickets if signed.body.label][: 2 * MAX_OPEN_TICKETS],
        ]

        self.seats = self._common_seats()
        admissions = self._admit(given[Admission])
        self.admitted = frozenset(node for node, seat in self.seats.items() if seat.standing == Standing.MEMBER)
        known = (item for item in given[Profile] if self.standing(item.signer) in (Standing.MEMBER, Standing.LEFT))
        profiles = _best(known, attrgetter("signer"), attrgetter("serial"))
        self.profiles: dict[str, Profile] = {signed.signer: signed.body for signed in profiles}
        for node in self.admitted.intersection(node for node, item in self.profiles.items() if item.has_left):
            self.seats[node] = Seat(node, Standing.LEFT.value, self.seats[node].ticket)
        self.members = frozenset(node for node in self.admitted if self.standing(node) == Standing.MEMBER)

        # Each signer's policy is kept, because it applies again if the signer of a later one is dismissed.
        valid = (item for item in given[Policy] if self.has_authority(item) and item.body.epoch <= self.epoch)
        policies = _best(valid, attrgetter("signer"), attrgetter("epoch", "number", "author"))
        self.policy: Signed[Policy] | None = policies[-1] if policies else None

        lists = _best(filter(self.has_authority, given[Addresses]), attrgetter("signer"), attrgetter("serial"))
        listed = dict.fromkeys(address for signed in reversed(lists) for address in signed.body.addresses)
        self.addresses: tuple[str, ...] = tuple(listed)[:MAX_TEAM_ADDRESSES]
        self.addresses_serial: int = lists[-1].body.serial if lists else 0

        kept = (*appointments, *self.rolls, *secrets, *self.invitations, *admissions, *profiles, *policies, *lists)
        self.entries: dict[bytes, Signed[Any]] = {signed.id: signed for signed in kept}
        self.digest = hash_ids(self.entries)

    def merged(self, entries: Iterable[Signed[Any]]) -> Document:
        """Return the document with `entries` added. It is this object if they change nothing."""
        new = [signed for signed in entries if signed.id not in self.entries]
        merged = Document(self.team_id, (*self.entries.values(), *new)) if new else self
        return self if merged.digest == self.digest else merged

    def has_authority(self, signed: Signed[object]) -> bool:
        """Return whether the root has signed the entry, or an administrator in its current term."""
        signer = signed.signer
        return signer == self.team_id or (signer in self.admins and signed.entry.term == self.terms[signer])

    def is_open(self, signed: Signed[Invitation]) -> bool:
        """Return whether a ticket is valid, unless it has expired."""
        ticket = signed.body
        is_current = ticket.id not in self.revoked if ticket.label else ticket.state == self.state
        return is_current and self.has_authority(signed)

    def standing(self, node: str) -> int | None:
        """Return the `Standing` of a key, or None if the team does not know it."""
        return None if (seat := self.seats.get(node)) is None else seat.standing

    def names_secret(self, secret: bytes) -> bool:
        return hash_secret(secret) == self.secret

    def may_link(self, node: str, secret: bytes) -> bool:
        """Return whether `node` may have a link that uses `secret`.

        The current secret is enough, because CI jobs have nothing else. An earlier one is known to a removed machine,
        which can create any number of keys.
        """
        return node in self.members or (self.names_secret(secret) and self.standing(node) != Standing.REMOVED)

    def may_sign(self, node: str) -> bool:
        """Return whether the signatures of `node` on modules count. What a member signed outlasts its leaving."""
        return self.standing(node) in (Standing.MEMBER, Standing.LEFT)

    def name(self, node: str) -> str:
        """Return what a member calls itself, or ""."""
        return "" if (profile := self.profiles.get(node)) is None else profile.name

    def _latest_rolls(self, rolls: Iterable[Signed[Roll]]) -> list[Signed[Roll]]:
        """Drop the rolls that their own signer has replaced. The root signs on many machines, so its rolls stay."""
        by_signer: dict[str, list[Signed[Roll]]] = {}
        for roll in sorted(rolls, key=lambda roll: (roll.body.serial, roll.id)):
            by_signer.setdefault(roll.signer, []).append(roll)
        latest = by_signer.pop(self.team_id, [])
        for own in by_signer.values():
            replaced = max(roll.body.previous for roll in own)
            latest += [roll for roll in own if roll.body.serial > replaced][-MAX_ROLLS_PER_ADMIN:]
        return sorted(latest, key=lambda roll: (roll.body.serial, roll.id))

    def _common_seats(self) -> dict[str, Seat]:
        """Return the seats on which the heads agree, all removals, and a seat for every administrator."""
        lists = [{seat.node: seat for seat in roll.body.seats} for roll in self.heads]
        listed = sorted((seat for seats in lists for seat in seats.values()), key=attrgetter("standing"))
        seats = {
            seat.node: seat
            for seat in listed
            if seat.standing == Standing.REMOVED or all(seat.node in other for other in lists)
        }
        for node in sorted(self.admins):
            seats[node] = Seat(node, Standing.MEMBER.value, seats[node].ticket if node in seats else b"")
        return seats

    def _admit(self, admissions: Iterable[Signed[Admission]]) -> list[Signed[Admission]]:
        """Add the seats of the admitted keys, starting with those whose signers were members first."""
        by_witness: dict[str, list[tuple[Signed[Admission], bytes]]] = {}
        for signed in admissions:
            if (ticket := signed.invitation) is not None and self.is_open(ticket) and not ticket.body.label:
                by_witness.setdefault(signed.signer, []).append((signed, ticket.body.id))
        accepted: dict[str, Signed[Admission]] = {}
        witnesses = [node for node, seat in self.seats.items() if seat.standing == Standing.MEMBER]
        listed = {node for node in witnesses if node not in self.admins}
        while witnesses:
            waiting = (item for node in witnesses for item in by_witness.pop(node, ()))
            ordered, witnesses = sorted(waiting, key=lambda item: (item[0].body.at, item[0].id)), []
            for signed, ticket_id in ordered:
                node = signed.body.claim.node
                if node not in listed and node not in accepted and len(accepted) < MAX_MEMBERS:
                    self.seats[node], accepted[node] = Seat(node, Standing.MEMBER.value, ticket_id), signed
                    witnesses.append(node)
        return list(accepted.values())

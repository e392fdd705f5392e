"""Derives a team's administrators, members, secret and policy from a set of signed entries.

1. The root's appointments say who is an administrator. An entry has *authority* if the root signed it, or an
   administrator did in its current term. A former administrator's entries can only restrict.
2. Every removal is a roll, which lists the keys that stay. `rolls.py` merges them into the team's *state*, and
   `policies.py` merges the policies.
3. A secret, a ticket for members and an admission are valid only in the state that they name. So a removal voids all
   three, even those that its signer had not heard of.
4. A valid admission adds a member if a member has signed it. The key in any other admission could be a removed
   machine's second key, so it *waits* until an administrator approves it.

Entries that do not count are dropped, so the document does not grow with the team's age, and replaying an old entry
changes nothing. Every choice is made by an order that is the same on all nodes.
"""

from __future__ import annotations

from operator import attrgetter, itemgetter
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
    Resignation,
    Roll,
    Seat,
    SecretHash,
    Signed,
    Standing,
    hash_ids,
    hash_secret,
    split_ids,
)
from p2pmods.protocol.team.policies import Policies
from p2pmods.protocol.team.rolls import Rolls

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable, Sequence

MAX_MEMBERS: Final = 512
MAX_OPEN_TICKETS: Final = 128  # of each kind; an older ticket for members is still valid, but is not listed
MAX_ADMISSIONS: Final = 900  # since the last roll, including the machines that have left
MAX_WAITING: Final = 256  # keys that wait for approval; also the number of non-members whose names are kept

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
    administrators. `seats` has all members, and the keys that have left or were removed. `waiting` maps the keys that
    wait for approval to their admissions, if those are known. `secret` is the hash of the team's secret. It is None
    after simultaneous removals, because each of their secrets is known to a removed key.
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
        self._appointed = frozenset(node for node, term in self.terms.items() if term % 2)
        self._resigned: dict[str, set[bytes]] = {}  # the IDs of the entries that keep their authority
        resignations = self._resign(given[Resignation])
        self.admins = self._appointed.difference(self._resigned)
        self.epoch = sum(self.terms.values())

        self.rolls = Rolls(team_id, filter(self.has_authority, given[Roll]), filter(self.is_former, given[Roll]))
        self.state = self.rolls.state

        current = [item for item in given[SecretHash] if self.has_authority(item) and item.body.state == self.state]
        secrets = _best(current, lambda _: None, lambda _: 0)
        self.secret: bytes | None = secrets[0].body.digest if secrets else None

        tickets = _best(filter(self.is_open, given[Invitation]), attrgetter("id"), attrgetter("expires"))
        self.invitations: list[Signed[Invitation]] = [
            *[signed for signed in tickets if not signed.body.label][-MAX_OPEN_TICKETS:],
            *[signed for signed in tickets if signed.body.label][: 2 * MAX_OPEN_TICKETS],
        ]

        profiles = {item.signer: item for item in _best(given[Profile], attrgetter("signer"), attrgetter("serial"))}
        departed = {node for node, signed in profiles.items() if signed.body.has_left}
        self.seats = self._listed_seats()
        self.admissions = self._admit(given[Admission], departed)
        self.admitted = frozenset(node for node, seat in self.seats.items() if seat.standing == Standing.MEMBER)
        self.members = self.admitted - departed
        for node in self.admitted & departed:
            self.seats[node] = Seat(node, Standing.LEFT.value, self.seats[node].ticket)
        # A listed member's admission stays too, because the administrator that listed it may be dismissed.
        void = self._void_admissions(given[Admission])
        unapproved = self._unapproved(void, departed)
        self.waiting = {node: void.get(node) for node in unapproved if node not in departed}
        named = self._named(unapproved)
        self.profiles: dict[str, Profile] = {node: signed.body for node, signed in profiles.items() if node in named}

        valid = [item for item in given[Policy] if item.body.epoch <= self.epoch]
        self.policies = Policies(filter(self.has_authority, valid), filter(self.is_former, valid), self._is_in_term)

        lists = _best(filter(self.has_authority, given[Addresses]), attrgetter("signer"), attrgetter("serial"))
        listed = dict.fromkeys(address for signed in reversed(lists) for address in signed.body.addresses)
        self.addresses: tuple[str, ...] = tuple(listed)[:MAX_TEAM_ADDRESSES]
        self.addresses_serial: int = lists[-1].body.serial if lists else 0

        kept = (
            *appointments,
            *resignations,
            *self.rolls.current,
            *self.rolls.former,
            *secrets,
            *self.invitations,
            *self.admissions,
            *(void[node] for node in (*self.members, *unapproved) if node in void),
            *(profiles[node] for node in self.profiles),
            *(edit.signed for edit in self.policies.kept),
            *lists,
        )
        self.entries: dict[bytes, Signed[Any]] = {signed.id: signed for signed in kept}
        self.digest = hash_ids(self.entries)

    def merged(self, entries: Iterable[Signed[Any]]) -> Document:
        """Return the document with `entries` added. It is this object if they change nothing."""
        new = [signed for signed in entries if signed.id not in self.entries]
        merged = Document(self.team_id, (*self.entries.values(), *new)) if new else self
        return self if merged.digest == self.digest else merged

    def received(self, sender: str, entries: Sequence[Signed[Any]]) -> Document:
        """Like `merged`, for the entries that `sender` has sent.

        Only a member may pass on what a former administrator has signed. A stolen machine can sign such entries at
        any time, so this is what ends its influence once it has been removed.
        """
        merged = self.merged(entries)
        if sender in self.members or sender in merged.members:
            return merged
        refused = {
            signed for signed in entries if isinstance(signed.body, Roll | Policy) and merged.is_former(signed)
        }
        refused |= {item for item in entries if isinstance(item.body, Resignation) and item.signer in self._resigned}
        return self.merged(set(entries) - refused) if refused else merged

    def has_authority(self, signed: Signed[object]) -> bool:
        """Return whether the root has signed the entry, or an administrator in its current term."""
        kept = self._resigned.get(signed.signer)
        return self._is_in_term(signed) and (kept is None or signed.id in kept)

    def is_appointed(self, node: str) -> bool:
        """Return whether `node` is an administrator, or has resigned and was not dismissed since."""
        return node in self._appointed

    def is_former(self, signed: Signed[object]) -> bool:
        """Return whether the entry is from an administrator's term that has ended."""
        term = signed.entry.term
        return term % 2 == 1 and term <= self.terms.get(signed.signer, 0) and not self.has_authority(signed)

    def is_open(self, signed: Signed[Invitation]) -> bool:
        """Return whether a ticket is valid, unless it has expired."""
        ticket = signed.body
        if ticket.label:
            return ticket.id not in self.rolls.revoked and self.has_authority(signed)
        return ticket.state == self.state and not self.rolls.is_contested and self.has_authority(signed)

    @property
    def needs_roll(self) -> bool:
        """Whether an administrator must write down the result of a merge, because older nodes derive another one."""
        rolls = self.rolls
        if rolls.is_contested or rolls.has_diverged_signer or any(map(self._is_in_term, rolls.uncovered)):
            return True
        common = {node for node, seat in rolls.common_seats().items() if seat.standing == Standing.MEMBER}
        admitted = {signed.body.claim.node for signed in self.admissions}
        return len(admitted) > MAX_MEMBERS or not self.members <= common | admitted | self._appointed

    @property
    def non_members(self) -> set[str]:
        """The keys that wait for approval, have left or were removed."""
        return {*self.waiting, *self.seats} - self.members - self.admins

    def standing(self, node: str) -> int | None:
        """Return the `Standing` of a key, or None if the team does not know it."""
        return None if (seat := self.seats.get(node)) is None else seat.standing

    def names_secret(self, secret: bytes) -> bool:
        return hash_secret(secret) == self.secret

    def may_link(self, node: str, secret: bytes, ci_ticket: bytes | None = None) -> bool:
        """Return whether `node` may have a link that uses `secret`. It has claimed `ci_ticket`, if that is set."""
        if node in self.members:
            return True
        is_listed = any(signed.body.label and signed.body.id == ci_ticket for signed in self.invitations)
        return is_listed and self.may_claim(node, secret)

    def may_claim(self, node: str, secret: bytes) -> bool:
        """Return whether `node` may use a link with `secret` to prove that it is a CI job or a new member."""
        return self.names_secret(secret) and self.standing(node) != Standing.REMOVED

    def may_sign(self, node: str) -> bool:
        """Return whether the signatures of `node` on modules count. What a member signed outlasts its leaving."""
        return self.standing(node) in (Standing.MEMBER, Standing.LEFT)

    def name(self, node: str) -> str:
        """Return what a member calls itself, or ""."""
        return "" if (profile := self.profiles.get(node)) is None else profile.name

    def _is_in_term(self, signed: Signed[object]) -> bool:
        """Return whether the entry has authority for older nodes, which know nothing of resignations."""
        signer = signed.signer
        return signer == self.team_id or (signer in self._appointed and signed.entry.term == self.terms[signer])

    def _resign(self, resignations: Iterable[Signed[Resignation]]) -> list[Signed[Resignation]]:
        """Record the resignations, and return those that count. A second one by the same key can only keep less."""
        counted = []
        for signed in sorted(resignations, key=lambda signed: (len(signed.body.kept), signed.id)):
            kept, earlier = split_ids(signed.body.kept), self._resigned.get(signed.signer)
            if signed.signer != self.team_id and self._is_in_term(signed) and (earlier is None or earlier - kept):
                self._resigned[signed.signer] = kept if earlier is None else earlier & kept
                counted.append(signed)
        return counted

    def _listed_seats(self) -> dict[str, Seat]:
        """Return the seats in the rolls, and a seat for every administrator."""
        seats = dict(self.rolls.seats)
        for node in sorted(self._appointed):
            seat = seats.get(node)
            if seat is None or (node in self.admins and seat.standing == Standing.REMOVED):
                seats[node] = Seat(node, Standing.MEMBER.value, b"")
            elif node in self.admins:
                seats[node] = Seat(node, Standing.MEMBER.value, seat.ticket)
        return seats

    def _admit(self, admissions: Iterable[Signed[Admission]], departed: set[str]) -> list[Signed[Admission]]:
        """Add the seats of the admitted keys, starting with those whose signers were members first."""
        by_admitter: dict[str, list[tuple[Signed[Admission], bytes]]] = {}
        for signed in admissions:
            if (ticket := signed.invitation) is not None and self.is_open(ticket) and not ticket.body.label:
                by_admitter.setdefault(signed.signer, []).append((signed, ticket.body.id))
        accepted: dict[str, Signed[Admission]] = {}
        admitters = [node for node, seat in self.seats.items() if seat.standing == Standing.MEMBER]
        listed = {node for node in admitters if node not in self._appointed}
        present = 0
        while admitters:
            signed_by_them = (item for node in admitters for item in by_admitter.pop(node, ()))
            ordered = sorted(signed_by_them, key=lambda item: (item[0].body.at, item[0].id))
            admitters = []
            for signed, ticket_id in ordered:
                node = signed.body.claim.node
                has_room = present < MAX_MEMBERS and len(accepted) < MAX_ADMISSIONS
                if node not in listed and node not in accepted and has_room:
                    self.seats[node] = Seat(node, Standing.MEMBER.value, ticket_id)
                    accepted[node] = signed
                    admitters.append(node)
                    present += node not in departed
        return list(accepted.values())

    def _void_admissions(self, admissions: Iterable[Signed[Admission]]) -> dict[str, Signed[Admission]]:
        """Return the latest admission of each key that has no valid one, unless the key was removed after it."""
        valid = {signed.body.claim.node for signed in self.admissions}
        candidates = []
        for signed in admissions:
            node, ticket = signed.body.claim.node, signed.invitation
            if ticket is not None and node not in valid and self._is_genuine(ticket):
                removals = self.rolls.removals.get(node, ())
                if all(removal.time < ticket.body.issued for removal in removals):
                    # Anyone with an old ticket can sign admissions, so those of members come first.
                    candidates.append(((signed.signer not in self.admitted, -ticket.body.issued, signed.id), signed))
        found: dict[str, Signed[Admission]] = {}
        for _, signed in sorted(candidates, key=itemgetter(0)):
            found.setdefault(signed.body.claim.node, signed)
        return found

    def _is_genuine(self, ticket: Signed[Invitation]) -> bool:
        """Return whether a ticket for members was ever valid."""
        return not ticket.body.label and (self.has_authority(ticket) or self.is_former(ticket))

    def _unapproved(self, void: Iterable[str], departed: set[str]) -> list[str]:
        """Return the keys that were let in, and then lost their seats to an edit that had not heard of them."""
        decided = self.admitted | departed.intersection(self.seats)
        left = sorted(node for node, seat in self.seats.items() if seat.standing == Standing.LEFT)  # Some return.
        nodes = [
            node for node in dict.fromkeys([*void, *left, *self.rolls.listed_by_former()]) if node not in decided
        ]
        return sorted(nodes, key=departed.__contains__)[:MAX_WAITING]

    def _named(self, unapproved: Iterable[str]) -> set[str]:
        """Return the keys whose profiles are kept. Administrators need names to approve a machine."""
        removed = sorted(self.rolls.removals, key=lambda node: self.rolls.removals[node][-1], reverse=True)
        return {*filter(self.may_sign, self.seats), *[*unapproved, *removed][:MAX_WAITING]}

"""Signs the entries that change a team's document. The caller supplies the time and all random bytes."""

from __future__ import annotations

import base64
import hashlib
import re
from dataclasses import dataclass, replace
from itertools import chain, islice
from typing import TYPE_CHECKING, Final, TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.config.values.tickets import Ticket
from p2pmods.protocol.identity.key import id_from_public_key, node_id, public_bytes, public_key_from_id
from p2pmods.protocol.team.entries import (
    MAX_NUMBER,
    MAX_TEAM_ADDRESSES,
    Addresses,
    Admission,
    Appointment,
    Claim,
    Invitation,
    Policy,
    Profile,
    Resignation,
    Roll,
    Seat,
    SecretHash,
    Signed,
    Standing,
    hash_secret,
    make_entry,
    sign_claim,
    sign_entry,
)
from p2pmods.protocol.team.redemption import MAX_CLOCK_ERROR
from p2pmods.protocol.team.rolls import Removal
from p2pmods.protocol.wire.codec import MAX_ELEMENTS, evolve

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from p2pmods.protocol.team.document import Document

RECOVERY_SIZE: Final = 20  # random bytes in a recovery code
MAX_SERIAL_LEAD: Final = 2 * 86400  # seconds by which other machines' entries can put a serial ahead of the clock

T = TypeVar("T")


def _derive_key(purpose: bytes, seed: bytes) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(hashlib.sha256(b"p2pmods " + purpose + seed).digest())


def _limited(items: Iterable[T]) -> tuple[T, ...]:
    return tuple(islice(items, MAX_ELEMENTS))


def format_recovery_code(seed: bytes) -> str:
    """Return the recovery code for RECOVERY_SIZE random bytes: eight groups of four characters."""
    return "-".join(re.findall("....", base64.b32encode(seed).decode()))


def root_key(code: str) -> Ed25519PrivateKey:
    """Return the root key of a recovery code, ignoring case and punctuation. A wrong code gives another key."""
    return _derive_key(b"root key", re.sub("[^A-Z0-9]", "", code.upper()).encode())


def claim_for(ticket: Ticket, node: str) -> Claim:
    """Return the claim with which `node` redeems `ticket`."""
    key = _derive_key(b"ticket key", ticket.seed)
    body = Invitation(public_bytes(key), ticket.state, ticket.issued, ticket.expires, ticket.label)
    return sign_claim(key, make_entry(body, id_from_public_key(ticket.signer), ticket.term, ticket.signature), node)


@dataclass(frozen=True, slots=True)
class Editor:
    """Edits `document` as the owner of `key`, at the Unix time `now`. Each method returns the new document.

    An edit for which the key has no authority changes nothing.
    """

    document: Document
    key: Ed25519PrivateKey
    now: int

    @property
    def _node(self) -> str:
        return node_id(self.key)

    def _sign(self, body: T) -> Signed[T]:
        return sign_entry(self.document.team_id, self.key, self.document.terms.get(self._node, 0), body)

    def _add(self, *bodies: object) -> Document:
        return self.document.merged(map(self._sign, bodies))

    # Any member

    def admit(self, claim: Claim) -> Document:
        return self._add(Admission(claim, self.now))

    def describe_self(self, name: str, version: str, policy: bytes, *, has_left: bool) -> Document:
        """Update this member's profile, if it says something else."""
        old = self.document.profiles.get(self._node)
        new = Profile(0 if old is None else old.serial, name, version, policy, has_left)
        return self.document if new == old else self._add(evolve(new, serial=max(new.serial + 1, self.now)))

    # Administrators

    def name_secret(self, secret: bytes) -> Document:
        """Make `secret` the team's. The document must not name one yet."""
        return self._add(SecretHash(self.document.state, hash_secret(secret)))

    def invite(self, seed: bytes, lifetime: int, label: str) -> tuple[Document, Ticket]:
        """Issue a ticket. One with a `label` is for CI jobs, and ignores `lifetime`."""
        key, expires = public_bytes(_derive_key(b"ticket key", seed)), 0 if label else self.now + lifetime
        latest = max((roll.body.serial for roll in self.document.rolls.heads), default=0)
        issued = max(self.now, min(latest, self.now + MAX_CLOCK_ERROR))  # It shows that the ticket follows the rolls.
        signed = self._sign(Invitation(key, self.document.state, issued, expires, label))
        team_id, entry = public_key_from_id(self.document.team_id), signed.entry
        signer, state = public_bytes(self.key), self.document.state
        ticket = Ticket(team_id, seed, signer, entry.signature, state, entry.term, issued, expires, label)
        return self.document.merged([signed]), ticket

    def add_addresses(self, addresses: Sequence[str]) -> Document:
        """Make every member dial `addresses`. At the limit, they replace the oldest."""
        return self._add(self._addresses(addresses)) if addresses else self.document

    def _addresses(self, new: Sequence[str]) -> Addresses:
        listed = dict.fromkeys([*new, *self.document.addresses])
        serial = min(max(self.document.addresses_serial + 1, self.now), MAX_NUMBER)
        return Addresses(serial, tuple(listed)[:MAX_TEAM_ADDRESSES])

    def remove(self, nodes: Collection[str], tickets: Collection[bytes], secret: bytes) -> Document:
        """Remove keys and CI tickets, void the other tickets, and change the secret."""
        nonce = hash_secret(secret)
        removals = [Removal.at(self._removal_time(node), nonce, node) for node in nodes]
        return self._add_with_secret(secret, self._roll(removals=removals, tickets=tickets))

    def approve(self, nodes: Collection[str], secret: bytes) -> Document:
        """Make members of keys that wait or were removed, and void the open tickets. `secret` may stay the same."""
        return self._add_with_secret(secret, self._roll(approved=nodes))

    def settle(self, secret: bytes) -> Document:
        """Write down the members after a merge if older nodes need that, and name a secret if there is none."""
        if self.document.needs_roll:
            return self._add_with_secret(secret, self._roll())
        return self.document if self.document.secret else self.name_secret(secret)

    def set_policy(self, text: str, name: str, *, is_merge: bool = False) -> Document:
        """Replace all known policies with `text`. If `is_merge` is set, `text` only sums them up for older nodes."""
        epoch, policies = self.document.epoch, self.document.policies
        if epoch == 1 and not policies.kept:  # The team's first policy has nothing to name.
            return self._add(Policy(epoch, 1, self._node, name, self.now, text))
        text += policies.last_line(epoch, is_merge=is_merge)
        return self._add(Policy(epoch, policies.next_number(epoch), self._node, name, self.now, text))

    def resign(self) -> Document:
        """Stop being an administrator. The edits that this machine knows of keep their authority."""
        if self._node not in self.document.admins:
            return self.document
        entries = self.document.entries.values()
        signed = chain(entries, filter(None, (item.invitation for item in entries)))
        own = {item.id for item in signed if item.signer == self._node and not isinstance(item.body, Admission)}
        return self._add(Resignation(b"".join(sorted(own))))

    def _add_with_secret(self, secret: bytes, *bodies: object) -> Document:
        return replace(self, document=self._add(*bodies)).name_secret(secret)

    def _roll(
        self,
        *,
        removals: Collection[Removal] = (),
        tickets: Collection[bytes] = (),
        approved: Collection[str] = (),
    ) -> Roll:
        """Return a roll that replaces all known ones, and whatever the heads and this key's rolls replace."""
        document, rolls = self.document, self.document.rolls
        gone = rolls.removals.keys() - document.members
        staying = {node: seat for node, seat in document.seats.items() if node not in gone}
        staying |= {node: Seat(node, Standing.MEMBER.value, self._ticket_of(node)) for node in approved}
        decided = {*staying, *(removal.node for removal in removals)}
        for removal in removals:
            staying.pop(removal.node, None)
        earlier = list(chain.from_iterable(rolls.removals.values()))
        lifted = [removal.id for removal in earlier if removal.node in decided]
        carried = sorted((removal for removal in earlier if removal.node not in decided), reverse=True)
        # At the limit, the oldest removals are forgotten. Their keys stay out, as does any key that is not listed.
        seats = [*sorted(staying.values(), key=lambda seat: seat.standing), *(i.seat for i in (*removals, *carried))]
        revoked = dict.fromkeys([*tickets, *rolls.revoked])

        own = [roll for roll in rolls.current if roll.signer == self._node]
        known = [*(roll.id for roll in (*rolls.current, *rolls.former)), *lifted]
        covers = dict.fromkeys(chain(known, *(roll.body.covers for roll in (*own, *rolls.heads))))
        previous = max((roll.body.previous for roll in own), default=0)
        if len(covers) > MAX_ELEMENTS:  # The serial takes the place of the IDs that no longer fit.
            covers = dict.fromkeys(known)
            previous = max((roll.body.serial for roll in own), default=0)
        return Roll(self._serial(), previous, _limited(covers), _limited(seats), _limited(revoked))

    def _serial(self) -> int:
        """Return the time, or a later one if that is needed to follow the known rolls and tickets."""
        rolls, entries = self.document.rolls, self.document.entries.values()
        tickets = (*self.document.invitations, *filter(None, (signed.invitation for signed in entries)))
        times = chain((roll.body.serial for roll in rolls.heads), (ticket.body.issued for ticket in tickets))
        own = max((roll.body.serial for roll in rolls.current if roll.signer == self._node), default=0)
        return max(self.now, own + 1, min(max(times, default=0) + 1, self.now + MAX_SERIAL_LEAD))

    def _removal_time(self, node: str) -> int:
        admission = self.document.waiting.get(node)
        ticket = None if admission is None else admission.invitation
        return max(self._serial() - 1, 0 if ticket is None else ticket.body.issued)

    def _ticket_of(self, node: str) -> bytes:
        admission = self.document.waiting.get(node)
        return b"" if admission is None or admission.invitation is None else admission.invitation.body.id

    # The root

    def appoint(self, node: str) -> Document:
        """Make `node` an administrator. If it has resigned, it must be dismissed first."""
        return self.document if self.document.is_appointed(node) else self._add(self._next_term(node))

    def dismiss(self, node: str, secret: bytes) -> Document:
        """Make the administrator `node` an ordinary member, and change the secret.

        That ends the authority of all its entries. The root signs again the members, the policies, the addresses and
        the CI tickets that are known here. Of its other edits, only the restrictions hold.
        """
        document = self.document
        policies = (edit.signed for edit in document.policies.kept)
        signed = chain[Signed[object]](policies, (item for item in document.invitations if item.body.label))
        kept = [item.body for item in signed if item.signer == node and document.has_authority(item)]
        if document.addresses:
            kept.append(self._addresses(()))
        return self._add_with_secret(secret, self._next_term(node), self._roll(), *kept)

    def _next_term(self, node: str) -> Appointment:
        return Appointment(node, self.document.terms.get(node, 0) + 1)

"""Signs the entries that change a team's document. The caller supplies the time and all random bytes."""

from __future__ import annotations

import base64
import hashlib
import re
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.config.tickets import Ticket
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
from p2pmods.protocol.wire.codec import MAX_ELEMENTS, evolve

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from p2pmods.protocol.team.document import Document

RECOVERY_SIZE: Final = 20  # random bytes in a recovery code

T = TypeVar("T")


def _derive_key(purpose: bytes, seed: bytes) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(hashlib.sha256(b"p2pmods " + purpose + seed).digest())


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
        signed = self._sign(Invitation(key, self.document.state, self.now, expires, label))
        team_id, entry = public_key_from_id(self.document.team_id), signed.entry
        signer, state = public_bytes(self.key), self.document.state
        ticket = Ticket(team_id, seed, signer, entry.signature, state, entry.term, self.now, expires, label)
        return self.document.merged([signed]), ticket

    def add_addresses(self, addresses: Sequence[str]) -> Document:
        """Make every member dial `addresses`. At the limit, they replace the oldest."""
        return self._add(self._addresses(addresses)) if addresses else self.document

    def _addresses(self, new: Sequence[str]) -> Addresses:
        listed = dict.fromkeys([*new, *self.document.addresses])
        serial = min(max(self.document.addresses_serial + 1, self.now), MAX_NUMBER)
        return Addresses(serial, tuple(listed)[:MAX_TEAM_ADDRESSES])

    def remove(self, nodes: Collection[str], tickets: Collection[bytes], secret: bytes) -> Document:
        """Remove members and CI tickets, void the other tickets, and change the secret."""
        return replace(self, document=self._add(self._roll(nodes, tickets))).name_secret(secret)

    def _roll(self, nodes: Collection[str], tickets: Collection[bytes]) -> Roll:
        document = self.document
        previous = max((roll.body.serial for roll in document.rolls if roll.signer == self._node), default=0)
        removed = [Seat(node, Standing.REMOVED.value, b"") for node in nodes]
        others = [seat for node, seat in document.seats.items() if node not in nodes]
        # At the limit, the oldest removals are forgotten. Their keys stay out, as does any key that is not listed.
        seats = sorted((*removed, *others), key=attrgetter("standing"))[:MAX_ELEMENTS]
        covers, revoked = tuple(roll.id for roll in document.rolls), tuple(sorted({*document.revoked, *tickets}))
        return Roll(max(previous + 1, self.now), previous, covers, tuple(seats), revoked)

    def set_policy(self, text: str, name: str) -> Document:
        epoch, old = self.document.epoch, self.document.policy
        number = old.body.number + 1 if old is not None and old.body.epoch == epoch else 1
        return self._add(Policy(epoch, number, self._node, name, self.now, text))

    # The root

    def appoint(self, node: str) -> Document:
        """Make `node` an administrator."""
        return self.document if node in self.document.admins else self._add(self._next_term(node))

    def dismiss(self, node: str, secret: bytes) -> Document:
        """Make the administrator `node` an ordinary member, and change the secret.

        That voids all its entries. The root signs again the removals, the policy, the addresses and the CI tickets
        that are in effect here, so only the edits that this machine has not heard of are lost.
        """
        document = self.document
        signed: list[Signed[Any] | None] = [document.policy, *(i for i in document.invitations if i.body.label)]
        kept = [item.body for item in signed if item is not None and item.signer == node]
        if document.addresses:
            kept.append(self._addresses(()))
        return replace(self, document=self._add(self._next_term(node), self._roll((), ()), *kept)).name_secret(secret)

    def _next_term(self, node: str) -> Appointment:
        return Appointment(node, self.document.terms.get(node, 0) + 1)

"""The kinds of entries in a team's document, and their signatures. Times are Unix times.

A team's ID is the public half of its *root key*, in the form of a node ID. Every signature covers that ID, so an
entry is valid in one team only.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from p2pmods.base.errors import MalformedData
from p2pmods.config.values.machine_labels import is_machine_name
from p2pmods.config.values.tickets import LABEL
from p2pmods.config.values.values import parse_address
from p2pmods.protocol.identity.key import (
    NODE_ID_SIZE,
    PUBLIC_SIZE,
    SIGNATURE_SIZE,
    check_signature,
    node_id,
    public_key_from_id,
    sign,
)
from p2pmods.protocol.membership.messages import check_node_id
from p2pmods.protocol.wire.codec import (
    MAX_ELEMENTS,
    at_most,
    between,
    checked,
    decode_part,
    each,
    encode_part,
    part,
    size,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

ID_SIZE: Final = 16  # bytes in the ID of an entry, and in the hash of a secret
SHORT_SIZE: Final = 8  # bytes in a state, and in the ID of a ticket
MAX_ENTRY: Final = 300 << 10  # bytes; the largest policy fits
MAX_DOCUMENT: Final = 8 << 20  # bytes
MAX_ENTRIES: Final = 4000  # The IDs of this many fit in one message.
MAX_TERM: Final = (1 << 16) - 1
MAX_NUMBER: Final = (1 << 32) - 1  # the largest time, serial or policy number
MAX_TEAM_ADDRESSES: Final = 8
_MAX_ADDRESS_LENGTH: Final = 261  # the longest host name, and a port
_NUMBER: Final = between(0, MAX_NUMBER)
_LENGTH_SIZE: Final = 4  # bytes before each entry in a list

T_co = TypeVar("T_co", covariant=True)
T = TypeVar("T")


def _check_name(_field: str, name: str) -> None:
    if name and not is_machine_name(name):
        raise ValueError("invalid name")


def _check_label(_field: str, label: str) -> None:
    if label and not LABEL.fullmatch(label):
        raise ValueError("invalid label")


def _check_address(_field: str, address: str) -> None:
    if len(address) > _MAX_ADDRESS_LENGTH or parse_address(address).port == 0:
        raise ValueError("invalid address")


@part
class Entry:
    """An entry as it is sent. `term` is the signer's term as an administrator, or 0 if that does not matter."""

    kind: int = checked(between(0, 255))
    signer: str = checked(check_node_id)
    term: int = checked(between(0, MAX_TERM))
    payload: bytes = checked(at_most(MAX_ENTRY))
    signature: bytes = checked(size(SIGNATURE_SIZE))


@part
class Appointment:
    """Signed by the root: `node` is an administrator if `term` is odd. Each change adds 1 to the node's term."""

    node: str = checked(check_node_id)
    term: int = checked(between(1, MAX_TERM))


class Standing(IntEnum):
    """A key's place in the team."""

    MEMBER = 0
    LEFT = 1
    REMOVED = 2


@part
class Seat:
    """A key's `Standing`, and the ID of the ticket that admitted it, which is empty for the team's creator.

    For a removed key, `ticket` is the tag of the removal instead; see `rolls.Removal`.
    """

    node: str = checked(size(NODE_ID_SIZE))
    standing: int = checked(between(Standing.MEMBER, Standing.REMOVED))
    ticket: bytes = checked(at_most(SHORT_SIZE))


@part
class Roll:
    """Signed by an administrator or the root: the team's members after a removal or another edit.

    It `covers` the IDs of the rolls that it replaces, and of the removals that it lifts. It also replaces the rolls
    of the same signer whose `serial` is at most `previous`. `revoked` has the IDs of the removed CI tickets.
    """

    serial: int = checked(_NUMBER)
    previous: int = checked(_NUMBER)
    covers: tuple[bytes, ...] = checked(each(MAX_ELEMENTS, size(ID_SIZE)))
    seats: tuple[Seat, ...]
    revoked: tuple[bytes, ...] = checked(each(MAX_ELEMENTS, size(SHORT_SIZE)))

    def __post_init__(self) -> None:
        if self.previous >= self.serial:
            raise ValueError("a roll must be later than the previous one")


@part
class SecretHash:
    """Signed by an administrator or the root: the `hash_secret` of the team's secret while it is in `state`."""

    state: bytes = checked(size(SHORT_SIZE))
    digest: bytes = checked(size(ID_SIZE))


@part
class Invitation:
    """Signed by an administrator or the root: the public `key` of a ticket.

    A ticket with a `label` is for CI jobs, and is valid until a roll revokes it. Any other admits members until it
    `expires`, and only while the team is in `state`.
    """

    key: bytes = checked(size(PUBLIC_SIZE))
    state: bytes = checked(size(SHORT_SIZE))
    issued: int = checked(_NUMBER)
    expires: int = checked(_NUMBER)
    label: str = checked(_check_label)

    @property
    def id(self) -> bytes:
        return self.key[:SHORT_SIZE]


@part
class Claim:
    """A ticket's Invitation entry, and the ticket key's signature on the ID of the `node` that presents it."""

    node: str = checked(check_node_id)
    invitation: Entry
    proof: bytes = checked(size(SIGNATURE_SIZE))


@part
class Admission:
    """Signed by a member: it received `claim` at the time `at`, before the ticket expired."""

    claim: Claim
    at: int = checked(_NUMBER)


@part
class Policy:
    """Signed by an administrator or the root: the `text` of the policy that `author`, called `name`, has set.

    `policies.py` decides which policies apply. See also `Document.epoch`.
    """

    epoch: int = checked(_NUMBER)
    number: int = checked(_NUMBER)
    author: str = checked(check_node_id)
    name: str = checked(_check_name)
    at: int = checked(_NUMBER)
    text: str


@part
class Profile:
    """Signed by a member about itself. `policy` is the ID of the Policy entry that it applies, or is empty."""

    serial: int = checked(_NUMBER)
    name: str = checked(_check_name)
    version: str = checked(at_most(32))
    policy: bytes = checked(at_most(ID_SIZE))
    has_left: bool


@part
class Addresses:
    """Signed by an administrator or the root: where every member looks for the team, as `HOST:PORT`, newest first."""

    serial: int = checked(_NUMBER)
    addresses: tuple[str, ...] = checked(each(MAX_TEAM_ADDRESSES, _check_address))


@part
class Resignation:
    """Signed by an administrator that leaves. Of the entries of its term, only those in `kept` have authority.

    `kept` is the concatenation of their IDs.
    """

    kept: bytes = checked(at_most(MAX_ENTRIES * ID_SIZE))


_BODIES: Final = (Appointment, Roll, SecretHash, Invitation, Admission, Policy, Profile, Addresses, Resignation)
KINDS: Final[dict[int, type]] = dict(enumerate(_BODIES, start=1))
_NUMBERS: Final = {cls: kind for kind, cls in KINDS.items()}


@dataclass(frozen=True, slots=True)
class Signed(Generic[T_co]):
    """An entry whose signature has been verified. For an Admission, so has the claim, which yields `invitation`."""

    id: bytes
    entry: Entry = field(compare=False, repr=False)
    body: T_co = field(compare=False)
    invitation: Signed[Invitation] | None = field(compare=False, default=None)

    @property
    def signer(self) -> str:
        return self.entry.signer


def hash_secret(secret: bytes) -> bytes:
    return hashlib.sha256(b"p2pmods team secret" + secret).digest()[:ID_SIZE]


def hash_ids(ids: Iterable[bytes]) -> bytes:
    """Return a hash of a set of entries."""
    return hashlib.sha256(b"".join(sorted(ids))).digest()[:SHORT_SIZE]


def split_ids(ids: bytes) -> set[bytes]:
    """Return the IDs in a concatenation."""
    return {ids[i : i + ID_SIZE] for i in range(0, len(ids), ID_SIZE)}


def make_entry(body: object, signer: str, term: int, signature: bytes) -> Entry:
    return Entry(_NUMBERS[type(body)], signer, term, encode_part(body), signature)


def sign_entry(team_id: str, key: Ed25519PrivateKey, term: int, body: T) -> Signed[T]:
    """Return `body` as an entry of the team's document. Raises MalformedData if no member could decode it."""
    unsigned = make_entry(body, node_id(key), term, bytes(SIGNATURE_SIZE))
    signature = sign(key, "team entry", _signed_bytes(team_id, unsigned))
    return open_entry(team_id, make_entry(body, unsigned.signer, term, signature))


def _signed_bytes(team_id: str, entry: Entry) -> bytes:
    return b"%s %d %d %s" % (team_id.encode(), entry.kind, entry.term, entry.payload)


def open_entry(team_id: str, entry: Entry) -> Signed[Any]:
    """Verify and decode an entry, whoever has signed it. Raises MalformedData."""
    if entry.kind not in KINDS:
        raise MalformedData("team entry", "unknown kind")
    check_signature(public_key_from_id(entry.signer), "team entry", _signed_bytes(team_id, entry), entry.signature)
    body: Any = decode_part(KINDS[entry.kind], entry.payload, MAX_ENTRY)
    invitation = open_claim(team_id, body.claim) if isinstance(body, Admission) else None
    return Signed(_entry_id(entry), entry, body, invitation)


def _entry_id(entry: Entry) -> bytes:
    return hashlib.sha256(encode_part(entry)).digest()[:ID_SIZE]


def sign_claim(key: Ed25519PrivateKey, invitation: Entry, node: str) -> Claim:
    """Return the claim of `node`, which holds the ticket with this `key`. It is of no use to any other node."""
    return Claim(node, invitation, sign(key, "team claim", node.encode()))


def open_claim(team_id: str, claim: Claim) -> Signed[Invitation]:
    """Verify the signatures of a claim, and return its invitation. Raises MalformedData."""
    if KINDS.get(claim.invitation.kind) is not Invitation:
        raise MalformedData("team claim", "it has no ticket")
    invitation: Signed[Invitation] = open_entry(team_id, claim.invitation)
    check_signature(invitation.body.key, "team claim", claim.node.encode(), claim.proof)
    return invitation


def encode_entries(entries: Iterable[Signed[object]]) -> bytes:
    """Return the entries as they are sent and saved: each is preceded by its length."""
    encoded = (encode_part(signed.entry) for signed in entries)
    return b"".join(len(data).to_bytes(_LENGTH_SIZE, "big") + data for data in encoded)


def decode_entries(team_id: str, data: bytes) -> list[Signed[Any]]:
    """Verify the result of `encode_entries`. Kinds from a newer release are skipped. Raises MalformedData."""
    return [open_entry(team_id, entry) for entry in _split(memoryview(data)) if entry.kind in KINDS]


def _split(data: memoryview) -> Iterator[Entry]:
    for _ in range(MAX_ENTRIES):
        if not data:
            return
        end = _LENGTH_SIZE + int.from_bytes(data[:_LENGTH_SIZE], "big")
        yield decode_part(Entry, data[_LENGTH_SIZE:end], MAX_ENTRY)
        data = data[end:]
    if data:
        raise MalformedData("team document", f"more than {MAX_ENTRIES:,} entries")

"""The messages of failure detection and secret rotation.

Numbers 20 to 24 are sent in encrypted datagrams. Numbers 20, 21, 25 to 29 and 33 to 36 are sent over links.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.identity.key import (
    NODE_ID_SIZE,
    PUBLIC_SIZE,
    SIGNATURE_SIZE,
    check_signature,
    public_bytes,
    public_key_from_id,
    sign,
)
from p2pmods.protocol.identity.records import MAX_RECORD, SESSION_SIZE, Endpoint, NodeRecord
from p2pmods.protocol.identity.swarm import SECRET_SIZE
from p2pmods.protocol.wire.codec import MAX_INT, at_most, between, checked, each, message, part, size

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

_SUSPICION_DOMAIN: Final = "suspicion"  # the signature domain of accusations
NONCE_SIZE: Final = 8  # random bytes; a reply that echoes them proves that the ping arrived
DIGEST_SIZE: Final = 8  # bytes
BUCKETS: Final = 64
MAX_NEWS: Final = 8  # records in one datagram, and likewise accusations
MAX_PADDING: Final = 1100
MAX_BUCKET_ITEMS: Final = 128  # records in one anti-entropy message, and likewise accusations


@part
class Accusation:
    """SWIM's suspicion message: `accuser` states that `subject`, in this session and incarnation, did not answer."""

    subject: bytes = checked(size(PUBLIC_SIZE))
    session: bytes = checked(size(SESSION_SIZE))
    incarnation: int = checked(between(0, MAX_INT))
    accuser: bytes = checked(size(PUBLIC_SIZE))
    signature: bytes = checked(size(SIGNATURE_SIZE))

    def check(self) -> None:
        """Raise MalformedData unless the accuser signed this accusation."""
        signed = _accusation_bytes(self.subject, self.session, self.incarnation, self.accuser)
        check_signature(self.accuser, _SUSPICION_DOMAIN, signed, self.signature)

    def is_about(self, record: NodeRecord) -> bool:
        """Return whether this names the session and incarnation of `record`. A newer record refutes it."""
        identity = record.public_key, record.session, record.incarnation
        return (self.subject, self.session, self.incarnation) == identity


def accuse(subject: NodeRecord, key: Ed25519PrivateKey) -> Accusation:
    """Return an accusation against `subject`, signed with `key`."""
    accuser, named = public_bytes(key), (subject.public_key, subject.session, subject.incarnation)
    return Accusation(*named, accuser, sign(key, _SUSPICION_DOMAIN, _accusation_bytes(*named, accuser)))


def _accusation_bytes(subject: bytes, session: bytes, incarnation: int, accuser: bytes) -> bytes:
    """Return the bytes that an accusation's signature covers. The fields have fixed sizes, so this is unambiguous."""
    return subject + session + incarnation.to_bytes(8) + accuser


@part
class News:
    """The gossip that is piggybacked on other messages: directors' signed records, and accusations."""

    records: tuple[bytes, ...] = checked(each(MAX_NEWS, at_most(MAX_RECORD)), default=())
    accusations: tuple[Accusation, ...] = checked(at_most(MAX_NEWS), default=())


def _check_target(name: str, target: bytes) -> None:
    if len(target) not in (0, PUBLIC_SIZE):
        raise ValueError(f"{name} has length {len(target)}")


@message(20)
class Ping:
    """A probe of the node `target`, which is empty if the sender knows only an address.

    `digest` is the digest of the sender's table. A ping with `padding` introduces the sender and asks for the
    receiver's record. A first ping has a lot of padding, because the ack to an unvalidated address may be no larger
    than the ping.
    """

    nonce: bytes = checked(size(NONCE_SIZE))
    sender: bytes = checked(size(PUBLIC_SIZE))
    target: bytes = checked(_check_target)
    digest: bytes = checked(size(DIGEST_SIZE))
    news: News
    padding: bytes = checked(at_most(MAX_PADDING), default=b"")

    def with_news(self, news: News, padding: bytes = b"") -> Ping:
        """Return a copy with this news and padding."""
        return Ping(self.nonce, self.sender, self.target, self.digest, news, padding)


@message(21)
class Ack:
    """The reply to a Ping, which shows that `sender` is alive. `nonce` echoes the ping's."""

    nonce: bytes = checked(size(NONCE_SIZE))
    sender: bytes = checked(size(PUBLIC_SIZE))
    digest: bytes = checked(size(DIGEST_SIZE))
    news: News


@message(22)
class ProbeRequest:
    """A request for an indirect probe: the receiver should ping `target` at the address that it knows."""

    nonce: bytes = checked(size(NONCE_SIZE))
    target: bytes = checked(size(PUBLIC_SIZE))


@message(23)
class ProbeReport:
    """The result of the ProbeRequest with this nonce.

    Even a negative result shows the requester that it can still receive messages.
    """

    nonce: bytes = checked(size(NONCE_SIZE))
    answered: bool


@message(24)
class Gossip:
    """News that is sent without waiting for the next ping."""

    news: News


@message(25)
class TableDigests:
    """Request: the concatenated digests of all buckets of the sender's table. The response is BucketContents.

    Bit i of `skip` is set if bucket i has already been compared.
    """

    digests: bytes = checked(size(BUCKETS * DIGEST_SIZE))
    skip: int = checked(between(0, MAX_INT))


@message(26)
class BucketContents:
    """Response: the contents of as many differing buckets as fit. Bit i of `covered` is set if bucket i is included.

    `accusations` explain why the sender considers some nodes dead that the requester may consider alive.
    """

    covered: int = checked(between(0, MAX_INT))
    records: tuple[bytes, ...] = checked(each(MAX_BUCKET_ITEMS, at_most(MAX_RECORD)))
    accusations: tuple[Accusation, ...] = checked(at_most(MAX_BUCKET_ITEMS))


@message(27)
class Missing:
    """Notice: the records and accusations that the receiver's BucketContents lacked."""

    records: tuple[bytes, ...] = checked(each(MAX_BUCKET_ITEMS, at_most(MAX_RECORD)))
    accusations: tuple[Accusation, ...] = checked(at_most(MAX_BUCKET_ITEMS))


MAX_ADDRESSES: Final = 4  # the same limit as in an invite


@message(28)
class NewSecret:
    """Request: this link's swarm is moving to `secret`, without the node `revoked`. The response is NewSecretAck.

    `addresses` are the sender's addresses under the new secret.
    """

    secret: bytes = checked(size(SECRET_SIZE))
    revoked: str | None = checked(size(NODE_ID_SIZE))
    addresses: tuple[Endpoint, ...] = checked(at_most(MAX_ADDRESSES))


@message(29)
class NewSecretAck:
    """Response: the sender has joined under the new secret, at these addresses."""

    addresses: tuple[Endpoint, ...] = checked(at_most(MAX_ADDRESSES))


MAX_ROSTER: Final = 512  # members in a roster; with the longest names, they fill one message
MAX_NAME_SIZE: Final = 63  # bytes of UTF-8
MAX_REVOKED: Final = 16  # members that one rotation revokes
MAX_FORMER_SECRETS: Final = 8  # rotations that a member can miss and still catch up
MAX_ABSENCE: Final = (1 << 32) - 1  # seconds


def check_node_id(_field: str, node_id: str) -> None:
    """Validate a field that holds a node ID."""
    try:
        public_key_from_id(node_id)
    except MalformedData as error:
        raise ValueError(error.reason) from error


@part
class RosterEntry:
    """A member of a team. `name` may be empty. `absence` is the seconds since it was last seen, or 0 if it is online.

    Times are relative because clocks differ. In RosterContents, MAX_ABSENCE means that it has left the team.
    """

    node_id: str = checked(check_node_id)
    name: bytes = checked(at_most(MAX_NAME_SIZE))
    absence: int = checked(between(0, MAX_ABSENCE))


@message(33)
class GetRoster:
    """Request: the members that the receiver knows. The response is RosterContents."""


@message(34)
class RosterContents:
    """Response: the members that the sender knows, without itself."""

    members: tuple[RosterEntry, ...] = checked(at_most(MAX_ROSTER))


@message(35)
class Rotate:
    """Request: this link's swarm is moving to `secret`. The response is NewSecretAck.

    Only the sender and `members` may get the secret. If `allows_catch_up` is set, they may also get it later.
    `revoked` is needed only to pass the secret to a node that knows NewSecret but not this message.
    """

    secret: bytes = checked(size(SECRET_SIZE), is_secret=True)
    members: tuple[RosterEntry, ...] = checked(at_most(MAX_ROSTER))
    revoked: tuple[str, ...] = checked(each(MAX_REVOKED, check_node_id))
    allows_catch_up: bool
    addresses: tuple[Endpoint, ...] = checked(at_most(MAX_ADDRESSES))


@message(36)
class CatchUp:
    """Request: the receiver has missed rotations. The response is NewSecretAck.

    `secrets` are all the successors of this link's secret, oldest first. `members` is the sender's roster.
    """

    secrets: tuple[bytes, ...] = checked(each(MAX_FORMER_SECRETS, size(SECRET_SIZE), min_length=1), is_secret=True)
    members: tuple[RosterEntry, ...] = checked(at_most(MAX_ROSTER))
    addresses: tuple[Endpoint, ...] = checked(at_most(MAX_ADDRESSES))


@message(37)
class Leaving:
    """Request: the sender is leaving a team that has no administrator. The response is an empty RosterContents."""

"""The directory's messages, which use the numbers 40 to 69. `docs/internals/protocol/directory.md` has examples.

`home.py` explains homes, claims and leases. A `Provider` is one provider of a file, and a `Holding` is one file of a
provider. Ages are in seconds, measured when the message is sent.
"""

from __future__ import annotations

from typing import Final

from p2pmods.protocol.identity.key import SIGNATURE_SIZE, public_key_from_id
from p2pmods.protocol.identity.records import MAX_RECORD, SESSION_SIZE
from p2pmods.protocol.identity.swarm import OBJECT_KEY_SIZE
from p2pmods.protocol.wire.codec import MAX_INT, at_most, between, checked, each, message, optional, part, size

# Values of `Capabilities.upstream`. Higher is better.
NO_UPSTREAM: Final = 0
ORIGIN: Final = 1  # version control only
PROXY: Final = 2  # a module proxy

# The bits of `Capabilities.flags`.
HAS_SUMDB: Final = 1  # can reach a checksum database, and so verify what it downloads
UPLOADS: Final = 2  # serves files to other nodes
METERED: Final = 4  # on a metered connection
CAPTIVE: Final = 8  # behind a captive portal
FAILING: Final = 16  # its last upstream request failed
# the node is in crowd mode: it accepts RetryAfter, and only the key's homes may decide its claim
CROWD_MODE: Final = 32

_NEVER: Final = 0xFFFFFFFF


@part
class Capabilities:
    """How well a node could act as a fetcher. A home uses this to choose which claimant gets the lease.

    `last_success_age` is the number of seconds since the node's upstream last delivered a file, or None if it has not
    done so since the node started.
    """

    upstream: int = checked(between(NO_UPSTREAM, PROXY))
    flags: int = checked(between(0, 0xFF))
    last_success_age: int | None = checked(between(0, _NEVER))

    @property
    def is_capable(self) -> bool:
        """Whether the node can download, verify and share a zip."""
        can_verify_and_upload = self.flags & (HAS_SUMDB | UPLOADS) == HAS_SUMDB | UPLOADS
        return (
            self.upstream > NO_UPSTREAM and can_verify_and_upload and not self.flags & (METERED | CAPTIVE | FAILING)
        )

    @property
    def may_recover(self) -> bool:
        """Whether the node would be capable except for its last failure, and its upstream has worked before."""
        without_failure = Capabilities(self.upstream, self.flags & ~FAILING, self.last_success_age)
        return self.last_success_age is not None and without_failure.is_capable

    @property
    def rank(self) -> tuple[int, int]:
        """A sort key that is highest for the best claimant: the kind of upstream, then how recently it worked."""
        return self.upstream, -(_NEVER if self.last_success_age is None else self.last_success_age)


MAX_NAME: Final = 512  # characters in a path@version, so that a Lookup with 64 of them fits in one message
MAX_ZIP_SIZE: Final = 500 << 20  # bytes in a zip: x/mod/zip.MaxZipFile
# bytes in a lease token, the random ID of a lease
TOKEN_SIZE: Final = 16
SHA256_SIZE: Final = 32
MAX_AGE: Final = 0xFFFFFFFF  # seconds
MAX_HOLDERS: Final = 32  # providers that a home stores or returns for one key
MAX_AVOIDED: Final = 8  # nodes to avoid in one Claim
MAX_BATCH: Final = 64  # keys in one Lookup
MAX_LOOKUP_HOLDERS: Final = 5  # providers per key in a LookupReply, so that a full batch fits in one message
# signed node records in one LookupReply
MAX_LOOKUP_RECORDS: Final = 24
MAX_DELTAS: Final = 256  # additions, or removals, in one advert
MAX_REPLICATE_FILES: Final = 64  # files in one Replicate
MAX_FETCH_DELAY: Final = 2000  # milliseconds over which the nodes that go to the upstream are spread
MAX_RETRY_AFTER: Final = 20_000  # milliseconds
MAX_LEAVES: Final = 48  # leaves in one advert, so that their records and 256 changes fit in one message
PIECE_THRESHOLD: Final = 1 << 20  # bytes; a zip of at least this size is transferred in pieces

# Values of `Release.reason`.
DONE: Final = 0
FAILED: Final = 1
LEFT: Final = 2  # the node is leaving the swarm
STOPPED: Final = 3  # another fetcher continues, or the download ended through no fault of this node


def check_node(_field: str, node: str) -> None:
    """Validate that a field is a node ID."""
    public_key_from_id(node)


@part
class Holding:
    """A verified file that a node has: its directory key, its SHA-256 and its size in bytes."""

    key: bytes = checked(size(OBJECT_KEY_SIZE))
    sha256: bytes = checked(size(SHA256_SIZE))
    size: int = checked(between(0, MAX_ZIP_SIZE))


@part
class Provider:
    """A provider of a file: `node` advertised it `age` seconds ago."""

    node: str = checked(check_node)
    sha256: bytes = checked(size(SHA256_SIZE))
    size: int = checked(between(0, MAX_ZIP_SIZE))
    age: int = checked(between(0, MAX_AGE))


@part
class ActiveDownload:
    """A zip that `fetcher` is still downloading, and of which it can serve `received` bytes.

    The fetcher and the lease token identify the zip until its hash is known.
    """

    fetcher: str = checked(check_node)
    token: bytes = checked(size(TOKEN_SIZE))
    received: int = checked(between(0, MAX_ZIP_SIZE))


@part
class SignedLease:
    """A lease that `home` granted to `fetcher`, identified by `token`. See `sign_lease`."""

    fetcher: str = checked(check_node)
    token: bytes = checked(size(TOKEN_SIZE))
    home: str = checked(check_node)
    signature: bytes = checked(size(SIGNATURE_SIZE))


@message(40)
class Claim:
    """Request: where can the sender get the zip of `module` (path@version)?

    The response is Providers, Wait, Grant, FetchYourself or RetryAfter.

    - `avoid` lists the nodes that did not help.
    - `stalled` is the token of a lease whose fetcher delivers too little, or of the sender's own lease if it has
      given that up.
    - `urgent` means that the sender will wait no longer, so the home considers replacing the fetcher (see `home.py`).
    - `claimant` is the original sender, if a home is forwarding the claim to a better one.
    """

    module: str = checked(at_most(MAX_NAME))
    capabilities: Capabilities
    record: bytes = checked(at_most(MAX_RECORD))
    avoid: tuple[str, ...] = checked(each(MAX_AVOIDED, check_node), default=())
    stalled: bytes | None = checked(size(TOKEN_SIZE), default=None)
    urgent: bool = False
    claimant: str | None = checked(optional(check_node), default=None)


@message(41)
class Providers:
    """Response: these nodes have the zip. `records` has their signed records, if known, in any order."""

    holders: tuple[Provider, ...] = checked(at_most(MAX_HOLDERS))
    records: tuple[bytes, ...] = checked(each(MAX_HOLDERS, at_most(MAX_RECORD)))


@message(42)
class Wait:
    """Response: stream the zip from `download.fetcher`.

    `limited` means that the fetcher is making progress, but can upload little or nothing for now.
    """

    download: ActiveDownload
    limited: bool
    record: bytes | None = checked(at_most(MAX_RECORD))


@message(43)
class Grant:
    """Response: the claimant has the lease.

    It should download the zip, share it while it arrives, and renew the lease at the homes.
    """

    terms: SignedLease


@message(44)
class FetchYourself:
    """Response: download the zip without a lease, after `delay` milliseconds."""

    delay: int = checked(between(0, MAX_FETCH_DELAY))


@message(45)
class GrantIntent:
    """Request: the sending home is about to grant this lease for `key`. The response is GrantIntentReply.

    Only earlier versions send this. `instead_of` is the token of a lease that failed.
    """

    key: bytes = checked(size(OBJECT_KEY_SIZE))
    terms: SignedLease
    record: bytes = checked(at_most(MAX_RECORD))
    instead_of: bytes | None = checked(size(TOKEN_SIZE), default=None)


@message(46)
class GrantIntentReply:
    """Response: go ahead and grant the lease.

    Earlier versions may instead name a lease that takes precedence, or nodes that have the zip.
    """

    terms: SignedLease | None
    holders: tuple[Provider, ...] = checked(at_most(MAX_HOLDERS))
    records: tuple[bytes, ...] = checked(each(MAX_HOLDERS, at_most(MAX_RECORD)))


@message(47)
class Renew:
    """Notice from a fetcher to the homes, every 2 s: it renews its lease, and can serve `received` bytes.

    `limited` means that the fetcher is making progress, but has nothing more to upload for now.
    """

    key: bytes = checked(size(OBJECT_KEY_SIZE))
    terms: SignedLease
    received: int = checked(between(0, MAX_ZIP_SIZE))
    limited: bool
    record: bytes = checked(at_most(MAX_RECORD))


@message(48)
class Release:
    """Notice from a fetcher to the homes: its lease has ended. `holding` describes the zip, if it was verified."""

    key: bytes = checked(size(OBJECT_KEY_SIZE))
    token: bytes = checked(size(TOKEN_SIZE))
    reason: int = checked(between(DONE, STOPPED))
    holding: Holding | None = None


@message(49)
class Stop:
    """Notice from a home to a fetcher: its lease is revoked.

    The fetcher should switch to the download `instead`. If that is None, it continues for itself, without a lease.
    `record` is the other fetcher's signed record, if it is known.
    """

    key: bytes = checked(size(OBJECT_KEY_SIZE))
    token: bytes = checked(size(TOKEN_SIZE))
    instead: ActiveDownload | None
    record: bytes | None = checked(at_most(MAX_RECORD))


@part
class Location:
    """The result for one key of a Lookup: some of its providers, and any download in progress."""

    holders: tuple[Provider, ...] = checked(at_most(MAX_LOOKUP_HOLDERS))
    download: ActiveDownload | None


@message(50)
class Lookup:
    """Request: where are the zips of these modules (path@version)? The response is LookupReply."""

    modules: tuple[str, ...] = checked(each(MAX_BATCH, at_most(MAX_NAME)))


@message(51)
class LookupReply:
    """Response: one location for each module, in the order of the request."""

    locations: tuple[Location, ...] = checked(at_most(MAX_BATCH))
    records: tuple[bytes, ...] = checked(each(MAX_LOOKUP_RECORDS, at_most(MAX_RECORD)))


@message(52)
class Advert:
    """Request: entry number `sequence` in the sender's log of changes for this home. The response is AdvertAck.

    If `starts_log` is set, this entry begins a new log and the home discards the sender's earlier entries.
    """

    session: bytes = checked(size(SESSION_SIZE))
    sequence: int = checked(between(0, MAX_INT - 1))
    starts_log: bool
    record: bytes = checked(at_most(MAX_RECORD))
    added: tuple[Holding, ...] = checked(at_most(MAX_DELTAS))
    removed: tuple[bytes, ...] = checked(each(MAX_DELTAS, size(OBJECT_KEY_SIZE)))


@message(53)
class AdvertAck:
    """Response: the sequence number that the home expects next in this session, or None to ask for a new log."""

    session: bytes = checked(size(SESSION_SIZE))
    next_sequence: int | None = checked(between(0, MAX_INT))


@message(54)
class Replicate:
    """Request to a seed: copy these files, which the sender has downloaded from its upstream and provides.

    Each is either path@version, for a zip, or path@version/go.mod, for the metadata. The response is ReplicateAck.
    """

    files: tuple[str, ...] = checked(each(MAX_REPLICATE_FILES, at_most(MAX_NAME)))


@message(55)
class ReplicateAck:
    """Response: the seed has, or will copy, the first `accepted` files. The others should be sent again later."""

    accepted: int = checked(between(0, MAX_REPLICATE_FILES))


@message(56)
class LeafAdvert(Advert):
    """Request from a leaf to its director: an Advert of the leaf's files, to be passed on to their homes."""


@part
class LeafFiles:
    """The files of one leaf, with the leaf's signed record."""

    record: bytes = checked(at_most(MAX_RECORD))
    holdings: tuple[Holding, ...] = checked(at_most(MAX_DELTAS))


@message(57)
class DirectorAdvert(Advert):
    """Request from a director: an Advert that also lists files for which the provider is one of its leaves."""

    leaves: tuple[LeafFiles, ...] = checked(at_most(MAX_LEAVES))


@message(58)
class RetryAfter:
    """Response in crowd mode: all providers are busy, so claim the zip again after `delay` milliseconds."""

    delay: int = checked(between(1, MAX_RETRY_AFTER))


@message(59)
class ForwardToHome:
    """Request from a leaf to its director: forward this encoded Lookup or GetMetadata to `home`.

    A hub also forwards queries between its isolated clients. The response is that of `home`.
    """

    home: str = checked(check_node)
    request: bytes = checked(at_most(MAX_BATCH * (MAX_NAME + 4)))

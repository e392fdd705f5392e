"""The directory's messages, numbers 40 to 69; docs/protocol/directory.md shows each.

"Request" and "Answer" mark what they are; the rest are notices. "I" is the sender. Ages are in seconds at sending.
"""

from __future__ import annotations

from typing import Final

import attrs

from p2pmods.protocol.identity.key import SIGNATURE_SIZE, public_of_id
from p2pmods.protocol.identity.records import MAX_RECORD, SESSION_SIZE
from p2pmods.protocol.identity.swarm import OBJECT_KEY_SIZE
from p2pmods.protocol.wire.codec import MAX_INT, at_most, between, each, message, part, size

# Kinds of upstream; the higher the better.
NO_UPSTREAM: Final = 0
ORIGIN: Final = 1  # version control only
PROXY: Final = 2

DATABASE: Final = 1  # reaches a checksum database, so it can verify what it fetches
UPLOADS: Final = 2  # serves files to other nodes
METERED: Final = 4
CAPTIVE: Final = 8  # behind a captive portal
FAILING: Final = 16  # its last attempt upstream failed
IN_A_CROWD: Final = 32  # it may be answered by Later, and its claim is decided only by a home of the key

_NEVER: Final = 0xFFFFFFFF


@part
class Ability:
    """What a node can do for others: by this a home chooses which claimant gets the lease.

    `success`: seconds since its upstream last delivered; None if it has not since the node started.
    """

    upstream: int = attrs.field(validator=between(NO_UPSTREAM, PROXY))
    flags: int = attrs.field(validator=between(0, 0xFF))
    success: int | None = attrs.field(validator=between(0, _NEVER))

    @property
    def is_capable(self) -> bool:
        """Whether it can fetch, verify and share."""
        able = self.flags & (DATABASE | UPLOADS) == DATABASE | UPLOADS
        return self.upstream > NO_UPSTREAM and able and not self.flags & (METERED | CAPTIVE | FAILING)

    @property
    def may_recover(self) -> bool:
        """Whether it would be capable but for its last failure, and its upstream has delivered before."""
        without_failure = Ability(self.upstream, self.flags & ~FAILING, self.success)
        return self.success is not None and without_failure.is_capable

    @property
    def rank(self) -> tuple[int, int]:
        """A sort key, highest for the best claimant: kind of upstream, then how recently it worked."""
        return self.upstream, -(_NEVER if self.success is None else self.success)


MAX_NAME: Final = 512  # characters of path@version: 64 of them in a lookup fit one message
MAX_SIZE: Final = 500 << 20  # bytes of an object: x/mod/zip.MaxZipFile
TOKEN_SIZE: Final = 16
SHA256_SIZE: Final = 32
MAX_AGE: Final = 0xFFFFFFFF  # seconds
MAX_HOLDERS: Final = 32  # of one key that a home keeps, or names
MAX_AVOIDED: Final = 8
MAX_BATCH: Final = 64  # keys of one lookup
MAX_FOUND: Final = 5  # holders of each key in an answer to a lookup: 64 times as many must fit one message
MAX_FOUND_RECORDS: Final = 24
MAX_DELTAS: Final = 256  # of one advert
MAX_ENTRUSTED: Final = 64  # files of one message
MAX_DELAY: Final = 2000  # milliseconds over which many nodes that go upstream are spread
MAX_LATER: Final = 20_000  # milliseconds for which a claimant is put off
MAX_LEAVES: Final = 48  # of one advert: their records and 256 changes must fit one message
LARGE: Final = 1 << 20  # bytes from which a zip travels in pieces

# How a lease ended, in Release.
DONE: Final = 0
FAILED: Final = 1
LEFT: Final = 2  # the node leaves the swarm
STOPPED: Final = 3  # another fetcher goes on


def check_node(_: object, __: object, node: str) -> None:
    """A validator: the text is a node id."""
    public_of_id(node)


@part
class Holding:
    """A verified object: `size` bytes with this SHA-256, looked up by `key`."""

    key: bytes = attrs.field(validator=size(OBJECT_KEY_SIZE))
    sha256: bytes = attrs.field(validator=size(SHA256_SIZE))
    size: int = attrs.field(validator=between(0, MAX_SIZE))


@part
class Holder:
    """`node` advertised this object `age` seconds ago."""

    node: str = attrs.field(validator=check_node)
    sha256: bytes = attrs.field(validator=size(SHA256_SIZE))
    size: int = attrs.field(validator=between(0, MAX_SIZE))
    age: int = attrs.field(validator=between(0, MAX_AGE))


@part
class BeingFetched:
    """An object that `fetcher` is downloading. Fetcher and token name it until its hash is known."""

    fetcher: str = attrs.field(validator=check_node)
    token: bytes = attrs.field(validator=size(TOKEN_SIZE))
    received: int = attrs.field(validator=between(0, MAX_SIZE))


@part
class Terms:
    """A lease as it was granted: `home` signed that `fetcher` fetches under `token` (see `grant_terms`)."""

    fetcher: str = attrs.field(validator=check_node)
    token: bytes = attrs.field(validator=size(TOKEN_SIZE))
    home: str = attrs.field(validator=check_node)
    proof: bytes = attrs.field(validator=size(SIGNATURE_SIZE))


@message(40)
class Claim:
    """Request: I want the zip of `module` (path@version). Answered by Providers, Wait, Grant or Alone.

    `avoid`: nodes that did not help. `stalled`: the token of a lease under which I received nothing, or of my own
    lease that I gave up; `urgent`: I wait no longer. `claimant`: set when a home passes the claim on to a better one.
    """

    module: str = attrs.field(validator=at_most(MAX_NAME))
    ability: Ability
    record: bytes = attrs.field(validator=at_most(MAX_RECORD))
    avoid: tuple[str, ...] = attrs.field(default=(), validator=each(MAX_AVOIDED, check_node))
    stalled: bytes | None = attrs.field(default=None, validator=size(TOKEN_SIZE))
    urgent: bool = False
    claimant: str | None = attrs.field(default=None, validator=attrs.validators.optional(check_node))


@message(41)
class Providers:
    """Answer: these hold it. `records` are their signed records, as far as known, in no particular order."""

    holders: tuple[Holder, ...] = attrs.field(validator=at_most(MAX_HOLDERS))
    records: tuple[bytes, ...] = attrs.field(validator=each(MAX_HOLDERS, at_most(MAX_RECORD)))


@message(42)
class Wait:
    """Answer: `growing.fetcher` is fetching it, stream it from there. `limited`: it makes progress, but gives little
    or nothing for now."""

    growing: BeingFetched
    limited: bool
    record: bytes | None = attrs.field(validator=at_most(MAX_RECORD))


@message(43)
class Grant:
    """Answer: you have the lease. Fetch it, share it while it arrives, and renew the lease at the homes."""

    terms: Terms


@message(44)
class Alone:
    """Answer: fetch it for yourself, after `delay` milliseconds."""

    delay: int = attrs.field(validator=between(0, MAX_DELAY))


@message(45)
class Intend:
    """Request of a home of an earlier version: I am about to grant this lease of `key`. Answered by Intended.

    `instead_of`: the token of a lease that failed.
    """

    key: bytes = attrs.field(validator=size(OBJECT_KEY_SIZE))
    terms: Terms
    record: bytes = attrs.field(validator=at_most(MAX_RECORD))
    instead_of: bytes | None = attrs.field(default=None, validator=size(TOKEN_SIZE))


@message(46)
class Intended:
    """Answer: go ahead. Earlier versions may name a lease that takes precedence, or nodes that hold the object."""

    terms: Terms | None
    holders: tuple[Holder, ...] = attrs.field(validator=at_most(MAX_HOLDERS))
    records: tuple[bytes, ...] = attrs.field(validator=each(MAX_HOLDERS, at_most(MAX_RECORD)))


@message(47)
class Renew:
    """From a fetcher to the homes, every 2 s: I renew my lease, and have `received` bytes to give. `limited`: I make
    progress, but have no more to give for now."""

    key: bytes = attrs.field(validator=size(OBJECT_KEY_SIZE))
    terms: Terms
    received: int = attrs.field(validator=between(0, MAX_SIZE))
    limited: bool
    record: bytes = attrs.field(validator=at_most(MAX_RECORD))


@message(48)
class Release:
    """From a fetcher to the homes: my lease is over, and how it ended. `holding` is the object, once verified."""

    key: bytes = attrs.field(validator=size(OBJECT_KEY_SIZE))
    token: bytes = attrs.field(validator=size(TOKEN_SIZE))
    how: int = attrs.field(validator=between(DONE, STOPPED))
    holding: Holding | None = None


@message(49)
class Stop:
    """From a home to a fetcher: your lease is over. Download from `instead`; None: no other node waits for you."""

    key: bytes = attrs.field(validator=size(OBJECT_KEY_SIZE))
    token: bytes = attrs.field(validator=size(TOKEN_SIZE))
    instead: BeingFetched | None
    record: bytes | None = attrs.field(validator=at_most(MAX_RECORD))


@part
class Location:
    """Of one key: some nodes that hold it, and the one that is fetching it."""

    holders: tuple[Holder, ...] = attrs.field(validator=at_most(MAX_FOUND))
    growing: BeingFetched | None


@message(50)
class Lookup:
    """Request: where are the zips of these modules (path@version)? Answered by Found."""

    modules: tuple[str, ...] = attrs.field(validator=each(MAX_BATCH, at_most(MAX_NAME)))


@message(51)
class Found:
    """Answer: one location for each module, in the order of the question."""

    locations: tuple[Location, ...] = attrs.field(validator=at_most(MAX_BATCH))
    records: tuple[bytes, ...] = attrs.field(validator=each(MAX_FOUND_RECORDS, at_most(MAX_RECORD)))


@message(52)
class Advert:
    """Request: entry number `sequence` of the log of what I hold, for this home. Answered by Advertised.

    `begins`: a new log starts with this entry; forget the old one.
    """

    session: bytes = attrs.field(validator=size(SESSION_SIZE))
    sequence: int = attrs.field(validator=between(0, MAX_INT - 1))
    begins: bool
    record: bytes = attrs.field(validator=at_most(MAX_RECORD))
    added: tuple[Holding, ...] = attrs.field(validator=at_most(MAX_DELTAS))
    removed: tuple[bytes, ...] = attrs.field(validator=each(MAX_DELTAS, size(OBJECT_KEY_SIZE)))


@message(53)
class Advertised:
    """Answer: `wanted` is the sequence number that I expect next in this session; None: begin a new log."""

    session: bytes = attrs.field(validator=size(SESSION_SIZE))
    wanted: int | None = attrs.field(validator=between(0, MAX_INT))


@message(54)
class Entrust:
    """Request to a seed: keep copies of these. path@version is a zip, path@version/go.mod the small files. I got them
    from upstream, and provide them. Answered by Entrusted."""

    files: tuple[str, ...] = attrs.field(validator=each(MAX_ENTRUSTED, at_most(MAX_NAME)))


@message(55)
class Entrusted:
    """Answer: I have or will copy the first `taken` of them; send the others again later."""

    taken: int = attrs.field(validator=between(0, MAX_ENTRUSTED))


@message(56)
class AdvertThrough(Advert):
    """Request of a leaf to one of its directors: as Advert, of all that I hold. Tell the homes for me."""


@part
class HeldBy:
    """What the node of this signed record holds."""

    record: bytes = attrs.field(validator=at_most(MAX_RECORD))
    holdings: tuple[Holding, ...] = attrs.field(validator=at_most(MAX_DELTAS))


@message(57)
class AdvertFor(Advert):
    """Request of a director: as Advert, but for these keys name a leaf of mine instead of me."""

    leaves: tuple[HeldBy, ...] = attrs.field(validator=at_most(MAX_LEAVES))


@message(58)
class Later:
    """Answer to a claim from a crowd: all who give it are busy. Claim it again after `delay` milliseconds."""

    delay: int = attrs.field(validator=between(1, MAX_LATER))


@message(59)
class AskHome:
    """Request of a leaf to one of its directors: ask `home` this Lookup or GetSmall for me. Answered as by `home`."""

    home: str = attrs.field(validator=check_node)
    question: bytes = attrs.field(validator=at_most(MAX_BATCH * (MAX_NAME + 4)))

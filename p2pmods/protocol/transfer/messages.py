"""The messages for transferring files, which use the numbers 70 to 89, 97 and 98.

All responses are untrusted: the receiver verifies them like data from an upstream, but more strictly. `download.py`
explains the messages for pieces, `directory/home.py` explains homes and leases, and
`docs/internals/protocol/transfer.md` has an example of each message.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.errors import MalformedData
from p2pmods.go.gomod.h1 import h1_digest
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.zipdirectory import MAX_ZIP
from p2pmods.go.sumdb.tile_bundle import MAX_LEVELS
from p2pmods.protocol.identity.key import SIGNATURE_SIZE
from p2pmods.protocol.identity.records import MAX_RECORD
from p2pmods.protocol.wire.codec import (
    MAX_MESSAGE,
    at_most,
    between,
    checked,
    decode,
    decode_as,
    each,
    encode,
    message,
    part,
    size,
)
from p2pmods.protocol.wire.sumdb_messages import MAX_TREE_SIZE, RecordBundle

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import UnionType


MAX_PATH: Final = 1024  # characters
MAX_VERSION: Final = 256  # characters
MAX_VERSIONS: Final = 200  # in one response, so that it fits even if all have the maximum length
MAX_QUERIED_FILES: Final = 45  # files in one WhichByHash, so that it fits even if all names have the maximum length
MAX_METADATA: Final = 31 << 10  # bytes for each file in a MetadataFiles; larger ones are requested with GetFile
MAX_UNSIGNED_HASHES: Final = 2  # for one file; enough to show that its copies differ
MAX_MANIFEST: Final = 18 << 10  # bytes; a manifest signed by 100 nodes has 17,000
MAX_INFO: Final = 8 << 10  # bytes; an `.info` with an Origin has about 200
MAX_METADATA_BODY: Final = 2 * MAX_MESSAGE + 4
SHA256_SIZE: Final = 32
TOKEN_SIZE: Final = 16

# The wire values of the file kinds. They are indexes into KINDS.
INFO: Final = 0
MOD: Final = 1
ZIP: Final = 2
KINDS: Final = (FileKind.INFO, FileKind.MOD, FileKind.ZIP)

# The codes with which a request for a file is refused. See `wire/events.py` for the codes below 64.
NOT_HELD: Final = 64
BUSY: Final = 65
STOPPED: Final = 66  # this node has abandoned its download of the file
IN_PIECES: Final = 67  # the file is large: send Follow, and request pieces

# Values of `MetadataHead.state`.
READY: Final = 0
FETCHING: Final = 1  # the home is downloading the files from its upstream, and the body will follow
FETCH_YOURSELF: Final = 2  # the home cannot get the files, so the requester must download them itself


@part
class _ModuleFields:
    """The leading fields of a message about one module version."""

    path: str = checked(at_most(MAX_PATH))
    version: str = checked(at_most(MAX_VERSION))

    @property
    def module(self) -> ModuleVersion:
        """The module version. Raises InvalidPath or InvalidVersion."""
        return ModuleVersion(self.path, self.version)


@part
class _FileFields(_ModuleFields):
    """The leading fields of a message about one file of a module version."""

    kind: int = checked(between(INFO, ZIP))

    @property
    def key(self) -> FileKey:
        """The file's key. Raises InvalidPath or InvalidVersion."""
        return FileKey(self.module, KINDS[self.kind])


@message(70)
class GetFile(_FileFields):
    """Request: send one file, starting at `offset`. The response is a FileHead, with the bytes as its body.

    `sha256` selects a complete file, and `token` a file that is being downloaded under that lease. If both are None,
    any cached copy will do. `in_pieces` means that the requester prefers pieces if the file is large and still being
    downloaded.
    """

    offset: int = checked(between(0, MAX_ZIP))
    sha256: bytes | None = checked(size(SHA256_SIZE), default=None)
    token: bytes | None = checked(size(TOKEN_SIZE), default=None)
    in_pieces: bool = False


@message(71)
class FileHead:
    """Response: the rest of the file follows as the body. Both fields are None while it is still being downloaded."""

    length: int | None = checked(between(0, MAX_ZIP))
    sha256: bytes | None = checked(size(SHA256_SIZE))


@message(72)
class GetMetadata(_FileFields):
    """Request to a home: send a version's `.info` and `.mod` files, and the record that verifies the `.mod`.

    With `cached_only`, the home must not download them. `tree` and `levels` are the `size` and `levels` of an
    AskRecord. The response is a MetadataHead, with a body (see `pack_metadata`) unless its state is FETCH_YOURSELF.
    """

    kind: int = checked(between(INFO, MOD))
    cached_only: bool
    tree: int = checked(between(0, MAX_TREE_SIZE))
    levels: int = checked(between(0, MAX_LEVELS))


@message(73)
class MetadataHead:
    """Response to GetMetadata. `state` is READY, FETCHING or FETCH_YOURSELF."""

    state: int = checked(between(READY, FETCH_YOURSELF))


@message(74)
class MetadataFiles:
    """The metadata files that a home has for a module version.

    The `.info` has an Origin only in a team. The `.mod` is sent only if it has been verified against the checksum
    database.
    """

    info: bytes | None = checked(at_most(MAX_METADATA))
    mod: bytes | None = checked(at_most(MAX_METADATA))


@message(75)
class GetVersions:
    """Request: for which versions of a module does the peer have a verified `.mod`? The response is Versions."""

    path: str = checked(at_most(MAX_PATH))


@message(76)
class Versions:
    """Response: the versions, in any order. If there are too many, only the highest are listed."""

    versions: tuple[str, ...] = checked(each(MAX_VERSIONS, at_most(MAX_VERSION)))


@message(84)
class GetByHash(_FileFields):
    """Request: send the `.mod` file or zip with this `h1:` digest, from any local cache. Answered like GetFile.

    In a team the file need not be verified, because the requester's go.sum supplies the hash.
    """

    kind: int = checked(between(MOD, ZIP))
    h1: bytes = checked(size(SHA256_SIZE))


@message(86)
class GetManifest(_ModuleFields):
    """Request for the manifest of a private module version, in a team that shares its path.

    The response is ManifestReply.
    """


@message(89)
class GetCopiedManifest(_ModuleFields):
    """Request like GetManifest. If the peer has accepted no manifest, it sends the one that it keeps with a copy."""


@message(87)
class ManifestReply:
    """Response: a signed manifest, and an `.info` with the Version and, if they are known, Time and Origin."""

    manifest: bytes = checked(at_most(MAX_MANIFEST))
    info: bytes = checked(at_most(MAX_INFO))


@message(97)
class GetUnsigned(_ModuleFields):
    """Request for what a teammate has of a private version without a manifest. The response is UnsignedReply."""


def _check_hashes(_field: str, hashes: tuple[str, ...]) -> None:
    if len(hashes) > MAX_UNSIGNED_HASHES or not all(map(h1_digest, hashes)):
        raise ValueError("invalid list of hashes")


@message(98)
class UnsignedReply:
    """Response: the `h1:` hashes of the sender's copies that no manifest lists, and the `.info` if it has one."""

    mod_hashes: tuple[str, ...] = checked(_check_hashes)
    zip_hashes: tuple[str, ...] = checked(_check_hashes)
    info: bytes = checked(at_most(MAX_INFO))

    def hashes(self, kind: FileKind) -> tuple[str, ...]:
        return self.zip_hashes if kind is FileKind.ZIP else self.mod_hashes


@message(88)
class ManifestConflict(_ModuleFields):
    """Notice: two signed manifests state different hashes for one module version."""

    first: bytes = checked(at_most(MAX_MANIFEST))
    second: bytes = checked(at_most(MAX_MANIFEST))


@message(85)
class WhichByHash:
    """Request: which of these files could the peer serve by hash? The response is a Have with one bit per file."""

    files: tuple[GetByHash, ...] = checked(at_most(MAX_QUERIED_FILES))


@dataclass(frozen=True, slots=True)
class MetadataBody:
    """The body of a response to GetMetadata.

    `record` is the checksum database record that verifies the `.mod`, or None if the home does not have it.
    """

    files: MetadataFiles
    record: RecordBundle | None


def pack_metadata(body: MetadataBody) -> bytes:
    """Encode a body as the 4-byte length of the encoded files, the encoded files, and the encoded record."""
    files = encode(body.files)
    record = encode(body.record) if body.record is not None else b""
    return len(files).to_bytes(4, "big") + files + record


def unpack_metadata(data: bytes) -> MetadataBody:
    """Decode a body that `pack_metadata` encoded. Raises MalformedData."""
    end = 4 + int.from_bytes(data[:4], "big")
    if len(data) < max(4, end):
        raise MalformedData("metadata", "truncated")
    record = decode_as(RecordBundle, data[end:]) if len(data) > end else None
    return MetadataBody(decode_as(MetadataFiles, data[4:end]), record)


PIECE_SIZE: Final = 64 << 10  # bytes
MAX_PIECES: Final = -(-MAX_ZIP // PIECE_SIZE)
HASHES_PER_MESSAGE: Final = 512  # hashes in one message; a list is signed at every multiple of this
MAX_PIECES_PER_REQUEST: Final = 16  # pieces in one request
# A zip that is still arriving is listed, assigned and requested in aligned batches of this many pieces if possible,
# because the messages about a piece cost more CPU time than its bytes.
BATCH_SIZE: Final = 8
MAX_OTHER_FOLLOWERS: Final = 16  # records in one OtherFollowers
PUBLIC_KEY_SIZE: Final = 32


def piece_count(length: int) -> int:
    """Return the number of pieces in a file of `length` bytes."""
    return -(-length // PIECE_SIZE)


@part
class ZipName(_ModuleFields):
    """Identifies a zip, either by its `sha256` or by the `token` of the lease under which it is being downloaded."""

    sha256: bytes | None = checked(size(SHA256_SIZE))
    token: bytes | None = checked(size(TOKEN_SIZE))

    def __post_init__(self) -> None:
        if (self.sha256 is None) == (self.token is None):
            raise ValueError("exactly one of sha256 and token must be set")

    @property
    def key(self) -> FileKey:
        """The zip's file key. Raises InvalidPath or InvalidVersion."""
        return FileKey(self.module, FileKind.ZIP)

    @property
    def text(self) -> bytes:
        """The form of the name that a piece list's signature covers."""
        which = f"token {self.token.hex()}" if self.token is not None else f"sha256 {(self.sha256 or b'').hex()}"
        return f"{self.path}@{self.version} {which}".encode()


@message(77)
class Follow:
    """Request: subscribe to a zip's piece list, starting at hash number `known`, and to the peer's pieces.

    `record` is the requester's signed record, which the peer may pass on to other followers. The response is
    FollowAck. Its body is a stream of length-prefixed PieceHashes, Have and OtherFollowers messages, which lasts
    until the requester has the whole zip.
    """

    name: ZipName
    known: int = checked(between(0, MAX_PIECES))
    record: bytes = checked(at_most(MAX_RECORD))


@message(78)
class FollowAck:
    """Response: the announcements follow as the body."""


@message(79)
class PieceHashes:
    """Announcement: the concatenated SHA-256 hashes of the pieces, starting at piece `start`.

    `length` is the size of the zip in bytes if these are the last hashes, and None otherwise. `signer` is the public
    key of the list's creator, whose `signature` covers the list up to the last of these hashes.
    """

    start: int = checked(between(0, MAX_PIECES))
    hashes: bytes = checked(at_most(HASHES_PER_MESSAGE * SHA256_SIZE))
    length: int | None = checked(between(0, MAX_ZIP))
    signer: bytes = checked(size(PUBLIC_KEY_SIZE))
    signature: bytes = checked(size(SIGNATURE_SIZE))

    def __post_init__(self) -> None:
        if len(self.hashes) % SHA256_SIZE:
            raise ValueError("truncated hash")


@message(80)
class Have:
    """Announcement: the sender has these pieces, in addition to earlier ones. Bit i of byte j is piece 8j + i."""

    pieces: bytes = checked(at_most((MAX_PIECES + 7) // 8))


@message(81)
class OtherFollowers:
    """Announcement: the signed records of other nodes that follow the sender for this zip."""

    records: tuple[bytes, ...] = checked(each(MAX_OTHER_FOLLOWERS, at_most(MAX_RECORD)))


Announcement = PieceHashes | Have | OtherFollowers


@message(82)
class GetPieces:
    """Request: send `count` announced pieces, starting at `first`. The response is Pieces."""

    name: ZipName
    first: int = checked(between(0, MAX_PIECES - 1))
    count: int = checked(between(1, MAX_PIECES_PER_REQUEST))


@message(83)
class Pieces:
    """Response: the pieces follow as the body."""


def pack_announcement(announcement: object) -> bytes:
    """Encode an announcement with a 2-byte length prefix."""
    data = encode(announcement)
    return len(data).to_bytes(2, "big") + data


class AnnouncementReader:
    """Decodes a stream of length-prefixed messages of this `kind` from a body that arrives in chunks of any size."""

    def __init__(self, kind: type | UnionType = Announcement) -> None:
        self._kind = kind
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[Any]:
        """Yield the announcements that `data` completes. Raises MalformedData."""
        self._buffer += data
        while len(self._buffer) >= 2:
            end = 2 + int.from_bytes(self._buffer[:2], "big")
            if len(self._buffer) < end:
                return
            announcement = decode(bytes(self._buffer[2:end]))
            del self._buffer[:end]
            if not isinstance(announcement, self._kind):
                raise MalformedData("announcement", f"unexpected {type(announcement).__name__}")
            yield announcement


assert MAX_MESSAGE <= 1 << 16  # so that a 2-byte length prefix is enough

"""The messages that transfer files, numbers 70 to 89; docs/protocol/transfer.md shows each.

All answers are untrusted: the receiver verifies them like data from an upstream, and more strictly. A node that wants
a large object follows others that want or have it: the body of the answer to a Follow is a stream of news about the
piece list and the pieces that they have.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import attrs

from p2pmods.errors import MalformedData
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.gomod.zipdirectory import MAX_ZIP
from p2pmods.protocol.identity.key import SIGNATURE_SIZE
from p2pmods.protocol.identity.records import MAX_RECORD
from p2pmods.protocol.wire.codec import (
    MAX_MESSAGE,
    at_most,
    between,
    decode,
    decode_as,
    each,
    encode,
    message,
    part,
    size,
)
from p2pmods.protocol.wire.sumdb_messages import MAX_SIZE, RecordBundle
from p2pmods.sumdb.bundle import MAX_LEVELS

if TYPE_CHECKING:
    from collections.abc import Iterator


MAX_PATH: Final = 1024  # characters
MAX_VERSION: Final = 256  # characters
MAX_VERSIONS: Final = 200  # in one answer, which they fit at their longest
MAX_NAMED: Final = 45  # files in one question, which they fit at their longest
MAX_SMALL: Final = 31 << 10  # bytes of each file in a SmallFiles; larger ones are requested with GetFile
MAX_MANIFEST: Final = 18 << 10  # bytes; one that 100 nodes signed has 17,000
MAX_INFO: Final = 8 << 10  # bytes; with Version and Time alone it has a hundred
MAX_SMALL_BODY: Final = 2 * MAX_MESSAGE + 4
SHA256_SIZE: Final = 32
TOKEN_SIZE: Final = 16

INFO: Final = 0
MOD: Final = 1
ZIP: Final = 2
KINDS: Final = (FileKind.INFO, FileKind.MOD, FileKind.ZIP)

# Why a request for a file is refused; see wire.events for codes below 64.
NOT_HELD: Final = 64
BUSY: Final = 65
STOPPED: Final = 66  # this node gave up downloading the file
IN_PIECES: Final = 67  # the file is large: send Follow, and request pieces

# The state of small files in a home's answer.
READY: Final = 0
FETCHING: Final = 1  # the home is fetching them from upstream, and the body follows
YOURSELF: Final = 2  # the home cannot get them: fetch them yourself


@part
class _OfModule:
    """The first fields of a message about one module version."""

    path: str = attrs.field(validator=at_most(MAX_PATH))
    version: str = attrs.field(validator=at_most(MAX_VERSION))

    @property
    def module(self) -> ModuleVersion:
        """Raises InvalidPath, InvalidVersion."""
        return ModuleVersion(self.path, self.version)


@part
class _OfFile(_OfModule):
    """The same for one of its files."""

    kind: int = attrs.field(validator=between(INFO, ZIP))

    @property
    def key(self) -> FileKey:
        """Raises InvalidPath, InvalidVersion."""
        return FileKey(self.module, KINDS[self.kind])


@message(70)
class GetFile(_OfFile):
    """Request: the bytes of one file from `offset` on. Answered by a FileHead and the bytes as its body.

    `sha256` names the wanted object, `token` one that is being downloaded under that lease; both None: any that is
    held. `in_pieces`: if the file is large and still being downloaded, the asker prefers pieces.
    """

    offset: int = attrs.field(validator=between(0, MAX_ZIP))
    sha256: bytes | None = attrs.field(default=None, validator=size(SHA256_SIZE))
    token: bytes | None = attrs.field(default=None, validator=size(TOKEN_SIZE))
    in_pieces: bool = False


@message(71)
class FileHead:
    """Answer: the body follows, to the end of the file. Both are None as long as the end is not known."""

    length: int | None = attrs.field(validator=between(0, MAX_ZIP))
    sha256: bytes | None = attrs.field(validator=size(SHA256_SIZE))


@message(72)
class GetSmall(_OfFile):
    """Request to a home: the `.info` and `.mod` of a module version, and the record that proves the `.mod`.

    `held_only`: do not fetch them. `tree` and `levels` are `size` and `levels` of an AskRecord. Answered by a
    SmallHead and, unless that says YOURSELF, a body (see pack_small).
    """

    kind: int = attrs.field(validator=between(INFO, MOD))
    held_only: bool
    tree: int = attrs.field(validator=between(0, MAX_SIZE))
    levels: int = attrs.field(validator=between(0, MAX_LEVELS))


@message(73)
class SmallHead:
    """Answer: READY, FETCHING or YOURSELF."""

    state: int = attrs.field(validator=between(READY, YOURSELF))


@message(74)
class SmallFiles:
    """The small files that a home has of a module version.

    An `.info` has only Version and Time. A `.mod` is only sent when the checksum database proves it.
    """

    info: bytes | None = attrs.field(validator=at_most(MAX_SMALL))
    mod: bytes | None = attrs.field(validator=at_most(MAX_SMALL))


@message(75)
class GetVersions:
    """Request: the versions of a module that you hold complete and verified. Answered by Versions."""

    path: str = attrs.field(validator=at_most(MAX_PATH))


@message(76)
class Versions:
    """Answer: the versions, or the highest ones if there are too many, in any order."""

    versions: tuple[str, ...] = attrs.field(validator=each(MAX_VERSIONS, at_most(MAX_VERSION)))


@message(84)
class GetByHash(_OfFile):
    """Request: the `.mod` or zip with this `h1:` digest, wherever you have it. Answered as GetFile.

    In a swarm of the user's own it need not be proven: the asker's go.sum names the hash.
    """

    kind: int = attrs.field(validator=between(MOD, ZIP))
    h1: bytes = attrs.field(validator=size(SHA256_SIZE))


@message(86)
class GetManifest(_OfModule):
    """Request: what vouches for a private module version, in a swarm that shares its path. Answered by Vouched."""


@message(87)
class Vouched:
    """Answer: a signed manifest, and an `.info` with Version and, if it is known, Time."""

    manifest: bytes = attrs.field(validator=at_most(MAX_MANIFEST))
    info: bytes = attrs.field(validator=at_most(MAX_INFO))


@message(88)
class ManifestsDiffer(_OfModule):
    """Notice: two signed manifests state different hashes for one module version."""

    first: bytes = attrs.field(validator=at_most(MAX_MANIFEST))
    second: bytes = attrs.field(validator=at_most(MAX_MANIFEST))


@message(85)
class WhichByHash:
    """Request: which of these could you give for their hashes? Answered by a Have with a bit for each."""

    files: tuple[GetByHash, ...] = attrs.field(validator=at_most(MAX_NAMED))


@dataclass(frozen=True, slots=True)
class SmallFilesBody:
    """The body of an answer to GetSmall: the files, and the record that proves the `.mod`, if the home has it."""

    files: SmallFiles
    record: RecordBundle | None


def pack_small(small: SmallFilesBody) -> bytes:
    """The length of the encoded files in four bytes, the encoded files, then the encoded record."""
    files = encode(small.files)
    record = encode(small.record) if small.record is not None else b""
    return len(files).to_bytes(4, "big") + files + record


def unpack_small(data: bytes) -> SmallFilesBody:
    """The inverse of `pack_small`. Raises MalformedData."""
    end = 4 + int.from_bytes(data[:4], "big")
    if len(data) < max(4, end):
        raise MalformedData("metadata", "truncated")
    record = decode_as(RecordBundle, data[end:]) if len(data) > end else None
    return SmallFilesBody(decode_as(SmallFiles, data[4:end]), record)


PIECE: Final = 64 << 10  # bytes
MAX_PIECES: Final = -(-MAX_ZIP // PIECE)
STEP: Final = 512  # hashes in one message, at most; a list is signed at every multiple of it
MAX_SPAN: Final = 16  # pieces in one request
MAX_OTHERS: Final = 16
PUBLIC_KEY_SIZE: Final = 32


def count_of(length: int) -> int:
    """How many pieces an object of `length` bytes has."""
    return -(-length // PIECE)


@part
class ObjectName(_OfModule):
    """A zip: the one with this `sha256`, or the one that is fetched under the lease with this `token`."""

    sha256: bytes | None = attrs.field(validator=size(SHA256_SIZE))
    token: bytes | None = attrs.field(validator=size(TOKEN_SIZE))

    def __attrs_post_init__(self) -> None:
        if (self.sha256 is None) == (self.token is None):
            raise ValueError("exactly one of sha256 and token must be set")

    @property
    def key(self) -> FileKey:
        """Raises InvalidPath, InvalidVersion."""
        return FileKey(self.module, FileKind.ZIP)

    @property
    def text(self) -> bytes:
        """The name that a piece list's signature covers."""
        which = f"token {self.token.hex()}" if self.token is not None else f"sha256 {(self.sha256 or b'').hex()}"
        return f"{self.path}@{self.version} {which}".encode()


@message(77)
class Follow:
    """Request: send me this object's piece list from hash number `known` on, and tell me which pieces you have.

    `record` is the asker's own signed record, which you may pass to others. Answered by Followed, with news as its
    body until the asker has the whole object: ListGrew, Have and Others, each preceded by its length.
    """

    name: ObjectName
    known: int = attrs.field(validator=between(0, MAX_PIECES))
    record: bytes = attrs.field(validator=at_most(MAX_RECORD))


@message(78)
class Followed:
    """Answer: the news follow as the body."""


@message(79)
class ListGrew:
    """The SHA-256s of the pieces from number `start` on, concatenated.

    `length` is that of the object in bytes, if these are the last. `signer` is the public key of the list's maker,
    whose `signature` covers the list up to the last of these.
    """

    start: int = attrs.field(validator=between(0, MAX_PIECES))
    hashes: bytes = attrs.field(validator=at_most(STEP * SHA256_SIZE))
    length: int | None = attrs.field(validator=between(0, MAX_ZIP))
    signer: bytes = attrs.field(validator=size(PUBLIC_KEY_SIZE))
    signature: bytes = attrs.field(validator=size(SIGNATURE_SIZE))

    def __attrs_post_init__(self) -> None:
        if len(self.hashes) % SHA256_SIZE:
            raise ValueError("truncated hash")


@message(80)
class Have:
    """The sender has these pieces, besides those named earlier: bit i of byte j is piece 8j + i."""

    pieces: bytes = attrs.field(validator=at_most((MAX_PIECES + 7) // 8))


@message(81)
class Others:
    """Signed records of nodes that follow the sender for this object."""

    records: tuple[bytes, ...] = attrs.field(validator=each(MAX_OTHERS, at_most(MAX_RECORD)))


PieceNews = ListGrew | Have | Others


@message(82)
class GetPieces:
    """Request: `count` pieces from `first` on, which you said you have. Answered by Pieces with the bytes as body."""

    name: ObjectName
    first: int = attrs.field(validator=between(0, MAX_PIECES - 1))
    count: int = attrs.field(validator=between(1, MAX_SPAN))


@message(83)
class Pieces:
    """Answer: the pieces follow as the body."""


def pack_news(news: object) -> bytes:
    """A piece of news, preceded by its length in two bytes."""
    data = encode(news)
    return len(data).to_bytes(2, "big") + data


class NewsReader:
    """The inverse of `pack_news`, for a body that arrives in slices of any size."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[PieceNews]:
        """The news that `data` completes. Raises MalformedData."""
        self._buffer += data
        while len(self._buffer) >= 2:
            end = 2 + int.from_bytes(self._buffer[:2], "big")
            if len(self._buffer) < end:
                return
            news = decode(bytes(self._buffer[2:end]))
            del self._buffer[:end]
            if not isinstance(news, PieceNews):
                raise MalformedData("piece announcement", f"unexpected {type(news).__name__}")
            yield news


assert MAX_MESSAGE <= 1 << 16  # so that two bytes are enough

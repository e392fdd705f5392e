"""A zip's piece list: the SHA-256 of each piece, signed by the node that creates the list.

The creator extends the list while it downloads the zip. Each signature covers the length of the list so far and a
hash chain over all of it, so any node can forward the list but only its creator can extend it. (A finished zip has no
token, and any provider may sign a list for it, as long as it agrees with the known hashes.)

The list lets a node verify each piece separately. Whether the zip itself is the right one is verified once it is
complete.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.identity.key import check_signature, sign
from p2pmods.protocol.transfer.messages import (
    HASHES_PER_MESSAGE,
    MAX_PIECES,
    SHA256_SIZE,
    PieceHashes,
    ZipName,
    piece_count,
)

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey


_DOMAIN: Final = "piece list"
# The length that is signed while the zip's size is unknown.
_UNKNOWN_LENGTH: Final = (1 << 64) - 1


class PieceList:
    """The known part of a piece list.

    `signer` is its creator's public key. If that is not known in advance, it is None until a part has been accepted.
    """

    def __init__(self, name: ZipName, signer: bytes | None = None) -> None:
        self.name = name
        self.signer = signer
        self.hashes: list[bytes] = []
        self.length: int | None = None  # size of the zip in bytes, once the list is complete
        self._chain = [hashlib.sha256(name.text).digest()]  # entry i is the hash chain over the first i hashes
        # Signatures by the number of hashes that they cover: every multiple of HASHES_PER_MESSAGE, and the latest.
        self._signatures: dict[int, bytes] = {}

    @property
    def is_complete(self) -> bool:
        return self.length is not None

    def append(self, digest: bytes) -> None:
        """Add the SHA-256 of the next piece. Only the creator calls this; other nodes use `extend`."""
        self.hashes.append(digest)
        self._chain.append(hashlib.sha256(self._chain[-1] + digest).digest())

    def finish(self, length: int) -> None:
        """Complete the list, as its creator. The last signature is dropped, because it does not cover the length."""
        self.length = length
        self._signatures.pop(len(self.hashes), None)

    def part(self, start: int, key: Ed25519PrivateKey | None) -> PieceHashes | None:
        """Return one message's worth of hashes, starting at `start`. The creator passes its `key` to sign them.

        Return None if there are no more hashes, or none that a signature covers.
        """
        end = self._end_of_part(start, key is not None)
        if end is None:
            return None
        if key is not None and end not in self._signatures:
            self._store_signature(end, sign(key, _DOMAIN, self._signed_bytes(end)))
        assert self.signer is not None
        length = self.length if end == len(self.hashes) else None
        hashes = b"".join(self.hashes[start:end])
        return PieceHashes(start, hashes, length, self.signer, self._signatures[end])

    def extend(self, part: PieceHashes) -> bool:
        """Add a part that another node sent. Return False if it contradicts the known hashes.

        Raises MalformedData if it is invalid, is not signed by the list's creator, or would leave a gap.
        """
        if self.signer not in (None, part.signer) and self.name.token is not None:
            raise MalformedData("piece list", "not signed by the downloading node")
        hashes = [part.hashes[at : at + SHA256_SIZE] for at in range(0, len(part.hashes), SHA256_SIZE)]
        end = part.start + len(hashes)
        if part.start > len(self.hashes) or end > MAX_PIECES:
            raise MalformedData("piece list", "has a gap or too many pieces")
        if part.length is not None and piece_count(part.length) != end:
            raise MalformedData("piece list", "file length does not match the number of pieces")
        known = self.hashes[part.start : end]
        if known != hashes[: len(known)] or (self.is_complete and not self._agrees(part, end)):
            return False
        if len(known) < len(hashes) or (part.length is not None and not self.is_complete):
            self._verify_and_append(part, hashes[len(known) :], end)
        return True

    def _agrees(self, part: PieceHashes, end: int) -> bool:
        assert self.length is not None
        return end <= len(self.hashes) and part.length in (None, self.length)

    def _verify_and_append(self, part: PieceHashes, fresh: list[bytes], end: int) -> None:
        before = len(self.hashes)
        for digest in fresh:
            self.append(digest)
        self.length = part.length
        try:
            check_signature(part.signer, _DOMAIN, self._signed_bytes(end), part.signature)
        except MalformedData:
            del self.hashes[before:], self._chain[before + 1 :]
            self.length = None
            raise
        self.signer = part.signer
        self._store_signature(end, part.signature)

    def _store_signature(self, end: int, signature: bytes) -> None:
        for old in [at for at in self._signatures if at % HASHES_PER_MESSAGE and at < end]:
            del self._signatures[old]
        self._signatures[end] = signature

    def _end_of_part(self, start: int, is_creator: bool) -> int | None:
        whole = len(self.hashes)
        if start > whole or (start == whole and not self.is_complete):
            return None
        step = (start // HASHES_PER_MESSAGE + 1) * HASHES_PER_MESSAGE
        if whole > step:
            return step if is_creator or step in self._signatures else None
        return whole if is_creator or whole in self._signatures else None

    def _signed_bytes(self, end: int) -> bytes:
        length = self.length if end == len(self.hashes) and self.length is not None else _UNKNOWN_LENGTH
        return self._chain[end] + end.to_bytes(4, "big") + length.to_bytes(8, "big")

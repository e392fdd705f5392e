"""The piece list of an object: the SHA-256 of each piece, signed by its maker, which extends it while it fetches.

Each signature covers the list so far: its length, and a hash over all of it. So every node can pass the list on, and
only its maker can extend it. With the list a node can verify each piece by itself. Whether the object is the right
one is verified when it is complete.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

from p2pmods.errors import MalformedData
from p2pmods.protocol.identity.key import check_signature, sign
from p2pmods.protocol.transfer.messages import MAX_PIECES, SHA256_SIZE, STEP, ListGrew, ObjectName, count_of

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey


_DOMAIN: Final = "piece list"
_GROWING: Final = (1 << 64) - 1


class PieceList:
    """The list as far as it is known. `signer` is the maker's public key; None until a part has been accepted."""

    def __init__(self, name: ObjectName, signer: bytes | None = None) -> None:
        self.name = name
        self.signer = signer
        self.hashes: list[bytes] = []
        self.length: int | None = None  # of the object in bytes, once the list is complete
        self._chain = [hashlib.sha256(name.text).digest()]  # over the first 0, 1, … hashes
        self._signatures: dict[int, bytes] = {}  # by the number of hashes covered: each STEP, and the latest

    @property
    def is_complete(self) -> bool:
        return self.length is not None

    def append(self, digest: bytes) -> None:
        """Add the SHA-256 of the next piece. For the maker; other nodes use `extend`."""
        self.hashes.append(digest)
        self._chain.append(hashlib.sha256(self._chain[-1] + digest).digest())

    def finish(self, length: int) -> None:
        """Complete the list. For the maker. The last signature, made without the length, is dropped."""
        self.length = length
        self._signatures.pop(len(self.hashes), None)

    def part(self, start: int, key: Ed25519PrivateKey | None) -> ListGrew | None:
        """The hashes from number `start` on that fit one message; the maker passes its `key` to sign them.

        None when there are no more, or none with a signature.
        """
        end = self._end_of_part(start, key is not None)
        if end is None:
            return None
        if key is not None and end not in self._signatures:
            self._note(end, sign(key, _DOMAIN, self._statement(end)))
        assert self.signer is not None
        length = self.length if end == len(self.hashes) else None
        hashes = b"".join(self.hashes[start:end])
        return ListGrew(start, hashes, length, self.signer, self._signatures[end])

    def extend(self, part: ListGrew) -> bool:
        """Add a part from another node. False when it contradicts what is known.

        Raises MalformedData when it is no valid part, is not signed by the maker, or leaves a gap.
        """
        if self.signer not in (None, part.signer) and self.name.token is not None:
            raise MalformedData("piece list", "not signed by the downloading node")
        hashes = [part.hashes[at : at + SHA256_SIZE] for at in range(0, len(part.hashes), SHA256_SIZE)]
        end = part.start + len(hashes)
        if part.start > len(self.hashes) or end > MAX_PIECES:
            raise MalformedData("piece list", "has a gap or too many pieces")
        if part.length is not None and count_of(part.length) != end:
            raise MalformedData("piece list", "file length does not match the number of pieces")
        known = self.hashes[part.start : end]
        if known != hashes[: len(known)] or (self.is_complete and not self._agrees(part, end)):
            return False
        if len(known) < len(hashes) or (part.length is not None and not self.is_complete):
            self._take(part, hashes[len(known) :], end)
        return True

    def _agrees(self, part: ListGrew, end: int) -> bool:
        assert self.length is not None
        return end <= len(self.hashes) and part.length in (None, self.length)

    def _take(self, part: ListGrew, fresh: list[bytes], end: int) -> None:
        before = len(self.hashes)
        for one in fresh:
            self.append(one)
        self.length = part.length
        try:
            check_signature(part.signer, _DOMAIN, self._statement(end), part.signature)
        except MalformedData:
            del self.hashes[before:], self._chain[before + 1 :]
            self.length = None
            raise
        self.signer = part.signer
        self._note(end, part.signature)

    def _note(self, end: int, signature: bytes) -> None:
        for old in [at for at in self._signatures if at % STEP and at < end]:
            del self._signatures[old]
        self._signatures[end] = signature

    def _end_of_part(self, start: int, is_maker: bool) -> int | None:
        whole = len(self.hashes)
        if start > whole or (start == whole and not self.is_complete):
            return None
        step = (start // STEP + 1) * STEP
        if whole > step:
            return step if is_maker or step in self._signatures else None
        return whole if is_maker or whole in self._signatures else None

    def _statement(self, end: int) -> bytes:
        length = self.length if end == len(self.hashes) and self.length is not None else _GROWING
        return self._chain[end] + end.to_bytes(4, "big") + length.to_bytes(8, "big")

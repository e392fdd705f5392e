"""What members of a swarm say of the packages that they compiled. docs/protocol/compiled.md has the rules."""

from __future__ import annotations

import hashlib
import struct
from typing import TYPE_CHECKING, Final

import attrs

from p2pmods.errors import MalformedData
from p2pmods.protocol.identity.key import (
    NODE_ID_SIZE,
    SIGNATURE_SIZE,
    check_signature,
    node_id,
    public_of_id,
    sign,
)
from p2pmods.protocol.wire.codec import at_most, between, decode_as, encode, encode_part, message, part, size

if TYPE_CHECKING:
    from collections.abc import Iterable

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

STANDARD: Final = "std"  # in the place of a module version
HASH: Final = 32  # bytes of go's action and output ids: SHA-256
TAG: Final = 16  # bytes that stand for a variant or a module version
MAX_MODULES: Final = 4000  # in one question, which has 64 KiB
MAX_NAME: Final = 1000
_DOMAIN: Final = "compiled package"
_LENGTH: Final = struct.Struct(">H")


def tag_of(text: str) -> bytes:
    return hashlib.sha256(text.encode(errors="replace")).digest()[:TAG]


def source_tag(node: str, module: str, h1: str) -> bytes:
    """Return the tag by which `node` shows that it knows the hash of the zip of `module` (PATH@VERSION).

    The tag does not reveal the hash, and it is of no use to any other node.
    """
    return tag_of(f"{node} {module} {h1}")


@part
class Compiled:
    """go compiled `package` of `module` (PATH@VERSION or STANDARD) to `size` bytes whose hash is `output`.

    `action` is go's hash of all that went into it. `variant` is the tag of go's version, system and flags.
    """

    variant: bytes = attrs.field(validator=size(TAG))
    module: str = attrs.field(validator=at_most(MAX_NAME))
    package: str = attrs.field(validator=at_most(MAX_NAME))
    action: bytes = attrs.field(validator=size(HASH))
    output: bytes = attrs.field(validator=size(HASH))
    size: int = attrs.field(validator=between(1, 1 << 40))


@message(100)
class WhatCompiled:
    """Request: what did you compile of these modules, whose tags follow each other? Answered by CompiledFollows."""

    variant: bytes = attrs.field(validator=size(TAG))
    modules: bytes = attrs.field(validator=at_most(MAX_MODULES * TAG))

    @property
    def tags(self) -> frozenset[bytes]:
        return frozenset(self.modules[at : at + TAG] for at in range(0, len(self.modules), TAG))


@message(101)
class CompiledFollows:
    """Answer with a body: to WhatCompiled see `join_words`; to GetCompiled the package, as a raw deflate stream."""


@message(102)
class Word:
    """In a body: `node` says that it compiled this itself."""

    compiled: Compiled
    node: str = attrs.field(validator=size(NODE_ID_SIZE))
    signature: bytes = attrs.field(validator=size(SIGNATURE_SIZE))

    def is_genuine(self) -> bool:
        try:
            check_signature(public_of_id(self.node), _DOMAIN, encode_part(self.compiled), self.signature)
        except MalformedData:
            return False
        return True


@message(103)
class GetCompiled:
    """Request: the package that you compiled so."""

    action: bytes = attrs.field(validator=size(HASH))
    output: bytes = attrs.field(validator=size(HASH))


@message(104)
class WordsDiffer:
    """Notice: two nodes have other results of one action."""

    first: Word
    second: Word

    def is_true(self) -> bool:
        one, other = self.first.compiled, self.second.compiled
        differs = (one.variant, one.action) == (other.variant, other.action) and one.output != other.output
        return differs and self.first.is_genuine() and self.second.is_genuine()


def word_of(key: Ed25519PrivateKey, compiled: Iterable[Compiled]) -> list[Word]:
    """The words of the node with this key."""
    node = node_id(key)
    return [Word(one, node, sign(key, _DOMAIN, encode_part(one))) for one in compiled]


def join_words(words: Iterable[Word]) -> bytes:
    """Each with its length before it."""
    return b"".join(_LENGTH.pack(len(data)) + data for data in map(encode, words))


def split_words(body: bytes) -> list[Word]:
    """The inverse of `join_words`; signatures are not checked. Raises MalformedData."""
    words, at = [], 0
    while at < len(body):
        start = at + _LENGTH.size
        at = start + int.from_bytes(body[at:start])
        words.append(decode_as(Word, body[start:at]))
    return words

"""The messages of the shared build cache, with which teammates attest to and exchange compiled packages.

`docs/internals/protocol/compiled.md` is the specification.
"""

from __future__ import annotations

import hashlib
import struct
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.identity.key import (
    NODE_ID_SIZE,
    SIGNATURE_SIZE,
    check_signature,
    node_id,
    public_key_from_id,
    sign,
)
from p2pmods.protocol.wire.codec import at_most, between, checked, decode_as, encode, encode_part, message, part, size

if TYPE_CHECKING:
    from collections.abc import Iterable

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

STDLIB: Final = "std"  # the module name of standard library packages
HASH_SIZE: Final = 32  # bytes in the `go` command's action and output IDs (SHA-256)
TAG_SIZE: Final = 16  # bytes in a tag: a truncated hash that identifies a variant or a module version
MAX_MODULES: Final = 4000  # tags in one ListCompiled, so that it fits in 64 KiB
MAX_NAME: Final = 1000  # characters in a module or package name
_DOMAIN: Final = "compiled package"
_LENGTH: Final = struct.Struct(">H")


def make_tag(text: str) -> bytes:
    """Return the tag of `text`: a prefix of its SHA-256."""
    return hashlib.sha256(text.encode(errors="replace")).digest()[:TAG_SIZE]


def source_tag(node: str, module: str, h1: str) -> bytes:
    """Return the tag by which `node` shows that it knows the hash of the zip of `module` (PATH@VERSION).

    The tag does not reveal the hash, and it is of no use to any other node.
    """
    return make_tag(f"{node} {module} {h1}")


@part
class CompiledPackage:
    """A build cache entry: `package` of `module` compiles to `size` bytes with the hash `output`.

    `module` is PATH@VERSION or STDLIB. `action` is the `go` command's hash of all inputs to the compilation.
    `variant` is the tag of the Go version, the platform and the build flags.
    """

    variant: bytes = checked(size(TAG_SIZE))
    module: str = checked(at_most(MAX_NAME))
    package: str = checked(at_most(MAX_NAME))
    action: bytes = checked(size(HASH_SIZE))
    output: bytes = checked(size(HASH_SIZE))
    size: int = checked(between(1, 1 << 40))


@message(100)
class ListCompiled:
    """Request: which packages of these modules has the peer compiled? The response is CompiledFollows.

    `modules` is a concatenation of tags.
    """

    variant: bytes = checked(size(TAG_SIZE))
    modules: bytes = checked(at_most(MAX_MODULES * TAG_SIZE))

    @property
    def tags(self) -> frozenset[bytes]:
        return frozenset(self.modules[offset : offset + TAG_SIZE] for offset in range(0, len(self.modules), TAG_SIZE))


@message(101)
class CompiledFollows:
    """Response with a body.

    For ListCompiled the body is a list of attestations (see `pack_attestations`). For GetCompiled it is the package,
    as a raw deflate stream.
    """


@message(102)
class Attestation:
    """A signed statement that `node` compiled a package itself. It is sent in the body of a response."""

    compiled: CompiledPackage
    node: str = checked(size(NODE_ID_SIZE))
    signature: bytes = checked(size(SIGNATURE_SIZE))

    def has_valid_signature(self) -> bool:
        try:
            check_signature(public_key_from_id(self.node), _DOMAIN, encode_part(self.compiled), self.signature)
        except MalformedData:
            return False
        return True


@message(103)
class GetCompiled:
    """Request: send the package with this action ID and output ID. The response is CompiledFollows."""

    action: bytes = checked(size(HASH_SIZE))
    output: bytes = checked(size(HASH_SIZE))


@message(104)
class AttestationConflict:
    """Notice: two nodes have attested to different outputs for the same action."""

    first: Attestation
    second: Attestation

    def is_valid(self) -> bool:
        """Return whether the two attestations really conflict and both signatures are valid."""
        first, second = self.first.compiled, self.second.compiled
        differs = (first.variant, first.action) == (second.variant, second.action) and first.output != second.output
        return differs and self.first.has_valid_signature() and self.second.has_valid_signature()


def sign_attestations(key: Ed25519PrivateKey, compiled: Iterable[CompiledPackage]) -> list[Attestation]:
    """Return an attestation for each entry, signed with `key`."""
    node = node_id(key)
    return [Attestation(entry, node, sign(key, _DOMAIN, encode_part(entry))) for entry in compiled]


def pack_attestations(attestations: Iterable[Attestation]) -> bytes:
    """Encode attestations for a response body, each with a 2-byte length prefix."""
    return b"".join(_LENGTH.pack(len(data)) + data for data in map(encode, attestations))


def unpack_attestations(body: bytes) -> list[Attestation]:
    """Decode the output of `pack_attestations` without checking the signatures. Raises MalformedData."""
    attestations, offset = [], 0
    while offset < len(body):
        start = offset + _LENGTH.size
        offset = start + int.from_bytes(body[offset:start])
        attestations.append(decode_as(Attestation, body[start:offset]))
    return attestations

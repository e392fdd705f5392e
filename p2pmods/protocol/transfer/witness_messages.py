"""The statements that say where an unsigned private file came from. Their messages use the numbers 133 and 134.

The *witness* of a file is the member whose `go` fetched it from Git. Its statement travels with every copy, so that
the copy counts exactly as long as that member does, whoever has passed it on. A statement is no manifest: it pins
nothing, and never satisfies `signers`.
"""

from __future__ import annotations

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
from p2pmods.protocol.transfer.messages import GetByHash
from p2pmods.protocol.wire.codec import at_most, checked, message, part

if TYPE_CHECKING:
    from collections.abc import Callable

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.go.gomod.module import FileKey

MAX_WITNESSES: Final = 4  # statements for one file
_DOMAIN: Final = "witness"


@part
class Witness:
    """The statement of `signer` that a file came from `node`.

    The two differ only if `node` was too old to sign. The machine that received the file from it then stores the
    statement without a signer, and signs it when it passes it on.
    """

    node: str = checked(at_most(NODE_ID_SIZE))
    signer: str = checked(at_most(NODE_ID_SIZE), default="")
    signature: bytes = checked(at_most(SIGNATURE_SIZE), default=b"")

    def signed(self, key: FileKey, h1: str, private_key: Ed25519PrivateKey) -> Witness:
        """Return the statement with a signature, unless it has one."""
        if self.signer:
            return self
        return Witness(self.node, node_id(private_key), sign(private_key, _DOMAIN, self._text(key, h1)))

    def is_signed_for(self, key: FileKey, h1: str) -> bool:
        try:
            check_signature(public_key_from_id(self.signer), _DOMAIN, self._text(key, h1), self.signature)
        except MalformedData:
            return False
        return True

    def counts(self, may_sign: Callable[[str], bool]) -> bool:
        """Return whether the team trusts everyone on whom the statement rests."""
        return may_sign(self.node) and may_sign(self.signer or self.node)

    def _text(self, key: FileKey, h1: str) -> bytes:
        return f"{key} {h1} {self.node}".encode()


@message(133)
class GetWitnesses(GetByHash):
    """Request for the statements about the file with this `h1:` digest. The response is Witnesses."""


@message(134)
class Witnesses:
    """Response: the statements that the sender makes, or keeps with its copy."""

    witnesses: tuple[Witness, ...] = checked(at_most(MAX_WITNESSES))

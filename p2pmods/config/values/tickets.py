"""A ticket: the invite to a team that has an administrator. It proves that its holder was invited, and has no secret
of the team.

In an invite, it is `_FIELDS` followed by the label. The administrator's signature travels with it, so a member can
redeem a ticket that it has never heard of.
"""

from __future__ import annotations

import hashlib
import re
import struct
from dataclasses import astuple, dataclass, field
from typing import Final

SEED_SIZE: Final = 16  # bytes
DEFAULT_LIFETIME: Final = 7 * 86400  # seconds
MAX_LIFETIME: Final = 365 * 86400  # seconds
LABEL: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,39}")
_FIELDS: Final = struct.Struct(f">32s{SEED_SIZE}s32s64s8sHIIB")  # The last one is the length of the label.


@dataclass(frozen=True, slots=True)
class Ticket:
    """`team_id` and `signer` are public keys, and `seed` yields the ticket's own private key.

    The other fields are those of the signed entry; see `p2pmods.protocol.team.entries.Invitation`.
    """

    team_id: bytes
    seed: bytes = field(repr=False)
    signer: bytes
    signature: bytes
    state: bytes
    term: int
    issued: int
    expires: int
    label: str

    @property
    def placeholder(self) -> bytes:
        """The secret that a node uses until it has the team's. It accepts no link with it."""
        return hashlib.sha256(b"p2pmods placeholder secret" + self.seed).digest()

    def pack(self) -> bytes:
        return _FIELDS.pack(*astuple(self)[:-1], len(self.label)) + self.label.encode()

    @classmethod
    def unpack(cls, data: bytes) -> tuple[Ticket, bytes]:
        """Return the ticket at the start of `data`, and the remaining bytes. Raises ValueError."""
        if len(data) < _FIELDS.size:
            raise ValueError("truncated ticket")
        team_id, seed, signer, signature, state, term, issued, expires, length = _FIELDS.unpack_from(data)
        label = data[_FIELDS.size : _FIELDS.size + length].decode("ascii")
        if len(label) != length or (label and not LABEL.fullmatch(label)):
            raise ValueError("invalid label")
        ticket = cls(team_id, seed, signer, signature, state, term, issued, expires, label)
        return ticket, data[_FIELDS.size + length :]

"""A fake peer that serves a large zip in pieces, optionally with tampered data."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

import trio

from p2pmods.protocol.identity.key import public_bytes
from p2pmods.protocol.transfer.bitfield import first_bits, pack
from p2pmods.protocol.transfer.messages import (
    PIECE_SIZE,
    Follow,
    FollowAck,
    GetPieces,
    Have,
    Pieces,
    pack_announcement,
    piece_count,
)
from p2pmods.protocol.transfer.piece_list import PieceList

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.mesh.links.incoming_request import Handler, PeerRequest
    from p2pmods.protocol.transfer.messages import ZipName
    from tests.mesh.hostile_peer import Eve


class FakePieceServer:
    """Serves `data` in pieces.

    The piece hashes are computed from `listed`, if given. `bodies` replaces individual pieces by number.
    """

    def __init__(self, data: bytes, listed: bytes | None = None, bodies: dict[int, bytes] | None = None) -> None:
        self.data = data
        self.listed = data if listed is None else listed
        self.bodies = bodies or {}
        self.requested: list[int] = []

    def install(self, eve: Eve) -> None:
        """Make `eve` handle Follow and GetPieces requests with this server."""
        eve.handlers[Follow] = self.follow_handler(eve.key)
        eve.handlers[GetPieces] = self.get

    def follow_handler(self, key: Ed25519PrivateKey) -> Handler:
        async def follow(call: PeerRequest) -> None:
            await call.reply_stream(FollowAck())
            await call.send(self.announcements(call.message.name, key))
            await trio.sleep_forever()

        return follow

    def list(self, name: ZipName, key: Ed25519PrivateKey) -> PieceList:
        piece_list = PieceList(name, public_bytes(key))
        for at in range(0, len(self.listed), PIECE_SIZE):
            piece_list.append(hashlib.sha256(self.listed[at : at + PIECE_SIZE]).digest())
        piece_list.finish(len(self.listed))
        return piece_list

    def announcements(self, name: ZipName, key: Ed25519PrivateKey) -> bytes:
        """Return the announcements of the complete piece list and of having every piece."""
        part = self.list(name, key).part(0, key)
        assert part is not None
        count = piece_count(len(self.listed))
        return pack_announcement(part) + pack_announcement(Have(pack(first_bits(count), count)))

    async def get(self, call: PeerRequest) -> None:
        wanted: GetPieces = call.message
        await call.reply_stream(Pieces())
        for piece in range(wanted.first, wanted.first + wanted.count):
            self.requested.append(piece)
            await call.send(self.bodies.get(piece, self.data[piece * PIECE_SIZE : (piece + 1) * PIECE_SIZE]))
        await call.end()

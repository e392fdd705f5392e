"""`python -m simulations.lab.recording_node …` is `p2pmods …` that writes down what it sends before that is sealed.

Frames and datagrams, and those that come when they were opened, go to the directory that LAB_TAP names, into a file
for each swarm that has its name. It is no part of the product: it wraps the functions that seal and open. With
LAB_NO_GO it finds no go command but on its PATH. With LAB_PUBLIC the lab's checksum database is the public one, so
that the node can be in the public swarm, of which a lab has its own: no packet leaves the lab.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import IO, TYPE_CHECKING

from p2pmods.cli.main import main
from p2pmods.gocmd import env
from p2pmods.mesh.links import pool, sockets
from p2pmods.mesh.links.sockets import contexts
from p2pmods.protocol.membership import core
from p2pmods.protocol.wire.seal import seal, unseal
from simulations.lab import sumdb
from simulations.lab.public_sumdb_node import PUBLIC_VARIABLE, make_public

if TYPE_CHECKING:
    import ssl

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.mesh.links.sockets import Contexts
    from p2pmods.protocol.identity.swarm import Swarm

TAP_VARIABLE = "LAB_TAP"
NO_GO_VARIABLE = "LAB_NO_GO"


def tap(directory: Path) -> None:
    """From now on, in this process."""
    encrypt, receive = sockets.SecureSocket.encrypt, sockets.SecureSocket.receive
    files: dict[bytes | ssl.SSLContext, IO[bytes]] = {}  # by what seals for the swarm: a key, or a context of TLS

    def note(sealer: bytes | ssl.SSLContext, text: bytes) -> None:
        files[sealer].write(text + b"\n")

    def tapped_contexts(swarm: Swarm, key: Ed25519PrivateKey, place: Path) -> Contexts:
        made = contexts(swarm, key, place)
        file = (directory / swarm.name).open("ab", buffering=0)
        files.update(dict.fromkeys((swarm.datagram_key, made.server, made.client), file))
        return made

    def tapped_encrypt(self: sockets.SecureSocket, text: bytes) -> None:
        note(self.tls.context, text)
        encrypt(self, text)

    async def tapped_receive(self: sockets.SecureSocket) -> bytes:
        text = await receive(self)
        note(self.tls.context, text)
        return text

    def tapped_seal(key: bytes, plain: bytes, nonce: bytes) -> bytes:
        note(key, plain)
        return seal(key, plain, nonce)

    def tapped_unseal(key: bytes, sealed: bytes) -> bytes:
        plain = unseal(key, sealed)
        note(key, plain)
        return plain

    _put(pool, "contexts", tapped_contexts)
    _put(sockets.SecureSocket, "encrypt", tapped_encrypt)
    _put(sockets.SecureSocket, "receive", tapped_receive)
    _put(core, "seal", tapped_seal)
    _put(core, "unseal", tapped_unseal)


def _put(where: object, name: str, value: object) -> None:
    if not hasattr(where, name):
        raise AttributeError(f"cannot tap {name}: it no longer exists")
    setattr(where, name, value)


if __name__ == "__main__":
    place = Path(os.environ[TAP_VARIABLE])
    place.mkdir(exist_ok=True)
    tap(place)
    if os.environ.get(NO_GO_VARIABLE):
        _put(env, "_packaged_go", lambda: None)
    if os.environ.get(PUBLIC_VARIABLE):
        make_public(sumdb.verifier_key())
    main()

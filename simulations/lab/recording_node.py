"""Run p2pmods and record its peer traffic in plaintext, by wrapping the functions that encrypt and decrypt.

`python -m simulations.lab.recording_node …` takes the arguments of `p2pmods`. The frames and datagrams in both
directions go to the directory in LAB_TAP, in one file named after each swarm.

With LAB_NO_GO, the node finds a `go` command only on its PATH. With LAB_PUBLIC, the lab's checksum database counts as
the public one, so that the node can join the lab's isolated public swarm.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import IO, TYPE_CHECKING

from p2pmods.cli.main import main
from p2pmods.go.gocmd import run_go
from p2pmods.mesh.links import pool, tls_sockets
from p2pmods.mesh.links.tls_sockets import tls_contexts
from p2pmods.protocol.membership import shared_state
from p2pmods.protocol.wire.datagram_encryption import seal, unseal
from simulations.lab import sumdb
from simulations.lab.public_sumdb_node import PUBLIC_VARIABLE, make_public

if TYPE_CHECKING:
    import ssl

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.mesh.links.tls_sockets import TlsContexts
    from p2pmods.protocol.identity.swarm import Swarm

TAP_VARIABLE = "LAB_TAP"
NO_GO_VARIABLE = "LAB_NO_GO"


def tap(directory: Path) -> None:
    """Record this process's peer traffic in `directory` from now on."""
    encrypt, receive = tls_sockets.SecureSocket.encrypt, tls_sockets.SecureSocket.receive
    files: dict[bytes | ssl.SSLContext, IO[bytes]] = {}  # Keyed by a swarm's datagram key or TLS context.

    def record(sealer: bytes | ssl.SSLContext, text: bytes) -> None:
        files[sealer].write(text + b"\n")

    def tapped_contexts(swarm: Swarm, key: Ed25519PrivateKey, key_directory: Path) -> TlsContexts:
        created = tls_contexts(swarm, key, key_directory)
        file = (directory / swarm.name).open("ab", buffering=0)
        files.update(dict.fromkeys((swarm.datagram_key, created.server, created.client), file))
        return created

    def tapped_encrypt(self: tls_sockets.SecureSocket, text: bytes) -> None:
        record(self.tls.context, text)
        encrypt(self, text)

    async def tapped_receive(self: tls_sockets.SecureSocket) -> bytes:
        text = await receive(self)
        record(self.tls.context, text)
        return text

    def tapped_seal(key: bytes, plain: bytes, nonce: bytes) -> bytes:
        record(key, plain)
        return seal(key, plain, nonce)

    def tapped_unseal(key: bytes, sealed: bytes) -> bytes:
        plain = unseal(key, sealed)
        record(key, plain)
        return plain

    _patch(pool, "tls_contexts", tapped_contexts)
    _patch(tls_sockets.SecureSocket, "encrypt", tapped_encrypt)
    _patch(tls_sockets.SecureSocket, "receive", tapped_receive)
    _patch(shared_state, "seal", tapped_seal)
    _patch(shared_state, "unseal", tapped_unseal)


def _patch(target: object, name: str, value: object) -> None:
    if not hasattr(target, name):
        raise AttributeError(f"cannot tap {name}: it no longer exists")
    setattr(target, name, value)


if __name__ == "__main__":
    place = Path(os.environ[TAP_VARIABLE])
    place.mkdir(exist_ok=True)
    tap(place)
    if os.environ.get(NO_GO_VARIABLE):
        _patch(run_go, "_packaged_go", lambda: None)
    if os.environ.get(PUBLIC_VARIABLE):
        make_public(sumdb.verifier_key())
    main()

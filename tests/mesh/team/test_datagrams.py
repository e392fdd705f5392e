"""A team's UDP port answers only datagrams that are encrypted with the team's key, and encrypts its answers."""

from __future__ import annotations

import trio

from p2pmods.protocol.identity.swarm import PUBLIC, Swarm
from p2pmods.protocol.membership.messages import News, Ping
from p2pmods.protocol.wire.codec import decode, encode
from p2pmods.protocol.wire.datagram_encryption import MAGIC, MAX_DATAGRAM, NONCE_SIZE, seal, unseal
from tests.mesh.private_swarms import OFFICE, join
from tests.mesh.team.administration import start
from tests.mesh.team.rotation import team_mesh
from tests.polling import TIMEOUT


def ping(nonce: bytes) -> bytes:
    return encode(Ping(nonce, bytes(32), b"", bytes(8), News()))


async def test_only_pings_with_the_teams_key_are_answered_and_no_nonce_is_reused(cluster):
    ann = await start(cluster, "ann")
    await join(ann)
    key = Swarm(OFFICE.name, OFFICE.secret).datagram_key
    other_keys = [PUBLIC.datagram_key, Swarm(OFFICE.name, bytes(32)).datagram_key]
    foreign = [ping(b"no key  "), *(seal(other, ping(b"stranger"), bytes(NONCE_SIZE)) for other in other_keys)]
    own = [seal(key, ping(b"teammate"), bytes([number]) * NONCE_SIZE) for number in range(2)]
    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as udp, trio.fail_after(TIMEOUT):
        for datagram in (*foreign, *own):
            await udp.sendto(datagram, ("127.0.0.1", team_mesh(ann).sockets.port))
        answers = []
        for _ in own:
            answers.append(await udp.recv(MAX_DATAGRAM))
            assert b"teammate" not in answers[-1]
            assert decode(unseal(key, answers[-1])).nonce == b"teammate"
    assert len({answer.removeprefix(MAGIC)[:NONCE_SIZE] for answer in answers}) == len(own)

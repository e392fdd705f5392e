"""A peer may have another key for a database of the same name. Its data is not used, and it is not banned."""

from __future__ import annotations

import pytest

from p2pmods.base.errors import PeerError, Unavailable
from p2pmods.go.sumdb.note import make_signer
from p2pmods.protocol.wire.sumdb_messages import AskRecord
from p2pmods.sources.sumdb_client.interface import PeerHeadResult
from tests.polling import wait_until
from tests.sources.sumdb_client.cluster import Cluster
from tests.sources.sumdb_client.tampering import other_log
from tests.sources.sumdb_client.world import TOML, LogSource, open_node
from tests.world import WIDGET


@pytest.mark.parametrize("wanted", ["head", "tile", "record", "record of a file", "bundled record"])
async def test_peer_with_another_key_is_neither_used_nor_banned(tmp_path, source, wanted):
    cluster = Cluster()
    async with (
        cluster.open("ann", tmp_path / "ann", LogSource(other_log())) as ann,
        cluster.open("bob", tmp_path / "bob", source) as bob,
    ):
        await ann.prove(TOML)
        if wanted != "head":
            await bob.supported()
        source.online = False
        bundle = ann.reply(AskRecord(ann.name, TOML.path, TOML.version, 0, 8))
        requests = {
            "head": bob.latest,
            "tile": lambda: bob.tile("8/0/001"),
            "record": lambda: bob.prove(TOML),
            "record of a file": lambda: bob.receive(TOML, None, "ann"),
            "bundled record": lambda: bob.receive(TOML, bundle, "ann"),
        }
        with pytest.raises(Unavailable, match=r"tried 1 peer|another key"):
            await requests[wanted]()
        assert (cluster.banned, cluster.alarms, bob.cached_proof(TOML)) == ([], [], None)


async def test_signature_by_another_key_does_not_excuse_a_bad_one(data, source):
    other = other_log().head()
    wrong_signature = source.log.head().rpartition(b"\n\n")[2]
    async with open_node(data, source) as node:
        assert await node.check_peer_head(other, "ann") is PeerHeadResult.OTHER_KEY
        with pytest.raises(PeerError, match="invalid signature"):
            await node.check_peer_head(other + wrong_signature, "ann")
        assert await node.latest() == source.log.head()


@pytest.mark.slow
async def test_comparing_heads_does_not_ban_a_teammate_with_another_key(world):
    world.publish()
    new_key = make_signer(world.log.name, b"\7" * 32)
    async with world.node("ann", **world.meshed()) as ann:
        await ann.node.sumdb.prove(WIDGET)
        world.log.sign_with(new_key)
        async with world.node("bob", **world.meshed(ann), sumdb=str(new_key.verifier)) as bob:
            await wait_until(bob.alive)
            mesh = bob.node.mesh
            assert await mesh.sumdb_peers.request_head(ann.node_id)
            await mesh.sumdb_peers.compare_heads(ann.node_id, mesh.context.check_head)
            for kind in ("mod", "zip"):
                assert (await bob.file(WIDGET, kind)).status_code == 200
            assert not mesh.bans.is_banned_for_bad_data(ann.node_id)

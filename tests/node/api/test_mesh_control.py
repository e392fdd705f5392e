"""What the control API and the metrics report about the mesh, with real nodes on loopback."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.go.gomod.module import ModuleVersion
from simulations import upstream_faults as faults
from tests.mesh.link_traffic import record_link_traffic
from tests.mesh.private_modules import start, start_behind
from tests.mesh.private_swarms import OFFICE, join, members
from tests.node.api.clients import metric
from tests.polling import wait_until
from tests.proxy.limits import QUICK_RETRIES
from tests.sessions import sums
from tests.world import WIDGET, Client, World, open_cluster

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

pytestmark = pytest.mark.slow

KEYS = [[WIDGET.path, WIDGET.version, kind] for kind in ("info", "mod", "zip")]


@asynccontextmanager
async def open_pair(world: World, **settings: Any) -> AsyncIterator[tuple[Client, Client]]:
    """Yield ann, who has cached the widget, and bob, who is her peer and has these `settings`."""
    world.publish()
    async with world.node("ann", **world.meshed(), name="off") as ann:
        for kind in ("info", "mod", "zip"):
            assert (await ann.file(WIDGET, kind)).status_code == 200
        await ann.wait_proven()
        async with world.node("bob", **world.meshed(ann), **settings) as bob:
            for client in (ann, bob):
                await wait_for_response(
                    lambda client=client: client.control("GET", "peers"), lambda r: state_of(r) == "alive"
                )
            yield ann, bob


def state_of(report: Any) -> str:
    return report["peers"][0]["state"] if report["peers"] else "nobody"


async def wait_for_response(request: Any, condition: Any) -> Any:
    """Repeat `request` until its response satisfies `condition`, and return that response."""

    async def matching_response() -> Any:
        response = await request()
        return response if condition(response) else None

    return await wait_until(matching_response)


async def check(node: Client, keys: Any = KEYS) -> Any:
    return await node.control("POST", "check", {"keys": keys, "toolchain": None})


async def test_check_finds_uncached_files_on_a_peer(world: World) -> None:
    async with open_pair(world) as (ann, bob):
        report = await wait_for_response(lambda: check(bob), lambda report: report["peer"])
        assert [*KEYS[2], [ann.node.node_id]] in report["peer"]
        assert KEYS[0] not in [item[:3] for item in report["peer"]], "the directory does not index .info files"
        assert (await check(ann))["here"] == KEYS


async def test_a_node_is_not_its_own_peer_when_it_has_just_removed_something(world: World) -> None:
    async with open_pair(world) as (ann, bob):
        await wait_for_response(lambda: check(bob), lambda report: report["peer"])
        await ann.control("POST", "rm", {"modules": [str(WIDGET)]})
        assert ann.node.node_id not in str((await check(ann, KEYS[2:]))["peer"])


async def test_check_does_not_query_peers_for_a_private_path(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    public, private = (world.publish(ModuleVersion(f"{name}.example/lib", "v1.0.0")) for name in ("open", "corp"))
    keys = [[module.path, module.version, "zip"] for module in (public, private)]
    sent = record_link_traffic(monkeypatch)
    async with open_pair(world, private="corp.example") as (_, bob):
        session = await bob.control("POST", "sessions", {"go_sum": sums(world, [public, private])})
        report = await bob.control("POST", "check", {"keys": keys, "toolchain": None, "session": session["token"]})
        assert report["nowhere"] == keys
    assert b"open.example" in sent
    assert b"corp.example" not in sent


async def test_team_private_path_never_goes_to_its_directory(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a go.sum, only the directory is asked. There are enough paths for each node to be the home of some."""
    keys = [[f"{name}.example/lib{number}", "v1.0.0", "zip"] for name in ("open", "corp") for number in range(30)]
    async with open_cluster(world) as cluster:
        bob = await start_behind(cluster, "bob", await start(cluster, "ann"))
        sent = record_link_traffic(monkeypatch)
        await check(bob, keys)
    assert b"open.example" in sent
    assert b"corp.example" not in sent


async def test_malformed_key_is_reported_as_nowhere(world: World) -> None:
    async with world.node(**world.meshed()) as node:
        for key in (["example.org/a", "v1.0.0"], ["..", "v1.0.0", "zip"], [1, 2, 3], "x", None, {}):
            assert (await check(node, [key]))["nowhere"] == [key], key


async def test_metrics_count_links_peers_and_transfers(world: World) -> None:
    async with open_pair(world) as (ann, bob):
        await wait_for_response(lambda: check(bob), lambda report: report["peer"])
        assert (await bob.file(WIDGET, "zip")).headers["P2pmods-Source"] == "peer"
        size = len(world.zips[WIDGET])
        received = (await bob.get("/-/metrics")).text
        assert metric(received, "received_bytes_total") >= size
        assert metric(received, r'claims_total{outcome="holder"}') == 1
        assert metric(received, "mesh_links") == 1
        assert metric(received, "mesh_peers") == 1
        assert metric(received, "mesh_on") == 1
        assert metric(received, "mesh_director") == 1
        uploaded = (await ann.get("/-/metrics")).text
        assert metric(uploaded, "given_bytes_total") >= size
        assert metric(uploaded, "mesh_offered_files") == 2


async def test_metrics_cover_every_swarm_and_do_not_drop_when_the_node_leaves_one(world: World) -> None:
    world.publish()
    async with open_cluster(world) as cluster:
        ann, bob = await cluster.start("ann"), await cluster.start("bob", swarm=f"bobs:{OFFICE.secret.hex()}")
        for kind in ("mod", "zip"):
            await ann.file(WIDGET, kind)
        await join(ann)
        await join(bob, ann)
        await wait_until(lambda: members(bob))
        await wait_for_response(lambda: check(bob, [KEYS[2]]), lambda report: report["peer"])
        assert (await bob.file(WIDGET, "zip")).headers["P2pmods-Source"] == "peer"
        text = (await bob.get("/-/metrics")).text
        assert (metric(text, "mesh_peers"), metric(text, "mesh_teammates")) == (1, 1)
        assert (received := metric(text, "received_bytes_total")) >= len(world.zips[WIDGET])
        await bob.control("DELETE", f"swarms/{OFFICE.name}")
        text = (await bob.get("/-/metrics")).text
        assert metric(text, "mesh_teammates") == 0
        assert metric(text, "received_bytes_total") >= received


async def test_metrics_and_status_show_a_disabled_mesh(world: World) -> None:
    async with world.node() as node:
        text = (await node.get("/-/metrics")).text
        assert metric(text, "mesh_on") == 0
        assert metric(text, "mesh_links") == 0
        assert "claims_total{" not in text
        status = await node.status()
        assert (status["peer"], status["peers"], "--no-mesh" in status["mesh"]["problem"]) == (None, [], True)


async def test_pause_requires_a_boolean(world: World) -> None:
    async with world.node(**world.meshed()) as node:
        for paused in (None, 1, "yes", [True]):
            response = await node.http.post(
                "/-/api/v1/pause", json={"paused": paused}, headers={"Authorization": f"Bearer {node.secret}"}
            )
            assert response.status_code == 400, paused
            assert (await node.status())["mesh"]["state"] == "on", paused


async def test_paused_node_uploads_nothing_even_if_already_advertised(world: World) -> None:
    async with open_pair(world) as (ann, bob):
        await wait_for_response(lambda: check(bob), lambda report: report["peer"])
        await ann.control("POST", "pause", {"paused": True})
        assert (await bob.file(WIDGET, "zip")).headers["P2pmods-Source"] == "upstream"
        assert (await ann.status())["given"]["bytes"] == 0
        await wait_for_response(lambda: ann.control("GET", "offered"), lambda report: report["files"] == [])


@pytest.mark.limits(upstream=QUICK_RETRIES)
async def test_a_failure_says_that_peers_were_not_asked_about_a_private_path(world: World) -> None:
    async with open_pair(world, private="example.org/acme", no_proxy="", no_sumdb="") as (_, bob):
        world.upstream.fault("/example.org/", faults.status(500))
        response = await bob.file(WIDGET, "zip")
        assert response.status_code >= 400
        assert "peers: skipped because the module is private" in response.text


async def test_failure_names_the_peers_that_were_asked(world: World) -> None:
    async with open_pair(world) as (ann, bob):
        other = type(WIDGET)("example.org/nowhere", "v1.0.0")
        response = await bob.file(other, "zip")
        assert response.status_code == 404
        assert f"peers: not available from {ann.node.node_id[:8]}\n" in response.text

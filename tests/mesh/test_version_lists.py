"""Tests for version lists from neighbors, which are used when the upstream is unreachable."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.protocol.transfer.messages import Versions
from simulations import upstream_faults as faults
from tests.world import WIDGET, Client, Cluster, World, wait_offered, wait_until_connected

if TYPE_CHECKING:
    from p2pmods.mesh.directory.neighbor_queries import NeighborVersions

pytestmark = pytest.mark.slow

LIST = "/example.org/acme/widget/@v/list"
NEXT = ModuleVersion(WIDGET.path, "v1.1.0")
INVENTED = "v9.0.0"


async def start_pair(world: World, room: Cluster) -> tuple[Client, Client]:
    """Start Ann, who has WIDGET, and Bob, who has nothing, and make the upstream's lists fail."""
    world.publish()
    ann = await room.start("ann")
    for kind in ("info", "mod", "zip"):
        assert (await ann.file(WIDGET, kind)).status_code == 200
    await ann.wait_proven()
    bob = await room.start("bob", ann)
    await wait_until_connected(ann, bob)
    await wait_offered(bob)
    world.upstream.fault("/@v/list", faults.status(500))
    world.upstream.fault("/@latest", faults.status(500))
    return ann, bob


async def test_list_contains_what_neighbors_can_deliver(world: World, cluster: Cluster) -> None:
    _ann, bob = await start_pair(world, cluster)
    response = await bob.get(LIST)
    assert (response.status_code, response.text) == (200, "v1.0.0\n")
    latest = await bob.get("/example.org/acme/widget/@latest")
    assert latest.json()["Version"] == "v1.0.0"


async def test_cooldown_applies_to_versions_from_neighbors(world: World, cluster: Cluster) -> None:
    world.log.grow(1)
    ann, _bob = await start_pair(world, cluster)
    growth = world.directory / "eve" / "sumdb" / world.log.name / "growth.json"
    growth.parent.mkdir(parents=True)
    growth.write_text('{"sizes": {"2026-01-01": 1}}')  # WIDGET's record was added later.
    eve = await cluster.start("eve", ann, cooldown="7d")
    await wait_until_connected(ann, eve)
    await wait_offered(eve)
    assert "hides all versions" in (await eve.get(LIST)).text


async def test_versions_unknown_to_the_database_are_not_listed(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fabricated_list(self: NeighborVersions, path: str) -> list[str]:
        return ["v1.0.0", INVENTED, "no version", "v2.0.0"]

    _ann, bob = await start_pair(world, cluster)
    monkeypatch.setattr("p2pmods.mesh.directory.neighbor_queries.NeighborVersions.ask", fabricated_list)
    assert (await bob.get(LIST)).text == "v1.0.0\n"


async def test_unverified_versions_are_not_listed(world: World, cluster: Cluster) -> None:
    ann, bob = await start_pair(world, cluster)
    world.publish(NEXT, recorded=False)
    for kind in ("info", "mod", "zip"):
        assert (await ann.file(NEXT, kind)).status_code == 200
    # Bob may have seen its go.mod as its home. He then refuses to report an older version as the newest.
    assert NEXT.version not in (await bob.get(LIST)).text.splitlines()


async def test_neighbors_are_not_asked_while_the_upstream_works(world: World, cluster: Cluster) -> None:
    _ann, bob = await start_pair(world, cluster)
    world.upstream.clear_faults()
    world.upstream.remove(WIDGET)
    assert (await bob.get(LIST)).text == ""


async def test_private_paths_are_not_sent_to_neighbors(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    requested: list[str] = []

    async def record(self: NeighborVersions, path: str) -> list[str]:
        requested.append(path)
        return []

    world.publish()
    ann = await cluster.start("ann")
    bob = await cluster.start("bob", ann, private="example.org/acme/*")
    await wait_until_connected(ann, bob)
    world.upstream.fault("/@v/list", faults.status(500))
    monkeypatch.setattr("p2pmods.mesh.directory.neighbor_queries.NeighborVersions.ask", record)
    assert (await bob.get(LIST)).status_code == 404
    assert requested == []


def test_longest_list_fits_a_message() -> None:
    from p2pmods.protocol.transfer.messages import MAX_VERSION, MAX_VERSIONS
    from p2pmods.protocol.wire.codec import encode

    assert encode(Versions(("v" * MAX_VERSION,) * MAX_VERSIONS))

"""A teammate whose battery is low supplies a command that has no other source, and nothing else."""

from __future__ import annotations

import pytest

from p2pmods.builds.replication.copier import Copier
from p2pmods.cli.report.mesh import uploads_text
from p2pmods.go.gomod.module import FileKey, FileKind
from simulations.upstream_faults import status
from tests.builds.projects.samples import add_project, write_files
from tests.builds.replication.releases import publish_tool
from tests.builds.replication.replicas import has, start, wait_copies, wait_offered, wait_private_copy
from tests.config.conditions import set_conditions
from tests.go_commands import go
from tests.mesh.private_modules import LIB, TEAM, fetch_statuses
from tests.mesh.team.rotation import team_mesh
from tests.polling import wait_until
from tests.sessions import command, go_sum
from tests.world import WIDGET

pytestmark = pytest.mark.slow


async def start_pair(world, cluster, **settings):
    """Start Ann, who has a public and a private module and a low battery, and Bob, who has `settings`."""
    ann = await start(cluster, "ann")
    for module in (WIDGET, LIB):
        assert await fetch_statuses(ann, publish_tool(world, module)) == {200}
    await ann.wait_proven()
    await set_conditions(ann.node.mesh.policy.network, charge=45)
    await wait_until(
        lambda: FileKey(WIDGET, FileKind.ZIP) not in team_mesh(ann, TEAM.name).store_advertiser.offered()
    )
    bob = await start(cluster, "bob", ann, **settings)
    await wait_until(team_mesh(bob, TEAM.name).spared)
    await wait_offered(bob, WIDGET, [FileKind.MOD])
    return ann, bob


@pytest.mark.parametrize("has_go_sum", [False, True])
@pytest.mark.parametrize("upstream", ["works", "lacks it", "is down"])
async def test_zip_is_sent_exactly_if_the_upstream_fails(world, cluster, upstream, has_go_sum):
    _, bob = await start_pair(world, cluster, offline=upstream == "is down")
    if upstream == "lacks it":
        world.upstream.fault("/@v/", status(404))
    get = await command(bob, go_sum(world, WIDGET) + go_sum(world, LIB) if has_go_sum else None)
    for module in (WIDGET, LIB):
        response = await get(module, "zip")
        assert response.content == world.zips[module]
        assert response.headers["P2pmods-Source"] == ("upstream" if upstream == "works" else "peer")
        assert {(await get(module, kind)).status_code for kind in ("info", "mod")} == {200}


@pytest.mark.go
async def test_go_finds_the_latest_version_of_a_package_in_an_outage(world, cluster):
    _, bob = await start_pair(world, cluster, offline=True)
    shop = write_files(world.directory / "shop", {"go.mod": "module shop\ngo 1.21\n"})
    await go(bob, shop, f"get {WIDGET.path}/sub@latest {LIB.path}/sub@latest", GONOSUMDB="corp.example")


async def test_copies_wait_for_the_charger_but_the_teammate_counts_as_online(world, cluster, monkeypatch):
    searched = []
    find_available = Copier.find_available

    async def record(self, mesh, needs):
        searched.extend(needs)
        return await find_available(self, mesh, needs)

    monkeypatch.setattr(Copier, "find_available", record)
    ann, bob = await start_pair(world, cluster, offline=True)
    for node in (ann, bob):
        await add_project(world, node, WIDGET, LIB)
    await wait_until(lambda: sum(need.name == f"{LIB}.zip" for need in searched) > 1)
    assert not has(bob, WIDGET)
    assert not bob.node.store.pinned.files_for(LIB)
    assert "no other source (the battery is at 45%)" in uploads_text((await ann.status())["mesh"])
    await set_conditions(ann.node.mesh.policy.network)
    await wait_private_copy(bob)
    await wait_copies(ann, 2)
    await bob.control("POST", "pause", {"paused": True})
    await set_conditions(bob.node.mesh.policy.network, charge=45)
    await wait_copies(ann, 2, online=1)
    await bob.control("POST", "pause", {"paused": False})
    await wait_copies(ann, 2, online=2)

"""A member gets rid of the private code that it kept for others, and the team loses nothing by that."""

from __future__ import annotations

import pytest
import trio

from p2pmods.builds.replication import confirmations
from p2pmods.cli.report.private_copies import denied_lines, left_copy_lines
from p2pmods.config.policy.rules import Rules, parse_rules
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from tests.builds.projects.samples import add_project, project_files, write_files
from tests.builds.replication.replicas import has_copy, start, wait_copies
from tests.mesh.private_modules import LIB, TEAM
from tests.polling import wait_until
from tests.sessions import command, go_sum

pytestmark = pytest.mark.slow

COMMIT = ModuleVersion("corp.example/other", "v0.0.0-20240101000000-0123456789ab")
TOOL = ModuleVersion("corp.example/tool", "v1.0.0")


async def leave(node):
    return (await node.control("DELETE", f"swarms/{TEAM.name}?copies=1"))["copies"]


async def wait_spare_copies(node, *modules):
    pinned = node.node.store.pinned

    def count():
        return sum(pinned.is_expendable(file.path) for module in modules for file in pinned.files_for(module))

    await wait_until(lambda: count() == 2 * len(modules))


async def author_and_holder(world, cluster, *modules):
    for module in modules:
        world.publish(module, recorded=False)
    ann = await start(cluster, "ann")
    await add_project(world, ann, *modules)
    bob = await start(cluster, "bob", ann)
    await wait_copies(ann, 2)
    await wait_spare_copies(bob, *modules)
    return ann, bob


async def test_only_the_copies_for_others_are_deleted(world, cluster):
    _, bob = await author_and_holder(world, cluster, LIB, COMMIT, TOOL)
    await add_project(world, bob, LIB, name="own")
    get = await command(bob, go_sum(world, TOOL))
    assert (await get(TOOL, "zip")).status_code == 200
    assert await leave(bob) == {"deleted": [str(COMMIT)], "unconfirmed": [], "own": sorted([str(LIB), str(TOOL)])}
    store = bob.node.store
    assert not store.kept.has_any_file(COMMIT)
    assert store.refusal(COMMIT) is None
    assert store.kept.hashes(FileKey(TOOL, FileKind.MOD))


async def test_a_copy_that_another_team_needs_stays(world, cluster, monkeypatch):
    _, bob = await author_and_holder(world, cluster, LIB)
    last_copies = bob.node.commands.projects.last_copies
    teams = last_copies.teams
    (other,) = [team for team in teams() if team.name == TEAM.name]
    other.name = other.key = "client"
    monkeypatch.setattr(last_copies, "teams", lambda: [*teams(), other])
    assert await leave(bob) == {"deleted": [], "unconfirmed": [], "own": [str(LIB)]}


async def test_a_version_that_the_project_has_moved_on_from_is_deleted_too(world, cluster):
    ann, bob = await author_and_holder(world, cluster, LIB)
    write_files(world.directory / "shop", project_files(world, world.publish(TOOL, recorded=False)))
    await wait_until(lambda: f"{LIB}.zip" not in bob.node.commands.projects.last_copies.record().names)
    await leave(bob)
    assert (has_copy(ann, LIB), has_copy(bob, LIB)) == (True, False)


async def test_a_catalog_does_not_confirm_a_damaged_copy(world, cluster):
    ann, bob = await author_and_holder(world, cluster, LIB)
    (copy,) = ann.node.store.kept.copies(FileKey(LIB, FileKind.ZIP))
    copy.path.chmod(0o600)
    copy.path.write_bytes(bytes(copy.size))
    report = await leave(bob)
    assert report == {"deleted": [], "unconfirmed": [str(LIB)], "own": []}
    assert f"p2pmods rm {LIB}" in left_copy_lines(report)[-1]


async def test_two_members_that_leave_at_once_keep_a_copy(world, cluster, monkeypatch):
    monkeypatch.setattr(confirmations, "BUSY_DELAYS", (0, 0.05))
    ann, bob = await author_and_holder(world, cluster, LIB)
    cy = await start(cluster, "cy", ann, bob)
    await wait_spare_copies(cy, LIB)
    await cluster.stop(ann)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(leave, bob)
        nursery.start_soon(leave, cy)
    assert has_copy(bob, LIB) or has_copy(cy, LIB)


async def test_status_names_denied_private_versions_until_they_are_removed(world, cluster):
    nodes = await author_and_holder(world, cluster, LIB, COMMIT)
    rules = Rules(parse_rules([{"module": COMMIT.path}, {"module": LIB.path, "versions": "<v0.0.1"}]))
    for node in nodes:
        assert "denied_private" not in await node.status()
        node.node.store.policy.rules = lambda: rules
        denied = (await node.status())["denied_private"]
        assert (denied, has_copy(node, COMMIT)) == ([str(COMMIT)], True)
        assert f"p2pmods rm {COMMIT}" in denied_lines(denied)[2]
        await node.control("POST", "rm", {"modules": denied})
        assert "denied_private" not in await node.status()

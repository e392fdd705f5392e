"""Tests that a change to one team does no harm to another team of the same machines."""

from __future__ import annotations

from dataclasses import replace

import pytest

from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.privacy.team_paths import SharedPaths
from p2pmods.config.state.joined_swarms import Memberships, PrivateSwarm, new_secret
from p2pmods.config.state.team_document import SavedDocument, document_path, policy_copy_path
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.mesh.team.roster import read_roster, roster_path
from p2pmods.node.swarms import StoppedSwarms
from p2pmods.store.trust.manifest import Signers
from tests.mesh import private_swarms
from tests.mesh.team.administration import create, join, remove, start, wait_state, wait_whole
from tests.mesh.team.rotation import team_mesh
from tests.polling import wait_until

pytestmark = pytest.mark.usefixtures("no_contact_wait", "wait_for_slow_members")

LAB = PrivateSwarm("lab", b"\xee" * 32, patterns=Patterns("lab.example"))
OFFICE_LIB, CACHED, LATER = (
    ModuleVersion(path, "v1.0.0") for path in ("corp.example/lib", "lab.example/cached", "lab.example/later")
)


@pytest.mark.slow
async def test_removed_machine_still_signs_for_its_other_team(world, cluster):
    private = {"no_proxy": "", "no_sumdb": "corp.example,lab.example"}
    ann, text = await create(cluster, patterns="corp.example", **private)
    eve = await start(cluster, "eve", **private)
    await join(eve, text)
    await wait_whole(ann, eve)
    await private_swarms.join(ann, swarm=LAB)
    await private_swarms.join(eve, ann, swarm=LAB)
    await private_swarms.wait_members(ann, name="lab")
    for module in (OFFICE_LIB, CACHED, LATER):
        world.publish(module, recorded=False)
        for kind in ("mod", "zip"):
            assert (await eve.file(module, kind)).status_code == 200
        world.upstream.remove(module)
    await eve.node.commands.wait_written()
    for module in (OFFICE_LIB, CACHED):
        assert (await ann.file(module, "zip")).status_code == 200

    await remove(ann, "eve")
    assert (await ann.file(OFFICE_LIB, "zip")).status_code != 200
    assert (await ann.file(LATER, "zip")).status_code == 200
    await cluster.stop(eve)
    await wait_until(lambda: not any(mesh.links.linked() for mesh in ann.node.swarms.meshes()))
    assert (await ann.file(CACHED, "zip")).status_code == 200


@pytest.mark.parametrize(
    ("path", "trusted"),
    [("a.example/x", {"bob"}), ("b.example/x", {"ann"}), ("lab.example/x", {"ann", "bob"}), ("old.example/x", set())],
)
def test_removal_applies_to_the_paths_of_its_team_and_to_those_of_no_team(path, trusted):
    first = replace(LAB, name="a", patterns=Patterns("a.example"), team_id=b"a" * 32)
    second = replace(LAB, name="b", patterns=Patterns("a.example,b.example"), team_id=b"b" * 32)
    removed = {first.team_id: frozenset({"ann"}), second.team_id: frozenset({"bob"})}
    signers = Signers(removed=SharedPaths(swarms=(first, second, LAB), removed=removed).removed_signers)
    assert signers.trusted({"ann", "bob"}, path) == trusted


@pytest.mark.slow
async def test_team_in_the_setting_opens_once_the_node_has_left_another_of_the_same_name(cluster):
    ann, text = await create(cluster)
    bob = await start(cluster, "bob")
    await bob.control("POST", "swarms", PrivateSwarm("office", new_secret(), team_id=b"\xdd" * 32).to_json())
    await cluster.stop(bob)
    bob = await start(cluster, "bob", swarm=text)
    assert not bob.node.mesh.policy.access.is_welcome(ann.node_id)

    await bob.control("DELETE", "swarms/office")
    await wait_state(bob, "member")
    await wait_until(lambda: team_mesh(ann).links.is_linked(bob.node_id))
    eve = await start(cluster, "eve")
    assert not bob.node.mesh.policy.access.is_welcome(eve.node_id)


@pytest.mark.slow
@pytest.mark.parametrize("has_document", [False, True])
async def test_leaving_a_team_deletes_only_its_own_files_if_the_setting_has_the_same_name(cluster, has_document):
    ann, text = await create(cluster)
    bob = await start(cluster, "bob", swarm=text)
    await wait_state(bob, "member")
    await cluster.stop(bob)
    await cluster.stop(ann)
    data = bob.node.config.data
    document, policy = document_path(data, "office"), policy_copy_path(data, "office")
    expected = {path: path.read_bytes() for path in (document, policy)}

    other = PrivateSwarm("office", new_secret(), team_id=b"\xdd" * 32)
    bob = await start(cluster, "bob")
    await bob.control("POST", "swarms", other.to_json())
    await cluster.stop(bob)
    if has_document:
        SavedDocument(other.name, other.team_id, b"", other.secret).write(data)
        del expected[document]

    bob = await start(cluster, "bob", swarm=text)
    await bob.control("DELETE", "swarms/office")
    await cluster.stop(bob)
    assert {path: path.read_bytes() for path in (document, policy) if path.exists()} == expected
    bob = await start(cluster, "bob", swarm=text)
    assert not bob.node.swarms.unknown_policies()


@pytest.mark.slow
async def test_stopped_node_keeps_the_roster_of_the_settings_team_and_deletes_a_damaged_file(cluster):
    ann, text = await create(cluster)
    bob = await start(cluster, "bob", swarm=text)
    await wait_state(bob, "member")
    config = bob.node.config
    roster, document = roster_path(config.data, "office"), document_path(config.data, "office")
    current = team_mesh(ann).swarm
    await wait_until(lambda: Memberships.read(config.data).successor == current.secret)
    await wait_until(lambda: read_roster(config.data, current).members)
    await cluster.stop(bob)
    saved = roster.read_bytes()

    other = PrivateSwarm("office", new_secret(), team_id=b"\xdd" * 32)
    Memberships.read(config.data).with_team(other).write(config.data)
    document.write_text('{"secret": "' + other.secret.hex())
    async with open_tasks() as tasks:
        swarms = StoppedSwarms(config, Privacy(config, GoSettings({"GOENV": "off"})), tasks)
        assert await swarms.leave("office")
    assert roster.read_bytes() == saved
    assert not document.exists()


@pytest.mark.slow
async def test_ban_for_bad_data_applies_in_every_swarm(cluster):
    ann = await cluster.start("ann")
    ann.node.mesh.bans.ban("eve")
    await private_swarms.join(ann, swarm=LAB)
    assert [mesh.bans.is_banned("eve") for mesh in ann.node.swarms.meshes()] == [True, True]

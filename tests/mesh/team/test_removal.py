"""A removal ends a machine's influence for good, whatever it still has: signatures, secrets or a former office."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

from p2pmods.base.errors import PeerError
from p2pmods.cli.client.stopped_node import opened_store
from p2pmods.config.state.joined_swarms import PrivateSwarm
from p2pmods.config.state.team_document import read_document
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.links.pool import UNRESTRICTED
from p2pmods.mesh.team.team_document import TeamDocument
from p2pmods.protocol.identity.key import public_bytes
from p2pmods.protocol.transfer.messages import GetVersions
from tests.mesh.private_modules import LIB, fetch_statuses
from tests.mesh.team.administration import CODE, DENY, act, create, invite, join, remove, start, sync, wait_whole
from tests.mesh.team.rotation import team_mesh
from tests.polling import TIMEOUT
from tests.protocol.team.documents import ANN, BOB, EVE, IDS, MALLORY, NOW, ROOT, admit, edit, office, secret
from tests.world import WIDGET

pytestmark = pytest.mark.usefixtures("no_contact_wait", "wait_for_slow_members")

PRIVATE = {"no_proxy": "", "no_sumdb": "corp.example"}


async def assert_not_served(client):
    assert 200 not in {(await client.file(LIB, kind)).status_code for kind in ("mod", "zip")}
    assert LIB.version not in (await client.get(f"/{LIB.path}/@v/list")).text.split()


@pytest.mark.slow
async def test_files_that_only_a_removed_machine_signed_are_not_served_even_after_a_restart(world, cluster):
    world.publish(LIB, recorded=False)
    ann, text = await create(cluster, patterns="corp.example", offline=True, **PRIVATE)
    eve = await start(cluster, "eve", **PRIVATE)
    await join(eve, text)
    await wait_whole(ann, eve)
    for client in (eve, ann, ann):  # Ann's last responses come from her store, and she keeps them in memory.
        assert await fetch_statuses(client) == {200}
        await client.node.commands.wait_written()

    await remove(ann, "eve")
    await assert_not_served(ann)
    await cluster.stop(eve)
    await cluster.stop(ann)
    with opened_store(ann.node.config.data, ann.node.config) as store:
        assert not store.has(FileKey(LIB, FileKind.ZIP))
    await assert_not_served(await start(cluster, "ann", offline=True, **PRIVATE))


@pytest.mark.slow
async def test_removed_machine_is_refused_with_the_new_secret_and_a_ci_ticket(cluster):
    ann, eve, _ = await create(cluster, "eve")
    await remove(ann, "eve")
    await invite(ann, label="ci")
    document, mesh = sync(ann).document, team_mesh(ann)
    [document.jobs[eve.node_id]] = [signed.body.id for signed in document.current.invitations if signed.body.label]
    links = team_mesh(eve).links.for_former_secret(mesh.swarm, lambda _node: True, lambda _node: None)
    links.addresses = lambda _node: list(mesh.local_addresses.team_endpoints)
    links.rules = UNRESTRICTED
    async with trio.open_nursery() as nursery:
        await nursery.start(links.run)
        answers = []
        with suppress(PeerError):
            answers.append(await links.ask(ann.node_id, GetVersions(WIDGET.path), TIMEOUT))
        nursery.cancel_scope.cancel()
    assert answers == []
    assert mesh.links.statistics().accepted


@pytest.mark.slow
async def test_stolen_administrator_sets_no_policy_once_it_is_dismissed_and_removed(cluster):
    ann, bob, _ = await create(cluster, "bob")
    await cluster.stop(ann)
    await act(bob, "appoint", member="bob", code=CODE)
    await act(bob, "dismiss", member="ann", code=CODE)
    await remove(bob, "ann")
    ann = await start(cluster, "ann")
    await sync(ann).document.edit(lambda document: sync(ann).editor(document).set_policy(DENY, "ann"))
    before = sync(bob).document.saved.text
    [endpoint] = team_mesh(bob).local_addresses.team_endpoints
    await sync(ann)._knock(sync(ann)._entrance, endpoint)
    assert "removed this machine" in str(sync(ann).refusals[bob.node_id])
    assert sync(bob).document.saved.text == before


async def test_removed_keys_stay_distrusted_after_later_edits_and_restarts(tmp_path):
    """Mallory joined through a member that had not heard of the removal, so no roll lists her."""
    team = PrivateSwarm("office", secret(0), team_id=public_bytes(ROOT))
    before, ticket = office(BOB, EVE)
    after = edit(before, ANN, NOW + 9).remove([IDS[EVE]], [], secret(1))

    async def removed_after_receiving(data, *documents):
        data.mkdir(exist_ok=True)
        own = TeamDocument(data, team, read_document(data, team), None, trio.lowlevel.checkpoint)
        for document in documents:
            await own.merge(lambda current, document=document: current.merged(document.entries.values()))
        return read_document(data, team).removed

    assert await removed_after_receiving(tmp_path / "newcomer", after) == {IDS[EVE]}
    both = {IDS[EVE], IDS[MALLORY]}
    assert await removed_after_receiving(tmp_path / "bob", admit(before, BOB, ticket, MALLORY), after) == both
    assert await removed_after_receiving(tmp_path / "bob", edit(after, ANN).set_policy(DENY, "ann")) == both

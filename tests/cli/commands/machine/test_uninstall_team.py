"""Tests that `p2pmods uninstall` leaves the machine's teams, and warns their last administrator."""

from __future__ import annotations

import json

import pytest

from tests.cli.commands.machines import create_team, succeeds
from tests.polling import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.posix("a shell script as the service manager"),
]


async def present(user):
    members = json.loads(await succeeds(user, "team", "list", "--json"))["members"]
    return {member["name"] for member in members if not member["has_left"]}


async def wait_present(user, *names):
    async def is_so():
        return await present(user) == set(names)

    await wait_until(is_so, interval=0.2)


@pytest.mark.parametrize("kind", ["running", "stopped", "server"])
async def test_teammates_learn_that_the_machine_has_left(machine, kind):
    ann, bob = machine("ann"), machine("bob")
    invite, _ = await create_team(ann)
    if kind == "server":
        bob.data.mkdir(0o700)
        (bob.data / "config.toml").write_text(f'swarm = "{invite}"\n')
        await succeeds(bob, "start")
    else:
        await bob.set_up("join", invite)
    await wait_present(ann, "ann", "bob")
    if kind == "stopped":
        await succeeds(bob, "stop")
    output = await bob.set_up("uninstall")
    assert "membership in office" in output
    assert "warning" not in output
    assert not bob.data.exists()
    await wait_present(ann, "ann")


async def test_last_administrator_is_warned_before_anything_is_removed(machine):
    ann, bob = machine("ann"), machine("bob")
    await bob.set_up("join", (await create_team(ann))[0])
    await wait_present(ann, "ann", "bob")
    await succeeds(bob, "stop")
    for _state in ("running", "stopped"):
        done = await ann.run("uninstall")
        assert "nothing was changed" in done.err
        assert "last administrator of team office" in done.out
        await ann.run("stop")
    assert "no teammate was online" in await ann.set_up("uninstall")
    assert not ann.data.exists()


@pytest.mark.usefixtures("node_processes")
async def test_node_that_cannot_start_is_removed_with_a_warning(machine):
    ann = machine("ann")
    await create_team(ann)
    await succeeds(ann, "stop")
    assert "cannot tell the team" in await ann.set_up("uninstall", P2PMODS_PEER_LISTEN="192.0.2.1:3072")
    assert not ann.data.exists()

"""A team's data directory stays out of the public swarm when the `swarm` setting is missing."""

from __future__ import annotations

from dataclasses import replace

import pytest

from p2pmods.config import load_config
from p2pmods.config.state.joined_swarms import Memberships, read_memberships
from p2pmods.mesh.team.roster import roster_path
from tests.mesh.private_swarms import OFFICE
from tests.world import SWARM


def saved(data, **environ):
    return read_memberships(load_config({"data": str(data)}, environ, lambda: None))


async def test_a_node_without_the_setting_stays_out_and_says_why(world):
    async with world.node(**world.meshed()) as node:
        data = node.node.config.data
    assert SWARM.secret.hex() not in (data / "swarms.json").read_text()
    async with world.node(**{**world.meshed(), "swarm": None, "sumdb": "sum.golang.org", "offline": True}) as node:
        report = await node.status()
        assert (report["swarms"], report["peer"]) == ([], None)
        assert sum("P2PMODS_SWARM is not set" in item["text"] for item in report["verdict"]["attention"]) == 1
        await node.control("POST", "swarms", OFFICE.to_json())
        report = await node.status()
        assert [swarm["name"] for swarm in report["swarms"]] == [OFFICE.name]
        assert any(f"used for team {SWARM.name}" in item["text"] for item in report["verdict"]["attention"])


@pytest.mark.parametrize("is_from_earlier_release", [False, True])
def test_only_an_explicit_choice_joins_the_public_swarm(tmp_path, is_from_earlier_release):
    if is_from_earlier_release:
        roster_path(tmp_path, "my-team").parent.mkdir()
        roster_path(tmp_path, "my-team").write_text("{}")
    else:
        Memberships(setting_team="my-team").write(tmp_path)
    assert not saved(tmp_path).public
    assert "team my-team," in saved(tmp_path).unset_team.text
    assert saved(tmp_path, P2PMODS_SWARM="public").public
    assert saved(tmp_path, P2PMODS_SWARM="public").unset_team is None
    assert saved(tmp_path).with_public(is_member=False).unset_team is None
    saved(tmp_path).with_public(is_member=True).write(tmp_path)
    assert saved(tmp_path).public
    assert not saved(tmp_path, P2PMODS_SWARM=f"my-team:{'a' * 64}").public


def test_the_roster_of_a_team_that_was_joined_by_command_changes_nothing(tmp_path):
    replace(Memberships(), joined={OFFICE.name: OFFICE}).write(tmp_path)
    roster_path(tmp_path, OFFICE.name).parent.mkdir()
    roster_path(tmp_path, OFFICE.name).write_text("{}")
    assert saved(tmp_path).public

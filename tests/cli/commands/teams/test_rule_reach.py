"""The administrator sees whom a rule does not reach, and users see where their own rules need `p2pmods run`."""

from __future__ import annotations

import json

import pytest

from p2pmods.cli.report.rule_reach import block_hints
from tests.cli.commands.machines import create_team, succeeds


@pytest.mark.slow
@pytest.mark.go
@pytest.mark.posix("a shell script as the service manager")
async def test_policy_names_the_members_that_a_rule_may_miss(machine):
    ann, bob = machine("ann"), machine("bob")
    invite, _ = await create_team(ann, "--private", "git.corp.example")
    await bob.set_up("join", invite)
    saved = bob.goenv.read_text()
    rule = '[[deny]]\nmodule = "git.corp.example/lib,example.com/bad"\n'
    policy = ann.home / "policy.toml"
    policy.write_text(f'private = "git.corp.example"\n{rule}')

    async def check(is_reached):
        shown = await ann.run("team", "policy")
        assert shown.out == policy.read_text()
        assert ("bob (" in shown.err) == (not is_reached)
        listed = await succeeds(ann, "team", "list", "--json")
        assert "own.example" not in listed
        reached = {member["name"]: member["is_reached_by_rules"] for member in json.loads(listed)["members"]}
        assert reached == {"ann": True, "bob": is_reached}

    bob.goenv.write_text(f"{saved}GONOPROXY=git.corp.example\n")
    output = await succeeds(ann, "team", "policy", "set", str(policy), "--yes")
    assert output.count("gets git.corp.example from Git") == 1
    with (bob.data / "config.toml").open("a") as file:
        file.write(rule)
    assert "to enforce your rules" in await succeeds(bob, "config")
    for setting, is_reached in {
        "GONOPROXY=git.corp.example,own.example": False,
        "GONOPROXY=git.corp.example/other,own.example": True,
        "GONOPROXY=example.com": False,
        "GONOPROXY=none\nGOPROXY=off": False,
        "GONOPROXY=none": True,
    }.items():
        bob.goenv.write_text(f"{saved}{setting}\n")
        await check(is_reached)
    await succeeds(bob, "stop")
    await check(None)
    assert "start the node" in (await bob.run("team", "policy")).err


def test_block_needs_run_only_for_a_path_that_goes_to_git(monkeypatch):
    monkeypatch.setenv("GONOPROXY", "p2pmods,own.example")
    assert "run -- go" in block_hints("own.example/lib")[0]
    assert block_hints("git.corp.example/lib") == []

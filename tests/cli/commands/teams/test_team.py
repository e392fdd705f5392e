"""Tests the `team` commands and `join` with a ticket, on machines that run real nodes."""

from __future__ import annotations

import io
import json
import re
import sys
import time
from dataclasses import replace

import pytest

from p2pmods.config.state.joined_swarms import format_invite, parse_invite, read_joined_swarms
from tests.cli.commands.machines import create_team, fails, succeeds
from tests.cli.runner import answer, is_one_error
from tests.cli.sandbox import GREET
from tests.polling import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.posix("a shell script as the service manager"),
]


async def roles(user):
    return {
        item["name"]: item["role"] for item in json.loads(await succeeds(user, "team", "list", "--json"))["members"]
    }


async def test_administrator_runs_a_team_from_creation_to_removal(machine, monkeypatch):
    ann, bob, eve = machine("ann"), machine("bob"), machine("eve")
    untouched = sorted(bob.goenv.read_text().splitlines())
    invite, code = await create_team(ann, "--private", "git.corp.example")
    assert not any(code.encode() in data for data in ann.files().values())
    for user in (bob, eve):
        assert "online" in await user.set_up("join", invite)
    await wait_until(lambda: _lists(ann, 3), interval=0.2)
    assert "ask ann" in await fails(bob, "team", "invite")
    assert "ask ann" in await fails(bob, "team", "remove", "eve", "--yes")
    assert "ask ann" in await fails(bob, "swarm", "invite", "office")
    assert "itself" in await fails(ann, "team", "remove", "ann", "--yes")
    assert "last administrator" in await fails(ann, "team", "leave", "--yes")
    assert "part of its policy" in await fails(ann, "init", "office", "--private", "other.example", "--yes")
    assert "recovery code" not in await ann.set_up("team", "create", "office")
    value = await succeeds(ann, "team", "invite", "--ci", "github", "--address", "seed.corp.example")
    assert parse_invite(value).peers[0].host == "seed.corp.example"

    assert "add --yes" in await fails(ann, "team", "remove", "eve")
    answer(monkeypatch, "y\n")
    removed = await succeeds(ann, "team", "remove", "eve")
    assert all(part in removed for part in ("voids 1 open invite", "same invite", "bob (", "keeps access: github"))
    assert await roles(bob) == {"ann": "administrator", "bob": "member"}
    assert "removed this machine" in await fails(eve, "join", invite, "--yes")
    rotated = await succeeds(ann, "swarm", "rotate", "office")
    assert parse_invite(rotated.splitlines()[-1]).ticket is not None
    assert re.search(r"eve +\w{8} +removed", await succeeds(bob, "team", "list"))
    assert "ask ann" in await fails(bob, "team", "approve", "eve")
    assert "already a member" in await fails(ann, "team", "approve", "bob")
    assert "Approved eve (" in await succeeds(ann, "team", "approve", "eve", "--yes")
    assert "eve" in await roles(bob)
    await succeeds(ann, "team", "remove", "eve", "--yes")

    for text, expected in (("", "no recovery code"), ("WRONG\n", "not the recovery code")):
        monkeypatch.setattr(sys, "stdin", io.StringIO(text))
        assert expected in await fails(bob, "team", "admin", "add", "bob")
    monkeypatch.setattr(sys, "stdin", io.StringIO(f"{code}\n"))
    await succeeds(bob, "team", "admin", "add", "bob")
    await succeeds(ann, "stop")
    assert await roles(ann) == {"ann": "administrator", "bob": "administrator"}
    await succeeds(ann, "restart")
    await bob.set_up("team", "leave")
    assert sorted(bob.goenv.read_text().splitlines()) == untouched
    assert "Removed bob (" in await succeeds(ann, "team", "remove", "bob", "--yes")


async def test_a_leaked_invite_is_replaced(machine):
    ann, bob, eve = machine("ann"), machine("bob"), machine("eve")
    leaked, _ = await create_team(ann)
    await bob.set_up("join", leaked)
    assert "ask ann" in await fails(bob, "team", "invite", "--revoke")
    assert "team remove" in await fails(ann, "team", "invite", "--revoke", "--ci", "github")
    new = (await succeeds(ann, "team", "invite", "--revoke")).split()[-1]
    await eve.run("join", leaked, "--yes")
    assert set(await roles(ann)) == {"ann", "bob"}
    await eve.set_up("join", new)
    await wait_until(lambda: _lists(bob, 3), interval=0.2)


async def test_setup_repairs_gos_settings_and_never_creates_a_team(machine):
    ann = machine("ann")
    assert "not set up yet" in await fails(ann, "team", "setup", "--yes")
    await create_team(ann, "--private", "git.corp.example", "--public")
    teams = read_joined_swarms(ann.data)
    assert "not in a team named ofice" in await fails(ann, "team", "setup", "--team", "ofice", "--yes")
    await succeeds(ann, "setup", "--undo")
    assert "git.corp.example" not in ann.goenv.read_text()
    assert "uses the node, also for git.corp.example" in await ann.set_up("team", "setup")
    assert "GOPRIVATE=git.corp.example" in ann.goenv.read_text()
    assert read_joined_swarms(ann.data) == teams
    assert json.loads((ann.data / "swarms.json").read_text()).get("public", True)
    await ann.set_up("team", "setup", "--no-public")
    assert json.loads((ann.data / "swarms.json").read_text())["public"] is False


async def _lists(user, count):
    return len(set(await roles(user)) - {None}) == count


async def test_policy_is_previewed_applied_and_its_private_paths_wait_for_consent(machine):
    ann, bob = machine("ann"), machine("bob")
    await bob.set_up("team", "join", (await create_team(ann))[0])
    project, file = ann.sandbox.project(GREET), ann.home / "policy.toml"
    await succeeds(ann, "get", str(project))
    rule = f'[[deny]]\nmodule = "{GREET.path}"\n'
    for text, expected in (
        ("cooldwn = '7d'", "unknown setting cooldwn"),
        ("[[deny]]\nmodul = 'x'", "did you mean module"),
        ("private = 'github.com'", "matches public modules"),
        (rule * 10_000, "larger than"),
        ("deny = [" + "{module='a.b'}," * 10_000 + "]", "10,000 rules"),
        ("\0\xff", "cannot parse"),
    ):
        file.write_text(text)
        done = await ann.run("team", "policy", "set", str(file), "--yes")
        assert is_one_error(done.err), done
        assert expected in done.err

    file.write_text(text := f'private = "git.corp.example"\ncooldown = "7d"\n{rule}')
    output = await ann.set_up("team", "policy", "set", str(file))
    assert all(part in output for part in ("+[[deny]]", f"  {GREET}", "sent to 1 online teammate"))
    assert await succeeds(bob, "team", "policy") == text
    file.write_text(rule)
    unconfirmed = await ann.run("team", "policy", "set", str(file))
    assert "stops the whole team from sharing git.corp.example" in unconfirmed.err
    file.write_text(text, "utf-16", newline="\r\n")
    assert "already has" in await succeeds(ann, "team", "policy", "set", str(file))
    assert "policy accept" in (await bob.run("status")).out
    assert "git.corp.example" not in bob.goenv.read_text()
    await bob.set_up("team", "policy", "accept")
    assert "GOPRIVATE=git.corp.example" in bob.goenv.read_text()
    assert "policy accept" not in (await bob.run("status")).out

    await succeeds(ann, "stop")
    assert "policy of team office, set by ann" in (await ann.run("check", str(project))).out
    assert json.loads(await succeeds(ann, "config", "--json"))["office.cooldown"]["value"] == "7d"
    job, value = machine("job"), (await succeeds(ann, "team", "invite", "--ci", "ci")).strip()
    assert "policy of team office" in (await job.run("check", str(project), P2PMODS_SWARM=value)).out
    await succeeds(bob, "stop")
    assert "cannot get the policy" in await fails(job, "check", str(project), P2PMODS_SWARM=value)


async def test_bad_ticket_changes_nothing_and_a_good_one_waits_for_a_member(machine, monkeypatch):
    ann, bob = machine("ann"), machine("bob")
    invite, _ = await create_team(ann, "--private", "git.corp.example")
    short = (await succeeds(ann, "team", "invite", "--expires", "1s")).split()[-1]
    team, before = parse_invite(invite), bob.files()
    forged = format_invite(replace(team, ticket=replace(team.ticket, expires=team.ticket.expires + 1)))
    for text, expected in ((invite[:-9], "incomplete"), (forged, "signature"), (short, "expired")):
        await wait_until(lambda: parse_invite(short).ticket.expires < time.time())
        assert expected in await fails(bob, "join", text, "--yes")
        assert bob.files() == before
    assert "no policy will arrive" in await fails(bob, "join", invite, "--yes", "--sumdb", "off")
    for flags in (("--expires", "7x"), ("--expires", "0s"), ("--expires", "999d"), ("--ci", "a b")):
        assert (await ann.run("team", "invite", *flags)).status == 2

    await succeeds(ann, "stop")
    monkeypatch.setattr("p2pmods.cli.commands.machine.init.JOIN_TIMEOUT", 0)
    assert "before the invite expires at" in await bob.set_up("join", invite)
    assert "GOPRIVATE=git.corp.example" in bob.goenv.read_text()
    assert "has not joined team office yet" in (await bob.run("status")).out


async def test_team_without_an_administrator_is_listed_and_left(machine, impatient):
    ann = machine("ann")
    assert "not in a team" in await fails(ann, "team", "list")
    assert "team create" in await ann.set_up("init", "office")
    assert await roles(ann) == {"ann": "member"}
    for arguments in (("invite",), ("policy",), ("remove", "x"), ("create", "office", "--yes")):
        assert "no administrator" in await fails(ann, "team", *arguments)
    await ann.set_up("team", "create", "new")
    assert "--team" in await fails(ann, "team", "leave", "--yes")
    await ann.set_up("team", "leave", "--team", "office")
    assert list(read_joined_swarms(ann.data)) == ["new"]
    assert "127.0.0.1" in ann.goenv.read_text()


async def test_leave_names_the_versions_that_the_team_loses(machine, tmp_path):
    ann = machine("ann")
    await create_team(ann, "--private", "git.corp.example")
    module = tmp_path / "lib"
    module.mkdir()
    (module / "go.mod").write_text("module git.corp.example/lib\n\ngo 1.21\n")
    await succeeds(ann, "publish", "v1.2.3", str(module))
    (module / "go.mod").write_text("module unshared.example/lib\n\ngo 1.21\n")
    await succeeds(ann, "publish", "v1.0.0", str(module), GOPRIVATE="unshared.example")
    output = await succeeds(ann, "team", "leave", "--yes")
    assert "nowhere else: git.corp.example/lib@v1.2.3\n" in output
    assert "stay on this disk" in output
    assert list(ann.data.rglob("v1.2.3.zip"))

"""Tests for `p2pmods swarm`, with which two people share their module caches in two commands."""

from __future__ import annotations

import json
import os
import re
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.base.suggested_commands import command_line
from p2pmods.cli.client.control_api import NodeRefused
from p2pmods.cli.main import run
from p2pmods.config.state.joined_swarms import parse_invite
from p2pmods.mesh.team.rotation import Rotation
from simulations import upstream_faults as faults
from tests.cli.reports import is_one_error
from tests.cli.sandbox import GREET, Sandbox, User
from tests.mesh.team.administration import create
from tests.polling import wait_until
from tests.world import World, open_cluster

if TYPE_CHECKING:
    from contextlib import AbstractContextManager


class Person(User):
    """A user with a machine of their own, whose node is the only member of the swarm in its settings."""

    def __init__(self, sandbox: Sandbox, name: str) -> None:
        env = {
            "P2PMODS_DATA": str(sandbox.home / name),
            "GOMODCACHE": str(sandbox.home / f"{name}-mod"),
            "P2PMODS_MESH": "on",
            "P2PMODS_PEER_LISTEN": "127.0.0.1:0",
            "P2PMODS_SWARM": f"{name}:{'5a' * 32}",
        }
        super().__init__(sandbox, env)

    def node(self) -> AbstractContextManager[None]:
        return self.sandbox.node(**self.env)

    async def swarms(self) -> list[dict[str, Any]]:
        result = await self.run("swarm", "list", "--json")
        found: list[dict[str, Any]] = json.loads(result.out)["swarms"]
        return found


@pytest.fixture
def ann(sandbox: Sandbox) -> Person:
    return Person(sandbox, "ann")


@pytest.fixture
def bob(sandbox: Sandbox) -> Person:
    return Person(sandbox, "bob")


@pytest.mark.slow
async def test_create_and_join_give_access_to_the_cache_of_a_teammate(
    sandbox: Sandbox, ann: Person, bob: Person
) -> None:
    project = sandbox.project(GREET)
    with ann.node(), bob.node():
        assert (await ann.run("get", str(GREET))).status == 0
        sandbox.upstream.fault("", faults.status(500))
        created = await ann.run("swarm", "create", "office")
        invite = created.out.splitlines()[-1]
        assert invite.startswith("p2pmods swarm join office:")
        joined = await bob.run("swarm", "join", invite)
        assert (joined.status, joined.out.splitlines()[0]) == (0, "Joined team office (1 teammate online)."), joined
        assert [(swarm_entry["name"], swarm_entry["members"]) for swarm_entry in await bob.swarms()] == [
            ("bob", 0),
            ("office", 1),
        ]
        got = await bob.run("get", str(project))
        assert "from 1 teammate" in got.out + got.err, got
        assert (await bob.run("swarm", "leave", "office")).out == "Left team office and deleted its secret.\n"
        assert [swarm_entry["name"] for swarm_entry in await bob.swarms()] == ["bob"]


@pytest.mark.slow
async def test_invite_without_a_running_node_has_the_address_of_the_next_start(ann: Person, bob: Person) -> None:
    created = await ann.run("swarm", "create", "office")
    assert "not running" in created.out
    [peer] = parse_invite(created.out.splitlines()[-1]).peers
    assert (await bob.run("swarm", "join", created.out.splitlines()[-1])).status == 0
    with ann.node():
        assert (await ann.swarms())[-1]["address"] == str(peer)
        with bob.node():

            async def is_connected() -> bool:
                return (await bob.swarms())[-1]["members"] == 1

            await wait_until(is_connected, interval=0.05)


@pytest.mark.slow
async def test_rotate_sends_the_secret_to_online_teammates_and_others_rejoin(
    sandbox: Sandbox, ann: Person, bob: Person
) -> None:
    cat = Person(sandbox, "cat")
    with ann.node(), bob.node():
        await ann.run("swarm", "create", "office", "--private", "git.corp.example")
        old = (await ann.run("swarm", "invite", "office")).out.splitlines()[-1]
        assert (await bob.run("swarm", "join", old)).out.startswith("Joined team office (1 teammate")
        await cat.run("swarm", "join", old)
        changed = await bob.run("swarm", "rotate", "office")
        assert "sent it to 1 online teammate." in changed.out.splitlines()[0]
        new = changed.out.splitlines()[-1]
        shown = (await ann.run("swarm", "invite", "office")).out.splitlines()[-1]
        assert parse_invite(shown).secret == parse_invite(new).secret != parse_invite(old).secret
        assert "Joined team office" in (await cat.run("swarm", "join", new)).out, "it replaces the old secret"
        refused = await ann.run("swarm", "join", old)
        assert "was rotated" in refused.err, "the old invite no longer works"
        for without in ("", "zzz"):  # An unset shell variable must revoke nobody and change no secret.
            result = await ann.run("swarm", "rotate", "office", "--without", without)
            assert (result.status in (1, 2), result.out, is_one_error(result.err)) == (True, "", True)
        assert (await ann.run("swarm", "invite", "office")).out.splitlines()[-1] == shown
        revoked_id = json.loads((await bob.run("status", "--json")).out)["node_id"]
        changed = await ann.run("swarm", "rotate", "office", "--without", revoked_id[:8])
        assert re.fullmatch(rf"Revoked .*\b{revoked_id[:8]}\b.*", changed.out.splitlines()[0])
        assert parse_invite((await bob.run("swarm", "invite", "office")).out.splitlines()[-1]).secret == (
            parse_invite(shown).secret
        )


async def test_rotate_without_a_running_node_is_refused(ann: Person) -> None:
    """Otherwise only this machine would get the new secret, and the leaked one would stay valid for the others."""
    old = parse_invite((await ann.run("swarm", "create", "office")).out.splitlines()[-1])
    refused = await ann.run("swarm", "rotate", "office")
    assert (refused.status, refused.out, "not running" in refused.err) == (1, "", True)
    assert parse_invite((await ann.run("swarm", "invite", "office")).out.splitlines()[-1]).secret == old.secret


async def test_create_shows_the_same_secret_again(ann: Person) -> None:
    first, second = [(await ann.run("swarm", "create", "office")).out.splitlines()[-1] for _ in range(2)]
    assert first == second


async def test_join_with_the_same_name_and_another_secret_changes_nothing(ann: Person, bob: Person) -> None:
    invite = (await ann.run("swarm", "create", "office")).out.splitlines()[-1]
    await bob.run("swarm", "create", "office")
    before = (bob.sandbox.home / "bob" / "swarms.json").read_text()
    refused = await bob.run("swarm", "join", invite)
    assert (refused.status, refused.out) == (1, "")
    assert "in a different team with that name" in refused.err
    assert (bob.sandbox.home / "bob" / "swarms.json").read_text() == before


@pytest.fixture
def go_env(home: Path, go_command: Path) -> dict[str, str]:
    """An environment in which `go` keeps its settings in this test's home directory."""
    return {"GOENV": str(home / "goenv"), "PATH": f"{go_command.parent}{os.pathsep}{os.environ['PATH']}"}


def settings(go_env: dict[str, str]) -> list[str]:
    return sorted(Path(go_env["GOENV"]).read_text().splitlines()) if Path(go_env["GOENV"]).exists() else []


@pytest.mark.slow
async def test_join_adds_private_patterns_to_go_settings_until_leave(
    ann: Person, bob: Person, go_env: dict[str, str]
) -> None:
    Path(go_env["GOENV"]).write_text("GOPRIVATE=*.corp.example, lib.example\n")
    created = await ann.run("swarm", "create", "office", **go_env)
    shared = "Private modules shared within the team only: *.corp.example,lib.example"
    assert shared in created.out.splitlines()
    assert settings(go_env) == ["GOPRIVATE=*.corp.example, lib.example"], "create changes nothing"

    Path(go_env["GOENV"]).write_text("GOPRIVATE=git.corp.example,mine.example\nGONOSUMDB=none\n")
    joined = await bob.run("swarm", "join", created.out.splitlines()[-1], **go_env)
    assert shared in joined.out.splitlines()
    assert (
        command_line("go", "env", "-w", "GOPRIVATE=git.corp.example,mine.example,*.corp.example,lib.example")
        in joined.out
    )
    assert settings(go_env) == [
        "GONOSUMDB=none,*.corp.example,lib.example",
        "GOPRIVATE=git.corp.example,mine.example,*.corp.example,lib.example",
    ]
    await bob.run("swarm", "create", "other", "--private", "lib.example", **go_env)
    assert [swarm_entry["patterns"] for swarm_entry in await bob.swarms()][1:] == ["*.corp.example,lib.example", ""]
    await bob.run("swarm", "leave", "office", **go_env)
    assert settings(go_env) == ["GONOSUMDB=none", "GOPRIVATE=git.corp.example,mine.example"]


async def test_join_keeps_private_modules_on_a_corporate_proxy(
    ann: Person, bob: Person, go_env: dict[str, str]
) -> None:
    invite = (await ann.run("swarm", "create", "office", "--private", "git.corp.example")).out.splitlines()[-1]
    Path(go_env["GOENV"]).write_text("GONOPROXY=none\nGOPRIVATE=*.corp.example\n")
    await bob.run("swarm", "join", invite, **go_env)
    assert settings(go_env) == ["GONOPROXY=none", "GOPRIVATE=*.corp.example"]


@pytest.mark.slow
async def test_leave_keeps_patterns_that_another_team_shares(
    ann: Person, bob: Person, go_env: dict[str, str]
) -> None:
    for name in ("one", "two"):
        invite = (await ann.run("swarm", "create", name, "--private", "git.corp.example")).out.splitlines()[-1]
        (ann.sandbox.home / "ann" / "swarms.json").unlink()
        await bob.run("swarm", "join", invite, **go_env)
    await bob.run("swarm", "leave", "one", **go_env)
    assert settings(go_env) == ["GOPRIVATE=git.corp.example"]
    left = await bob.run("swarm", "leave", "two", **go_env)
    assert settings(go_env) == []
    assert "Ran `go env -u GOPRIVATE`" in left.out


@pytest.mark.slow
async def test_join_warns_of_a_variable_that_overrides_go_settings(
    ann: Person, bob: Person, go_env: dict[str, str]
) -> None:
    invite = (await ann.run("swarm", "create", "office", "--private", "git.corp.example")).out.splitlines()[-1]
    joined = await bob.run("swarm", "join", invite, **go_env, GOPRIVATE="mine.example")
    assert "warning: the GOPRIVATE variable" in joined.out
    assert "hint: add git.corp.example to GOPRIVATE" in joined.out
    assert settings(go_env) == ["GOPRIVATE=git.corp.example"]
    off = await bob.run("swarm", "join", invite, **{**go_env, "GOENV": "off"})
    assert "hint: add git.corp.example to GOPRIVATE" in off.out


async def test_pattern_that_matches_a_known_public_module_is_rejected(
    ann: Person, bob: Person, go_env: dict[str, str]
) -> None:
    env = {**go_env, "GOMODCACHE": str(bob.sandbox.home / "cache")}
    invite = (await ann.run("swarm", "create", "office", "--private", "github.com/Corp,a.example")).out.splitlines()[
        -1
    ]
    lookup = bob.sandbox.home / "cache" / "cache" / "download" / "sumdb" / "sum.golang.org" / "lookup"
    (lookup / "github.com" / "!corp").mkdir(parents=True)
    (lookup / "github.com" / "!corp" / "open@v1.0.0").touch()
    (lookup / "rubbish").touch()
    for arguments in (("join", invite), ("create", "mine", "--private", "github.com/Corp")):
        refused = await bob.run("swarm", *arguments, **env)
        assert (refused.status, refused.out, is_one_error(refused.err)) == (1, "", True)
        assert "github.com/Corp: it matches the public module github.com/Corp/open" in refused.err
    assert [swarm_entry["name"] for swarm_entry in await bob.swarms()] == ["bob"]
    Path(go_env["GOENV"]).write_text("GOPRIVATE=github.com/Corp\n")
    assert (await bob.run("swarm", "join", invite, **env)).status == 0


async def test_dropped_patterns_are_removed_from_go_settings(bob: Person, go_env: dict[str, str]) -> None:
    await bob.run("swarm", "create", "office", "--private", "a.example,b.example", **go_env)
    assert settings(go_env) == ["GOPRIVATE=a.example,b.example"]
    await bob.run("swarm", "create", "office", "--private", "b.example", **go_env)
    assert settings(go_env) == ["GOPRIVATE=b.example"]


async def test_patterns_dropped_while_the_node_is_stopped_stay_private(bob: Person) -> None:
    await bob.run("swarm", "create", "office", "--private", "a.example,b.example")
    await bob.run("swarm", "create", "office", "--private", "b.example")
    await bob.run("swarm", "leave", "office")
    lists = json.loads((bob.sandbox.home / "bob" / "private.json").read_text())
    assert [entry["no_sumdb"] for entry in lists if entry["no_proxy"]] == ["a.example", "b.example"]


@pytest.mark.slow
async def test_patterns_of_an_existing_team_change_only_with_the_private_flag(ann: Person) -> None:
    """A team from an earlier version has no patterns, whatever GOPRIVATE is now."""
    await ann.run("swarm", "create", "office")
    for arguments, found in (
        ((), ""),
        (("--private", "git.corp.example"), "git.corp.example"),
        ((), "git.corp.example"),
        (("--private", ""), ""),
    ):
        created = await ann.run("swarm", "create", "office", *arguments, GOPRIVATE="other.example")
        assert str(parse_invite(created.out.splitlines()[-1]).patterns) == found
        assert [swarm_entry["patterns"] for swarm_entry in await ann.swarms()][1:] == [found]


async def test_invite_without_patterns_keeps_the_existing_ones(ann: Person) -> None:
    created = await ann.run("swarm", "create", "office", "--private", "git.corp.example")
    swarm = parse_invite(created.out.splitlines()[-1])
    assert (await ann.run("swarm", "join", f"office:{swarm.secret.hex()}")).status == 0
    assert [swarm_entry["patterns"] for swarm_entry in await ann.swarms()][1:] == ["git.corp.example"]


@pytest.mark.parametrize(
    "arguments",
    [
        ("join", "office:abc"),
        ("join", "hello"),
        ("join", "public"),
        ("create", "Büro"),
        ("create", "public"),
        ("create", "a/../b"),
        ("create", ""),
        ("create", "office", "--private", "corp"),
        ("create", "office", "--private", "github.com"),
        ("create", "office", "--private", ",".join(f"h{i}.example" for i in range(600))),
        ("leave", "office"),
        ("invite", "office"),
        ("invite", "public"),
        ("rotate", "a/../b"),
        ("leave", "\x1b]0;x\x07"),
    ],
)
async def test_invalid_argument_gives_one_error(ann: Person, arguments: tuple[str, ...]) -> None:
    result = await ann.run("swarm", *arguments)
    assert result.status in (1, 2)
    assert (result.out, is_one_error(result.err)) == ("", True), result
    assert "\x1b" not in result.err
    assert not (ann.sandbox.home / "ann" / "swarms.json").exists()


async def test_swarm_without_a_subcommand_lists_the_subcommands(ann: Person) -> None:
    result = await ann.run("swarm")
    assert (result.status, result.err) == (0, "")
    assert all(f"\n  {name} " in result.out for name in ("create", "invite", "join", "list", "rotate", "leave"))


async def test_create_warns_if_peer_sharing_is_off(ann: Person) -> None:
    created = await ann.run("swarm", "create", "office", P2PMODS_MESH="off")
    assert re.search("will not connect to the team: .*--no-mesh", created.out)


def test_older_node_gives_a_restart_hint(
    home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    class OlderNode:
        pid = 5

        def post(self, path: str, _body: object) -> None:
            raise NodeRefused(404, f"the control API has no POST {path}")

    monkeypatch.setattr("p2pmods.cli.client.node_or_disk.find_node", lambda _: OlderNode())
    assert run(["swarm", "create", "office", "--data", str(home / "data")]) == 1
    assert "too old for this command\nhint: restart" in capsys.readouterr().err
    assert not (home / "data").exists()


async def test_leaving_and_joining_the_public_swarm_is_saved(ann: Person) -> None:
    """The node stays stopped, so that it never announces itself."""

    async def names() -> list[str]:
        listed = await ann.run("swarm", "list", "--json", P2PMODS_SWARM="public", P2PMODS_SUMDB="sum.golang.org")
        return [swarm["name"] for swarm in json.loads(listed.out)["swarms"]]

    for command, expected in (("leave", []), ("join", ["public"])):
        result = await ann.run("swarm", command, "public", P2PMODS_SWARM="public", P2PMODS_SUMDB="sum.golang.org")
        assert (result.status, await names()) == (0, expected), result


@pytest.mark.slow
@pytest.mark.usefixtures("no_contact_wait")
async def test_join_rejects_a_stale_secret_in_a_team_with_an_administrator(
    world: World, bob: Person, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_cluster(world) as cluster:
        _, invite = await create(cluster)
    monkeypatch.setattr(Rotation, "report", lambda *_: {"offline": [], "is_secret_stale": True})
    refused = await bob.run("swarm", "join", invite)
    assert (refused.status, "the team's secret was rotated" in refused.err) == (1, True)
    assert [swarm["name"] for swarm in await bob.swarms()] == ["bob"]

"""Plays random histories of setup commands, interruptions and manual edits, with the real `go env` as the oracle.

A second env file gets only the manual edits, so it shows what the user would have without p2pmods.
"""

from __future__ import annotations

import json
import random
from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.cli.installer.go import editor
from p2pmods.cli.installer.go.editor import read_env_file
from p2pmods.cli.installer.rollback import Rollback
from p2pmods.cli.installer.service import lifecycle
from p2pmods.config.state import off_record, setup_record
from p2pmods.config.state.joined_swarms import PrivateSwarm, format_invite, read_joined_swarms
from p2pmods.go.gomod.patterns import Patterns
from tests.cli.commands.machines import succeeds
from tests.seeds import seeds

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.cli.commands.machines import Machine

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.posix("a shell script as the service manager"),
]

PRIVATE = "git.corp.example"
INVITE = format_invite(PrivateSwarm("office", b"\x5a" * 32, patterns=Patterns(PRIVATE)))
JOIN = f"join {INVITE} --yes"
COMMANDS = (
    JOIN,
    f"{JOIN} --private-via git",
    "team setup --yes --private-via git",
    "team setup --yes --private-via node",
    "init --yes",
    "setup",
    "team setup --yes",
    "setup --strict",
    "setup --undo",
    "on",
    "on --yes",
    "off",
    "off",
    "stop",
    "service remove",
    "swarm leave office",
    "uninstall --yes",
)
NAMES = ("GOPROXY", "GOPRIVATE", "GONOPROXY", "GONOSUMDB", "GOFLAGS")
# A command can be interrupted after each call of these functions.
WRITES = (
    (editor, "run_go"),
    (editor, "write_private_json"),
    (setup_record, "write_setup_record"),
    (setup_record, "delete_setup_record"),
    (off_record, "write_off_record"),
    (lifecycle, "write_settings"),
    (lifecycle, "stop_node"),
)


async def run_interrupted(user: Machine, command: str, writes: int, *, is_killed: bool) -> None:
    """Press Ctrl-C after that many writes. A command that `is_killed` undoes nothing."""

    def counted(write: Callable[..., object]) -> Callable[..., object]:
        def call(*arguments: object) -> object:
            nonlocal writes
            result = write(*arguments)
            writes -= 1
            if writes == 0:
                raise KeyboardInterrupt
            return result

        return call

    with pytest.MonkeyPatch.context() as patch:
        for module, name in WRITES:
            patch.setattr(module, name, counted(getattr(module, name)))
        if is_killed:
            patch.setattr(Rollback, "run", lambda _self: [])
        done = await user.run(*command.split())
    refusals = ("not set up yet", "has not joined", "you have set GONOPROXY")
    assert done.status in (0, 130) or any(text in done.err for text in refusals), done


def manual_edit(chance: random.Random, upstream: str) -> tuple[str, str]:
    name = chance.choice(("GOPROXY", "GOPROXY", *NAMES[:4]))
    if chance.random() < 0.25:
        return "-u", name
    proxies = (f"{upstream}/a", f"{upstream}/b,direct", f"{upstream}/a|{upstream}/b", "direct", "off")
    patterns = ("mine.example", "mine.example,*.other.example")
    return "-w", f"{name}={chance.choice(proxies if name == 'GOPROXY' else patterns)}"


async def settings(user: Machine, file: Path) -> dict[str, str]:
    return json.loads(await user.go_env("-json", *NAMES, GOENV=str(file)))


def without_team(values: dict[str, str]) -> dict[str, str]:
    """Return Go's settings without the team's pattern, which `uninstall` keeps."""
    rest = {name: ",".join(item for item in text.split(",") if item != PRIVATE) for name, text in values.items()}
    return {name: text for name, text in rest.items() if text}


async def extend_goproxy(user: Machine, own_file: Path, template: str) -> None:
    print("GOPROXY", template)
    for file in (user.goenv, own_file):
        goproxy = template.format((await settings(user, file))["GOPROXY"])
        await user.go_env("-w", f"GOPROXY={goproxy}", GOENV=str(file))


async def check_on(user: Machine, own_file: Path) -> None:
    off = off_record.read_off_record(user.data)
    was_set_up = setup_record.read_setup_record(user.data) or (off and off.setup)
    done = await user.run("on")
    if not was_set_up and "not set up yet" in done.err:
        return
    node = user.node()
    assert (done.status, node is not None) == (0, True), done
    go = await settings(user, user.goenv)
    own = await settings(user, own_file)
    if was_set_up:
        first, _, fallback = go["GOPROXY"].partition("|")
        assert first.startswith(f"{node.api}/")
        assert fallback in ("", own["GOPROXY"])
        assert not (fallback and "p2pmods" in go["GONOPROXY"])
        assert fallback or setup_record.read_setup_record(user.data).upstream == own["GOPROXY"]
        if any(swarm["name"] == "office" for swarm in node.get("swarms")["swarms"]):
            assert PRIVATE in go["GOPRIVATE"]
            assert PRIVATE in go["GONOSUMDB"]
            if fallback or setup_record.read_setup_record(user.data).private_via == "git":
                assert PRIVATE in go["GONOPROXY"]
            else:
                assert "GONOPROXY" in read_env_file(own_file) or "p2pmods" in go["GONOPROXY"]
    else:
        assert go["GOPROXY"] == own["GOPROXY"]
    assert await user.repairs() == []
    assert "already on" in (await user.run("on")).out
    assert (await settings(user, user.goenv), user.node()) == (go, node)


@pytest.mark.first_variant
@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("seed", seeds(6))
async def test_on_leaves_nothing_to_repair_and_uninstall_leaves_the_users_settings(machine: Any, seed: int) -> None:
    chance = random.Random(seed)
    ann = machine()
    own_file = ann.home / "own-goenv"
    own_file.write_bytes(ann.goenv.read_bytes())
    await ann.set_up(*chance.choice([("join", INVITE), ("join", INVITE), ("init",), ("on",)]))
    for step in range(14):
        if step == 9:  # Further steps follow, so that `uninstall` meets a machine that has not been repaired.
            await check_on(ann, own_file)
        elif chance.random() < 0.25:
            entries = chance.sample(["{}", f"{ann.sandbox.upstream.url}/vendor{step}"], 2)
            await extend_goproxy(ann, own_file, chance.choice(",|").join(entries))
        elif chance.random() < 0.25:
            edit = manual_edit(chance, ann.sandbox.upstream.url)
            print("go env", *edit)
            for file in (ann.goenv, own_file):
                await ann.go_env(*edit, GOENV=str(file))
        else:
            command = chance.choice(COMMANDS)
            writes = chance.choice((0, 0, 0, 1, 2, 3, 4, 5))
            is_killed = chance.random() < 0.7
            print(command, writes, is_killed)
            await run_interrupted(ann, command, writes, is_killed=is_killed)
    is_member = "office" in read_joined_swarms(ann.data)
    await ann.set_up("uninstall")
    go = await settings(ann, ann.goenv)
    assert not is_member or (PRIVATE in go["GOPRIVATE"] and PRIVATE in go["GONOSUMDB"])
    assert without_team(go) == without_team(await settings(ann, own_file))
    assert without_team(read_env_file(ann.goenv)) == read_env_file(own_file)
    assert list(ann.files()) == [str(ann.goenv)]


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("seed", seeds(3))
async def test_the_last_chosen_route_applies_whatever_came_between(machine: Any, seed: int) -> None:
    chance = random.Random(seed)
    ann = machine()
    own_patterns = chance.sample(["mine.example", "*.other.example", PRIVATE], chance.randint(1, 3))
    await ann.go_env("-w", f"GOPRIVATE={','.join(own_patterns)}")
    own = read_env_file(ann.goenv)
    unshared = set(own_patterns) - {PRIVATE}

    async def check(route: str) -> None:
        go = await settings(ann, ann.goenv)
        direct = set(go["GONOPROXY"].split(",")) - {"p2pmods"}
        assert direct == (unshared | {PRIVATE} if route == "git" else unshared)
        assert ("GONOPROXY" in read_env_file(ann.goenv)) == (route == "node")
        assert go["GOPROXY"].partition("|")[2] == (own["GOPROXY"] if route == "git" else "")
        assert set(go["GONOSUMDB"].split(",")) == unshared | {PRIVATE}

    first, second = chance.sample(["git", "node"], 2)
    for route, command in ((first, JOIN), (second, "team setup --yes"), (first, "team setup --yes")):
        switch = f"{command} --private-via {route}"
        await run_interrupted(ann, switch, chance.randint(1, 4), is_killed=True)
        go = await settings(ann, ann.goenv)
        is_strict = own["GOPROXY"] not in go["GOPROXY"]
        assert is_strict or set(go["GOPRIVATE"].split(",")) <= set(go["GONOPROXY"].split(",")), "a path could leak"
        await succeeds(ann, *switch.split())
        await check(route)
        await succeeds(ann, chance.choice(("off", "off", "stop")))
        await succeeds(ann, *chance.choice(("on", "on", JOIN, "team setup --yes")).split())
        await check(route)
        assert await ann.repairs() == []
    await ann.set_up("uninstall")
    private = ",".join(dict.fromkeys([*own_patterns, PRIVATE]))
    assert read_env_file(ann.goenv) == {**own, "GOPRIVATE": private}


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("seed", seeds(3))
async def test_a_machine_that_started_alone_has_a_peer_port_only_while_in_a_team(machine: Any, seed: int) -> None:
    chance = random.Random(seed)
    ann = machine()
    ann.env |= {"P2PMODS_SUMDB": "sum.golang.org", "P2PMODS_OFFLINE": "on"}  # The public swarm is possible.
    own = read_env_file(ann.goenv)
    await run_interrupted(ann, "on --yes", chance.randint(1, 3), is_killed=True)
    await ann.set_up("on")
    teams = []
    for command in chance.sample([JOIN, "team leave --yes", "off", "stop", "team setup --yes", "service remove"], 6):
        print(command)
        await ann.run(*command.split())
        teams = {JOIN: ["office"], "team leave --yes": []}.get(command, teams)
        await ann.set_up("on")
        status = ann.node().get("status")
        assert ([swarm["name"] for swarm in status["swarms"]], bool(status["peer"])) == (teams, bool(teams))
        assert (await ann.go_env("GOPROXY")).startswith(ann.node().api)
    await ann.set_up("uninstall")
    kept = {"GOPRIVATE": PRIVATE} if teams else {}
    assert (read_env_file(ann.goenv), list(ann.files())) == (own | kept, [str(ann.goenv)])


@pytest.mark.usefixtures("impatient")
async def test_a_killed_change_of_mode_does_not_leave_private_paths_to_the_fallback(machine: Any) -> None:
    ann = machine()
    await ann.set_up("join", INVITE)
    await ann.go_env("-w", "GONOPROXY=mine.example")
    await run_interrupted(ann, "swarm leave office", 2, is_killed=True)
    await ann.set_up("join", INVITE)
    assert PRIVATE in await ann.go_env("GONOPROXY")


async def test_a_killed_change_of_mode_does_not_lose_the_users_proxy(machine: Any) -> None:
    ann = machine()
    own = read_env_file(ann.goenv)
    await ann.run("setup", "--strict")
    await run_interrupted(ann, "setup", 1, is_killed=True)
    await ann.set_up("uninstall")
    assert read_env_file(ann.goenv) == own

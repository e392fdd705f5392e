"""A running node joins and leaves swarms of the user's own, beside the swarm of its settings."""

from __future__ import annotations

import json
import sys
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

import pytest
import trio

from p2pmods.cli.client.sessions import open_session
from p2pmods.config.joined_swarms import PrivateSwarm
from p2pmods.config.load import load_private
from p2pmods.config.values import Address
from p2pmods.errors import PeerError, PeerRefused
from p2pmods.gomod.h1 import h1_digest, hash_go_mod
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.gomod.patterns import Patterns
from p2pmods.ingest.prover import Prover
from p2pmods.mesh.directory.keys import key_of_file
from p2pmods.protocol.transfer.messages import ZIP, GetByHash
from p2pmods.protocol.wire.codec import encode
from p2pmods.trust.evidence import SumdbProof
from p2pmods.trust.files import ExpectedHash
from tests.mesh.test_two_nodes import download
from tests.mesh.transfer.test_by_hash import command, fill_module_cache, go_sum
from tests.world import WIDGET, Client, Room, World, wait_met, wait_offered, zip_h1

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.config.private_lists import PrivateLists
    from p2pmods.mesh.transfer.receiver import ByteSink

OFFICE = PrivateSwarm("office", b"\x0f" * 32)


async def join(client: Client, *others: Client, swarm: PrivateSwarm = OFFICE) -> Any:
    """As `p2pmods swarm join` with an invitation that names the others' addresses."""
    peers = [await address(other, swarm.name) for other in others]
    return await client.control("POST", "swarms", {**swarm.to_json(), "peers": peers})


async def members(client: Client, name: str = OFFICE.name) -> int:
    return int({one["name"]: one["members"] for one in (await client.status())["swarms"]}.get(name, -1))


async def address(client: Client, name: str) -> str:
    return str({one["name"]: one["address"] for one in (await client.status())["swarms"]}[name])


async def wait_members(client: Client, count: int = 1, name: str = OFFICE.name) -> None:
    """Until it has none, or at least so many: those whom it was given bring others."""
    wanted = range(count, sys.maxsize) if count else [0]
    with trio.fail_after(20):
        while await members(client, name) not in wanted:  # noqa: ASYNC110 - HTTP brings no event
            await trio.sleep(0.02)


async def start_strangers(world: World, room: Room, **settings: Any) -> tuple[Client, Client]:
    """Ann, whose module cache has WIDGET, and Bob; each alone in the swarm of its settings, and nothing outside."""
    world.publish()
    cache = fill_module_cache(world, world.directory / "ann-cache")
    ann = await room.start(
        "ann", module_cache=str(cache), offline=True, **{"swarm": f"anns:{OFFICE.secret.hex()}", **settings}
    )
    bob = await room.start("bob", offline=True, swarm=f"bobs:{OFFICE.secret.hex()}")
    return ann, bob


async def get_zip(client: Client, world: World) -> int:
    answer = await (await command(client, go_sum(world)))(WIDGET, "zip")
    assert answer.status_code != 200 or answer.content == world.zips[WIDGET]
    return answer.status_code


async def test_two_that_join_while_they_run_give_each_other_what_go_sum_names(world: World, room: Room) -> None:
    ann, bob = await start_strangers(world, room)
    before = bob.node.mesh
    assert await get_zip(bob, world) == 503
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    assert await get_zip(bob, world) == 200
    assert bob.node.mesh is before, "the swarm of the settings goes on"


async def test_the_page_shows_a_colleague_of_two_swarms_once(world: World, room: Room) -> None:
    ann, bob = await start_strangers(world, room)
    for swarm in (OFFICE, PrivateSwarm("other", b"\xee" * 32)):
        await join(ann, swarm=swarm)
        await join(bob, ann, swarm=swarm)
        await wait_members(bob, name=swarm.name)
    assert await get_zip(bob, world) == 200
    (peer,) = (await bob.control("GET", "live"))["peers"]
    assert peer["node_id"] == ann.node_id
    assert peer["received"] == {"files": 1, "bytes": len(world.zips[WIDGET])}
    assert peer["receiving"] == str(WIDGET)


async def test_the_swarm_of_the_settings_still_hears_of_new_files(world: World, room: Room) -> None:
    ann = await room.start("ann")
    bob = await room.start("bob", ann)
    await wait_met(ann, bob)
    await join(ann)
    await join(ann, swarm=PrivateSwarm("other", b"\xee" * 32))
    await ann.control("DELETE", "swarms/other")
    world.publish()
    await download(ann)
    await wait_offered(bob)


async def test_a_restarted_node_is_in_its_swarms_again(world: World, room: Room) -> None:
    ann, bob = await start_strangers(world, room)
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    await room.stop(bob)
    bob = await room.start("bob", offline=True)
    assert await get_zip(bob, world) == 200, "its first request waits until it had time to meet them"


async def test_who_left_gets_nothing_and_keeps_no_secret(world: World, room: Room) -> None:
    ann, bob = await start_strangers(world, room)
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    assert await bob.control("DELETE", "swarms/office") == {"left": True}
    assert await members(bob) == -1
    await wait_members(ann, 0)
    assert await get_zip(bob, world) == 503
    data = bob.node.config.data
    assert json.loads((data / "swarms.json").read_text()) == {"swarms": []}
    assert not list((data / "swarms").iterdir())
    assert await bob.control("DELETE", "swarms/office") == {"left": False}


async def test_private_modules_of_a_former_swarm_are_named_to_no_database(world: World, room: Room) -> None:
    """Those that plain go brought: no command told the node that they are private."""
    world.publish(recorded=False)
    cache = world.directory / "cache"
    ann = await room.start("ann", module_cache=str(cache))
    await join(ann, swarm=replace(OFFICE, patterns=Patterns("example.org/acme")))
    fill_module_cache(world, cache)
    assert await ann.control("DELETE", "swarms/office") == {"left": True}
    await room.stop(ann)
    ann = await room.start("ann", module_cache=str(cache))
    with trio.fail_after(20):
        while (found := (await ann.status())["held"]["unproven"]) is None:  # noqa: ASYNC110 - HTTP brings no event
            await trio.sleep(0.02)
    assert found == 0, "nothing waits for a proof"
    assert not world.asked("widget")


async def test_colleagues_are_asked_before_the_public_swarm(
    world: World, room: Room, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, bob = await start_strangers(world, room)
    eve = await room.start("eve", bob, swarm=f"bobs:{OFFICE.secret.hex()}", offline=True)
    assert bob.node.mesh is not None
    bob.node.mesh.policy.is_public = True
    asked = []

    async def fetch(*_arguments: object, **_named: object) -> str:
        asked.append("public")
        raise PeerError("", "nobody has it")

    monkeypatch.setattr(bob.node.mesh.by_hash, "fetch", fetch)
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    await wait_members(eve, 1, "bobs")
    assert await get_zip(bob, world) == 200
    assert asked == []
    other = hash_go_mod(b"other")
    unknown = await command(bob, go_sum(world).replace(zip_h1(WIDGET, world.zips[WIDGET]), other))
    assert (await unknown(WIDGET, "zip")).status_code == 503
    assert asked == [], "without a proof"

    async def proven(*_arguments: object, **_named: object) -> list[ExpectedHash]:
        return [ExpectedHash(other, SumdbProof("sum.example.org", 0, 1))]

    monkeypatch.setattr(Prover, "expected_hashes", proven)
    assert (await unknown(WIDGET, "zip")).status_code == 503
    assert asked == ["public"], "only then"


async def test_what_one_swarm_began_to_send_spoils_nothing_from_the_next(
    world: World, room: Room, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, bob = await start_strangers(world, room)
    await room.start("eve", bob, swarm=f"bobs:{OFFICE.secret.hex()}", offline=True)
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    await wait_members(bob, 1, "bobs")

    async def break_off(_key: object, _digest: bytes, sink: ByteSink, **_named: object) -> str:
        sink.write(b"rubbish")
        raise PeerError("eve", "connection closed by peer")

    assert bob.node.mesh is not None
    monkeypatch.setattr(bob.node.mesh.by_hash, "fetch", break_off)
    assert await get_zip(bob, world) == 200


async def is_told_of_swarms(client: Client, sums: str | None) -> bool:
    """Whether a build that lacks WIDGET ends with how to open colleagues' caches."""
    answer = await (await command(client, sums))(WIDGET, "zip")
    assert answer.status_code == 503
    return "`p2pmods swarm create NAME`" in answer.text.splitlines()[-1]


async def test_only_who_lacks_colleagues_is_told_how_to_ask_them(world: World, room: Room) -> None:
    world.publish()
    ann = await room.start("ann", offline=True)
    bob = await room.start("bob", ann, offline=True)
    await wait_met(ann, bob)
    assert bob.node.mesh is not None
    assert not await is_told_of_swarms(bob, go_sum(world)), "the swarm of the settings is bob's own"
    bob.node.mesh.policy.is_public = True
    assert await is_told_of_swarms(bob, go_sum(world))
    assert not await is_told_of_swarms(bob, None), "without a hash nobody could help"
    await join(bob)
    assert not await is_told_of_swarms(bob, go_sum(world))


async def test_somebody_alone_is_not_told_to_ask_colleagues(world: World, room: Room) -> None:
    _ann, bob = await start_strangers(world, room)
    assert bob.node.mesh is not None
    bob.node.mesh.policy.is_public = True
    assert not await is_told_of_swarms(bob, go_sum(world))


async def test_a_stranger_gets_nothing_of_what_members_get(world: World, room: Room) -> None:
    ann, _ = await start_strangers(world, room)
    await join(ann)
    assert ann.node.mesh is not None
    ann.node.mesh.policy.is_public = True
    eve = await room.start("eve", ann, swarm=f"anns:{OFFICE.secret.hex()}", offline=True)
    await wait_met(ann, eve)
    assert await get_zip(eve, world) == 503
    await join(eve, ann, swarm=PrivateSwarm("office", b"\xee" * 32))
    assert (await members(ann), await members(eve)) == (0, 0), "the name alone opens nothing"


async def test_private_paths_are_neither_asked_nor_given(world: World, room: Room) -> None:
    ann, bob = await start_strangers(world, room, private="example.org/acme")
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    assert await get_zip(bob, world) == 503, "ann calls the path private"


TEAM = replace(OFFICE, patterns=Patterns("example.org/acme"))


async def test_members_share_the_private_paths_of_their_swarm(world: World, room: Room) -> None:
    ann, bob = await start_strangers(world, room)
    await join(ann, swarm=TEAM)
    await join(bob, ann, swarm=TEAM)
    await wait_members(bob)
    assert (await bob.status())["swarms"][-1]["patterns"] == "example.org/acme"
    assert await get_zip(bob, world) == 200


async def test_who_lacks_the_patterns_gets_the_answer_for_what_is_not_held(world: World, room: Room) -> None:
    """A member of another swarm, one of the swarm of the settings, and a colleague after this node has left."""
    ann, bob = await start_strangers(world, room)
    eve = await room.start("eve", ann, swarm=f"anns:{OFFICE.secret.hex()}", offline=True)
    await wait_met(ann, eve)
    other = PrivateSwarm("other", b"\xee" * 32)
    for swarm in (other, TEAM):
        await join(ann, swarm=swarm)
    await join(eve, ann, swarm=other)
    await join(bob, ann, swarm=TEAM)
    await wait_members(eve, 1, "other")
    await wait_members(bob)
    h1 = h1_digest(zip_h1(WIDGET, world.zips[WIDGET]))
    for mesh in (eve.node.mesh, *eve.node.swarms.meshes()[1:]):
        answers = []
        for path in (WIDGET.path, "example.com/nobody/has"):
            with pytest.raises(PeerRefused) as refusal:
                await mesh.links.request(
                    ann.node_id, GetByHash(path, "v1.0.0", ZIP, h1), deadline=trio.current_time() + 10
                )
            answers.append((refusal.value.code, refusal.value.text))
        assert answers[0] == answers[1]
    assert await get_zip(eve, world) == 503
    assert await get_zip(bob, world) == 200
    await ann.control("DELETE", "swarms/office")
    assert await get_zip(eve, world) == 503, "to leave a swarm publishes nothing"


async def test_a_private_path_is_in_no_message_to_another_swarm(
    world: World, room: Room, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, bob = await start_strangers(world, room)
    eve = await room.start("eve", bob, swarm=f"bobs:{OFFICE.secret.hex()}", offline=True)
    await wait_met(bob, eve)
    await join(bob, swarm=TEAM)
    sent = []
    for mesh in (bob.node.mesh, *bob.node.swarms.meshes()[1:]):
        request = mesh.links.request

        async def spy(node: str, message: Any, *, of: str = mesh.swarm.name, ask: Any = request, **how: Any) -> Any:
            sent.append((of, message))
            return await ask(node, message, **how)

        monkeypatch.setattr(mesh.links, "request", spy)
    await join(ann, bob, swarm=TEAM)
    await wait_members(bob)
    assert await get_zip(bob, world) == 200
    key, h1 = FileKey(WIDGET, FileKind.ZIP), h1_digest(zip_h1(WIDGET, world.zips[WIDGET]))
    hidden = (WIDGET.path.encode(), h1, key_of_file(bob.node.mesh.swarm, key))
    assert any(of == "office" and isinstance(message, GetByHash) for of, message in sent)
    for of, message in sent:
        if of != "office":
            assert not any(part in encode(message) for part in hidden), message


async def test_no_home_is_asked_for_a_private_path_for_it_would_ask_its_upstream(world: World, room: Room) -> None:
    """The joined swarm is the one for everything, and a member of an earlier version knows no patterns."""
    world.publish()
    bob = await room.start("bob", swarm="public", offline=True)
    await join(bob, swarm=TEAM)
    await room.stop(bob)
    old = await room.start("old", swarm=f"office:{OFFICE.secret.hex()}")
    bob = await room.start("bob", old, swarm="public", offline=True)
    await wait_met(old, bob)
    assert bob.node.mesh is not None
    assert bob.node.mesh.policy.may_ask(WIDGET.path)
    assert await get_zip(bob, world) == 503
    assert (await bob.file(WIDGET, "mod")).status_code != 200
    assert world.asked("widget") == 0
    fill_module_cache(world, world.directory / "old-cache")
    await room.stop(old)
    cache = str(world.directory / "old-cache")
    old = await room.start("old", bob, swarm=f"office:{OFFICE.secret.hex()}", module_cache=cache, offline=True)
    await wait_met(old, bob)
    assert await get_zip(bob, world) == 200, "what it holds it gives"
    assert world.asked("widget") == 0


async def test_patterns_hide_their_paths_from_proxy_and_database(world: World, room: Room) -> None:
    world.publish()
    bob = await room.start("bob")
    await join(bob, swarm=TEAM)
    for _ in range(2):
        for what in ("@v/list", "@latest", "@v/v1.0.0.mod", "@v/v1.0.0.zip"):
            assert (await bob.get(f"/{WIDGET.path}/{what}")).status_code != 200
        await bob.get(f"/sumdb/sum.example.org/lookup/{WIDGET}")
        assert world.asked("widget") == 0
        await room.stop(bob)
        bob = await room.start("bob")
    await bob.control("DELETE", "swarms/office")
    assert (await bob.file(WIDGET, "zip")).status_code == 200


async def test_what_a_commands_own_setting_names_is_closed_while_it_runs(world: World, room: Room) -> None:
    ann, bob = await start_strangers(world, room)
    await join(ann, swarm=TEAM)
    await join(bob, ann, swarm=TEAM)
    await wait_members(bob)
    session = open_session_body(load_private({"private": "example.org"}, {"GOENV": "off"}))
    closing = await bob.control("POST", "sessions", session)
    assert await get_zip(bob, world) == 503
    await bob.control("DELETE", f"sessions/{closing['token']}")
    assert await get_zip(bob, world) == 200
    follows_go = open_session_body(load_private({}, {"GOENV": "off", "GOPRIVATE": "example.org"}))
    await bob.control("POST", "sessions", follows_go)
    assert await get_zip(bob, world) == 200


def open_session_body(private: Iterable[PrivateLists]) -> Any:
    """What a command sends to the node."""
    sent: list[Any] = []

    class Node:
        def post(self, _path: str, body: Any) -> Any:
            sent.append(body)
            return {"token": "", "url": ""}

    open_session(cast("RunningNode", Node()), None, None, private)
    return json.loads(json.dumps(sent[0]))


async def test_what_the_setting_private_names_stays_closed_and_that_is_said(world: World, room: Room) -> None:
    ann, bob = await start_strangers(world, room, private="example.org/acme/widget")
    told = await join(ann, swarm=TEAM)
    assert told["notes"] == ["example.org/acme/widget is not shared, because it matches the `private` setting"]
    await join(bob, ann, swarm=TEAM)
    await wait_members(bob)
    assert await get_zip(bob, world) == 503


async def test_pause_counts_in_all_swarms_also_in_those_joined_later(world: World, room: Room) -> None:
    ann, bob = await start_strangers(world, room)
    await ann.control("POST", "pause", {"paused": True})
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    assert await get_zip(bob, world) == 503
    await ann.control("POST", "pause", {"paused": False})
    [mesh] = ann.node.swarms.meshes()[1:]
    assert mesh.policy.is_uploading


@pytest.mark.parametrize(
    ("change", "status"),
    [
        (lambda it: {**it, "secret": "ff" * 32}, 409),
        (lambda it: {**it, "name": "tests"}, 409),
        (lambda it: {**it, "name": "../office"}, 400),
        (lambda it: {**it, "name": "public"}, 400),
        (lambda it: {**it, "secret": "ff"}, 400),
        (lambda it: {**it, "secret": 5}, 400),
        (lambda it: {**it, "peers": ["127.0.0.1:1"] * 5}, 400),
        (lambda it: {**it, "peers": [None]}, 400),
        (lambda it: {**it, "patterns": "corp"}, 400),
        (lambda it: {**it, "patterns": ["git.corp.example"]}, 400),
        (lambda it: {**it, "patterns": "a.b," * 2500 + "a.b"}, 400),
        (lambda _: {}, 400),
    ],
    ids=[
        "other secret",
        "name of the setting",
        "path",
        "public",
        "short",
        "number",
        "many",
        "none",
        "no host",
        "a list",
        "endless",
        "empty",
    ],
)
async def test_a_refused_swarm_changes_nothing(
    room: Room, change: Callable[[dict[str, Any]], dict[str, Any]], status: int
) -> None:
    ann = await room.start("ann")
    await join(ann)
    before = await ann.status()
    answer = await ann.http.post(
        "/-/api/v1/swarms", json=change(OFFICE.to_json()), headers={"Authorization": f"Bearer {ann.secret}"}
    )
    problem = answer.text.strip().partition("\nhint: ")[0]
    assert (answer.status_code, "\n" in problem) == (status, False), answer.text
    assert (await ann.status())["swarms"] == before["swarms"]


async def test_a_swarm_that_the_settings_name_later_runs_once(world: World, room: Room) -> None:
    ann = await room.start("ann")
    await join(ann)
    await room.stop(ann)
    ann = await room.start("ann", swarm=f"office:{OFFICE.secret.hex()}")
    assert [one["name"] for one in (await ann.status())["swarms"]] == ["office"]


async def test_who_may_not_be_in_the_public_swarm_uses_the_joined_one_for_everything(
    world: World, room: Room
) -> None:
    world.publish()
    ann = await room.start("ann", swarm="public")  # whose checksum database is another one
    assert ann.node.mesh is None
    assert "\nhint: restart the node" in (await join(ann))["problem"]
    await room.stop(ann)
    ann = await room.start("ann", swarm="public")
    assert (await join(ann))["addresses"] == [ann.peer], "typed again"
    bob = await room.start("bob", ann, swarm=f"office:{OFFICE.secret.hex()}")
    await wait_met(ann, bob)
    await download(ann)
    await ann.wait_proven()
    await wait_offered(bob)
    assert (await download(bob))["zip"] == "peer"
    assert [one["name"] for one in (await ann.status())["swarms"]] == ["office"]


async def test_without_a_mesh_the_swarm_is_kept_and_the_reason_said(world: World) -> None:
    async with world.node("ann") as ann:
        assert await join(ann) == {"addresses": [], "problem": "`--no-mesh` or `mesh = false` is set", "notes": []}
        office = {"name": "office", "members": 0, "nodes": [], "address": None, "patterns": ""}
        assert (await ann.status())["swarms"] == [office]


async def test_a_damaged_file_stops_no_node_and_is_not_overwritten(world: World, room: Room) -> None:
    data = world.directory / "ann"
    data.mkdir(mode=0o700)
    (data / "swarms.json").write_text("{")
    ann = await room.start("ann")
    answer = await ann.http.post(
        "/-/api/v1/swarms", json=OFFICE.to_json(), headers={"Authorization": f"Bearer {ann.secret}"}
    )
    assert (answer.status_code, "is damaged\nhint: delete it" in answer.text) == (409, True)
    assert (data / "swarms.json").read_text() == "{"


async def test_a_cloned_machine_gets_one_new_key_for_all_its_swarms(world: World, room: Room) -> None:
    ann = await room.start("ann")
    await join(ann)
    was = ann.node_id

    def own():
        return ann.node.swarms.meshes()[1:]

    for mesh in (ann.node.mesh, *own()):
        assert mesh is not None
        mesh.key_cloned.set()
    with trio.fail_after(20):
        while {mesh.node_id for mesh in own()} != {ann.node_id} or ann.node_id == was:  # noqa: ASYNC110
            await trio.sleep(0.02)
    assert ann.node.mesh is not None
    assert ann.node.mesh.node_id == ann.node_id


def test_an_invitations_addresses_are_kept() -> None:
    swarm = replace(OFFICE, peers=(Address("127.0.0.1", 3072),))
    assert PrivateSwarm.from_json(swarm.to_json()) == swarm

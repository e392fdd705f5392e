"""Tests for joining and leaving teams while a node runs, alongside the swarm in its settings."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

import pytest
import trio

from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.cli.client.sessions import open_session
from p2pmods.config.settings.load import load_private
from p2pmods.config.state.joined_swarms import PrivateSwarm
from p2pmods.config.values.values import Address
from p2pmods.go.gomod.h1 import h1_digest, hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.mesh.directory.keys import key_of_file
from p2pmods.protocol.transfer.messages import ZIP, GetByHash
from p2pmods.protocol.wire.codec import encode
from p2pmods.proxy.ingest.prover import Prover
from p2pmods.store.trust.evidence import SumdbProof
from p2pmods.store.trust.file_verification import ExpectedHash
from tests.mesh.downloads import download
from tests.mesh.limits import QUICK_FAILURE
from tests.mesh.private_swarms import OFFICE, TEAM, get_zip, join, members, wait_members
from tests.polling import wait_until
from tests.sessions import command, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET, Client, Cluster, World, wait_offered, wait_until_connected, zip_h1

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.mesh.transfer.receiver import ByteSink

pytestmark = pytest.mark.slow


async def start_separate_nodes(world: World, room: Cluster, **settings: Any) -> tuple[Client, Client]:
    """Start two offline nodes, each alone in the swarm of its settings. Only Ann has WIDGET, in her module cache."""
    world.publish()
    cache = fill_module_cache(world, world.directory / "ann-cache")
    ann = await room.start(
        "ann", module_cache=str(cache), offline=True, **{"swarm": f"anns:{OFFICE.secret.hex()}", **settings}
    )
    bob = await room.start("bob", offline=True, swarm=f"bobs:{OFFICE.secret.hex()}")
    return ann, bob


async def test_nodes_that_join_while_running_share_the_files_in_go_sum(world: World, cluster: Cluster) -> None:
    ann, bob = await start_separate_nodes(world, cluster)
    before = bob.node.mesh
    assert await get_zip(bob, world) == 503
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    assert await get_zip(bob, world) == 200
    assert bob.node.mesh is before, "the configured swarm is not restarted"


async def test_dashboard_shows_a_peer_in_two_teams_once(world: World, cluster: Cluster) -> None:
    ann, bob = await start_separate_nodes(world, cluster)
    for swarm in (OFFICE, PrivateSwarm("other", b"\xee" * 32)):
        await join(ann, swarm=swarm)
        await join(bob, ann, swarm=swarm)
        await wait_members(bob, name=swarm.name)
    assert await get_zip(bob, world) == 200
    (peer,) = (await bob.control("GET", "live"))["peers"]
    assert peer["node_id"] == ann.node_id
    size = len(world.zips[WIDGET])
    assert size <= peer["received"]["bytes"] < 2 * size  # The go.mod may have followed in the background.
    assert peer["receiving"] == str(WIDGET)


async def test_new_files_are_still_advertised_in_the_configured_swarm(world: World, cluster: Cluster) -> None:
    ann = await cluster.start("ann")
    bob = await cluster.start("bob", ann)
    await wait_until_connected(ann, bob)
    await join(ann)
    await join(ann, swarm=PrivateSwarm("other", b"\xee" * 32))
    await ann.control("DELETE", "swarms/other")
    world.publish()
    await download(ann)
    await wait_offered(bob)


async def test_restarted_node_rejoins_its_teams(world: World, cluster: Cluster) -> None:
    ann, bob = await start_separate_nodes(world, cluster)
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    await cluster.stop(bob)
    bob = await cluster.start("bob", offline=True)
    assert await get_zip(bob, world) == 200, "the first request waits for the warmup"


async def test_node_that_left_gets_nothing_and_keeps_no_secret(world: World, cluster: Cluster) -> None:
    ann, bob = await start_separate_nodes(world, cluster)
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    assert await bob.control("DELETE", "swarms/office") == {"left": True}
    assert await members(bob) == -1
    await wait_members(ann, 0)
    assert await get_zip(bob, world) == 503
    data = bob.node.config.data
    assert json.loads((data / "swarms.json").read_text()) == {"swarms": [], "setting_team": "bobs"}
    assert not list((data / "swarms").iterdir())
    assert await bob.control("DELETE", "swarms/office") == {"left": False}


async def test_private_modules_of_a_former_team_are_not_looked_up_in_the_sumdb(
    world: World, cluster: Cluster
) -> None:
    """These were downloaded by the plain `go` command, so no command told the node that they are private."""
    world.publish(recorded=False)
    cache = world.directory / "cache"
    ann = await cluster.start("ann", module_cache=str(cache))
    await join(ann, swarm=replace(OFFICE, patterns=Patterns("example.org/acme")))
    fill_module_cache(world, cache)
    assert await ann.control("DELETE", "swarms/office") == {"left": True}
    await cluster.stop(ann)
    ann = await cluster.start("ann", module_cache=str(cache))
    counts: list[int | None] = []

    async def is_scanned() -> bool:
        counts.append((await ann.status())["held"]["unproven"])
        return counts[-1] is not None

    await wait_until(is_scanned, interval=0.02)
    assert counts[-1] == 0, "nothing is waiting to be verified"
    assert not world.request_count("widget")


@QUICK_FAILURE
async def test_teammates_are_asked_before_the_public_swarm(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, bob = await start_separate_nodes(world, cluster)
    eve = await cluster.start("eve", bob, swarm=f"bobs:{OFFICE.secret.hex()}", offline=True)
    assert bob.node.mesh is not None
    bob.node.mesh.policy.is_public = True
    requested = []

    async def fetch(*_arguments: object, **_named: object) -> str:
        requested.append("public")
        raise PeerError("", "nobody has it")

    monkeypatch.setattr(bob.node.mesh.by_hash, "fetch", fetch)
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    await wait_members(eve, 1, "bobs")
    assert await get_zip(bob, world) == 200
    assert requested == []
    other = hash_go_mod(b"other")
    unknown = await command(bob, go_sum(world).replace(zip_h1(WIDGET, world.zips[WIDGET]), other))
    assert (await unknown(WIDGET, "zip")).status_code == 503
    assert requested == [], "not while the hash is unverified"

    async def expected_hashes(*_arguments: object, **_named: object) -> list[ExpectedHash]:
        return [ExpectedHash(other, SumdbProof("sum.example.org", 0, 1))]

    monkeypatch.setattr(Prover, "expected_hashes", expected_hashes)
    assert (await unknown(WIDGET, "zip")).status_code == 503
    assert requested == ["public"], "only once the hash is verified"


async def test_partial_download_from_one_swarm_does_not_corrupt_the_next(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, bob = await start_separate_nodes(world, cluster)
    await cluster.start("eve", bob, swarm=f"bobs:{OFFICE.secret.hex()}", offline=True)
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    await wait_members(bob, 1, "bobs")

    async def fail_midway(_key: object, _digest: bytes, sink: ByteSink, **_named: object) -> str:
        sink.write(b"rubbish")
        raise PeerError("eve", "connection closed by peer")

    assert bob.node.mesh is not None
    monkeypatch.setattr(bob.node.mesh.by_hash, "fetch", fail_midway)
    assert await get_zip(bob, world) == 200


async def suggests_a_team(client: Client, sums: str | None) -> bool:
    """Return whether the error of a build that lacks WIDGET ends with a hint to create a team."""
    response = await (await command(client, sums))(WIDGET, "zip")
    assert response.status_code == 503
    return "`p2pmods team create NAME`" in response.text.splitlines()[-1]


@QUICK_FAILURE
async def test_team_hint_is_shown_only_to_a_node_without_teammates(world: World, cluster: Cluster) -> None:
    world.publish()
    ann = await cluster.start("ann", offline=True)
    bob = await cluster.start("bob", ann, offline=True)
    await wait_until_connected(ann, bob)
    assert bob.node.mesh is not None
    assert not await suggests_a_team(bob, go_sum(world)), "bob's configured swarm is a team"
    bob.node.mesh.policy.is_public = True
    assert await suggests_a_team(bob, go_sum(world))
    assert not await suggests_a_team(bob, None), "without a hash nobody could help"
    await join(bob)
    assert not await suggests_a_team(bob, go_sum(world))


async def test_team_hint_is_not_shown_to_a_node_without_peers(world: World, cluster: Cluster) -> None:
    _ann, bob = await start_separate_nodes(world, cluster)
    assert bob.node.mesh is not None
    bob.node.mesh.policy.is_public = True
    assert not await suggests_a_team(bob, go_sum(world))


@QUICK_FAILURE
async def test_non_member_cannot_get_what_teammates_get(world: World, cluster: Cluster) -> None:
    ann, _ = await start_separate_nodes(world, cluster)
    await join(ann)
    assert ann.node.mesh is not None
    ann.node.mesh.policy.is_public = True
    eve = await cluster.start("eve", ann, swarm=f"anns:{OFFICE.secret.hex()}", offline=True)
    await wait_until_connected(ann, eve)
    assert await get_zip(eve, world) == 503
    await join(eve, ann, swarm=PrivateSwarm("office", b"\xee" * 32))
    assert (await members(ann), await members(eve)) == (0, 0), "the name alone gives no access"


@QUICK_FAILURE
async def test_private_paths_are_neither_requested_nor_uploaded(world: World, cluster: Cluster) -> None:
    ann, bob = await start_separate_nodes(world, cluster, private="example.org/acme")
    await join(ann)
    await join(bob, ann)
    await wait_members(bob)
    assert await get_zip(bob, world) == 503, "the path is private for ann"


async def test_teammates_share_the_private_paths_of_their_team(world: World, cluster: Cluster) -> None:
    ann, bob = await start_separate_nodes(world, cluster)
    await join(ann, swarm=TEAM)
    await join(bob, ann, swarm=TEAM)
    await wait_members(bob)
    assert (await bob.status())["swarms"][-1]["patterns"] == "example.org/acme"
    assert await get_zip(bob, world) == 200


@QUICK_FAILURE
async def test_peer_outside_the_team_is_refused_as_if_the_file_were_not_cached(
    world: World, cluster: Cluster
) -> None:
    """This holds for a member of another team, a peer in the configured swarm, and a teammate after the node has
    left.
    """
    ann, bob = await start_separate_nodes(world, cluster)
    eve = await cluster.start("eve", ann, swarm=f"anns:{OFFICE.secret.hex()}", offline=True)
    await wait_until_connected(ann, eve)
    other = PrivateSwarm("other", b"\xee" * 32)
    for swarm in (other, TEAM):
        await join(ann, swarm=swarm)
    await join(eve, ann, swarm=other)
    await join(bob, ann, swarm=TEAM)
    await wait_members(eve, 1, "other")
    await wait_members(bob)
    h1 = h1_digest(zip_h1(WIDGET, world.zips[WIDGET]))
    for mesh in (eve.node.mesh, *eve.node.swarms.meshes()[1:]):
        refusals = []
        for path in (WIDGET.path, "example.com/nobody/has"):
            with pytest.raises(PeerRefused) as refusal:
                await mesh.links.request(
                    ann.node_id, GetByHash(path, "v1.0.0", ZIP, h1), deadline=trio.current_time() + 10
                )
            refusals.append((refusal.value.code, refusal.value.text))
        assert refusals[0] == refusals[1]
    assert await get_zip(eve, world) == 503
    assert await get_zip(bob, world) == 200
    await ann.control("DELETE", "swarms/office")
    assert await get_zip(eve, world) == 503, "leaving does not make the path public"


async def test_a_private_path_is_in_no_message_to_another_swarm(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, bob = await start_separate_nodes(world, cluster)
    eve = await cluster.start("eve", bob, swarm=f"bobs:{OFFICE.secret.hex()}", offline=True)
    await wait_until_connected(bob, eve)
    await join(bob, swarm=TEAM)
    sent = []
    for mesh in (bob.node.mesh, *bob.node.swarms.meshes()[1:]):
        request = mesh.links.request

        async def spy(
            node: str, message: Any, *, swarm_name: str = mesh.swarm.name, original: Any = request, **options: Any
        ) -> Any:
            sent.append((swarm_name, message))
            return await original(node, message, **options)

        monkeypatch.setattr(mesh.links, "request", spy)
    await join(ann, bob, swarm=TEAM)
    await wait_members(bob)
    assert await get_zip(bob, world) == 200
    key, h1 = FileKey(WIDGET, FileKind.ZIP), h1_digest(zip_h1(WIDGET, world.zips[WIDGET]))
    hidden = (WIDGET.path.encode(), h1, key_of_file(bob.node.mesh.swarm, key))
    assert any(swarm_name == "office" and isinstance(message, GetByHash) for swarm_name, message in sent)
    for swarm_name, message in sent:
        if swarm_name != "office":
            assert not any(part in encode(message) for part in hidden), message


async def test_private_path_is_never_sent_to_a_home(world: World, cluster: Cluster) -> None:
    """A home would pass it on to its upstream.

    Here an older member has no patterns.
    """
    world.publish()
    bob = await cluster.start("bob", swarm="public", offline=True)
    await join(bob, swarm=TEAM)
    await cluster.stop(bob)
    old = await cluster.start("old", swarm=f"office:{OFFICE.secret.hex()}")
    bob = await cluster.start("bob", old, swarm="public", offline=True)
    await wait_until_connected(old, bob)
    assert bob.node.mesh is not None
    assert bob.node.mesh.policy.may_ask(WIDGET.path)
    assert await get_zip(bob, world) == 503
    assert (await bob.file(WIDGET, "mod")).status_code != 200
    assert world.request_count("widget") == 0
    fill_module_cache(world, world.directory / "old-cache")
    await cluster.stop(old)
    cache = str(world.directory / "old-cache")
    old = await cluster.start("old", bob, swarm=f"office:{OFFICE.secret.hex()}", module_cache=cache, offline=True)
    await wait_until_connected(old, bob)
    assert await get_zip(bob, world) == 200, "a cached file is still uploaded"
    assert world.request_count("widget") == 0


async def test_patterns_hide_their_paths_from_proxy_and_database(world: World, cluster: Cluster) -> None:
    world.publish()
    environ = {"HTTPS_PROXY": "http://127.0.0.1:9"}  # Version control must not look up the module's host.
    bob = await cluster.start("bob", environ=environ)
    await join(bob, swarm=TEAM)
    for _ in range(2):
        for suffix in ("@v/list", "@latest", "@v/v1.0.0.mod", "@v/v1.0.0.zip"):
            assert (await bob.get(f"/{WIDGET.path}/{suffix}")).status_code != 200
        await bob.get(f"/sumdb/sum.example.org/lookup/{WIDGET}")
        assert world.request_count("widget") == 0
        await cluster.stop(bob)
        bob = await cluster.start("bob", environ=environ)
    await bob.control("DELETE", "swarms/office")
    assert (await bob.file(WIDGET, "zip")).status_code != 200, "this client may still have the team's pattern"
    session = await bob.control("POST", "sessions", {})
    assert (await bob.get(f"/{session['token']}/{WIDGET.path}/@v/v1.0.0.zip")).status_code == 200


async def test_private_setting_of_a_command_blocks_sharing_while_it_runs(world: World, cluster: Cluster) -> None:
    ann, bob = await start_separate_nodes(world, cluster)
    await join(ann, swarm=TEAM)
    await join(bob, ann, swarm=TEAM)
    await wait_members(bob)
    session = open_session_body(load_private({"private": "example.org"}, {"GOENV": "off"}))
    closing = await bob.control("POST", "sessions", session)
    assert await get_zip(bob, world) == 503
    await bob.control("DELETE", f"sessions/{closing['token']}")
    assert await get_zip(bob, world) == 200
    session_body = open_session_body(load_private({}, {"GOENV": "off", "GOPRIVATE": "example.org"}))
    await bob.control("POST", "sessions", session_body)
    assert await get_zip(bob, world) == 200


def open_session_body(private: Iterable[PrivateLists]) -> Any:
    """Return the request body that a command sends to open a session."""
    sent: list[Any] = []

    class Node:
        def post(self, _path: str, body: Any) -> Any:
            sent.append(body)
            return {"token": "", "url": ""}

    open_session(cast("RunningNode", Node()), None, None, private)
    return json.loads(json.dumps(sent[0]))


async def test_private_setting_overrides_team_patterns_with_a_note(world: World, cluster: Cluster) -> None:
    ann, bob = await start_separate_nodes(world, cluster, private="example.org/acme/widget")
    result = await join(ann, swarm=TEAM)
    assert result["notes"] == ["example.org/acme/widget is not shared, because it matches the `private` setting"]
    await join(bob, ann, swarm=TEAM)
    await wait_members(bob)
    assert await get_zip(bob, world) == 503


@QUICK_FAILURE
async def test_pause_applies_to_all_swarms_including_those_joined_later(world: World, cluster: Cluster) -> None:
    ann, bob = await start_separate_nodes(world, cluster)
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
    cluster: Cluster, change: Callable[[dict[str, Any]], dict[str, Any]], status: int
) -> None:
    ann = await cluster.start("ann")
    await join(ann)
    before = await ann.status()
    response = await ann.http.post(
        "/-/api/v1/swarms", json=change(OFFICE.to_json()), headers={"Authorization": f"Bearer {ann.secret}"}
    )
    problem = response.text.strip().partition("\nhint: ")[0]
    assert (response.status_code, "\n" in problem) == (status, False), response.text
    assert (await ann.status())["swarms"] == before["swarms"]


async def test_team_that_later_becomes_the_configured_swarm_runs_once(world: World, cluster: Cluster) -> None:
    ann = await cluster.start("ann")
    await join(ann)
    await cluster.stop(ann)
    ann = await cluster.start("ann", swarm=f"office:{OFFICE.secret.hex()}")
    assert [entry["name"] for entry in (await ann.status())["swarms"]] == ["office"]


async def test_node_excluded_from_the_public_swarm_joins_a_team_without_a_restart(
    world: World, cluster: Cluster
) -> None:
    world.publish()
    ann = await cluster.start("ann", swarm="public")  # The tests' checksum database is not the public one.
    assert ann.node.mesh is None
    assert (await join(ann))["problem"] is None
    assert (await join(ann))["addresses"] == [ann.peer], "joining again is harmless"
    bob = await cluster.start("bob", ann, swarm=f"office:{OFFICE.secret.hex()}")
    await wait_until_connected(ann, bob)
    await download(ann)
    await ann.wait_proven()
    await wait_offered(bob)
    assert (await download(bob))["zip"] == "peer"
    assert [entry["name"] for entry in (await ann.status())["swarms"]] == ["office"]


async def test_join_without_a_mesh_saves_the_team_and_reports_the_reason(world: World) -> None:
    async with world.node("ann") as ann:
        assert await join(ann) == {"addresses": [], "problem": "`--no-mesh` or `mesh = false` is set", "notes": []}
        [office] = (await ann.status())["swarms"]
        expected = {"name": "office", "members": 0, "nodes": [], "address": None, "patterns": ""}
        assert {key: office[key] for key in expected} == expected


async def test_damaged_swarms_file_does_not_stop_the_node_and_is_not_overwritten(
    world: World, cluster: Cluster
) -> None:
    data = world.directory / "ann"
    data.mkdir(mode=0o700)
    (data / "swarms.json").write_text("{")
    ann = await cluster.start("ann")
    response = await ann.http.post(
        "/-/api/v1/swarms", json=OFFICE.to_json(), headers={"Authorization": f"Bearer {ann.secret}"}
    )
    assert (response.status_code, "\nhint: delete it" in response.text) == (409, True)
    assert (data / "swarms.json").read_text() == "{"


async def test_a_cloned_machine_gets_one_new_key_for_all_its_swarms(world: World, cluster: Cluster) -> None:
    ann = await cluster.start("ann")
    await join(ann)
    old_id = ann.node_id

    def team_meshes():
        return ann.node.swarms.meshes()[1:]

    for mesh in (ann.node.mesh, *team_meshes()):
        assert mesh is not None
        mesh.key_cloned.set()
    await wait_until(lambda: ann.node_id != old_id and {mesh.node_id for mesh in team_meshes()} == {ann.node_id})
    assert ann.node.mesh is not None
    assert ann.node.mesh.node_id == ann.node_id


def test_invite_addresses_survive_a_json_round_trip() -> None:
    swarm = replace(OFFICE, peers=(Address("127.0.0.1", 3072),))
    assert PrivateSwarm.from_json(swarm.to_json()) == swarm

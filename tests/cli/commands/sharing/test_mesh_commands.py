"""Tests for the peer sharing commands, against real nodes that connect over loopback."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.cli.client.node_lease import _environment, node_command
from p2pmods.cli.commands.sharing.peers_offered_pause import format_offered, format_peers
from p2pmods.cli.report.live_status import status_line
from simulations import upstream_faults as faults
from tests.cli.commands.cluster import MESH_ENV, SECRET, Cluster
from tests.cli.reports import row, squeezed
from tests.cli.sandbox import COLOR, GREET, Sandbox, read_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

pytestmark = pytest.mark.slow


@pytest.fixture
async def cluster(sandbox: Sandbox) -> AsyncIterator[Cluster]:
    """Two nodes, ann and bob, that are connected to each other."""
    cluster = Cluster(sandbox)
    with cluster.node("ann"), cluster.node("bob", "ann"):
        for name in ("ann", "bob"):
            await cluster.wait(name, "peers", lambda report: [p["state"] for p in report["peers"]] == ["alive"])
        yield cluster


async def test_peers_lists_connected_peers_and_their_traffic(cluster: Cluster) -> None:
    await cluster.run_text("ann", "get", str(GREET))
    await cluster.wait("ann", "offered", lambda report: len(report["files"]) == 2)
    got = await cluster.run_text("bob", "get", str(GREET))
    assert "1 module from 1 teammate (" in got
    [ann] = (await cluster.run_json("bob", "peers"))["peers"]
    assert ann["node_id"] == cluster.node_file("ann")["node_id"]
    assert ann["address"] == cluster.node_file("ann")["peer"]
    assert (ann["swarm"], ann["state"]) == ("tests", "alive")
    assert ann["rtt_ms"] > 0
    zip_size = len(cluster.sandbox.upstream.files["/example.com/greet/@v/v1.0.0.zip"])
    assert ann["received"]["bytes"] >= zip_size
    [bob] = (await cluster.run_json("ann", "peers"))["peers"]
    assert bob["given"]["files"] >= ann["received"]["files"] >= 1
    assert bob["given"]["bytes"] >= ann["received"]["bytes"]
    output = await cluster.run_text("bob", "peers")
    assert ann["node_id"][:8] in output
    assert ann["address"] in output


async def test_peer_is_shown_by_its_name_in_every_command(sandbox: Sandbox) -> None:
    cluster = Cluster(sandbox)
    with cluster.node("bob"), cluster.up("ann", "bob", flags=("--name", "Ada's laptop")) as output:
        assert row("\n".join(output), "Node name").startswith("Ada's laptop (visible to")
        assert row(await cluster.run_text("ann", "status", "--verbose"), "Name") == "Ada's laptop"
        await cluster.run_text("ann", "get", str(GREET))
        await cluster.wait("ann", "offered", lambda report: len(report["files"]) == 2)
        [ann] = (await cluster.wait("bob", "peers", lambda report: any(p["name"] for p in report["peers"])))["peers"]
        await cluster.run_text("bob", "get", str(GREET))
        assert "\nAda's laptop  online" in await cluster.run_text("bob", "peers")
        assert "1 teammate online (Ada's laptop)" in await cluster.run_text("bob", "status")
        assert "1 online (Ada's laptop)\n" in await cluster.run_text("bob", "doctor")
        assert "not available from Ada's laptop" in await cluster.run_text(
            "bob", "get", "example.com/none@v1.0.0", status=1
        )
    why = await cluster.run_text("bob", "why", str(GREET))
    assert f"peer Ada's laptop ({ann['node_id'][:8]}), 2" in why, "also after both have stopped"


async def test_status_has_stable_json_keys_and_describes_the_mesh(cluster: Cluster) -> None:
    report = await cluster.run_json("ann", "status")
    assert report["peer"] == cluster.node_file("ann")["peer"]
    [bob] = report["peers"]
    assert bob.keys() == {"node_id", "name", "version", "address", "state", "swarm", "rtt_ms", "not_uploading"}
    assert report["given"] == {"files": 0, "bytes": 0}
    assert report["mesh"]["state"] == "on"
    output = await cluster.run_text("ann", "status", "--verbose")
    assert row(output, "Peers").startswith("1 online")
    assert SECRET not in output
    assert SECRET not in await cluster.run_text("ann", "status", "--json")


async def test_paused_node_neither_offers_nor_uploads_until_resumed(cluster: Cluster) -> None:
    await cluster.run_text("ann", "get", str(GREET))
    await cluster.wait("ann", "offered", lambda report: len(report["files"]) == 2)
    assert "paused" in await cluster.run_text("ann", "pause")
    await cluster.wait("ann", "offered", lambda report: not report["files"])
    assert (await cluster.run_json("ann", "status"))["mesh"]["state"] == "paused"
    assert "paused" in await cluster.run_text("ann", "status")
    assert "1 module from upstream" in await cluster.run_text("bob", "get", str(GREET))
    assert (await cluster.run_json("ann", "peers"))["peers"][0]["given"] == {"files": 0, "bytes": 0}
    assert "1 module from upstream" in await cluster.run_text("ann", "get", str(COLOR)), "downloads continue"
    await cluster.run_text("ann", "resume")
    offered = await cluster.wait("ann", "offered", lambda report: len(report["files"]) == 4)
    assert {file["module"] for file in offered["files"]} == {GREET.path, COLOR.path}


async def test_seed_serves_a_module_after_its_source_and_the_upstream_are_gone(sandbox: Sandbox) -> None:
    cluster = Cluster(sandbox)
    with cluster.up("seed", flags=("--seed", "--disk-limit", "2GB")) as output:
        assert row("\n".join(output), "Cache") == "0 modules, 0 B (limit 2.0 GB)"
        assert "copies" in row("\n".join(output), "Seed")
        with cluster.node("ann", "seed"):
            await cluster.wait("seed", "peers", lambda report: [p["state"] for p in report["peers"]] == ["alive"])
            assert "1 module from upstream" in await cluster.run_text("ann", "get", str(GREET))
            report = await cluster.wait("seed", "status", lambda report: report["mesh"]["seed"]["copied"] == 1)
            assert report["mesh"]["seed"] == {"copied": 1, "waiting": 0, "problem": None}
            assert row(await cluster.run_text("seed", "status", "--verbose"), "Seed") == "1 module copied, 0 queued"
            await cluster.wait("seed", "offered", lambda report: len(report["files"]) == 2)
        requests = list(sandbox.upstream.requests)
        sandbox.upstream.fault("", faults.status(500))
        with cluster.node("bob", "seed"):
            await cluster.wait("bob", "peers", lambda report: "alive" in [p["state"] for p in report["peers"]])
            assert "1 module from 1 teammate (" in await cluster.run_text("bob", "get", str(GREET))
    assert sum(path.endswith("greet/@v/v1.0.0.zip") for path in requests) == 1
    assert (cluster.data("seed") / "seed.json").is_file()


async def test_check_reports_files_on_a_peer_as_missing(cluster: Cluster) -> None:
    project = cluster.sandbox.project(GREET, COLOR)
    await cluster.run_text("ann", "get", str(GREET))
    ann = cluster.node_file("ann")["node_id"]
    report = await cluster.wait("bob", ("check", project), lambda report: report["peer"])
    assert report["peer"][-1] == f"{GREET}.zip"  # Bob may have the .mod too, if he fetched it for ann as its home.
    assert report["nowhere"] == [f"{COLOR}.mod", f"{COLOR}.zip"]
    assert report["holders"][f"{GREET}.zip"] == [ann]
    assert report["builds"] is False
    output = await cluster.run_text("bob", "check", project, status=1)
    assert row(output, str(GREET)) == f"available from {ann[:8]}"


async def test_source_of_a_file_from_a_peer_is_its_node_id(cluster: Cluster) -> None:
    await cluster.run_text("ann", "get", str(GREET))
    await cluster.wait("ann", "offered", lambda report: len(report["files"]) == 2)
    await cluster.run_text("bob", "get", str(GREET))
    ann = cluster.node_file("ann")["node_id"]
    files = {file["name"]: file for file in (await cluster.run_json("bob", "why", str(GREET)))["files"]}
    assert files["zip"]["source"]["kind"] == "peer"
    assert files["zip"]["source"]["id"] == ann
    assert {item["kind"] for item in files["zip"]["evidence"]} == {"sumdb"}
    assert f"Source peer {ann}" in squeezed(await cluster.run_text("bob", "why", str(GREET)))


async def test_error_names_the_peer_that_last_had_the_module(sandbox: Sandbox) -> None:
    cluster = Cluster(sandbox)
    project = sandbox.project(GREET)
    with cluster.node("bob"):
        with cluster.node("ann", "bob", P2PMODS_NAME="Ada's laptop"):
            await cluster.run_text("ann", "get", str(GREET))
            await cluster.wait("bob", ("check", project), lambda report: f"{GREET}.zip" in report["peer"])
        sandbox.upstream.fault("/example.com/", faults.status(500))
        result = await sandbox.p2pmods("get", str(GREET), "--data", cluster.data("bob"))
    assert result.status == 1
    assert "last seen on Ada's laptop" in result.err


async def test_up_prints_the_swarm_the_peer_address_and_what_is_shared(sandbox: Sandbox) -> None:
    cluster = Cluster(sandbox)
    with cluster.node("ann"), cluster.up("bob", "ann") as lines:
        output = "\n".join(lines)
        peer = cluster.node_file("bob")["peer"]
    assert row(output, "Swarm") == "tests (team)"
    assert row(output, "Peer address") == f"{peer} (TCP and UDP)"
    assert row(output, "Discovery").startswith("mDNS is off; configured peers: 127.0.0.1:")
    assert "verified" in row(output, "Uploads")
    assert "private pattern" in row(output, "Requests")
    assert SECRET not in output


async def test_no_node_no_peers_and_sharing_off_have_distinct_messages(sandbox: Sandbox) -> None:
    cluster = Cluster(sandbox)
    assert "not running" in await cluster.run_text("ann", "peers")
    assert await cluster.run_json("ann", "peers") == {
        "mesh": {"state": "off", "problem": "the node is not running"},
        "peers": [],
    }
    assert "not running" in await cluster.run_text("ann", "pause", status=1)
    assert "not running" in await cluster.run_text("ann", "offered", status=1)
    with cluster.node("ann"):
        assert "none online" in await cluster.run_text("ann", "peers")
        assert "Nothing is offered yet" in await cluster.run_text("ann", "offered")
    with sandbox.node(P2PMODS_DATA=str(cluster.data("ann"))):
        assert "--no-mesh" in row(await cluster.run_text("ann", "peers"), "Peer sharing")
        assert "cannot pause" in await cluster.run_text("ann", "pause", status=1)
        assert (await cluster.run_json("ann", "status"))["peer"] is None


async def test_the_public_swarm_is_not_joined_with_another_checksum_database(sandbox: Sandbox) -> None:
    result = [line async for line in _start_lines(sandbox, **{**MESH_ENV, "P2PMODS_SWARM": "public"})]
    assert row("\n".join(result), "Peer sharing").startswith("off: the public swarm does not support")


async def _start_lines(sandbox: Sandbox, **env: Any) -> AsyncIterator[str]:
    with sandbox.started("up", **env) as process:
        for line in await trio.to_thread.run_sync(read_until, process, "ready "):
            yield line


def test_command_line_of_a_started_node_contains_no_secret() -> None:
    flags = {"swarm": f"tests:{SECRET}", "offline": True, "mdns": None, "peers": ["127.0.0.1:1"]}
    assert SECRET not in " ".join(node_command(Path("data"), flags))
    assert _environment(flags)["P2PMODS_SWARM"] == f"tests:{SECRET}"


ESCAPE_SEQUENCE = "\x1b]0;owned\x07"


def mesh(**changes: Any) -> dict[str, Any]:
    """Return the `mesh` part of a node's report, with `changes` applied."""
    counts = {"files": 0, "bytes": 0}
    defaults = {
        "state": "on",
        "problem": None,
        "swarm": ESCAPE_SEQUENCE,
        "database": ESCAPE_SEQUENCE,
        "role": "leaf",
        "mdns": True,
    }
    return {**defaults, "offered": 0, "given": counts, "given_now": 0, "received": counts, **changes}


def test_control_characters_from_peers_are_escaped() -> None:
    counts = {"files": 1, "bytes": 1}
    peer = {
        "node_id": ESCAPE_SEQUENCE,
        "address": ESCAPE_SEQUENCE,
        "state": ESCAPE_SEQUENCE,
        "swarm": ESCAPE_SEQUENCE,
        "rtt_ms": None,
        "given": counts,
        "received": counts,
    }
    file = {"module": ESCAPE_SEQUENCE, "version": "v1.0.0", "kind": "zip", "bytes": 5}
    output = [
        *format_peers({"mesh": mesh(), "peers": [peer, {**peer, "state": "dead", "rtt_ms": 1.0}]}, ESCAPE_SEQUENCE),
        *format_offered({"mesh": mesh(), "files": [file], "bytes": 5}),
        *format_peers({"mesh": {"state": "off", "problem": ESCAPE_SEQUENCE}, "peers": []}, None),
    ]
    assert "\x1b" not in "\n".join(output)


def test_suspended_uploads_are_not_blamed_on_verification() -> None:
    why = "the connection is metered"
    output = format_offered({"mesh": mesh(reluctance=why), "files": [], "bytes": 0})
    assert output == [f"Nothing is offered because uploads are suspended ({why})."]
    assert "verified" in format_offered({"mesh": mesh(reluctance=None), "files": [], "bytes": 0})[0]


def test_offered_counts_go_mod_files_without_a_zip_separately() -> None:
    names = (("a", "mod"), ("a", "zip"), ("b", "mod"), ("c", "mod"))
    files = [{"module": module, "version": "v1.0.0", "kind": kind, "bytes": 5} for module, kind in names]
    total = "\n".join(format_offered({"mesh": mesh(), "files": files, "bytes": 20}))
    assert "1 module and the go.mod files of 2 other versions" in total


@pytest.mark.parametrize(("new_keys", "count"), [({"zips": 2}, 4), ({}, 10)], ids=["current node", "older node"])
def test_status_line_counts_modules_that_have_a_zip(new_keys: dict[str, int], count: int) -> None:
    usage = {"modules": 5, "bytes": 1, **new_keys}
    held = {**usage, "unproven": 0, "module_cache": usage}
    status = {"held": held, "traffic": {}, "upstream": {"state": "online"}, "peers": [], "mesh": mesh(), "alarms": []}
    assert f" {count} modules cached" in status_line(status)


def test_status_line_counts_online_peers() -> None:
    states = ("alive", "leaf", "dead")
    status = {
        "held": {"modules": 1, "bytes": 1, "unproven": 0},
        "traffic": {},
        "upstream": {"state": "online"},
        "peers": [{"node_id": state, "swarm": "public", "state": state} for state in states],
        "mesh": mesh(state="paused"),
        "alarms": [],
    }
    assert "2 peers · uploads paused" in status_line(status)
    short = status_line({**status, "alarms": [{}]}, 89)
    assert short.startswith("1 ALARM (run `p2pmods alarms`) · 2 peers · uploads paused · 1 module cached")
    assert len(short) < 90
    seed = {"copied": 120, "waiting": 3, "problem": ESCAPE_SEQUENCE}
    line = status_line({**status, "mesh": mesh(seed=seed)})
    assert "seed: 120 modules copied, 3 queued (suspended: " in line
    assert "\x1b" not in line

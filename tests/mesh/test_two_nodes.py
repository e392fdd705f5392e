"""Tests that real nodes on this machine share verified public files with each other."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest
import trio
from structlog.testing import capture_logs

from p2pmods.base.concurrency.waiting_clients import Waiters
from p2pmods.go.gomod.info import Info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.discovery.interfaces import InterfaceKind, read_local_addresses
from p2pmods.mesh.discovery.network_watch import MachineWatch
from p2pmods.mesh.limits import MeshLimits
from p2pmods.node import swarm_runner
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.rendezvous import homes
from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
from p2pmods.protocol.membership.actions import Suspected
from p2pmods.protocol.wire.mux import IDLE_PING_INTERVAL
from p2pmods.proxy.fetch.limits import SearchLimits
from p2pmods.proxy.fetch.peers.client import PeerFetcher
from p2pmods.proxy.ingest.prover import Prover
from simulations import upstream_faults as faults
from simulations.forkable_log import ForkableLog
from tests.mesh.downloads import FROM_PEERS, KINDS, download, fetch_all, files_asked, request_until_stopped
from tests.mesh.hostile_pair import SHORT_TIMEOUTS
from tests.mesh.limits import QUICK_FAILURE
from tests.mesh.linked_nodes import start_nodes
from tests.polling import wait_until
from tests.world import SWARM, WIDGET, Client, Cluster, World, noise, open_cluster, wait_offered, wait_until_connected

if TYPE_CHECKING:
    from p2pmods.mesh.discovery.interfaces import LocalAddresses
    from p2pmods.store.trust.file_verification import ExpectedHash
    from simulations.upstream_exchange import UpstreamExchange

pytestmark = pytest.mark.slow


async def start_pair(room: Cluster, *, proven: bool = True) -> tuple[Client, Client]:
    """Start Ann, who has WIDGET, and then Bob, and wait until they are connected."""
    ann = await room.start("ann")
    await download(ann)
    if proven:
        await ann.wait_proven()
    bob = await room.start("bob", ann)
    await wait_until_connected(ann, bob)
    if proven:
        await wait_offered(bob)
    return ann, bob


async def test_second_node_downloads_only_from_the_first(world: World, cluster: Cluster) -> None:
    world.publish()
    _ann, bob = await start_pair(cluster)
    requests = files_asked(world)
    assert await download(bob) == FROM_PEERS
    assert files_asked(world) == requests
    assert (await bob.file(WIDGET, "zip")).content == world.zips[WIDGET]


async def test_why_names_the_peer_and_the_proof(world: World, cluster: Cluster) -> None:
    world.publish()
    ann, bob = await start_pair(cluster)
    await download(bob)
    why = await bob.why(WIDGET)
    assert {file["name"] for file in why["files"]} == set(KINDS)
    for file in why["files"]:
        assert (file["source"]["kind"], file["source"]["id"]) == ("peer", ann.node.node_id)
    evidence = {file["name"]: [item["kind"] for item in file["evidence"]] for file in why["files"]}
    assert evidence == {"info": ["peer"], "mod": ["sumdb"], "zip": ["sumdb"]}


async def test_a_teammate_gets_the_same_info_as_the_upstream_sent(world: World, cluster: Cluster) -> None:
    world.publish()
    origin = {"VCS": "git", "URL": "https://example.org/acme/widget", "Hash": "ab" * 20, "Ref": "refs/tags/v1.0.0"}
    info = Info(WIDGET.version, "2024-01-02T03:04:05Z", origin)
    world.upstream.add(WIDGET, world.zips[WIDGET], info=info)
    ann, bob = await start_pair(cluster)
    assert "Origin" in (await ann.file(WIDGET, "info")).json()
    response = await bob.file(WIDGET, "info")
    assert response.headers["P2pmods-Source"] == "peer"
    assert response.content == world.upstream.files[f"/{WIDGET.path}/@v/v1.0.0.info"]


@pytest.mark.parametrize("name", ["sum.example.org/go/db", "sum.example.org/lookup"])
async def test_a_checksum_database_may_have_slashes_in_its_name(tmp_path, name: str) -> None:
    world = World(tmp_path, ForkableLog(name, "tests"))
    async with world.upstream.running(), open_cluster(world) as cluster:
        world.publish()
        _ann, bob = await start_pair(cluster)
        world.upstream.fault("", faults.status(403))
        for endpoint in ("supported", f"lookup/{WIDGET}", "latest", "tile/8/0/000.p/1"):
            assert (await bob.get(f"/sumdb/{name}/{endpoint}")).status_code == 200
            for other in ("sum.example.org", f"{name}x", f"{name}/x", f"{name}/%2e%2e", f"{name}/"):
                assert (await bob.get(f"/sumdb/{other}/{endpoint}")).status_code == 404


async def test_second_node_gets_files_and_proof_offline(world: World, cluster: Cluster) -> None:
    world.publish()
    _ann, bob = await start_pair(cluster)
    world.upstream.fault("", faults.status(503))
    assert await download(bob) == FROM_PEERS
    assert (await bob.status())["held"]["unproven"] == 0
    sumdb = f"/sumdb/{world.log.name}"
    lookup = await bob.get(f"{sumdb}/lookup/{WIDGET}")
    assert lookup.status_code == 200
    assert f"{WIDGET.path} {WIDGET.version} h1:" in lookup.text
    assert (await bob.get(f"{sumdb}/supported")).status_code == 200


@pytest.mark.limits(search=SearchLimits(upstream_head_start=0.0))
async def test_peers_are_asked_while_the_upstream_is_slow(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.publish()
    _ann, bob = await start_pair(cluster)

    async def no_home(self: PeerFetcher, key: FileKey, *_args: object, **_options: object) -> None:
        return None

    monkeypatch.setattr(PeerFetcher, "metadata", no_home)
    world.upstream.fault(".mod", faults.hang())
    assert (await bob.file(WIDGET, "mod")).headers["P2pmods-Source"] == "peer"


@SHORT_TIMEOUTS
async def test_slow_verification_does_not_cause_an_upstream_download(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.publish()
    _ann, bob = await start_pair(cluster)
    world.upstream.fault("", faults.status(503))
    expected_hashes = Prover.expected_hashes

    async def slow_expected_hashes(self: Prover, key: FileKey, *, is_required: bool = False) -> list[ExpectedHash]:
        await trio.sleep(2 * world.limits.mesh.slow_peer.budget)
        return await expected_hashes(self, key, is_required=is_required)

    monkeypatch.setattr(Prover, "expected_hashes", slow_expected_hashes)
    assert await download(bob) == FROM_PEERS


async def test_offline_lookup_is_answered_by_a_peer(world: World, cluster: Cluster) -> None:
    world.publish()
    _ann, bob = await start_pair(cluster)
    world.upstream.fault("", faults.status(503))
    lookup = await bob.get(f"/sumdb/{world.log.name}/lookup/{WIDGET}")
    assert lookup.status_code == 200
    assert f"{WIDGET.path} {WIDGET.version} h1:" in lookup.text


async def test_files_travel_from_node_to_node(world: World, cluster: Cluster) -> None:
    world.publish()
    ann, bob = await start_pair(cluster)
    await download(bob)
    cat = await cluster.start("cat", bob)
    await wait_until_connected(bob, cat)
    await cluster.stop(ann)
    await wait_offered(cat)
    world.upstream.fault("", faults.status(503))
    assert await download(cat) == FROM_PEERS
    sources = {file["source"]["id"] for file in (await cat.why(WIDGET))["files"]}
    assert sources == {bob.node.node_id}


async def test_another_secret_is_another_swarm(world: World, cluster: Cluster) -> None:
    world.publish()
    ann = await cluster.start("ann")
    await download(ann)
    await ann.wait_proven()
    eve = await cluster.start("eve", ann, swarm=f"tests:{'66' * 32}")
    assert await download(eve) == dict.fromkeys(KINDS, "upstream")
    assert (await ann.status())["peers"] == []


async def test_without_checksum_database_there_is_no_mesh(world: World, cluster: Cluster) -> None:
    world.publish()
    ann = await cluster.start("ann")
    await download(ann)
    off = await cluster.start("off", ann, sumdb="off")
    assert await download(off) == dict.fromkeys(KINDS, "upstream")
    assert (await off.status())["peers"] == []
    assert (await ann.status())["peers"] == []


async def test_lone_node_works(world: World, cluster: Cluster) -> None:
    world.publish()
    ann = await cluster.start("ann")
    assert await download(ann) == dict.fromkeys(KINDS, "upstream")
    assert len(files_asked(world)) == 3


# What may be shared.


async def test_modules_missing_from_the_sumdb_are_not_shared(world: World, cluster: Cluster) -> None:
    world.publish(recorded=False)
    _, bob = await start_pair(cluster, proven=False)
    assert await download(bob) == dict.fromkeys(KINDS, "upstream")


@QUICK_FAILURE
async def test_files_are_not_shared_before_they_are_verified(world: World, cluster: Cluster) -> None:
    world.publish()
    world.upstream.fault("/sumdb/", faults.status(503))
    ann, bob = await start_pair(cluster, proven=False)
    assert (await ann.status())["held"]["unproven"] == 2
    assert await download(bob) == dict.fromkeys(KINDS, "upstream")


# Concurrent requests for the same zip.


async def test_five_nodes_share_one_upstream_request(world: World, cluster: Cluster) -> None:
    world.publish()
    nodes = await start_nodes(cluster, 5)
    world.upstream.fault("v1.0.0.zip", faults.late(0.5))  # Make all nodes claim it during the download.
    sources = await fetch_all(nodes)
    assert sorted(sources) == ["peer"] * 4 + ["upstream"]
    assert world.request_count("v1.0.0.zip") == 1


@pytest.mark.limits(mesh=MeshLimits(directory=DirectoryLimits(max_warmup_duration=15.0, warmup_quiet_period=1.5)))
async def test_starting_nodes_connect_before_going_upstream(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(swarm_runner, "PROCESS_START", time.monotonic())
    world.publish()
    ann = await cluster.start("ann")
    bob = await cluster.start("bob", ann)
    assert sorted(await fetch_all([ann, bob])) == ["peer", "upstream"]


def addresses_on_wifi(*arguments: Any) -> tuple[LocalAddresses, int]:
    """Return the same addresses on different interfaces."""
    addresses, flags = read_local_addresses(*arguments)
    return replace(addresses, kinds=frozenset({InterfaceKind.WIFI}), interfaces=()), flags


@pytest.mark.limits(mesh=MeshLimits(directory=DirectoryLimits(max_warmup_duration=15.0, warmup_quiet_period=1.5)))
async def test_request_survives_a_network_change(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    changes = []
    run = MachineWatch.run

    async def run_and_record(self: MachineWatch, **status: Any) -> None:
        changes.append(self._on_change)
        await run(self, **status)

    monkeypatch.setattr(MachineWatch, "run", run_and_record)
    world.publish()
    _ann, bob = await start_pair(cluster)
    requests = files_asked(world)
    start = trio.current_time()
    monkeypatch.setattr("p2pmods.mesh.mesh.read_local_addresses", addresses_on_wifi)
    changes[-1]()
    assert await download(bob) == FROM_PEERS
    assert trio.current_time() - start >= 1.5  # The warmup runs even if peers are found meanwhile.
    assert files_asked(world) == requests


async def test_waiting_node_receives_while_bytes_arrive(world: World, cluster: Cluster) -> None:
    world.publish(text=noise(400_000))
    size = len(world.zips[WIDGET])
    nodes = await start_nodes(cluster, 4)
    world.upstream.fault("v1.0.0.zip", faults.trickle(size // 20, 0.05))
    start = trio.current_time()
    sources = await fetch_all(nodes)
    assert sorted(sources) == ["peer"] * 3 + ["upstream"]
    assert world.request_count("v1.0.0.zip") == 1
    assert trio.current_time() - start < 10  # Waiting for the timeouts would have taken longer.


@pytest.mark.parametrize("is_home", [False, True], ids=["a claimant", "the home itself"])
async def test_stopped_fetcher_costs_one_more_request(world: World, cluster: Cluster, *, is_home: bool) -> None:
    world.publish(text=noise(400_000))
    nodes = await start_nodes(cluster, 4)
    home = first_home(WIDGET, nodes)
    nodes = sorted(nodes, key=lambda node: (node is home) is not is_home)
    begun = trio.Event()

    async def stall(exchange: UpstreamExchange) -> None:
        begun.set()
        await faults.stall(100_000)(exchange)

    world.upstream.fault("v1.0.0.zip", stall, times=1)
    async with trio.open_nursery() as nursery:
        fetcher = nodes[0]
        nursery.start_soon(request_until_stopped, fetcher)
        await begun.wait()
        nursery.start_soon(cluster.stop, fetcher)
        sources = await fetch_all(nodes[1:])
    check_taken_over(world, sources)


async def test_home_that_is_stopping_grants_no_lease(world: World, cluster: Cluster) -> None:
    world.publish()
    nodes = await start_nodes(cluster, 3)
    home = first_home(WIDGET, nodes)
    await home.node.swarms.graceful_leave()  # Its links stay open for a moment after this.
    with capture_logs() as logs:
        await fetch_all([node for node in nodes if node is not home])
    grants = [entry["detail"] for entry in logs if entry.get("detail", "").startswith("lease granted")]
    assert len(grants) == 1
    assert home.node.node_id[:8] not in grants[0]


@pytest.mark.limits(
    mesh=MeshLimits(slow_peer=SlowPeerLimits(first_extension=0.1, extension=0.3))
)  # Shorter than the upstream's pause.
@pytest.mark.parametrize("is_postponed", [False, True])
async def test_peers_respect_the_retry_after_of_the_upstream(world, cluster, monkeypatch, is_postponed) -> None:
    async def after_the_refusal(prover, module):
        await wait_until(lambda: any(node.node.upstream.download_pacer.is_slowed for node in nodes))
        monkeypatch.setattr(Prover, "_prove", prove)
        Waiters().attach_current_task()  # No command waits at the moment of the request, so it is postponed.
        return await prove(prover, module)

    prove = Prover._prove
    if is_postponed:
        monkeypatch.setattr(Prover, "_prove", after_the_refusal)
        monkeypatch.setattr(Prover, "on_fetch_started", lambda *_: None)
        monkeypatch.setattr(Prover, "wait_burst_end", staticmethod(trio.sleep_forever))
    world.publish()
    world.upstream.fault("v1.0.0.zip", faults.status(429, retry_after="5"), times=1)
    nodes = await start_nodes(cluster, 3)
    assert sorted(await fetch_all(nodes)) == ["peer", "peer", "upstream"]
    assert world.request_count("v1.0.0.zip") == 2  # The refused request and its retry.


def check_taken_over(world: World, sources: list[str]) -> None:
    """Assert that all nodes have the zip, and that the upstream got exactly one more request."""
    assert sorted(sources) == ["peer"] * (len(sources) - 1) + ["upstream"]
    assert world.request_count("v1.0.0.zip") == 2


def first_home(module: ModuleVersion, nodes: list[Client]) -> Client:
    """Return the first home of the module's zip."""
    best = homes(SWARM.object_key(module), [node.node.node_id for node in nodes])[0]
    return next(node for node in nodes if node.node.node_id == best)


async def test_stopped_home_does_not_block_a_zip(world: World, cluster: Cluster) -> None:
    world.publish()
    nodes = await start_nodes(cluster, 3)
    home = first_home(WIDGET, nodes)
    rest = [node for node in nodes if node is not home]
    await cluster.stop(home)
    sources = await fetch_all(rest)
    assert sorted(sources) == ["peer", "upstream"]
    assert world.request_count("v1.0.0.zip") == 1


async def test_upstream_failure_is_reported_by_every_node(world: World, cluster: Cluster) -> None:
    world.publish()
    nodes = await start_nodes(cluster, 2)
    world.upstream.fault("v1.0.0.zip", faults.status(404))
    for node in nodes:
        response = await node.file(WIDGET, "zip")
        assert response.status_code == 404, response.text
        assert "p2pmods: example.org/acme/widget" in response.text
    other = world.publish(ModuleVersion("example.org/acme/gadget", "v1.1.0"))
    assert sorted(await fetch_all(nodes, other)) == ["peer", "upstream"]


@pytest.mark.parametrize("is_far", [False, True])
async def test_session_report_counts_providers_by_kind(
    world: World, cluster: Cluster, monkeypatch: pytest.MonkeyPatch, is_far: bool
) -> None:
    world.publish()
    ann = await cluster.start("ann")
    await ann.file(WIDGET, "zip")
    bob = await cluster.start("bob", ann)
    await wait_until_connected(ann, bob)
    await wait_offered(ann)
    session = await bob.control("POST", "sessions", {})
    found = await bob.get(f"/{session['token']}/{FileKey(WIDGET, FileKind.ZIP).url_path}")
    assert (found.status_code, found.headers["P2pmods-Source"]) == (200, "peer")
    mesh = bob.node.mesh
    assert mesh is not None
    if is_far:
        monkeypatch.setattr(mesh.policy, "is_public", True)
        monkeypatch.setattr(type(mesh.local_addresses), "is_loopback_only", False)
        monkeypatch.setattr(mesh.context.names, "is_neighbor", lambda _node: False)
        monkeypatch.setattr(mesh, "_may_see_name", lambda *_: False)
    await cluster.stop(ann)  # A peer that has since left still counts.
    report = await bob.control("DELETE", f"sessions/{session['token']}")
    assert report["givers"] == {"colleagues": int(not is_far), "strangers": int(is_far), "teammates": int(not is_far)}


@pytest.mark.limits(search=SearchLimits(max_home_timeout=0.0))
async def test_node_without_an_upstream_waits_for_a_slow_home(world: World, cluster: Cluster) -> None:
    ann = await cluster.start("ann")
    bob = await cluster.start("bob", ann, upstream="off")
    await wait_until_connected(ann, bob)
    for number in range(6):  # Cover both nodes as the home.
        module = world.publish(ModuleVersion(WIDGET.path, f"v1.0.{number}"))
        assert (await bob.file(module, "mod")).status_code == 200
    assert "GOPROXY=off" in (await bob.file(ModuleVersion(WIDGET.path, "v1.9.9"), "mod")).text


async def test_link_to_a_live_member_is_rarely_pinged_until_the_member_is_suspected(
    world: World, cluster: Cluster
) -> None:
    world.publish()
    ann, bob = await start_pair(cluster)
    mesh = ann.node.mesh
    assert mesh is not None
    await wait_until(lambda: mesh.links.rules.is_probed(bob.node_id))

    def is_pinged_rarely() -> bool:
        mesh.links.close_idle()
        return all(link.mux.next_timer() > trio.current_time() + 60 for link in mesh.links.table)

    await wait_until(is_pinged_rarely)
    mesh.links.rules = replace(mesh.links.rules, is_probed=lambda _node: False)
    mesh._on_membership_events([Suspected(bob.node_id)])
    assert max(link.mux.next_timer() for link in mesh.links.table) <= trio.current_time() + IDLE_PING_INTERVAL


async def test_idle_check_tolerates_a_connection_that_is_still_in_its_handshake(cluster: Cluster) -> None:
    mesh = (await cluster.start("ann")).node.mesh
    assert mesh is not None
    async with await trio.open_tcp_stream("127.0.0.1", mesh.sockets.port):
        await wait_until(lambda: len(mesh.links.table) == 1)
        mesh.links.close_idle()
        assert [link.reason for link in mesh.links.table] == [""]

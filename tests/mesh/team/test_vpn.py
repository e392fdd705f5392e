"""Teammates supply each other over a VPN, but only if the LAN and the upstream cannot, and reports say who can."""

from __future__ import annotations

import socket
from contextlib import suppress
from copy import copy
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from p2pmods.base.concurrency.request_context import is_fail_fast
from p2pmods.base.errors import PeerError
from p2pmods.cli.report.mesh import peers_text, teammates_text
from p2pmods.config.state.joined_swarms import parse_invite
from p2pmods.config.values.values import Address, parse_address
from p2pmods.mesh import upload_rate
from p2pmods.mesh.discovery.interfaces import InterfaceKind, select_addresses
from p2pmods.mesh.limits import MeshLimits
from p2pmods.mesh.messages import LinkStatus
from p2pmods.protocol.directory.messages import PIECE_THRESHOLD
from p2pmods.protocol.directory.slow_peer import SlowPeerLimits
from p2pmods.protocol.identity.records import PAUSED, Endpoint
from p2pmods.protocol.transfer.limits import UploadLimits
from p2pmods.proxy.fetch.limits import HeadStartLimits
from p2pmods.sources.upstream.errors import Unresponsive
from simulations.upstream_faults import status
from tests.builds.projects.samples import add_project, make_quick
from tests.builds.replication import replicas
from tests.builds.replication.replicas import GADGET
from tests.config.conditions import set_conditions
from tests.mesh.limits import QUICK_FAILURE
from tests.mesh.linked_nodes import cache, download, start_linked
from tests.mesh.private_modules import LIB, TEAM, fetch_statuses
from tests.mesh.samples import interface
from tests.mesh.team.administration import create, invite, start, sync
from tests.mesh.team.rotation import team_mesh
from tests.polling import wait_until
from tests.world import WIDGET, noise

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_contact_wait")]

SIZES = pytest.mark.parametrize("size", [100, 2 * PIECE_THRESHOLD + 1000], ids=["whole", "in pieces"])


async def send_home(client, *teammates):
    """Make the node's loopback interface count as a VPN. Its teammates see no difference in its address."""
    for mesh in client.node.swarms.meshes():
        mesh.local_addresses = replace(mesh.local_addresses, vpn_addresses=frozenset({"127.0.0.1"}))
        mesh.teammates.publish()
    for other in teammates:
        await wait_until(lambda other=other: other.node.mesh.teammates.is_over_vpn(client.node_id))


def count_bytes(limiter):
    """Remove the limiter's delay, and return a list that receives the sizes that it admits."""
    counts = []

    async def acquire(count):
        counts.append(count)
        await trio.lowlevel.checkpoint()

    limiter.acquire = acquire
    return counts


@QUICK_FAILURE
@SIZES
@pytest.mark.parametrize("remote", ["sender", "receiver"])
@pytest.mark.parametrize("fault", [None, status(500), status(404)], ids=["fine", "500", "404"])
async def test_zip_crosses_a_vpn_only_if_the_upstream_fails(world, cluster, size, remote, fault):
    world.publish(WIDGET, noise(size))
    ann, bob, cid = await start_linked(cluster, "ann", "bob", "cid")
    await send_home(*((ann, bob, cid) if remote == "sender" else (bob, ann, cid)))
    await cache(world, ann, bob)
    await bob.file(WIDGET, "mod")
    sender = ann.node.mesh.sender
    assert sender.vpn_rate_limiter.rate == upload_rate.VPN_RATE
    throttled = count_bytes(sender.vpn_rate_limiter)
    if fault:
        world.upstream.fault(".zip", fault)
    assert await download(world, bob) == ("peer" if fault else "upstream")
    assert sum(throttled) == (len(world.zips[WIDGET]) if fault else 0)


@SIZES
async def test_teammate_on_the_lan_is_preferred_and_is_not_throttled(world, cluster, size):
    world.publish(WIDGET, noise(size))
    ann, bob, cid = await start_linked(cluster, "ann", "bob", "cid")
    await cache(world, ann, bob, cid)
    await cache(world, cid, bob)
    await send_home(ann, bob, cid)
    throttled = [count_bytes(node.node.mesh.sender.vpn_rate_limiter) for node in (ann, cid)]
    assert await download(world, bob) == "peer"
    assert bob.node.mesh.receiver.by_peer.nodes() == {cid.node_id}
    assert throttled == [[], []]


@SIZES
@pytest.mark.limits(
    mesh=MeshLimits(
        upload=UploadLimits(max_files=1, max_piece_requests=1, send_timeout=3600),
        slow_peer=SlowPeerLimits(budget=3600, max_stall=3600),
    )
)
async def test_stalled_upload_over_a_vpn_does_not_hold_up_the_lan(world, cluster, size):
    world.publish(WIDGET, noise(size))
    ann, bob, cid = await start_linked(cluster, "ann", "bob", "cid")
    await cache(world, ann, bob, cid)
    await send_home(cid, ann, bob)
    world.upstream.fault(".zip", status(404))
    stalled = trio.Event()

    async def acquire(_count):
        stalled.set()
        await trio.sleep_forever()

    ann.node.mesh.sender.vpn_rate_limiter.acquire = acquire
    async with trio.open_nursery() as nursery:
        nursery.start_soon(download, world, cid)
        await stalled.wait()
        assert await download(world, bob) == "peer"
        nursery.cancel_scope.cancel()


async def test_provider_that_proves_to_be_behind_a_vpn_is_dropped(world, cluster):
    world.publish(WIDGET, noise(4 * PIECE_THRESHOLD))
    ann, bob, cid = await start_linked(cluster, "ann", "bob", "cid")
    await cache(world, ann, bob)
    await send_home(ann, bob, cid)
    mesh = bob.node.mesh
    mesh.teammates.is_over_vpn = lambda node: mesh.receiver.by_peer.for_peer(node).bytes > 0  # as if it had no link
    assert await download(world, bob) == "upstream"


@pytest.mark.limits(head_start=HeadStartLimits(duration=0), mesh=MeshLimits(slow_peer=SlowPeerLimits(max_stall=3600)))
@pytest.mark.parametrize("is_origin_up", [True, False])
async def test_private_zip_does_not_wait_for_a_vpn_unless_its_origin_fails(world, cluster, is_origin_up):
    world.publish(LIB, recorded=False)
    ann = await replicas.start(cluster, "ann")
    bob = await replicas.start(cluster, "bob", ann)
    assert await fetch_statuses(ann) == {200}
    await send_home(ann)
    await wait_until(lambda: team_mesh(bob, TEAM.name).teammates.is_over_vpn(ann.node_id))
    asked_before = world.request_count(".zip")

    async def acquire(_count):
        if is_origin_up:
            await trio.sleep_forever()
        await wait_until(lambda: world.request_count(".zip") > asked_before)

    team_mesh(ann, TEAM.name).sender.vpn_rate_limiter.acquire = acquire
    if not is_origin_up:
        world.upstream.fault(".zip", status(404))
    response = await bob.file(LIB, "zip")
    assert response.content == world.zips[LIB]
    assert response.headers["P2pmods-Source"] == ("upstream" if is_origin_up else "peer")


@pytest.mark.limits(head_start=HeadStartLimits(duration=3600))
@pytest.mark.parametrize(("is_metered", "is_remote"), [(True, True), (True, False), (False, True)])
async def test_home_is_asked_for_metadata_except_over_a_metered_vpn(world, cluster, is_metered, is_remote):
    world.publish()
    ann, bob = await start_linked(cluster, "ann", "bob")
    if is_remote:
        await send_home(bob, ann)
    await set_conditions(bob.node.mesh.policy.network, metered=is_metered)
    ask_home = bob.node.mesh.lookups.metadata = AsyncMock(return_value=None)
    assert (await bob.file(WIDGET, "mod")).status_code == 200
    assert ask_home.called != (is_metered and is_remote)


@QUICK_FAILURE
async def test_metadata_crosses_a_metered_vpn_if_the_upstream_fails(world, cluster):
    world.publish()
    ann, bob = await start_linked(cluster, "ann", "bob")
    await cache(world, ann, bob)
    await send_home(bob, ann)
    await set_conditions(bob.node.mesh.policy.network, metered=True)
    world.upstream.fault(".mod", status(500))
    assert (await bob.file(WIDGET, "mod")).status_code == 200


@pytest.mark.parametrize("is_public", [False, True])
async def test_only_a_teammate_is_remembered_at_a_host_that_its_record_omits(cluster, monkeypatch, is_public):
    ann, bob = await start_linked(cluster, "ann", "bob")
    mesh = ann.node.mesh
    with monkeypatch.context() as patch:
        patch.setattr(mesh.policy, "is_public", is_public)
        patch.setattr(mesh.records, "addresses", lambda _node: [Endpoint("127.0.0.9", 9)])
        mesh._remember_addresses(bob.node_id)
    remembered = [endpoint for peer in mesh._discovery.known_peers() for endpoint in peer.endpoints]
    assert (Endpoint("127.0.0.1", 9) in remembered) != is_public
    assert Endpoint("127.0.0.9", 9) not in remembered


@pytest.mark.parametrize(
    ("links", "is_banned"), [(["old", "new"], False), (["old", "old"], True), (["old", None], True)]
)
async def test_failure_of_a_replaced_link_is_not_held_against_a_teammate(cluster, links, is_banned):
    mesh = (await cluster.start("ann")).node.mesh
    holders = copy(mesh.holders)
    fail = AsyncMock(side_effect=PeerError("bob", "timed out"))
    holders._links = SimpleNamespace(request=fail, ask=fail, table=SimpleNamespace(find=Mock(side_effect=links)))
    with pytest.raises(PeerError):
        await holders.request("bob", None, deadline=trio.current_time() + 60)
    assert mesh.bans.unreachable.is_banned("bob", now=trio.current_time()) == is_banned


async def test_teammate_that_returns_during_the_wait_for_the_origin_saves_the_build(world, cluster, monkeypatch):
    world.publish(LIB, recorded=False)
    ann = await replicas.start(cluster, "ann")
    bob = await replicas.start(cluster, "bob", ann)
    by_hash = team_mesh(bob, TEAM.name).by_hash
    fetch, by_hash.fetch = by_hash.fetch, AsyncMock(side_effect=PeerError("", "timed out"))

    async def stay_silent(*_args, **_options):
        await trio.lowlevel.checkpoint()
        if not is_fail_fast():
            by_hash.fetch = fetch
        raise Unresponsive("version control", "does not respond")

    monkeypatch.setattr(bob.node.upstream, "fetch_file", stay_silent)
    assert await fetch_statuses(ann) == {200}
    assert (await bob.file(LIB, "zip")).content == world.zips[LIB]


async def test_explicit_upload_limit_replaces_the_rate_for_vpns(cluster):
    ann, bob = await start_linked(cluster, "ann", "bob", upload_limit="80Mbit")
    await send_home(ann, bob)
    assert ann.node.mesh.sender.rate_limiter_for(bob.node_id).rate == 10e6


async def test_status_of_a_public_peer_is_ignored(cluster):
    ann, eve = await start_linked(cluster, "ann", "eve")
    mesh = ann.node.mesh
    mesh.policy.is_public = True
    mesh.teammates.on_unlinked(eve.node_id)
    await mesh.teammates._handle_notice(SimpleNamespace(peer=eve.node_id, message=LinkStatus(True, PAUSED)))
    assert not mesh.teammates.is_over_vpn(eve.node_id)
    assert mesh.suppliers() == {eve.node_id}

    mesh.policy.vpn_addresses = frozenset({"127.0.0.1"})
    assert "VPN" in (await ann.status())["mesh"]["reluctance"]


async def test_projects_are_copied_over_a_vpn_in_both_directions(world, cluster):
    make_quick(world)
    world.publish()
    world.publish(GADGET)
    ann = await replicas.start(cluster, "ann")
    bob = await replicas.start(cluster, "bob", ann)
    await send_home(ann)
    await wait_until(lambda: team_mesh(bob, TEAM.name).teammates.is_over_vpn(ann.node_id))
    await add_project(world, ann, WIDGET)
    await add_project(world, bob, GADGET, name="other")
    for node in (ann, bob):
        await replicas.wait_copies(node, 2)

    await bob.control("POST", "pause", {"paused": True})
    await replicas.wait_copies(ann, 2, online=1)
    await bob.control("POST", "pause", {"paused": False})
    await replicas.wait_copies(ann, 2, online=2)


@pytest.mark.parametrize("is_linked", [True, False], ids=["linked", "by gossip"])
@pytest.mark.parametrize("reason", ["paused", "metered connection", "low battery"])
async def test_reports_say_why_a_teammate_is_not_uploading(cluster, monkeypatch, reason, is_linked):
    ann, bob = await start_linked(cluster, "ann", "bob")
    mesh = ann.node.mesh
    if not is_linked:
        bob.node.mesh.teammates.report_to = lambda _node: None
        mesh.teammates.on_unlinked(bob.node_id)
        mesh.teammates._reported = SimpleNamespace(get=lambda _node: None, pop=lambda *_: None)
    if reason == "paused":
        await bob.control("POST", "pause", {"paused": True})
    elif reason == "metered connection":
        await set_conditions(bob.node.mesh.policy.network, metered=True)
    else:  # An older node sends nothing on a low battery.
        monkeypatch.setattr("p2pmods.mesh.membership.teammate_status.SPARED", 0)
        await set_conditions(bob.node.mesh.policy.network, charge=5)
    await wait_until(lambda: not mesh.suppliers())
    report = await ann.status()
    assert f"is not uploading ({reason})" in peers_text(report["all_peers"])
    assert f"is not uploading ({reason})" in teammates_text(report["swarms"][0])


async def test_reports_agree_on_who_is_online(cluster):
    ann, bob, cid, _ = await create(cluster, "bob", "cid")
    mesh = team_mesh(ann)

    async def online():
        report, team = await ann.control("GET", "peers"), await ann.control("GET", "teams/office")
        [swarm] = [swarm for swarm in report["swarms"] if swarm["name"] == "office"]
        peers = {peer["node_id"] for peer in report["all_peers"]}
        assert peers == {node["node_id"] for node in swarm["nodes"]}
        return peers, {item["node_id"] for item in team["members"] if item["is_online"] and not item["is_self"]}

    others = {bob.node_id, cid.node_id}
    await wait_until(lambda: mesh.records.is_director and mesh.roles.machine.live_directors() == others)
    mesh.links.keep_only(frozenset(), "idle")
    assert await online() == (others, others)
    mesh._rejoin(0, lambda _local_host: False)  # The tunnel has gone down.
    assert await online() == (set(), set())


LOOPBACK = interface("lo", InterfaceKind.LOOPBACK, "127.0.0.1/8", is_used=False)
HOME = interface("wlan0", InterfaceKind.WIFI, "192.168.3.2/24", "fd00::2/64", "fd00::3/64", "fd00::4/64")
TUNNEL = interface("tun0", InterfaceKind.VPN, "10.8.0.2/24", "fd08::2/64")
SYSTEM_TUNNEL = interface("utun0", InterfaceKind.VPN, "fe80::1/64")


@pytest.mark.parametrize(
    ("interfaces", "listen", "expected"),
    [
        ([HOME, SYSTEM_TUNNEL, TUNNEL], "", ["192.168.3.2", "10.8.0.2", "fd00::2"]),
        ([HOME, TUNNEL], "::", ["fd00::2", "fd08::2", "fd00::3"]),
        ([HOME, TUNNEL], "192.168.3.2", ["192.168.3.2"]),
        ([HOME, TUNNEL], "10.8.0.2", ["10.8.0.2"]),
        ([LOOPBACK, TUNNEL], "", ["127.0.0.1", "10.8.0.2"]),
    ],
)
async def test_invites_carry_the_tunnels_on_which_the_node_listens(cluster, interfaces, listen, expected):
    ann, _ = await create(cluster)
    mesh = team_mesh(ann)
    mesh.local_addresses = select_addresses(interfaces, listen, mesh.sockets.port)
    assert [peer.host for peer in parse_invite(await invite(ann)).peers] == expected
    assert [peer.host for peer in ann.node.swarms.invite_for("office").peers[:3]] == expected


async def test_reports_show_the_address_at_which_a_teammate_at_home_is_reached(cluster, monkeypatch):
    ann, bob = await start_linked(cluster, "ann", "bob")
    mesh = ann.node.mesh
    mesh.local_addresses = replace(
        mesh.local_addresses, announced=("192.168.3.2",), tunnels=mesh.local_addresses.endpoints
    )
    failing = ((parse_address(bob.peer), "no route"), (Address("192.168.3.9", 1), "no route"))
    monkeypatch.setattr(type(mesh), "unreachable_addresses", failing)
    [swarm] = (await ann.status())["swarms"]
    assert swarm["address"] == str(mesh.local_addresses.tunnels[0])
    assert [entry["address"] for entry in swarm["unreached"]] == ["192.168.3.9:1"]


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_members_keep_dialing_an_address_from_a_later_invite(cluster, host):
    ann, bob, _ = await create(cluster, "bob")
    with socket.create_server(("127.0.0.1", 0)) as moved:
        moved.setblocking(False)
        given = Address(host, moved.getsockname()[1])
        await invite(ann, addresses=[str(given)])
        assert given in parse_invite(await invite(ann)).peers
        await wait_until(lambda: sync(bob).document.current.addresses == (str(given),))
        for node in (ann, bob):
            await cluster.stop(node)
        with suppress(BlockingIOError):
            while True:
                moved.accept()[0].close()
        bob = await start(cluster, "bob")
        await trio.lowlevel.wait_readable(moved)
    assert given not in dict(team_mesh(bob).unreachable_addresses)

"""Tests for banning peers and lifting the bans."""

from __future__ import annotations

import random
from itertools import product
from types import SimpleNamespace

import pytest
import trio

from p2pmods.base.errors import PeerError, PeerTimeout
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.membership.bans import PeerBans
from p2pmods.mesh.sumdb_peers import SumdbPeers
from p2pmods.protocol.directory.bans import FIRST_TIMEOUT_BAN_DURATION, BadDataBans, BanList
from p2pmods.proxy.ingest.ingester import ingest_peer_metadata
from tests.mesh.fakes import FakeLinks
from tests.world import WIDGET


async def test_reconnect_and_network_change_lift_different_bans() -> None:
    bans, now = PeerBans("me", frozenset), trio.current_time()
    roles = {name: ban_list for name, ban_list in vars(bans).items() if isinstance(ban_list, BanList)}

    def banned_roles(node):
        return {name for name, ban_list in roles.items() if ban_list.is_banned(node, now=now)}

    for ban_list in roles.values():
        ban_list.ban("ann", now=now)
    bans.ban("eve")
    assert banned_roles("ann") == set(roles)
    for node in ("ann", "eve"):
        bans.unban(node)
    assert banned_roles("ann") == {"unresponsive", "needs_relay", "unknown"}
    bans.unban_all()
    assert (banned_roles("ann"), banned_roles("eve")) == (set(), {"homes", "providers"})


async def test_ban_for_bad_data_lasts_ten_minutes(mock_clock) -> None:
    bans = PeerBans("me", frozenset)
    bans.unban_all()  # A recent network change excuses only timeouts.
    bans.ban("eve")

    for seconds, is_banned in ((599, True), (1, False)):
        mock_clock.jump(seconds)
        bans.unban("eve")
        is_banned_as_home = bans.homes.is_banned("eve", now=trio.current_time())
        assert {bans.is_banned("eve"), bans.is_banned_for_bad_data("eve"), is_banned_as_home} == {is_banned}


async def test_linked_node_counts_as_reachable_despite_a_ban() -> None:
    bans = PeerBans("me", lambda: frozenset({"ann"}))
    for node in ("ann", "bob"):
        bans.needs_relay.ban(node, now=trio.current_time())
        bans.unreachable.ban(node, now=trio.current_time())
    assert bans.relay_only_nodes() == bans.unreachable_nodes() == {"bob"}


@pytest.mark.parametrize("kind", [PeerTimeout, PeerError])
async def test_timeout_on_a_tile_is_not_treated_as_bad_data(kind) -> None:
    async def receive(*_):
        raise kind("ann", "…")

    bans, metadata = PeerBans("me", frozenset), SimpleNamespace(files=SimpleNamespace(mod=b""), record=object())
    with pytest.raises(PeerError):
        await ingest_peer_metadata(
            None,
            SimpleNamespace(receive=receive),
            SimpleNamespace(bans=bans),
            FileKey(WIDGET, FileKind.MOD),
            "ann",
            metadata,
            at=0,
        )
    assert bans.is_banned("ann") == (kind is PeerError)


async def test_home_that_sends_no_tree_head_is_banned_only_briefly() -> None:
    ban_list = BanList()
    links = FakeLinks(response=PeerError("ann", "connection closed by peer"))
    await SumdbPeers(links, links, None, ban_list, None, SimpleNamespace(database="sum.example.org")).compare_heads(
        "ann", None
    )
    now = trio.current_time()
    assert (ban_list.is_banned("ann", now=now), ban_list.is_banned("ann", now=now + FIRST_TIMEOUT_BAN_DURATION)) == (
        True,
        False,
    )


@pytest.mark.parametrize("seed", range(20))
async def test_only_time_ends_a_ban_for_bad_data(seed, mock_clock, monkeypatch) -> None:
    monkeypatch.setattr("p2pmods.protocol.directory.bans.MAX_BANS", 4)
    rng, shared, peers = random.Random(seed), BadDataBans(), ["eve", "kim", "mallory"]
    meshes = [PeerBans("me", frozenset, shared) for _ in range(2)]
    banned_until = dict.fromkeys(peers, 0.0)

    for _ in range(200):
        mock_clock.jump(rng.choice([0, 0, 1, 20, 200]))
        peer, bans, now = rng.choice(peers), rng.choice(meshes), trio.current_time()
        checksums = SumdbPeers(FakeLinks(), None, None, bans.homes, None, None)
        match rng.choice(["file", "record", "timeout", "reconnect", "other keys", "network", "restart"]):
            case "file":
                bans.ban(peer)
                banned_until[peer] = now + 600
            case "record":
                checksums.ban(PeerError(peer, "sent an invalid proof"))
                banned_until[peer] = now + 600
            case "timeout":
                checksums.ban(PeerTimeout(peer, "timed out"))
            case "reconnect":
                bans.unban(peer)
            case "other keys":
                for ban_list, key in product((bans.homes, bans.providers), "abcde"):
                    ban_list.ban(key, now=now)
            case "network":
                bans.unban_all()
            case "restart":
                meshes[meshes.index(bans)] = PeerBans("me", frozenset, shared)

        expected = {peer for peer in peers if banned_until[peer] > now}
        observed = rng.choice(meshes)
        assert set(filter(observed.is_banned_for_bad_data, peers)) == expected
        assert set(filter(observed.is_banned, peers)) == expected
        assert observed.homes.banned(now=now) >= expected


def test_bad_data_under_other_keys_evicts_no_ban_and_uses_bounded_memory(monkeypatch) -> None:
    monkeypatch.setattr("p2pmods.protocol.directory.bans.MAX_BANS", 2)
    bans = BanList()
    for node in "abcdef":
        bans.ban(node, now=0, sent_bad_data=True)
    assert bans.banned(now=599) == set("abef")
    bans.ban("g", now=600, sent_bad_data=True)
    assert bans.is_banned_for_bad_data("g", now=600)


async def test_a_flood_of_keys_in_one_swarm_leaves_the_bans_of_another_working(monkeypatch) -> None:
    monkeypatch.setattr("p2pmods.protocol.directory.bans.MAX_BANS", 2)
    shared = BadDataBans()
    public, team = (PeerBans("me", frozenset, shared) for _ in range(2))
    for node in "abc":
        public.ban(node)
    team.ban("eve")
    team.unban("eve")
    assert team.is_banned_for_bad_data("eve")

"""Tests for banning peers and lifting the bans."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio

from p2pmods.base.errors import PeerError, PeerTimeout
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.membership.bans import PeerBans
from p2pmods.mesh.sumdb_peers import SumdbPeers
from p2pmods.protocol.directory.bans import FIRST_TIMEOUT_BAN_DURATION, BanList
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
    await SumdbPeers(links, None, ban_list, None, SimpleNamespace(database="sum.example.org")).compare_heads(
        "ann", None
    )
    now = trio.current_time()
    assert (ban_list.is_banned("ann", now=now), ban_list.is_banned("ann", now=now + FIRST_TIMEOUT_BAN_DURATION)) == (
        True,
        False,
    )

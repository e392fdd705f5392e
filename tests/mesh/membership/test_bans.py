"""Tests for banning peers and lifting the bans."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio

from p2pmods.errors import PeerError, PeerSilent
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.ingest.ingester import take_peer_small
from p2pmods.mesh.membership.bans import Penalties
from p2pmods.mesh.sumdb_peers import ChecksumPeers
from p2pmods.protocol.directory.bans import SILENT_FOR, Strikes
from tests.world import WIDGET


async def test_reconnect_and_network_change_lift_different_bans() -> None:
    bans, now = Penalties("me", frozenset), trio.current_time()
    roles = {name: ban_list for name, ban_list in vars(bans).items() if isinstance(ban_list, Strikes)}

    def banned_roles(node):
        return {name for name, ban_list in roles.items() if ban_list.has(node, now=now)}

    for ban_list in roles.values():
        ban_list.strike("ann", now=now)
    bans.strike("eve")
    assert banned_roles("ann") == set(roles)
    for node in ("ann", "eve"):
        bans.pardon(node)
    assert banned_roles("ann") == {"unreached", "mute", "apart", "unknown"}
    bans.pardon_all()
    assert (banned_roles("ann"), banned_roles("eve")) == (set(), {"homes", "givers"})


async def test_linked_node_counts_as_reachable_despite_a_ban() -> None:
    bans = Penalties("me", lambda: frozenset({"ann"}))
    for node in ("ann", "bob"):
        bans.apart.strike(node, now=trio.current_time())
        bans.unreached.strike(node, now=trio.current_time())
    assert bans.out_of_reach() == bans.absent() == {"bob"}


@pytest.mark.parametrize("kind", [PeerSilent, PeerError])
async def test_timeout_on_a_tile_is_not_treated_as_bad_data(kind) -> None:
    async def receive(*_):
        raise kind("ann", "…")

    bans, metadata = Penalties("me", frozenset), SimpleNamespace(files=SimpleNamespace(mod=b""), record=object())
    with pytest.raises(PeerError):
        await take_peer_small(
            None, SimpleNamespace(receive=receive), bans, FileKey(WIDGET, FileKind.MOD), "ann", metadata, at=0
        )
    assert bans.is_struck("ann") == (kind is PeerError)


async def test_home_that_sends_no_tree_head_is_banned_only_briefly() -> None:
    async def ask(node, *_):
        raise PeerError(node, "connection closed by peer")

    ban_list, links = Strikes(), SimpleNamespace(on=lambda *_: None, ask=ask)
    await ChecksumPeers(links, None, ban_list, None, SimpleNamespace(database="sum.example.org")).compare_heads(
        "ann", None
    )
    now = trio.current_time()
    assert (ban_list.has("ann", now=now), ban_list.has("ann", now=now + SILENT_FOR)) == (True, False)

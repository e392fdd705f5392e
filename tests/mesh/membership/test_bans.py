"""Strikes against peers, and lifting them."""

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


async def test_what_is_lifted_when_a_node_is_back_and_when_the_network_changes() -> None:
    blame, now = Penalties("me", frozenset), trio.current_time()
    roles = {name: strikes for name, strikes in vars(blame).items() if isinstance(strikes, Strikes)}

    def against(node):
        return {name for name, strikes in roles.items() if strikes.has(node, now=now)}

    for strikes in roles.values():
        strikes.strike("ann", now=now)
    blame.strike("liar")
    assert against("ann") == set(roles)
    for node in ("ann", "liar"):
        blame.pardon(node)
    assert against("ann") == {"unreached", "mute", "apart", "unknown"}
    blame.pardon_all()
    assert (against("ann"), against("liar")) == (set(), {"homes", "givers"})


async def test_a_link_shows_that_a_node_is_within_reach() -> None:
    blame = Penalties("me", lambda: frozenset({"ann"}))
    for node in ("ann", "bob"):
        blame.apart.strike(node, now=trio.current_time())
        blame.unreached.strike(node, now=trio.current_time())
    assert blame.out_of_reach() == blame.absent() == {"bob"}


@pytest.mark.parametrize("kind", [PeerSilent, PeerError])
async def test_a_late_tile_is_no_lie_about_the_file_that_it_was_to_prove(kind) -> None:
    async def receive(*_):
        raise kind("ann", "…")

    blame, small = Penalties("me", frozenset), SimpleNamespace(files=SimpleNamespace(mod=b""), record=object())
    with pytest.raises(PeerError):
        await take_peer_small(
            None, SimpleNamespace(receive=receive), blame, FileKey(WIDGET, FileKind.MOD), "ann", small, at=0
        )
    assert blame.is_struck("ann") == (kind is PeerError)


async def test_a_home_whose_tree_head_does_not_come_is_avoided_only_for_a_moment() -> None:
    async def ask(node, *_):
        raise PeerError(node, "connection closed by peer")

    strikes, links = Strikes(), SimpleNamespace(on=lambda *_: None, ask=ask)
    await ChecksumPeers(links, None, strikes, None, SimpleNamespace(database="sum.example.org")).compare_heads(
        "ann", None
    )
    now = trio.current_time()
    assert (strikes.has("ann", now=now), strikes.has("ann", now=now + SILENT_FOR)) == (True, False)

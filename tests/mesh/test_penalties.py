"""Strikes against peers, and lifting them."""

from __future__ import annotations

import trio

from p2pmods.mesh.members.penalties import Penalties
from p2pmods.protocol.directory.strikes import Strikes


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

"""Rotates a team's secret: sends the new secret to each member over the old mesh, then reconnects in the new one."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.base.problems import Code, Problem
from p2pmods.protocol.membership.messages import (
    MAX_ADDRESSES,
    CatchUp,
    GetRoster,
    Leaving,
    NewSecret,
    NewSecretAck,
    RosterContents,
    RosterEntry,
    Rotate,
)
from p2pmods.protocol.wire import events
from p2pmods.protocol.wire.codec import evolve

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.identity.records import Endpoint

RESPONSE_TIMEOUT: Final = 10.0  # seconds; a member opens its sockets for the new secret before it responds
DIAL_TIMEOUT: Final = 5.0  # seconds
ROSTER_TIMEOUT: Final = 3.0  # seconds
# Part of the protocol: this refusal shares its code with others, so only the text tells it apart.
DIVERGED_REASON: Final = "it has a different new secret"


async def collect_rosters(mesh: Mesh, nodes: Iterable[str]) -> dict[str, tuple[RosterEntry, ...]]:
    """Request the rosters of `nodes` concurrently, and return those of the nodes that respond.

    An older node has an empty roster.
    """
    rosters: dict[str, tuple[RosterEntry, ...]] = {}

    async def collect(node: str) -> None:
        with suppress(PeerError):
            try:
                response = await mesh.links.ask(node, GetRoster(), ROSTER_TIMEOUT)
            except PeerRefused:
                response = None
            rosters[node] = response.members if isinstance(response, RosterContents) else ()

    async with open_tasks() as requests:
        for node in nodes:
            requests.start_soon(collect, node)
    return rosters


async def announce_leaving(mesh: Mesh) -> None:
    """Tell the online members that this node must not get the team's next secret."""

    async def tell(node: str) -> None:
        with suppress(PeerError):
            await mesh.links.ask(node, Leaving(), ROSTER_TIMEOUT)

    await mesh.zip_claims.wait_warmed_up()
    async with open_tasks() as requests:
        for node in mesh.lookups.online:
            requests.start_soon(tell, node)


async def distribute_secret(
    old: Mesh, new: Mesh, nodes: Iterable[str], message: Rotate | NewSecret, nursery: Tasks
) -> dict[str, Problem | None]:
    """Send `message` with this node's addresses to all of `nodes` concurrently, as `send_secret` does.

    Return a map from each node to the reason why it did not accept the secret, or to None if it did.
    """
    message = evolve(message, addresses=own_addresses(new))
    failures: dict[str, Problem | None] = {}

    async def send(node: str) -> None:
        failures[node] = problem = await send_secret(old.links, new, node, message, nursery)
        # An older node passes the secret on to all of its leaves except one, so it must not get a secret that
        # several nodes are to be denied.
        if (
            problem
            and problem.code == Code.PEER_TOO_OLD
            and isinstance(message, Rotate)
            and len(message.revoked) <= 1
        ):
            fallback = NewSecret(message.secret, next(iter(message.revoked), None), message.addresses)
            failures[node] = await send_secret(old.links, new, node, fallback, nursery)

    async with open_tasks() as senders:
        for node in nodes:
            senders.start_soon(send, node)
    return failures


async def send_secret(
    links: Links, new: Mesh, node: str, message: Rotate | NewSecret | CatchUp, nursery: Tasks
) -> Problem | None:
    """Send `message` to `node` over `links`. Return the reason why it did not accept the secret, or None if it did.

    A node that accepts is then dialed in the mesh `new`, by a task in `nursery`.
    """
    try:
        response = await links.request(node, message, deadline=trio.current_time() + RESPONSE_TIMEOUT)
        await response.discard()
    except PeerRefused as error:
        if error.code == events.Code.UNKNOWN:
            return Problem("its version of p2pmods is too old", code=Code.PEER_TOO_OLD)
        return Problem(error.text, code=Code.SECRET_DIVERGED if error.text == DIVERGED_REASON else "")
    except PeerError as error:
        return Problem(error.reason)
    if not isinstance(response.message, NewSecretAck):
        return Problem("unexpected response")
    nursery.start_soon(connect_member, new, node, response.message.addresses)
    return None


async def connect_member(new: Mesh, node: str, addresses: Iterable[Endpoint]) -> None:
    """Open a link to `node` if it responds at one of `addresses`. Both sides dial, because one may be unreachable."""
    with trio.move_on_after(DIAL_TIMEOUT):
        for endpoint in addresses:
            if node in new.links.linked():
                return
            with suppress(PeerError):
                await new.links.dial_untrusted(endpoint, expect=node, deadline=trio.current_time() + DIAL_TIMEOUT)


def own_addresses(mesh: Mesh) -> tuple[Endpoint, ...]:
    """Return the addresses at which other nodes can reach this one."""
    return mesh.local_addresses.team_endpoints[:MAX_ADDRESSES]

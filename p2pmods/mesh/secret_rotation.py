"""Rotates a team's secret: sends the new secret to each member over the old mesh, then reconnects in the new one."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.concurrency.supervision import open_tasks
from p2pmods.errors import PeerError, PeerRefused
from p2pmods.protocol.membership.messages import MAX_ADDRESSES, NewSecret, NewSecretAck
from p2pmods.protocol.wire.events import Code

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.identity.records import Endpoint

RESPONSE_TIMEOUT: Final = 10.0  # seconds; a member opens its sockets for the new secret before it responds
DIAL_TIMEOUT: Final = 5.0  # seconds


async def distribute_secret(
    old: Mesh, new: Mesh, nodes: Iterable[str], revoked: str | None, nursery: Tasks
) -> dict[str, str | None]:
    """Send `new`'s secret to all of `nodes` concurrently, naming `revoked` as the node that is being removed.

    Each node that accepts is then dialed in the new mesh, by a task in `nursery`. Return a map from each node to the
    reason why it did not accept the secret, or to None if it did.
    """
    message = NewSecret(new.swarm.secret, revoked, own_addresses(new))
    failures: dict[str, str | None] = {}

    async def send_secret(node: str) -> None:
        try:
            response = await old.links.request(node, message, deadline=trio.current_time() + RESPONSE_TIMEOUT)
            await response.discard()
        except PeerRefused as error:
            failures[node] = (
                "its version of p2pmods does not support secret rotation"
                if error.code == Code.UNKNOWN
                else error.text
            )
        except PeerError as error:
            failures[node] = error.reason
        else:
            if isinstance(response.message, NewSecretAck):
                failures[node] = None
                nursery.start_soon(connect_member, new, node, response.message.addresses)
            else:
                failures[node] = "unexpected response"

    async with open_tasks() as senders:
        for node in nodes:
            senders.start_soon(send_secret, node)
    return failures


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
    return mesh.local_addresses.endpoints[:MAX_ADDRESSES]

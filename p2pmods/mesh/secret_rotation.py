"""Hands the new secret of a swarm to its members, each over a link of the old one, and meets them under the new."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.concurrency.supervision import open_tasks
from p2pmods.errors import PeerError, PeerRefused
from p2pmods.protocol.membership.messages import MAX_ADDRESSES, NewSecret, SecretTaken
from p2pmods.protocol.wire.events import Code

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.identity.records import Endpoint

ANSWER_TIME: Final = 10.0  # seconds; a member opens its sockets under the new secret first
DIAL_TIME: Final = 5.0  # seconds


async def hand_over(
    old: Mesh, new: Mesh, nodes: Iterable[str], out: str | None, nursery: Tasks
) -> dict[str, str | None]:
    """Tell these nodes at once that `old` goes on as `new`, without the node `out`; meet them there in `nursery`.

    Returns for each why it did not take the secret, None when it did.
    """
    message = NewSecret(new.swarm.secret, out, addresses_of(new))
    told: dict[str, str | None] = {}

    async def tell(node: str) -> None:
        try:
            answer = await old.links.request(node, message, deadline=trio.current_time() + ANSWER_TIME)
            await answer.discard()
        except PeerRefused as error:
            told[node] = (
                "its version of p2pmods does not support secret rotation"
                if error.code == Code.UNKNOWN
                else error.text
            )
        except PeerError as error:
            told[node] = error.reason
        else:
            if isinstance(answer.message, SecretTaken):
                told[node] = None
                nursery.start_soon(meet, new, node, answer.message.addresses)
            else:
                told[node] = "unexpected response"

    async with open_tasks() as telling:
        for node in nodes:
            telling.start_soon(tell, node)
    return told


async def meet(new: Mesh, node: str, addresses: Iterable[Endpoint]) -> None:
    """Make a link to this node, if it answers at one of these addresses. Both try, as one may not be reached."""
    with trio.move_on_after(DIAL_TIME):
        for endpoint in addresses:
            if node in new.links.linked():
                return
            with suppress(PeerError):
                await new.links.dial_named(endpoint, expect=node, deadline=trio.current_time() + DIAL_TIME)


def addresses_of(mesh: Mesh) -> tuple[Endpoint, ...]:
    """Where others find this node."""
    return mesh.presence.endpoints[:MAX_ADDRESSES]

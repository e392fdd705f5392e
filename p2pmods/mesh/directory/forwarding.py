"""Forwards a leaf's directory requests through one of its own directors.

In a large cluster, a home could not keep a link to every leaf that has a request for it.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.errors import MalformedData, PeerError, PeerRefused
from p2pmods.protocol.directory.messages import AskHome, Claim, Lookup
from p2pmods.protocol.transfer.messages import MAX_SMALL_BODY, GetSmall
from p2pmods.protocol.wire.codec import decode, encode
from p2pmods.protocol.wire.events import FIRST_OWN_CODE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.request import PeerRequest
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.protocol.directory.rendezvous import Rendezvous
    from p2pmods.protocol.transfer.limits import ReceivingLimits

# refusal code for a request that could not be forwarded
NOT_PASSED_ON: Final = FIRST_OWN_CODE


class Through:
    """Both sides of forwarding: it routes this leaf's requests, and forwards those of other leaves as a director.

    `on_unresponsive` is called with any of this leaf's directors that fails to respond.
    """

    def __init__(
        self, links: Links, rendezvous: Rendezvous, on_silent: Callable[[str], None], limits: ReceivingLimits
    ) -> None:
        self._links = links
        self._rendezvous = rendezvous
        self._on_silent = on_silent
        self._limits = limits
        links.on(AskHome, self._pass_on)

    @contextmanager
    def way(self, home: str, question: object, turn: int) -> Iterator[tuple[str, object]]:
        """Yield the node to which the block should send `request`, and the message to send.

        A claim needs no envelope: any director forwards it to the best home, which a director learns sooner than a
        leaf does.
        """
        is_direct = self._links.is_linked(home) or home not in self._rendezvous.directors
        via = home if is_direct and not isinstance(question, Claim) else self._rendezvous.via(home, turn)
        try:
            yield via, question if via == home or isinstance(question, Claim) else AskHome(home, encode(question))
        except PeerError as error:
            if via != home and not isinstance(error, PeerRefused):
                self._on_silent(via)
            raise

    async def _pass_on(self, call: PeerRequest) -> None:
        home, directors = call.message.home, self._rendezvous.directors
        try:
            request = decode(call.message.question)
        except MalformedData:
            request = None
        if not isinstance(request, Lookup | GetSmall) or not {home, self._links.node_id} <= directors:
            await call.refuse(NOT_PASSED_ON, "cannot forward: not a directory request between directors")
            return
        try:
            response = await self._links.request(home, request, deadline=trio.current_time() + self._limits.small)
            await _repeat(response, call)
        except PeerError as error:
            await call.refuse(NOT_PASSED_ON, error.reason)


async def _repeat(answer: PeerResponse, call: PeerRequest) -> None:
    """Copy a home's response to the leaf that asked. Raise PeerError if it is too long or is interrupted."""
    if answer.length == 0:
        await call.reply(answer.message)
        return
    try:
        await call.reply_stream(answer.message)
        size = 0
        async for data in answer:
            if (size := size + len(data)) > MAX_SMALL_BODY:
                raise PeerError(answer.node_id, f"response exceeds {MAX_SMALL_BODY} bytes")
            await call.send(data)
    finally:
        answer.give_up()
    await call.end()

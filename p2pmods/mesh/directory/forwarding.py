"""Forwards a leaf's directory requests through one of the directors to which it keeps a link.

In a large cluster, a home could not keep a link to every leaf that has a request for it. The package docstring
explains leaves, directors and homes.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import MalformedData, PeerError, PeerRefused
from p2pmods.mesh.links.clearance import passing_on
from p2pmods.protocol.directory.messages import Claim, ForwardToHome, Lookup
from p2pmods.protocol.transfer.messages import MAX_METADATA_BODY, GetMetadata
from p2pmods.protocol.wire.codec import decode, encode
from p2pmods.protocol.wire.events import FIRST_MESSAGE_CODE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.protocol.directory.rendezvous import Rendezvous
    from p2pmods.protocol.transfer.limits import DownloadLimits

# refusal code for a request that could not be forwarded
NOT_FORWARDED: Final = FIRST_MESSAGE_CODE


class DirectorForwarding:
    """Both sides of forwarding: it routes this leaf's requests, and forwards those of other leaves as a director.

    `on_unresponsive` is called with any of this leaf's directors that fails to respond.
    """

    def __init__(
        self, links: Links, rendezvous: Rendezvous, on_unresponsive: Callable[[str], None], limits: DownloadLimits
    ) -> None:
        self._links = links
        self._rendezvous = rendezvous
        self._on_unresponsive = on_unresponsive
        self._limits = limits
        links.on(ForwardToHome, self._forward)

    @contextmanager
    def route(self, home: str, request: object, turn: int) -> Iterator[tuple[str, object]]:
        """Yield the node to which the block should send `request`, and the message to send.

        `turn` is any counter; it spreads requests over this leaf's directors. A Claim is not wrapped in
        ForwardToHome: any director forwards it to the best home, and a director learns about a change of homes sooner
        than a leaf does.
        """
        is_direct = self._links.is_linked(home) or home not in self._rendezvous.directors
        via = home if is_direct and not isinstance(request, Claim) else self._rendezvous.next_hop(home, turn)
        try:
            yield via, request if via == home or isinstance(request, Claim) else ForwardToHome(home, encode(request))
        except PeerError as error:
            if via != home and not isinstance(error, PeerRefused):
                self._on_unresponsive(via)
            raise

    async def _forward(self, call: PeerRequest) -> None:
        home, directors = call.message.home, self._rendezvous.directors
        try:
            request = decode(call.message.request)
        except MalformedData:
            request = None
        if not isinstance(request, Lookup | GetMetadata) or not {home, self._links.node_id} <= directors:
            await call.refuse(NOT_FORWARDED, "cannot forward: not a directory request between directors")
            return
        try:
            with passing_on():
                response = await self._links.request(
                    home, request, deadline=trio.current_time() + self._limits.metadata_timeout
                )
            await _copy_response(response, call)
        except PeerError as error:
            await call.refuse(NOT_FORWARDED, error.reason)


async def _copy_response(response: PeerResponse, call: PeerRequest) -> None:
    """Copy a home's response to the leaf that asked. Raise PeerError if it is too long or is interrupted."""
    if response.length == 0:
        await call.reply(response.message)
        return
    try:
        await call.reply_stream(response.message)
        size = 0
        async for data in response:
            if (size := size + len(data)) > MAX_METADATA_BODY:
                raise PeerError(response.node_id, f"response exceeds {MAX_METADATA_BODY} bytes")
            await call.send(data)
    finally:
        response.discard_nowait()
    await call.end()

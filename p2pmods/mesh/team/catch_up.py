"""Hands a team's current secret to the members that missed a rotation.

A member that was offline returns with a former secret, which a revoked machine has too. The secret therefore proves
nothing, and only the node ID that TLS authenticates decides: it must be on the roster. The server for a former secret
has its own pool of links and no mesh, so it has no files, names or gossip that it could leak.

Either side may find the other. The returning member dials the team's port as it always has. The server dials the last
addresses of the members that are behind, and those that they announce over mDNS. It announces nothing itself.
"""

from __future__ import annotations

import random
import time
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.errors import PeerError
from p2pmods.base.problems import Code
from p2pmods.mesh.team.secret_rotation import DIAL_TIMEOUT, DIVERGED_REASON, own_addresses, send_secret
from p2pmods.protocol.membership.messages import CatchUp, NewSecretAck
from p2pmods.protocol.wire.events import FIRST_MESSAGE_CODE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.config.values.values import Address
    from p2pmods.mesh.discovery.mdns import Mdns
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.mesh.team.roster import Roster
    from p2pmods.protocol.identity.records import Endpoint
    from p2pmods.protocol.identity.swarm import Swarm

DIAL_INTERVAL: Final = 10.0  # seconds between rounds of dialing the members that are behind
MAX_DIALS_PER_ROUND: Final = 8  # members

log = structlog.get_logger()
_NEEDS_INVITE: Final = (Code.PEER_TOO_OLD, Code.SECRET_DIVERGED)  # Offering the secret again will not help.


class CatchUpServer:
    """Serves the `former` secret of the team whose current mesh is `mesh`. Raises OSError as `Links` does."""

    def __init__(self, former: Swarm, mesh: Mesh, roster: Roster, is_retired: Callable[[], bool]) -> None:
        """`is_retired` returns whether the mesh of `former` has stopped.

        Until then the server dials nobody, because its links would replace those of that mesh.
        """
        self._former = former
        self._mesh = mesh
        self._roster = roster
        self._is_retired = is_retired
        self._links = mesh.links.for_former_secret(former, self._is_member, self._on_linked)
        self._links.on(CatchUp, self._handle_catch_up)
        self._scope = trio.CancelScope()
        self._offering: set[str] = set()
        self._warned: set[str] = set()  # members that were logged as needing a new invite

    async def run(self) -> None:
        """Serve until `stop` is called."""
        tag = self._former.discovery_tag
        with self._scope:
            async with open_tasks() as self._tasks, trio.open_nursery() as nursery:
                await nursery.start(self._links.run)
                self._mesh.links.side_pools[tag] = self._links
                await self._find_members(nursery)

    def stop(self) -> None:
        self._mesh.links.side_pools.pop(self._former.discovery_tag, None)
        self._scope.cancel()

    def _is_member(self, node: str) -> bool:
        return node in self._roster.members

    def _behind(self) -> list[str]:
        return [node for node, member in self._roster.members.items() if member.is_behind]

    async def _find_members(self, nursery: trio.Nursery) -> None:
        """Dial a few of the members that are behind in each round, and listen to mDNS while there are any."""
        while not self._is_retired():  # noqa: ASYNC110 - a mesh has no event for this
            await trio.sleep(0.1)
        mdns = self._mesh.new_mdns(self._former.discovery_tag)
        mdns.set_silent(listens=bool(self._behind()))
        addresses = self._mesh.local_addresses
        if self._mesh.has_mdns:
            nursery.start_soon(mdns.run, addresses)
            nursery.start_soon(self._dial_announced, mdns)
        queue = deque[str]()
        while True:
            if not queue:
                queue.extend(node for node in self._behind() if self._roster.members[node].endpoints)
                random.shuffle(queue)  # so that teammates do not all dial the same members
            for _ in range(min(len(queue), MAX_DIALS_PER_ROUND)):
                if (member := self._roster.members.get(node := queue.popleft())) is not None and member.is_behind:
                    self._tasks.start_soon(self._dial, node, member.endpoints)
            await trio.sleep(DIAL_INTERVAL)
            mdns.set_silent(listens=bool(self._behind()))
            if addresses != self._mesh.local_addresses:
                mdns.on_network_changed(addresses := self._mesh.local_addresses)

    async def _dial_announced(self, mdns: Mdns) -> None:
        """Dial the members that announce the former secret, one at a time, because anyone can forge announcements."""
        async for hint in mdns.hints:
            if self._is_member(hint.node_id):
                await self._dial(hint.node_id, hint.addresses)

    async def _dial(self, node: str, addresses: Iterable[Endpoint | Address]) -> None:
        for address in addresses:
            if not self._links.is_linked(node):
                with suppress(PeerError):
                    await self._links.dial(address, expect=node, deadline=trio.current_time() + DIAL_TIMEOUT)
                    return

    def _on_linked(self, node: str) -> None:
        if node not in self._offering:
            self._offering.add(node)
            self._tasks.start_soon(self._offer, node)

    async def _offer(self, node: str) -> None:
        """Send the current secret to `node`, and then close the link."""
        try:
            # Check the roster again, because a rotation may have revoked the node since it connected.
            if self._is_member(node) and (secrets := self._roster.successors(self._former)):
                message = CatchUp(secrets, self._roster.entries(now=time.time()), own_addresses(self._mesh))
                problem = await send_secret(self._links, self._mesh, node, message, self._tasks)
                if problem is None and secrets[-1] == self._roster.swarm.secret:
                    self._roster.seen(node, "", (), now=time.time())
                elif problem and problem.code in _NEEDS_INVITE and node not in self._warned:
                    self._warned.add(node)
                    log.warning(
                        "failed to send the team's new secret to a teammate; it needs a new invite",
                        swarm=self._former.name,
                        peer=node,
                        reason=problem.text,
                    )
        finally:
            self._offering.discard(node)
            for link in self._links.table:
                if link.peer == node:
                    link.retire("the team's secret was rotated")

    async def _handle_catch_up(self, call: PeerRequest) -> None:
        """Answer another member's server. Never adopt its secret, because a revoked machine may have chosen it."""
        theirs, ours = call.message.secrets, self._roster.successors(self._former)
        if theirs == ours:
            await call.reply(NewSecretAck(own_addresses(self._mesh)))
        elif all(a == b for a, b in zip(theirs, ours, strict=False)):
            await call.refuse(FIRST_MESSAGE_CODE, "it has a later secret than that of this link")
        else:
            await call.refuse(FIRST_MESSAGE_CODE, DIVERGED_REASON)

"""Tracks which teammates are reached over a VPN, and which of them are not uploading.

Only the machine with the tunnel can see that a link runs through it. To the office, that machine has a routed address
like one on another floor. Each side therefore reports on its own end of the link.

The reason why a node is not uploading is a flag in its record, which gossip takes to the nodes without a link to it.
A leaf's record is not gossiped, so the report on a link repeats the flags.

The route of a teammate's `go` command can change while there is no link, so it is requested when a report needs it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.errors import PeerError
from p2pmods.mesh.messages import GetRoute, LinkStatus, RouteStatus
from p2pmods.protocol.identity.records import LOW_BATTERY, METERED, PAUSED, SPARED
from p2pmods.protocol.transfer.messages import NOT_HELD

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.membership.roles_driver import RoleDriver
    from p2pmods.mesh.sharing_policy import SharingPolicy

ROUTE_TIMEOUT: Final = 2.0  # seconds
_REASONS: Final = {PAUSED: "paused", METERED: "metered connection", LOW_BATTERY: "low battery"}


class TeammateStatus:
    """Exchanges `LinkStatus` notices in a team. In the public swarm, it sends nothing and believes nothing."""

    def __init__(
        self, links: Links, roles: RoleDriver, policy: SharingPolicy, own_route: Callable[[], RouteStatus]
    ) -> None:
        self._own_route = own_route
        self._links = links
        self._roles = roles
        self._policy = policy
        self._reported: dict[str, LinkStatus] = {}  # by linked node
        links.on(LinkStatus, self._handle_notice)
        links.on(GetRoute, self._handle_route_request)

    def is_over_vpn(self, node: str) -> bool:
        """Return whether the link to a teammate runs through a VPN at either end. Without a link, return False."""
        reported = self._reported.get(node)
        return self._has_tunnel_to(node) or (reported is not None and reported.is_over_vpn)

    def _has_tunnel_to(self, node: str) -> bool:
        return self._links.rules.is_tunnel(self._links.local_host(node))

    def why_not_uploading(self, node: str) -> str | None:
        """Return why a teammate says that it sends nothing, even as a last resort, or None."""
        flags = 0 if self.is_spared(node) else self._flags(node)
        return next((reason for flag, reason in _REASONS.items() if flags & flag), None)

    def is_spared(self, node: str) -> bool:
        """Return whether a teammate wants to send a zip only to a command that has no other source."""
        return bool(self._flags(node) & SPARED)

    def _flags(self, node: str) -> int:
        if (reported := self._reported.get(node)) is not None:
            return reported.flags
        signed = None if self._policy.is_public else self._roles.machine.directors.get(node)
        return 0 if signed is None else signed.record.flags

    @property
    def own_flags(self) -> int:
        """The record flags that say why this node is not uploading, or 0."""
        policy = self._policy
        if policy.is_public or policy.is_uploading:
            return 0
        if policy.is_serving:
            return LOW_BATTERY | SPARED
        return PAUSED if policy.network.is_paused else METERED

    def publish(self) -> None:
        """Tell the team that this node has started or stopped uploading."""
        self._roles.machine.set_flags(self.own_flags, among=sum(_REASONS) | SPARED, now=trio.current_time())
        self._roles.wake()
        for node in self._links.linked():
            self.report_to(node)

    def report_to(self, node: str) -> None:
        """Send this node's status over the existing link to `node`."""
        if not self._policy.is_public:
            self._links.notify_nowait(node, LinkStatus(self._has_tunnel_to(node), self.own_flags))

    async def ask_routes(self, nodes: Iterable[str]) -> dict[str, RouteStatus]:
        """Return the current routes of this node and of the members among `nodes` that report one."""
        routes = {self._links.node_id: await trio.to_thread.run_sync(self._own_route)}

        async def ask(node: str) -> None:
            with suppress(PeerError):
                if isinstance(response := await self._links.ask(node, GetRoute(), ROUTE_TIMEOUT), RouteStatus):
                    routes[node] = response

        async with open_tasks() as tasks:
            for node in filter(self._policy.access.is_member, nodes):
                tasks.start_soon(ask, node)
        return routes

    async def _handle_route_request(self, call: PeerRequest) -> None:
        if self._policy.is_public or not self._policy.access.is_member(call.peer):
            await call.refuse(NOT_HELD, "only for members of a team")
        else:
            await call.reply(await trio.to_thread.run_sync(self._own_route))

    def on_unlinked(self, node: str) -> None:
        self._reported.pop(node, None)

    async def _handle_notice(self, call: PeerRequest) -> None:
        if not self._policy.is_public and self._links.is_linked(call.peer):
            self._reported[call.peer] = call.message
        await trio.lowlevel.checkpoint()

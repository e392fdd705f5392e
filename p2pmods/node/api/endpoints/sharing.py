"""Endpoints for what the node shares: `p2pmods peers`, `offered`, `pause`, `resume` and `share`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from p2pmods.base.errors import BadRequest, UserError
from p2pmods.base.suggested_commands import suggest
from p2pmods.node.api.endpoints.endpoint import Endpoint, json_response
from p2pmods.node.control.commands import parse_body

if TYPE_CHECKING:
    from p2pmods.base.httpd.message import Request, Response
    from p2pmods.base.reports.mesh import PauseReport, PeersReport
    from p2pmods.base.reports.status import ShareReport
    from p2pmods.builds.buildcache.service import BuildCache
    from p2pmods.node.api.share import Share
    from p2pmods.node.control.commands import SwarmControl
    from p2pmods.node.control.running_node_commands import NodeCommands


class SharingEndpoints:
    """The handlers for sharing with peers and guests. `share` is None if the checksum database is disabled."""

    def __init__(
        self, commands: NodeCommands, swarms: SwarmControl, build_cache: BuildCache, share: Share | None
    ) -> None:
        self._commands = commands
        self._mesh_commands = commands.mesh_commands
        self._swarms = swarms
        self._build_cache = build_cache
        self._share = share

    def endpoints(self) -> list[Endpoint]:
        return [
            Endpoint("GET", "peers", self._peers),
            Endpoint("GET", "offered", self._offered),
            Endpoint("POST", "pause", self._pause),
            Endpoint("POST", "share", self._keep_sharing),
            Endpoint("DELETE", "share", self._end_share),
        ]

    async def _peers(self, _request: Request, _rest: str) -> PeersReport:
        return {
            **self._mesh_commands.peers(),
            "swarms": self._swarms.report(),
            "all_peers": self._mesh_commands.peers_in_all_swarms(),
            "compiled": self._build_cache.traffic(),
        }

    async def _offered(self, _request: Request, _rest: str) -> Response:
        # Encode in a thread, because the report can list the whole cache.
        return await trio.to_thread.run_sync(json_response, await self._commands.offered())

    async def _pause(self, request: Request, _rest: str) -> PauseReport:
        paused = parse_body(request.body).get("paused")
        if not isinstance(paused, bool):
            raise BadRequest('invalid request: "paused" must be true or false')
        return self._mesh_commands.pause(paused)

    async def _keep_sharing(self, request: Request, _rest: str) -> ShareReport | None:
        """Open the share if the body says so. Every request also serves as the share's keepalive."""
        body = parse_body(request.body)
        host = body.get("address")
        if not isinstance(host, str | None):
            raise BadRequest('invalid request: "address" must be an IP address of this machine or null')
        if self._share is None:
            raise UserError(
                "cannot share: only verified modules are shared, and the checksum database is disabled\n"
                f"hint: check the sumdb setting with `{suggest('config')}`"
            )
        if body.get("open") is True:
            await self._share.open(host)
        self._share.keep_open()
        return self._share.report()

    async def _end_share(self, _request: Request, _rest: str) -> ShareReport | None:
        if self._share is None:
            return None
        report = self._share.report()
        self._share.close()
        return report

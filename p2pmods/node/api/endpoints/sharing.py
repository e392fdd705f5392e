"""Routes for what the node shares: `p2pmods peers`, `offered`, `pause`, `resume` and `share`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from p2pmods.base.errors import UserError
from p2pmods.base.suggested_commands import suggest
from p2pmods.node.api.module_proxy_responses import json_response
from p2pmods.node.control.route_table import ControlRequest, route

if TYPE_CHECKING:
    from p2pmods.base.httpd.message import Response
    from p2pmods.base.reports.mesh import PauseReport, PeersReport
    from p2pmods.base.reports.status import ShareReport
    from p2pmods.node.api.endpoints.services import NodeServices


@route("GET", "peers")
async def _peers(node: NodeServices, _request: ControlRequest) -> PeersReport:
    return {
        **node.commands.mesh_commands.peers(),
        "swarms": node.swarms.report(),
        "all_peers": node.commands.mesh_commands.peers_in_all_swarms(),
        "compiled": node.build_cache.traffic(),
    }


@route("GET", "offered")
async def _offered(node: NodeServices, _request: ControlRequest) -> Response:
    # Encode in a thread, because the report can list the whole cache.
    return await trio.to_thread.run_sync(json_response, await node.commands.offered())


@route("POST", "pause")
async def _pause(node: NodeServices, request: ControlRequest) -> PauseReport:
    return node.commands.mesh_commands.pause(request.body.field("paused", bool))


@route("POST", "share")
async def _keep_sharing(node: NodeServices, request: ControlRequest) -> ShareReport | None:
    """Open the share if the body says so. Every request also serves as the share's keepalive."""
    host = request.body.optional("address", str)
    if node.share is None:
        raise UserError(
            "cannot share: only verified modules are shared, and the checksum database is disabled",
            hint=f"check the sumdb setting with `{suggest('config')}`",
        )
    if request.body.flag("open"):
        await node.share.open(host)
    node.share.keep_open()
    return node.share.report()


@route("DELETE", "share")
async def _end_share(node: NodeServices, _request: ControlRequest) -> ShareReport | None:
    if node.share is None:
        return None
    report = node.share.report()
    node.share.close()
    return report

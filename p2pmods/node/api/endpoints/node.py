"""Routes for the node as a whole: the dashboard, the settings, `reach`, `peers`, `offered`, `pause` and `stop`."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING

import trio

from p2pmods.node.api.module_proxy_responses import json_response
from p2pmods.node.control.reach import probe_reach
from p2pmods.node.control.route_table import ControlRequest, route

if TYPE_CHECKING:
    from p2pmods.base.httpd.message import Response
    from p2pmods.base.reports.cli_json_output import SettingReport
    from p2pmods.base.reports.dashboard import LiveReport
    from p2pmods.base.reports.mesh import PauseReport, PeersReport
    from p2pmods.base.reports.status import GitHostsReport, ReachReport
    from p2pmods.node.api.endpoints.services import NodeServices


@route("POST", "links", waits_for_writes=False)
async def _new_link(node: NodeServices, request: ControlRequest) -> object:
    return {"url": f"{node.url}/#{node.dashboard_keys.new_link(request.body.optional('user', int))}"}


@route("GET", "live", allows_dashboard=True, waits_for_writes=False)
async def _live(node: NodeServices, _request: ControlRequest) -> LiveReport:
    live = node.commands.live(node.go_sessions.report())
    return {**live, "swarms": node.swarms.report(), "compiled": node.compiled_traffic()}


@route("GET", "config", allows_dashboard=True, waits_for_writes=False)
async def _settings(node: NodeServices, _request: ControlRequest) -> dict[str, SettingReport]:
    return node.config.to_json()


@route("GET", "git-hosts", allows_dashboard=True, waits_for_writes=False)
async def _git_hosts(node: NodeServices, _request: ControlRequest) -> GitHostsReport:
    return await node.git_hosts.report()


@route("POST", "reach", waits_for_writes=False)
async def _reach(node: NodeServices, _request: ControlRequest) -> ReachReport:
    return await probe_reach(node.config, node.privacy.upstream(), node.environ)


@route("GET", "peers")
async def _peers(node: NodeServices, _request: ControlRequest) -> PeersReport:
    report: PeersReport = {
        **node.commands.mesh_commands.peers(),
        "swarms": node.swarms.report(),
        "all_peers": node.commands.mesh_commands.peers_in_all_swarms(),
        "compiled": node.compiled_traffic(),
    }
    if (nearby := node.swarms.nearby()["nearby"]) is not None:
        report["nearby"] = nearby
    return report


@route("GET", "offered")
async def _offered(node: NodeServices, _request: ControlRequest) -> Response:
    # Encode in a thread, because the report can list the whole cache.
    return await trio.to_thread.run_sync(json_response, await node.commands.offered())


@route("POST", "pause")
async def _pause(node: NodeServices, request: ControlRequest) -> PauseReport:
    return node.commands.mesh_commands.pause(request.body.field("paused", bool))


@route("POST", "stop")
async def _stop(_node: NodeServices, _request: ControlRequest) -> object:
    # This is the same as Ctrl-C, and works on Windows too. The server still finishes the response.
    signal.raise_signal(signal.SIGINT)
    return {"stopping": True}

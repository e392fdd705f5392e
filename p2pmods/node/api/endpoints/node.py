"""Endpoints for the node as a whole: the table of commands, the dashboard's reports, the settings, and `stop`."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import parse_qs

from p2pmods.node.api.endpoints.endpoint import Endpoint
from p2pmods.node.control.commands import COMMANDS, CommandRequest

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.base.httpd.message import Request
    from p2pmods.base.reports.cli_json_output import SettingReport
    from p2pmods.base.reports.dashboard import LiveReport
    from p2pmods.builds.buildcache.service import BuildCache
    from p2pmods.builds.projects.go_sessions import GoSessions
    from p2pmods.config import Config
    from p2pmods.node.control.commands import Command, SwarmControl
    from p2pmods.node.control.running_node_commands import NodeCommands


class NodeEndpoints:
    """The handlers for the node as a whole. This is also the `CommandTarget` on which COMMANDS operate."""

    def __init__(
        self,
        commands: NodeCommands,
        swarms: SwarmControl,
        go_sessions: GoSessions,
        build_cache: BuildCache,
        config: Config,
        *,
        stop: Callable[[], None],
    ) -> None:
        self.commands = commands
        self.swarms = swarms
        self._go_sessions = go_sessions
        self._build_cache = build_cache
        self._config = config
        self._stop_node = stop

    def endpoints(self) -> list[Endpoint]:
        return [
            *(Endpoint(*route, partial(self._run_command, command)) for route, command in COMMANDS.items()),
            Endpoint("GET", "live", self._live, waits_for_writes=False),
            Endpoint("GET", "config", self._settings, waits_for_writes=False),
            Endpoint("POST", "stop", self._stop),
        ]

    async def _run_command(self, command: Command, request: Request, rest: str) -> object:
        query = {name: values[0] for name, values in parse_qs(request.query, keep_blank_values=True).items()}
        return await command(self, CommandRequest(rest, query, request.body))

    async def _live(self, _request: Request, _rest: str) -> LiveReport:
        live = self.commands.live(self._go_sessions.report())
        return {**live, "swarms": self.swarms.report(), "compiled": self._build_cache.traffic()}

    async def _settings(self, _request: Request, _rest: str) -> dict[str, SettingReport]:
        return self._config.to_json()

    async def _stop(self, _request: Request, _rest: str) -> object:
        self._stop_node()  # The server still finishes this response.
        return {"stopping": True}

"""Finds out where a plain `go` command in the user's shell would get its modules."""

from __future__ import annotations

import os
from dataclasses import replace
from typing import TYPE_CHECKING

from p2pmods.builds.projects.go_cache.direct_files import GoRoute, GoRoutes
from p2pmods.go.gocmd.build_mode import WRAPPER_PROXY, BuildMode
from p2pmods.node.control.verdict import is_server

if TYPE_CHECKING:
    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.config import Config


def shell_routes(config: Config, node: RunningNode | None) -> GoRoutes:
    """Return the routes to the node that has `config`. `node` is that node, if it is running."""
    routes = GoRoutes.to_node(config, os.environ, None if node is None else node.api)
    if node is None or not routes.is_workstation or not node.outlives_command:
        return routes
    status = node.get("status")  # It may have been started with other settings than this command has.
    return replace(routes, is_server=is_server(status) or bool(status["mesh"].get("seed")))


def shell_route(routes: GoRoutes, *, is_running: bool) -> GoRoute:
    """Return this shell's route as long as the node stays as it is. `go` gets nothing from a stopped one."""
    mode = BuildMode.of_shell(os.environ)
    return routes.of(mode if is_running or mode.proxies == WRAPPER_PROXY else replace(mode, proxies="off"))

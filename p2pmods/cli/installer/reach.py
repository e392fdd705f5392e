"""Compare what the service can reach with what this terminal can. A system or firewall may treat them differently."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from p2pmods.base.errors import printable
from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system import macos
from p2pmods.cli.client.control_api import NodeRefused, find_node
from p2pmods.cli.installer.service.settings import settings_for

if TYPE_CHECKING:
    from p2pmods.cli.installer.plan import Difference
    from p2pmods.config import Config


@dataclass(frozen=True, slots=True)
class Reach:
    """The destinations that only the service cannot reach, each with the cause."""

    gaps: dict[str, str] = field(default_factory=dict)
    is_lan_blocked: bool = False  # whether macOS blocks the node from the LAN, even if it blocks this terminal too

    @property
    def is_denied(self) -> bool:
        return macos.restricts_local_network() and any(macos.NO_ROUTE in cause for cause in self.gaps.values())

    @property
    def problem(self) -> Problem | None:
        listed = printable(", ".join(f"{name} ({cause})" for name, cause in self.gaps.items()), 600)
        advice = f"check whether a firewall or a proxy setting blocks the service, then run `{suggest('team setup')}`"
        return Problem(f"this terminal can reach {listed}, but the service cannot", advice) if listed else None


def compare_reach(difference: Difference) -> Reach:
    """Test the running service, if `go` is going to depend on it or macOS may block it. Raises UserError."""
    is_due = difference.is_strict or (difference.goal.adds_node and macos.restricts_local_network())
    return probe_service(difference.machine.config) if is_due else Reach()


def probe_service(config: Config) -> Reach:
    """Test the running service. Raises UserError."""
    if settings_for(config.data) is None or (node := find_node(config.data)) is None:
        return Reach()
    try:
        failed = node.post("reach", {})["unreachable"]
    except NodeRefused:  # An older node cannot tell.
        return Reach()
    if not failed:
        return Reach()
    import trio  # Imported late, because they are slow to load.

    from p2pmods.base.logs import discard_logs
    from p2pmods.node.control.reach import LAN, probe_reach

    discard_logs()
    here = trio.run(probe_reach, config, config.upstream, os.environ)
    if suspects := failed.keys() & here["reached"]:  # The network may only just have come up.
        failed = node.post("reach", {})["unreachable"]
    return Reach({name: cause for name, cause in failed.items() if name in suspects}, LAN in failed)

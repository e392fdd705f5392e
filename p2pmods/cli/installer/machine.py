"""Observe a machine. Each part is read on first use, so a damaged file stops only the commands that need it."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.installer.go.editor import GoState, read_state
from p2pmods.cli.installer.go.goprivate import team_paths
from p2pmods.config.state.off_record import OffRecord, read_off_record

if TYPE_CHECKING:
    from p2pmods.config import Config
    from p2pmods.config.privacy.team_paths import SharedPaths
    from p2pmods.config.state.setup_record import PrivateVia, SetupRecord


@dataclass(frozen=True)
class Machine:
    """The state around the node that has the settings `config`. Reading any part of it may raise UserError."""

    config: Config
    planned_teams: SharedPaths | None = None  # These replace the saved teams, which the command is about to change.
    is_cut_off: bool = False  # whether the service has failed to reach something that this terminal reaches
    planned_route: PrivateVia | None = None  # This replaces the saved choice.
    is_fallback: bool = False  # whether the node runs in the background because the service cannot do the job

    @cached_property
    def go(self) -> GoState:
        return read_state(self.config.data, os.environ)

    @cached_property
    def teams(self) -> SharedPaths:
        return team_paths(self.config.data) if self.planned_teams is None else self.planned_teams

    @cached_property
    def off(self) -> OffRecord:
        return read_off_record(self.config.data) or OffRecord()

    @cached_property
    def last_setup(self) -> SetupRecord | None:
        """The record of the latest setup, which is also remembered while p2pmods is off."""
        record = self.go.record
        with suppress(UserError):  # A new setup replaces a damaged record.
            record = record or self.off.setup
        return record

    @property
    def private_via(self) -> PrivateVia | None:
        """The chosen route for private modules."""
        return self.planned_route or (self.last_setup.private_via if self.last_setup else None)

    def node_lacks(self, key: str) -> bool:
        """Return whether a node is running that is too old to have `key` in its status."""
        node = find_node(self.config.data)
        return node is not None and key not in node.get("status")

"""Find the difference between a machine and a goal. Nothing is changed."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError
from p2pmods.cli.client.settings_and_store import load_settings
from p2pmods.cli.installer.go import editor
from p2pmods.cli.installer.go.goproxy import redacted_command
from p2pmods.cli.installer.machine import Machine
from p2pmods.cli.installer.service_plan import START_STEP, ServicePlan, plan_saved_service, plan_service
from p2pmods.cli.installer.wanted import Goal, derive
from p2pmods.config.state.setup_record import FILE_NAME

if TYPE_CHECKING:
    from pathlib import Path


@dataclass(frozen=True, slots=True)
class Difference:
    """What separates `machine` from `goal`. A part that is None stays as it is."""

    machine: Machine
    goal: Goal
    go: editor.Change | None
    service: ServicePlan | None = None

    @property
    def is_strict(self) -> bool:
        """Whether the node is the only proxy afterward."""
        return bool(self.go and self.go.record and self.go.record.strict)

    def repairs(self) -> list[str]:
        """Describe each change, without secrets. A node that is merely stopped needs no repair."""
        lines = self.service.lines if self.service and self.service.lines != [START_STEP] else []
        edits = self.go.edits if self.go else ()
        return [*lines, *(f"Run `{redacted_command(edit, self.machine.config)}`" for edit in edits)]


def observe(data: Path) -> Machine:
    return Machine(load_settings({"data": str(data)}, show_notices=False))


def plan_go(machine: Machine, goal: Goal) -> editor.Change:
    """Return the change to Go's settings alone. Raises UserError."""
    return editor.plan(machine.go, derive(machine, goal))


def plan_on(data: Path, *, saves_variables: bool = False) -> Difference:
    """Return what keeps the machine from being as it was set up. Raises UserError.

    With `saves_variables`, this shell's variables replace those that were saved for the service.
    """
    service = plan_service({"data": str(data)}) if saves_variables else plan_saved_service(data)
    machine = Machine(service.config)
    is_set_up = machine.off.setup or machine.off.found != machine.off.left or (data / FILE_NAME).exists()
    return Difference(machine, Goal.ON, plan_go(machine, Goal.ON) if is_set_up else None, service)


def is_in_go_settings(data: Path) -> bool:
    """Return whether there is anything to remove from Go's settings."""
    if any(editor.read_added(data).values()) or (data / FILE_NAME).exists():
        return True
    try:
        return plan_go(observe(data), Goal.REMOVED).proxy_edit is not None
    except UserError:  # There is no `go` command, or it has no env file.
        return False

"""When a store's marks and alarms last changed, so that a merge can let the later of two changes win."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import P2pmodsError
from p2pmods.config.policy.marks import MarkState
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.store.index.audit import read_audit
from p2pmods.store.index.recovery import LIFT_EVENTS

if TYPE_CHECKING:
    from pathlib import Path

_LIFTED_STATES: Final = {event: state for state, event in LIFT_EVENTS.items()}
_EVENTS: Final = ("alarm", "acknowledged", MarkState.REMOVED.value, *_LIFTED_STATES)


class Timeline:
    """The Unix times of the latest events in the audit log of `data`. The constructor blocks, and raises OSError.

    A parallel node's log starts empty, so it has only the events of that node.
    """

    def __init__(self, data: Path) -> None:
        self.removed: dict[ModuleVersion, float] = {}
        self.lifted: dict[MarkState, dict[ModuleVersion, float]] = {state: {} for state in LIFT_EVENTS}
        self.raised: dict[str, float] = {}  # by alarm ID
        self.cleared: dict[str, float] = {}
        for entry in read_audit(data / DeclaredFile.AUDIT.file_name, _EVENTS):
            with suppress(KeyError, TypeError, ValueError, AttributeError, P2pmodsError):  # It is malformed.
                event, at = entry["event"], float(entry["at"])
                if event == "alarm":
                    self.raised[entry["id"]] = at
                elif event == "acknowledged":
                    self.cleared[entry["id"]] = at
                else:
                    times = self.lifted[_LIFTED_STATES[event]] if event in _LIFTED_STATES else self.removed
                    times[ModuleVersion(entry["path"], entry["version"])] = at

"""The log that `gomodserver -log` writes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path


@dataclass(frozen=True, slots=True)
class Event:
    """A new connection (CONNECT), a request (GET, POST or PROBE) or the end of a response (DONE), in Unix time."""

    time: float
    kind: str
    path: str = ""
    status: str = ""

    @property
    def is_request(self) -> bool:
        return self.kind not in ("CONNECT", "DONE")


def read_events(log: Path) -> list[Event]:
    lines = map(str.split, log.read_text().splitlines())
    return [Event(float(time), *fields[:3]) for time, _, *fields in lines]

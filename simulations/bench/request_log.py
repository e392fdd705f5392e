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
    client: str  # its IP address
    kind: str
    path: str = ""
    status: str = ""
    size: int = 0  # of the response body

    @property
    def is_request(self) -> bool:
        return self.kind not in ("CONNECT", "DONE")


def read_events(log: Path) -> list[Event]:
    return [_parse_event(*line.split()) for line in log.read_text().splitlines()]


def _parse_event(time: str, address: str, kind: str, *response: str) -> Event:
    client = address.rpartition(":")[0]
    if kind != "DONE":
        return Event(float(time), client, kind, "".join(response))
    path, status, size, _start = response
    return Event(float(time), client, kind, path, status, int(size))

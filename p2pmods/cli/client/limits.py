"""Timeouts for starting, calling and stopping a node."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandLimits:
    """How long a command waits for its node, in seconds.

    Larger values tolerate a slower machine, but keep the user waiting longer when a node hangs.
    """

    probe_timeout: float = 0.2  # First health check. If it times out, the lock file shows whether a node is running.
    health_timeout: float = 5.0  # Second health check, once a node is known to be running.
    response_timeout: float = 60.0  # Longest silence during an ordinary request.
    upload_timeout: float = 600.0  # Longest silence while the node publishes, imports or downloads a large zip.
    verify_timeout: float = 24 * 3600.0  # Longest silence while the node checks its store: hours on a slow disk.
    start_timeout: float = (
        60.0  # A new node, which may have to rebuild a large index, is killed if not ready by then.
    )
    stop_timeout: float = 15.0  # A stopping node, which needs at most 10 s to finish writing, is killed after this.
    busy_timeout: float = 30.0  # Total wait for another command's node to become ready or to exit.
    start_retry_delay: float = 0.5  # Pause between attempts to start a node while the data directory is busy.


LIMITS: Final = CommandLimits()

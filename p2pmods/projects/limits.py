"""Limits for tracking this machine's commands and projects. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionLimits:
    """How long requests wait for their command to be identified, and how much the node remembers about commands."""

    # Sessions with a token. Every request is compared with each token. Opening one more closes the oldest.
    max_sessions: int = 256
    # A session that is not tied to a process ends after this long without a request.
    session_idle_timeout: float = 3600.0
    # Time between checks for commands that have exited. Their credentials stay in memory up to this long.
    session_poll_interval: float = 0.5
    # How long a request for a verified file waits for its client to be identified. Then it is served without the
    # client's session.
    identify_grace: float = 0.008
    # How long any other request waits for its client to be identified. Go's env file may be on a network disk that is
    # gone.
    identify_timeout: float = 10.0
    # How long requests wait for go.sum. Opening it can block, for example on a macOS consent prompt.
    project_read_timeout: float = 0.5
    max_project_threads: int = 64  # threads that read project files, including blocked ones
    # `go` commands listed in `status` and the dashboard. Each keeps a record of every file that it received.
    max_recent_commands: int = 20

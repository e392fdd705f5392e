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


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectLimits:
    """Limits for the list of projects, and for the background work that follows and replicates them."""

    project_ttl: float = 30 * 86400.0  # without a use, after which a project rests unless it was added by hand
    # Beyond these three, a deleted project or else the least recently used one is forgotten. See `overflow.py`.
    max_projects: int = 250  # A repository counts once, with all its modules and worktrees.
    max_repository_directories: int = 2000
    max_directories: int = 5000
    max_removed: int = 1000  # removed directories that are remembered
    follow_interval: float = 15.0  # between checks of each project's go.mod, go.sum and Git refs
    directory_timeout: float = 2.0  # without progress, after which a working tree is reported as not responding
    read_timeout: float = 30.0  # for one `git` command
    reread_interval: float = 900.0  # between attempts to read a project that is unchanged but could not be read
    # Between searches for builds that use an unwatched temporary directory, and, without inotify, the longest time
    # between checks of the watched ones. The shared build cache has shorter intervals of its own.
    build_scan_interval: float = 10.0
    build_poll_interval: float = 1.0
    poll_interval: float = 5.0  # between checks, which touch only memory, of whether there is anything to replicate
    quiet_duration: float = 2.0  # without a request from `go`, after which its downloads count as over
    max_yield_duration: float = 20.0  # for which requests without progress can postpone background work
    max_own_in_flight: int = 16  # files of this machine's projects that are downloaded at once
    max_daily_repository_bytes: int = 1 << 30  # downloads for other branches, releases and modules, in 24 hours
    max_copies_in_flight: int = 4  # module versions that are copied for teammates at once
    max_missing_delay: float = 6 * 3600.0  # between attempts to download a file that no source has
    exchange_timeout: float = 60.0  # for downloading the changed catalogs from one teammate
    remind_interval: float = 900.0  # between notices about unchanged catalogs, in case one was lost

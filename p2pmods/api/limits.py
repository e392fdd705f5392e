"""Timeouts and size limits of the HTTP API. Limits on request bodies are defined where the bodies are parsed."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiLimits:
    """How long commands wait for the node, and how much the node remembers about them. Times are in seconds.

    A longer timeout gives a command a more complete report, but delays its exit.
    """

    write_behind_timeout: float = 10.0  # for served files to reach the store, where commands look for them
    proof_timeout: float = 20.0  # for `p2pmods get` to see its downloads verified
    late_proof_timeout: float = 1.0  # for verification at the end of `p2pmods run`, while the user waits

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

    link_ttl: float = 300.0  # validity of a link from `p2pmods open`; the user may have to forward a port first
    max_dashboard_keys: int = 64  # links and the keys issued for them; the oldest are dropped

    # How long `p2pmods share` waits for a tree head with all signatures before it starts to listen.
    share_tree_head_timeout: float = 5.0
    # The share's port is closed after this long without a keepalive. `p2pmods share` sends one every second.
    share_keepalive_timeout: float = 20.0
    max_share_tiles: int = 2000  # tiles (8 kB each) downloaded for guests during one share
    max_share_guests: int = 500  # guest addresses that are remembered
    max_modules_per_guest: int = 1000  # module names that are remembered for each guest

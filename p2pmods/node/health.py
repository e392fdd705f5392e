"""Problems that a node notices in its environment as it works, such as a wrong clock, for the health checks.

Everything here is derived from existing statistics. No request is made to find out.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.base.reports.status import HealthReport
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.sources.upstream.goproxy_list import UpstreamStatistics


def clock_error(upstream: UpstreamStatistics) -> float | None:
    """Return how many seconds the local clock is ahead of the upstream's, or None if no host has sent the time."""
    errors = [host.clock_error for host in upstream.hosts if host.clock_error is not None]
    return min(errors, key=abs, default=None)  # Take the smallest, because one host's clock may be wrong.


class CheckedClock:
    """Bounds on the current Unix time, from the local clock and the upstream's, either of which may be wrong."""

    def __init__(self, upstream: Callable[[], UpstreamStatistics]) -> None:
        self._upstream = upstream

    def earliest(self) -> float:
        """Return the time of the clock that is behind."""
        return time.time() - max(clock_error(self._upstream()) or 0, 0)

    def latest(self) -> float:
        """Return the time of the clock that is ahead."""
        return time.time() - min(clock_error(self._upstream()) or 0, 0)


def has_responded(upstream: UpstreamStatistics) -> bool:
    """Return whether the first entry of the GOPROXY list has sent any data since the node started."""
    if not upstream.steps:
        return False
    url = urlsplit(upstream.steps[0])
    authority = url.netloc.rpartition("@")[2]
    with_default_port = f"{authority}:{443 if url.scheme == 'https' else 80}"
    return any(host.received for host in upstream.hosts if host.host in (authority, with_default_port))


def health_report(upstream: UpstreamStatistics, meshes: Sequence[Mesh]) -> HealthReport:
    """Return `health` of `status --json`."""
    error = clock_error(upstream)
    failing = {host.host: host for host in upstream.hosts if host.last_failure is not None}
    report: HealthReport = {
        "clock_error": None if error is None else round(error, 1),
        "failing": [
            {"host": name, "reason": host.last_failure or "", "code": host.failure_code}
            for name, host in failing.items()
        ],
        "rejected_logins": [{"host": login.host, "source": login.source.value} for login in upstream.paused_logins],
        "captive": upstream.is_captive,
    }
    if not meshes:
        return report
    addresses = meshes[0].local_addresses  # All meshes use the same interfaces.
    return {
        **report,
        "mdns": next(filter(None, (mesh.mdns_problem for mesh in meshes)), None),
        "silent": max(mesh.unresponsive_count for mesh in meshes),  # A machine may be in several swarms.
        "vpn": ("alone" if addresses.is_loopback_only else "beside") if addresses.vpn_addresses else None,
        "outdated": sorted({node for mesh in meshes for node in mesh.outdated()}),
    }

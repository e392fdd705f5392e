"""What a node has noticed of its surroundings while it worked, for `p2pmods doctor`. Nothing is asked for this."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.mesh.mesh import Mesh
    from p2pmods.upstream.goproxy_list import UpstreamStatistics


def clock_error(upstream: UpstreamStatistics) -> float | None:
    """Seconds by which this machine's clock is ahead of the upstream's; None until a host told the time."""
    errors = [host.clock_error for host in upstream.hosts if host.clock_error is not None]
    return min(errors, key=abs, default=None)  # one may be wrong


class CheckedClock:
    """Unix time by this machine's clock and by the upstream's, as either may be wrong."""

    def __init__(self, upstream: Callable[[], UpstreamStatistics]) -> None:
        self._upstream = upstream

    def earliest(self) -> float:
        """What the clock says that is behind."""
        return time.time() - max(clock_error(self._upstream()) or 0, 0)

    def latest(self) -> float:
        """What the clock says that is ahead."""
        return time.time() - min(clock_error(self._upstream()) or 0, 0)


def health_report(upstream: UpstreamStatistics, mesh: Mesh | None) -> dict[str, Any]:
    """`health` of `status --json`.

    `clock_error`: seconds by which this machine's clock is ahead of the upstream's, None when not told; `failing`:
    upstream hosts that sent no file when last asked for one, with the `reason`; `captive`: a login page came instead.

    In a mesh: `mdns`: why there is none though it is on; `silent`: nodes found by mDNS that do not answer;
    `vpn`: None, `beside` a network, or `alone`; `outdated`: the ids of peers that did not know a question.
    """
    error = clock_error(upstream)
    failing = {host.host: host.last_failure for host in upstream.hosts if host.last_failure is not None}
    report: dict[str, Any] = {
        "clock_error": None if error is None else round(error, 1),
        "failing": [{"host": host, "reason": reason} for host, reason in failing.items()],
        "captive": upstream.is_captive,
    }
    if mesh is None:
        return report
    vpn = ("alone" if mesh.presence.is_loopback_only else "beside") if mesh.presence.tunnels else None
    outdated = sorted(mesh.links.outdated.keys() & mesh.links.linked())
    return {**report, "mdns": mesh.mdns_problem, "silent": mesh.silent, "vpn": vpn, "outdated": outdated}

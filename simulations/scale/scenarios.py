"""The scenarios: each one's topology and events. Times are in seconds since the first machine started."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Final

from p2pmods.mesh.limits import MeshLimits


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """One scenario. Rates are in Mbit/s, and `uplink` is per site. Fractions are of all nodes."""

    description: str
    nodes: int
    sites: int = 1
    seeds: int = 0  # Per site. Every node lists its site's seeds in `peers`, and the seeds list each other.
    access_points: int = 0  # If there are none, all nodes are wired.
    isolating: int = 0  # Access points that isolate their clients.
    wifi_rate: float = 100.0
    uplink: float = 100.0
    is_public: bool = False
    arriving: float = 60.0  # Seconds within which all nodes start.
    newcomers_at: float = 280.0
    builds_at: tuple[float, ...] = (300.0,)  # When all nodes request the same zips at once. Each build has new zips.
    zips: int = 4  # Zips per build.
    size: int = 512 << 10  # Bytes per zip. From 1 MiB on, zips are transferred in pieces.
    churn: float = 0.0  # The fraction that sleeps for a while, leaves or loses power, between 130 s and 400 s.
    split: tuple[float, float] | None = None  # Start and end of a partition into two halves.
    # Start and end of a period in which Wi-Fi round trips take up to two seconds.
    jam: tuple[float, float] | None = None
    malicious: float = 0.0  # The fraction of malicious nodes. If there are any, one of them also floods the swarm.
    is_host_down: bool = False  # If true, each zip starts out on one machine, and machines sleep at night.
    duration: float = 600.0
    runs: int = 5
    limits: MeshLimits = field(default_factory=MeshLimits)


_CLASSROOM: Final = Scenario(
    description="a classroom on one access point", nodes=30, access_points=1, uplink=20, arriving=2
)
_CONFERENCE: Final = Scenario(
    description="a conference of 500 on Wi-Fi",
    nodes=500,
    access_points=20,
    uplink=200,
    is_public=True,
    arriving=120,
    churn=0.1,
)
_HOUR: Final = 3600.0

SCENARIOS: Final = {
    "office": Scenario(description="an office of 50 that starts within a minute", nodes=50),
    "classroom": _CLASSROOM,
    "classroom-large": replace(
        _CLASSROOM, description="a classroom with large zips and a slow uplink", size=2 << 20, uplink=2
    ),
    "floor": Scenario(description="an office of 200", nodes=200),
    "conference-500": _CONFERENCE,
    "conference-large": replace(_CONFERENCE, description="a conference with one large zip", zips=1, size=2 << 20),
    "jam": replace(
        _CONFERENCE, description="a conference with congested Wi-Fi", nodes=300, churn=0.0, jam=(290, 450)
    ),
    "campus": Scenario(description="a site of 1,000", nodes=1000, uplink=1000, arriving=120),
    "conference-3000": replace(
        _CONFERENCE,
        description="a conference of 3,000 with client isolation on 4 access points",
        nodes=3000,
        isolating=4,
    ),
    "company": Scenario(
        description="a company of 10,000 at 12 sites, connected by seeds",
        nodes=10_000,
        sites=12,
        seeds=1,
        uplink=1000,
        arriving=240,
        runs=1,
    ),
    "outage": Scenario(
        description="the code host is down for a day",
        nodes=8,
        seeds=1,
        is_host_down=True,
        builds_at=tuple(hour * _HOUR for hour in (1, 3, 5, 7, 23.5)),
        duration=24 * _HOUR,
    ),
    "partition": Scenario(
        description="the network splits in two and heals",
        nodes=300,
        split=(130, 330),
        newcomers_at=100,
        builds_at=(300, 450),
    ),
    "liars": Scenario(description="5% of the nodes are malicious", nodes=300, is_public=True, malicious=0.05),
    "power": Scenario(description="400 nodes start at once after a power cut", nodes=400, arriving=2),
}

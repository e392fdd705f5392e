"""The rounds, sizes and deadlines of the benchmarks. There is a full plan, and a quick one for CI."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final


@dataclass(frozen=True, slots=True)
class Distance:
    """The path to an upstream: its round trip in ms, its shared bandwidth in Mbit/s, and the rounds to measure."""

    round_trip: int
    mbit: int
    rounds: int


@dataclass(frozen=True, slots=True)
class BenchPlan:
    """The number of rounds for each benchmark, and its sizes in MB (10^6 bytes)."""

    quick: bool
    cold_rounds: int
    warm_rounds: int
    load_rounds: int
    load_seconds: float
    hash_rounds: int
    start_rounds: int
    large_mb: int = 40  # The zip for the throughput benchmark, which 64 clients also request at once.
    huge_mb: int = 400
    link_mb: int = 1000  # Sent over one link.
    link_trips: int = 5000  # Small requests over one link.
    download_deadline: float = 600.0
    proof_deadline: float = 180.0  # For all files to be verified.
    cache_sizes: tuple[int, ...] = (1_000, 10_000, 100_000)  # Cache sizes, in module versions.
    bucket_versions: int = 100_000  # Module versions in the large bucket.
    server_rounds: int = 3  # For `bucket` and `https`.
    upgrade_rounds: int = 5
    everyday_rounds: int = 5
    far: tuple[Distance, ...] = (
        Distance(0, 500, rounds=5),
        Distance(20, 500, rounds=5),
        Distance(50, 500, rounds=5),
        Distance(100, 500, rounds=1),
        Distance(20, 50, rounds=1),
    )

    def with_rounds(self, rounds: int) -> BenchPlan:
        """Return this plan with another number of rounds for the benchmarks that run in network namespaces."""
        far = tuple(replace(distance, rounds=min(rounds, distance.rounds)) for distance in self.far)
        return replace(self, server_rounds=rounds, upgrade_rounds=rounds, everyday_rounds=rounds, far=far)


FULL: Final = BenchPlan(
    quick=False, cold_rounds=7, warm_rounds=5, load_rounds=5, load_seconds=3.0, hash_rounds=3, start_rounds=5
)
QUICK: Final = BenchPlan(
    quick=True,
    cold_rounds=2,
    warm_rounds=3,
    load_rounds=2,
    load_seconds=0.5,
    hash_rounds=1,
    start_rounds=2,
    huge_mb=80,
    link_mb=100,
    link_trips=500,
    download_deadline=60.0,
    proof_deadline=30.0,
    cache_sizes=(1_000,),
    bucket_versions=1_000,
    server_rounds=1,
    upgrade_rounds=1,
    everyday_rounds=1,
    far=(Distance(20, 500, rounds=1),),
)

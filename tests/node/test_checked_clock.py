"""A wrong local clock must not make a version look older, so the node also uses the upstream's clock."""

from __future__ import annotations

import time
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

import pytest

from p2pmods.node.health import CheckedClock

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.sources.upstream.goproxy_list import UpstreamStatistics

YEAR = 31_557_600


@pytest.mark.parametrize(
    ("errors", "earliest", "latest"),
    [([], 0, 0), ([None], 0, 0), ([YEAR], -YEAR, 0), ([-YEAR], 0, YEAR), ([YEAR, None, 1], -1, 0)],
)
def test_earliest_and_latest_account_for_the_upstream_clock(
    errors: list[int | None], earliest: float, latest: float
) -> None:
    hosts = [SimpleNamespace(clock_error=error) for error in errors]
    clock = CheckedClock(cast("Callable[[], UpstreamStatistics]", lambda: SimpleNamespace(hosts=hosts)))
    now = time.time()
    assert clock.earliest() - now == pytest.approx(earliest, abs=0.5)
    assert clock.latest() - now == pytest.approx(latest, abs=0.5)

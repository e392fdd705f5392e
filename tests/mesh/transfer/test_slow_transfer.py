"""Transfers without a claim (by hash, relayed, or for a seed) are also aborted when the peer is too slow."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.base.errors import PeerError
from p2pmods.mesh.transfer.slow_transfer import abort_if_slow
from p2pmods.protocol.directory.slow_peer import ReceiveRate, SlowPeerLimits

if TYPE_CHECKING:
    from trio.testing import MockClock

MIN_RATE = SlowPeerLimits().min_rate
FULL_DURATION = 100  # seconds that a complete transfer takes


@pytest.mark.parametrize(
    ("count", "interval", "others", "duration"),
    [
        (MIN_RATE, 1, 0, FULL_DURATION),
        (10 * MIN_RATE, 10, 0, FULL_DURATION),
        (MIN_RATE // 4, 1, MIN_RATE, FULL_DURATION),
        (MIN_RATE // 2, 1, 0, 30),
        (1, 1, 0, 15),
        (0, math.inf, 0, 15),
    ],
    ids=[
        "at the minimum rate",
        "in bursts",
        "with other traffic",
        "half rate",
        "trickles",
        "silent",
    ],
)
async def test_transfer_is_aborted_only_when_the_peer_is_too_slow(
    autojump_clock: MockClock, count: int, interval: float, others: int, duration: float
) -> None:
    rate, started = ReceiveRate(SlowPeerLimits()), trio.current_time()
    with suppress(PeerError), abort_if_slow(rate, "eve") as received:
        while trio.current_time() < started + FULL_DURATION:
            await trio.sleep(interval)
            rate.received(others, now=trio.current_time())
            received(count)
    assert trio.current_time() - started == pytest.approx(duration, abs=1)

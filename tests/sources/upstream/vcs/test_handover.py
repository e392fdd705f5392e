"""A fail-fast attempt costs the patient one no time, and leaves nothing running for long."""

from __future__ import annotations

import pytest
import trio

from p2pmods.base.concurrency.request_context import fail_fast
from p2pmods.base.concurrency.waiting_clients import client_waits, has_waiting_client
from p2pmods.sources.upstream.errors import Unresponsive
from p2pmods.sources.upstream.vcs.handover import HANDOVER_TIMEOUT, Handovers, offer_handover


@pytest.mark.parametrize(
    ("checkout", "wanted", "pause", "patience", "ends"),
    [
        pytest.param("lib", "zip", 0.5, 99, [10], id="continued"),
        pytest.param("lib", "zip", 0.5, 3, [5.5], id="canceled"),
        pytest.param("lib", "zip", 5, 99, [2 + HANDOVER_TIMEOUT, 17], id="too late"),
        pytest.param("lib", "mod", 0.5, 99, [2.5, 12.5], id="another file"),
        pytest.param("other", "zip", 0.5, 99, [2 + HANDOVER_TIMEOUT, 12.5], id="another checkout"),
    ],
)
async def test_only_the_same_request_continues_a_run(
    autojump_clock, checkout: str, wanted: str, pause: float, patience: float, ends: list[float]
) -> None:
    handovers = Handovers()
    ended_at = []

    async def work() -> bool:
        try:
            for _ in range(5):
                await trio.sleep(2)
                offer_handover(Unresponsive("host", "late"), is_blocking=False)
            return has_waiting_client()
        finally:
            ended_at.append(trio.current_time())

    async with handovers.running():
        with client_waits():
            with fail_fast(), pytest.raises(Unresponsive):
                await handovers.run("lib", "zip", work, bool)
            await trio.sleep(pause)
            with trio.move_on_after(patience):
                assert await handovers.run(checkout, wanted, work, bool)
            assert ended_at == ends

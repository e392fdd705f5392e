"""A batch for peers has exactly the items that they may see, and checking a long list holds up no other task."""

from __future__ import annotations

import pytest
import trio

from p2pmods.mesh.links import clearance
from p2pmods.mesh.links.clearance import ask_about_cleared

CHECKS_PER_TURN = 3


@pytest.mark.parametrize("count", [0, 1, 3, 4, 10])
async def test_items_are_checked_a_few_at_a_time(monkeypatch, count):
    monkeypatch.setattr(clearance, "_CHECKS_PER_TURN", CHECKS_PER_TURN)
    task = trio.lowlevel.current_task()
    checked, turns = [], []

    class TurnRecorder(trio.abc.Instrument):
        def after_task_step(self, stepped):
            if stepped is task:
                turns.append(len(checked))
                checked.clear()

    def is_even(number):
        checked.append(number)
        return number % 2 == 0

    async def ask(items):
        await trio.lowlevel.checkpoint()
        return list(items)

    trio.lowlevel.add_instrument(TurnRecorder())
    assert await ask_about_cleared(range(count), is_even, ask) == list(range(0, count, 2))
    assert max(turns) <= CHECKS_PER_TURN

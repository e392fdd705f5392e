from __future__ import annotations

import pytest

from tests.compiled.office import Office
from tests.world import open_room


@pytest.fixture
async def office(world):
    async with open_room(world) as room:
        yield Office(room)


@pytest.fixture
async def ann(office):
    """She has compiled the project."""
    machine = await office.machine("ann")
    await machine.compile_for_all()
    return machine

"""Nobody who works without a network has to guess it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
import trio

from tests.cli.world import GREET, World, read_until
from tests.unresponsive_host import on_linux, swallowing, url_of

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.posix("ends the node by a signal")


@on_linux
async def test_get_says_soon_that_there_is_no_network_and_ends_after_the_first_wait(home: Path) -> None:
    world = World(home)
    with swallowing() as dead, trio.fail_after(60):
        project = world.project(GREET)
        ended = await world.p2pmods("get", ".", cwd=project, P2PMODS_UPSTREAM=url_of(dead))
    assert ended.status == 1
    assert "p2pmods: upstream unreachable, and no peers" in ended.err


async def test_nothing_is_called_online_before_it_was_asked(home: Path) -> None:
    world = World(home)
    async with world.upstream.running():
        with world.started("up") as node:
            await trio.to_thread.run_sync(read_until, node, "ready")
            assert "not contacted yet" in (await world.p2pmods("status")).out
            assert "not contacted yet" in (await world.p2pmods("doctor")).out
            assert (await world.p2pmods("get", f"{GREET}")).status == 0
            assert "online" in (await world.p2pmods("status")).out

"""Tests that `status` and `doctor` report a problem once, even if both they and the node find it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.base.system import file_watch
from tests.cli.commands.refusals import NodeOwner

if TYPE_CHECKING:
    from tests.world import World

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("content", "error"),
    [("[[deny]", "cannot parse"), ('[[deny]]\nmodul = "a.org"', "unknown key"), ('cooldown = "soon"', "'soon'")],
)
async def test_a_broken_config_file_is_reported_once(
    world: World, monkeypatch: pytest.MonkeyPatch, content: str, error: str
) -> None:
    async def counts() -> list[int]:
        results = [await NodeOwner(world).run(command) for command in ("status", "doctor")]
        return [(result.out + result.err).count(error) for result in results]

    monkeypatch.setattr(file_watch, "CHECK_INTERVAL", 0.0)
    async with world.node() as node:
        (node.node.config.data / "config.toml").write_text(content)
        assert await counts() == [1, 1]
    assert await counts() == [1, 1]

"""What is imported comes from the disk that was named, and from nowhere else on this machine."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING

import pytest

from tests.world import WIDGET

if TYPE_CHECKING:
    from pathlib import Path

    from tests.world import World


@pytest.mark.parametrize(
    ("link", "outcomes"),
    [
        ("sumdb", ["pinned", "pinned"]),  # nothing proves them then
        ("sumdb/sum.example.org/lookup", ["pinned", "pinned"]),
        ("example.org", ["refused", "refused"]),
        ("example.org/acme/widget/@v/v1.0.0.zip", ["taken", "refused"]),
    ],
)
async def test_no_link_on_the_disk_is_followed(world: World, tmp_path: Path, link: str, outcomes: list[str]) -> None:
    world.publish()
    stick, elsewhere = tmp_path / "stick", tmp_path / "elsewhere"
    async with world.node("one") as node:
        for kind in ("mod", "zip"):
            assert (await node.file(WIDGET, kind)).status_code == 200
        await node.wait_proven()
        shutil.copytree(node.node.config.data / "modules", stick)
    (stick / link).rename(elsewhere)
    (stick / link).symlink_to(elsewhere)
    async with world.node("two", offline=True) as node:
        files = [[WIDGET.path, WIDGET.version, kind] for kind in ("mod", "zip")]
        found = (await node.control("POST", "import", {"directory": str(stick), "files": files}))["files"]
        assert [outcome for _, outcome, *_ in found] == outcomes

"""Tests that `p2pmods import` reads only from the given directory."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING

import pytest

from tests.world import WIDGET

if TYPE_CHECKING:
    from pathlib import Path

    from tests.world import World

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("link", "outcomes"),
    [
        ("sumdb", ["pinned", "pinned"]),  # The files cannot be verified without the checksum database.
        ("sumdb/sum.example.org/lookup", ["pinned", "pinned"]),
        ("example.org", ["refused", "refused"]),
        ("example.org/acme/widget/@v/v1.0.0.zip", ["taken", "refused"]),
    ],
)
async def test_import_does_not_follow_symlinks(world: World, tmp_path: Path, link: str, outcomes: list[str]) -> None:
    world.publish()
    usb_drive, elsewhere = tmp_path / "stick", tmp_path / "elsewhere"
    async with world.node("one") as node:
        for kind in ("mod", "zip"):
            assert (await node.file(WIDGET, kind)).status_code == 200
        await node.wait_proven()
        shutil.copytree(node.node.config.data / "modules", usb_drive)
    (usb_drive / link).rename(elsewhere)
    (usb_drive / link).symlink_to(elsewhere)
    async with world.node("two", offline=True) as node:
        files = [[WIDGET.path, WIDGET.version, kind] for kind in ("mod", "zip")]
        results = (await node.control("POST", "import", {"directory": str(usb_drive), "files": files}))["files"]
        assert [outcome for _, outcome, *_ in results] == outcomes

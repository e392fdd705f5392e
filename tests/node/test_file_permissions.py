"""Other users of this machine: they read nothing of a node, wherever its data lies."""

from __future__ import annotations

import os
import stat
from typing import TYPE_CHECKING

import pytest

from p2pmods.gomod.module import FileKind
from tests.world import WIDGET, World

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@pytest.fixture
def common_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


def open_to_others(data: Path) -> set[str]:
    """What others may read or enter directly below `data`; nobody comes deeper."""
    return {path.name for path in data.iterdir() if stat.S_IMODE(path.lstat().st_mode) & 0o077}


pytestmark = pytest.mark.posix("POSIX permissions")


async def test_a_data_directory_that_a_copy_opened_to_others_is_closed_again(world: World, tmp_path: Path) -> None:
    world.publish()
    for _ in range(2):
        async with world.node(**world.meshed()) as node:
            assert (await node.file(WIDGET, "zip")).status_code == 200
            assert stat.S_IMODE((tmp_path / "node").stat().st_mode) == 0o700
        (tmp_path / "node").chmod(0o755)


async def test_in_a_directory_that_others_use_too_all_of_the_nodes_files_are_private(
    world: World, tmp_path: Path, common_umask: None
) -> None:
    world.publish()
    data = tmp_path / "node"
    data.mkdir()
    (data / "holiday.jpg").write_bytes(b"")
    for _ in range(2):
        async with world.node(**world.meshed()) as node:
            for kind in FileKind:
                assert (await node.file(WIDGET, kind.value)).status_code == 200
            await node.wait_proven()
            assert {"node.json", "identity.key", "index.sqlite-wal", "sumdb"} < {path.name for path in data.iterdir()}
            assert open_to_others(data) == {"holiday.jpg"}
        (data / "index.sqlite").chmod(0o644)  # as an older p2pmods made them
        (data / "sumdb").chmod(0o755)

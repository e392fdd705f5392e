"""Other users of the machine cannot read a node's files, wherever its data directory is."""

from __future__ import annotations

import os
import stat
from typing import TYPE_CHECKING

import pytest

from p2pmods.config.state.secret_files import write_data_file
from p2pmods.go.gomod.module import FileKind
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
    """Return the entries of `data` that other users can access. They cannot reach anything below the others."""
    return {path.name for path in data.iterdir() if stat.S_IMODE(path.lstat().st_mode) & 0o077}


pytestmark = [pytest.mark.slow, pytest.mark.posix("POSIX permissions")]


async def test_data_directory_with_loose_permissions_is_made_private_again(world: World, tmp_path: Path) -> None:
    world.publish()
    for _ in range(2):
        async with world.node(**world.meshed()) as node:
            assert (await node.file(WIDGET, "zip")).status_code == 200
            assert stat.S_IMODE((tmp_path / "node").stat().st_mode) == 0o700
        (tmp_path / "node").chmod(0o755)


async def test_node_files_are_private_in_a_shared_directory(world: World, tmp_path: Path, common_umask: None) -> None:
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
        (data / "index.sqlite").chmod(0o644)  # the permissions that older versions used
        (data / "sumdb").chmod(0o755)


def test_command_without_a_node_creates_only_private_files(tmp_path: Path, common_umask: None) -> None:
    write_data_file(tmp_path / "data", "setup.json", {"token": "s3cret"})
    assert stat.S_IMODE((tmp_path / "data").stat().st_mode) == 0o700
    assert open_to_others(tmp_path / "data") <= {".gitignore"}

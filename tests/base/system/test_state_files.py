"""The reader of JSON state files tells a missing, a damaged and an unreadable file apart."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.system.state_files import BrokenFile, DamagedFile, read_json
from tests.disks import as_ordinary_user

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["as_ordinary_user"]


def read(file: Path) -> int | None:
    return read_json(file, 20_000, lambda table: int(table["n"]), hint="repair it")


@pytest.mark.parametrize(
    "content",
    [b"", b"\xff", b"[]", b"{}", b'{"n": "hunter2"}', b'{"n": 1e999}', b"[" * 20_000, b'{"n": 1}' + b" " * 20_000],
    ids=range(8),
)
def test_damage_is_reported_without_the_content(tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "state"
    assert read(file) is None
    file.write_bytes(content)
    with pytest.raises(DamagedFile, match=r"state is damaged.*\nhint: repair it") as caught:
        read(file)
    assert "hunter2" not in str(caught.value)
    assert [caught.value.back_up().name for _ in range(2)] == ["state.damaged", "state.damaged1"]


@pytest.mark.posix("named pipes")
def test_a_pipe_does_not_block(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "state")
    with pytest.raises(DamagedFile, match="not a regular file"):
        read(tmp_path / "state")


@pytest.mark.posix("POSIX permissions")
def test_a_file_is_damaged_only_if_its_owner_cannot_read_it_either(as_ordinary_user: Path) -> None:
    (directory := as_ordinary_user / "data").mkdir()
    (file := directory / "state").write_text('{"n": 1}')
    assert read(file) == 1
    for locked, kind in ((file, DamagedFile), (directory, BrokenFile)):
        locked.chmod(0)
        with pytest.raises(BrokenFile, match="cannot read") as caught:
            read(file)
        assert caught.type is kind
    directory.chmod(0o700)

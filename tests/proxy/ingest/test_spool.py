"""Small zips stay in memory until they are committed, and large ones spill to disk."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.base.errors import StoreError
from p2pmods.proxy.ingest.spool import MAX_IN_MEMORY, Spool
from p2pmods.store.files.temp import TempFile

if TYPE_CHECKING:
    from pathlib import Path


def test_content_up_to_the_limit_stays_in_memory(tmp_path: Path) -> None:
    spool = Spool(lambda: TempFile(tmp_path))
    spool.write(b"a" * (MAX_IN_MEMORY - 1))
    spool.write(b"b")
    assert spool.content() == b"a" * (MAX_IN_MEMORY - 1) + b"b"
    assert spool.size == MAX_IN_MEMORY
    assert not list(tmp_path.iterdir())


def test_content_over_the_limit_spills_to_a_file(tmp_path: Path) -> None:
    spool = Spool(lambda: TempFile(tmp_path))
    for data in (b"a" * MAX_IN_MEMORY, b"b", b"c"):
        spool.write(data)
    content = spool.content()
    assert isinstance(content, TempFile)
    assert content.path.read_bytes() == b"a" * MAX_IN_MEMORY + b"bc"
    assert spool.size == content.size == MAX_IN_MEMORY + 2
    spool.discard()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("size", [10, MAX_IN_MEMORY + 10])
def test_restart_discards_the_content(tmp_path: Path, size: int) -> None:
    spool = Spool(lambda: TempFile(tmp_path))
    spool.write(b"x" * size)
    spool.restart()
    assert spool.size == 0
    spool.write(b"y")
    content = spool.content()
    assert (content.path.read_bytes() if isinstance(content, TempFile) else content) == b"y"
    spool.discard()


def test_write_raises_when_the_disk_is_full() -> None:
    def full() -> TempFile:
        raise StoreError("the disk is full")

    spool = Spool(full)
    spool.write(b"a")
    with pytest.raises(StoreError):
        spool.write(b"a" * MAX_IN_MEMORY)
    spool.discard()

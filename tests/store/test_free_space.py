"""The node leaves a reserve on a disk that it shares, and its temporary files avoid a disk that is low on space."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from p2pmods.store import free_space
from p2pmods.store.files import temp
from p2pmods.store.files.temp import TempFile

MB = 1 << 20


@pytest.mark.parametrize(
    ("total", "free", "is_shared", "is_low"),
    [
        (75, 70, True, True),
        (500_000, 900, True, True),
        (500_000, 1100, True, False),
        (75, 70, False, False),
        (75, 5, False, True),
    ],
)
def test_the_reserve_is_smaller_on_a_disk_that_no_build_uses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, total: int, free: int, is_shared: bool, is_low: bool
) -> None:
    monkeypatch.setattr(free_space, "disk_usage", lambda _: SimpleNamespace(total=total * MB, free=free * MB))
    monkeypatch.setattr(os.path, "ismount", lambda path: path == tmp_path.resolve())
    for name in ("data", "gopath" if is_shared else "lost+found"):
        (tmp_path / name).mkdir()
    assert free_space.is_low_on_space(tmp_path / "data") == is_low


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has in-memory files")
def test_a_file_stays_in_memory_until_it_is_too_large(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(temp, "is_low_on_space", lambda _: True)
    monkeypatch.setattr(temp, "MAX_IN_MEMORY", 4)
    with TempFile(tmp_path, "low on space") as file:
        for part, is_in_memory in ((b"1234", True), (b"5678", False)):
            file.write(part)
            assert ("memfd" in str(Path(f"/proc/self/fd/{file._descriptor}").readlink())) == is_in_memory
        assert file.pread(0, 100) == b"12345678"
        assert not list(tmp_path.iterdir())

"""Disks that take no writes, as a user meets them whom permissions bind."""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from p2pmods.store.datadir import fs
from p2pmods.system import files

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture
def as_ordinary_user(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A directory of a user whom permissions bind, and that user in force."""
    directory = Path(tempfile.mkdtemp(prefix="p2pmods-store-"))
    monkeypatch.setattr(tempfile, "tempdir", str(directory))  # root's own, TMPDIR, need not be everybody's
    root = hasattr(os, "geteuid") and os.geteuid() == 0
    if root:
        os.chown(directory, 65534, 65534)
        os.seteuid(65534)
    yield directory
    if root:
        os.seteuid(0)
    for path in (directory, *directory.rglob("*")):
        if path.is_dir():
            path.chmod(0o700)
    shutil.rmtree(directory)


def seal(data: Path) -> None:
    """Let nothing below `data` be written, as on a read-only disk."""
    for path in (data, *data.rglob("*")):
        path.chmod(0o500 if path.is_dir() else 0o400)


def unseal(data: Path) -> None:
    data.chmod(0o700)
    for path in data.rglob("*"):
        path.chmod(0o700 if path.is_dir() else 0o600)


def place_of(step: str) -> tuple[object, str]:
    """What to patch so that os.<step> fails for the store, which opens and writes without `os` on Windows."""
    others = {"open": (fs, "open_file"), "write": (files, "_write_at")} if os.name == "nt" else {}
    return others.get(step, (os, step))

"""Helpers that make a data directory unwritable, or interrupt the writing."""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.base.system import files
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


class Killed(BaseException):
    """Simulates SIGKILL: unlike an OSError, no error handler catches it."""


@pytest.fixture
def as_ordinary_user(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Run the test as an unprivileged user, to whom file permissions apply, and yield a directory that the user
    owns.
    """
    directory = Path(tempfile.mkdtemp(prefix="p2pmods-store-"))
    monkeypatch.setattr(tempfile, "tempdir", str(directory))  # Root's TMPDIR may not be writable by other users.
    is_root = hasattr(os, "geteuid") and os.geteuid() == 0
    if is_root:
        os.chown(directory, 65534, 65534)
        os.seteuid(65534)
    yield directory
    if is_root:
        os.seteuid(0)
    for path in (directory, *directory.rglob("*")):
        if path.is_dir():
            path.chmod(0o700)
    shutil.rmtree(directory)


def make_read_only(data: Path) -> None:
    """Make everything under `data` read-only, like a read-only disk."""
    for path in (data, *data.rglob("*")):
        path.chmod(0o500 if path.is_dir() else 0o400)


def make_writable(data: Path) -> None:
    data.chmod(0o700)
    for path in data.rglob("*"):
        path.chmod(0o700 if path.is_dir() else 0o600)


def patch_target(step: str) -> tuple[object, str]:
    """Return the object and attribute to patch so that `os.<step>` fails for the store.

    On Windows, the store opens and writes files without the `os` module.
    """
    others = {"open": (fs, "open_file"), "write": (files, "_write_at")} if os.name == "nt" else {}
    return others.get(step, (os, step))


class Fault:
    """Makes the `count`th call of `os.<step>` fail with the errno `number`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, step: str, count: int, number: int) -> None:
        self.hit = False
        self._calls = 0
        self._real: Callable[..., Any] = getattr(*patch_target(step))
        self._count, self._number = count, number
        monkeypatch.setattr(*patch_target(step), self)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        self._calls += 1
        if self._calls == self._count:
            self.hit = True
            raise OSError(self._number, os.strerror(self._number))
        return self._real(*args, **kwargs)

"""Without inotify, the node checks more often after any sign of a build."""

from __future__ import annotations

import os
import time

import pytest

from p2pmods.builds.sessions.build_start_detector import PollingWatcher


@pytest.mark.parametrize(
    ("name", "stays", "is_sign"), [("go-build1", True, True), ("go-build1", False, True), ("other", True, False)]
)
async def test_even_a_build_that_was_missed_makes_the_checks_more_frequent(tmp_path, name, stays, is_sign):
    watcher = PollingWatcher(lambda: 1.0)
    watcher.watch(tmp_path)
    os.utime(tmp_path, (1, 1))
    await watcher.wait(0)
    (tmp_path / name).mkdir()
    if not stays:
        (tmp_path / name).rmdir()
    await watcher.wait(0)
    assert (watcher._active_until > time.monotonic()) == is_sign

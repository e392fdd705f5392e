"""Tests for pausing the garbage collector during imports."""

from __future__ import annotations

import gc

import pytest

from p2pmods.cli.gc_pause import paused_gc


def test_garbage_collector_is_reenabled_after_the_block() -> None:
    try:
        with paused_gc():
            assert not gc.isenabled()
        assert gc.isenabled()
        assert gc.get_freeze_count() > 0
        with pytest.raises(ImportError), paused_gc():
            raise ImportError
        assert gc.isenabled()
    finally:
        gc.unfreeze()

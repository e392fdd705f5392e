"""Fixtures for the store's tests: a data directory, an open store and a fake clock."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.store.limits import StoreLimits
from tests.clocks import ManualClock
from tests.store.opening import open_store
from tests.world import limits_of

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from p2pmods.store.store import Store


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1_700_000_000.0)


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def store(request: pytest.FixtureRequest, data: Path, clock: ManualClock) -> Iterator[Store]:
    opened = open_store(data, clock=clock, limits=limits_of(request).get("store", StoreLimits()))
    yield opened
    opened.close()

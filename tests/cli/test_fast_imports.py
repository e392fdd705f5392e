"""The shortcuts that speed up imports change nothing else."""

from __future__ import annotations

import dataclasses
import gc
import inspect
import subprocess
import sys
from dataclasses import FrozenInstanceError, dataclass, field, replace

import pytest

from p2pmods.cli.fast_imports import fast_imports


def test_everything_is_restored_after_the_block() -> None:
    thresholds = gc.get_threshold()
    before = dict(vars(dataclasses))
    with fast_imports():
        assert gc.get_threshold() != thresholds
        created = [before]
    assert gc.get_threshold() == thresholds
    assert not any(item is created for item in gc.get_objects()), "the objects of the block are frozen"
    with pytest.raises(ImportError), fast_imports():
        raise ImportError
    assert gc.get_threshold() == thresholds
    assert vars(dataclasses) == before


@pytest.mark.parametrize("slots", [True, False])
def test_dataclasses_behave_as_usual(slots: bool) -> None:
    with fast_imports():

        @dataclass(frozen=True, slots=slots, order=True)
        class Point:
            """A docstring, without which `dataclass` uses `__init__` at once."""

            x: int
            tags: tuple[str, ...] = field(default_factory=tuple)

    class Derived(Point):
        pass

    assert inspect.isfunction(vars(Point)["__init__"]) == (sys.version_info >= (3, 13))
    assert Derived(1).tags == ()
    assert inspect.isfunction(vars(Point)["__init__"])
    assert "__init__" not in vars(Derived)
    assert Point(1) == replace(Point(2), x=1) < Point(2)
    assert len({Point(1), Point(1), Point(2)}) == 2
    assert repr(Point(1)).endswith(".Point(x=1, tags=())")
    with pytest.raises(FrozenInstanceError):
        Point(1).x = 2
    with pytest.raises(FrozenInstanceError):
        del Point(1).x
    with pytest.raises(FrozenInstanceError):
        Derived(1).x = 2
    if not slots:
        with pytest.raises(FrozenInstanceError):
            Point(1).label = "new"
        derived = Derived(1)
        derived.label = "new"
        assert derived.label == "new"
        del derived.label
    with pytest.raises(TypeError, match=r"Point.__init__\(\) missing"):
        Point()


@pytest.mark.slow
def test_structlog_loads_asyncio_only_when_it_uses_it() -> None:
    code = """
import sys
from p2pmods.cli.fast_imports import import_structlog
import_structlog()
log = sys.modules["structlog"].get_logger()
log.info("first")
assert "asyncio" not in sys.modules
import asyncio
asyncio.run(log.ainfo("second"))
"""
    assert "second" in subprocess.check_output([sys.executable, "-c", code], text=True)

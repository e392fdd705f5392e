"""Per-request options that follow a request into the tasks that it starts."""

from __future__ import annotations

import math
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

_COMMAND_IS_OFFLINE: Final = ContextVar("command_is_offline", default=False)
_HASTE: Final = ContextVar("haste", default=math.inf)


@contextmanager
def offline_command(is_offline: bool) -> Iterator[None]:
    """Treat the node as offline, if `is_offline`, in this block and in tasks started there."""
    before = _COMMAND_IS_OFFLINE.set(is_offline)
    try:
        yield
    finally:
        _COMMAND_IS_OFFLINE.reset(before)


def is_command_offline() -> bool:
    """Whether this task works for a command with `--offline`."""
    return _COMMAND_IS_OFFLINE.get()


@contextmanager
def in_haste(patience: float = 0.0) -> Iterator[None]:
    """In this block, and in tasks started there, a host that is silent has failed: others can be asked instead.

    Who has nobody else to ask tries again without haste (`math.inf`), as a slow line must not fail a build. With
    another `patience` a silent host has so many seconds for each answer.
    """
    before = _HASTE.set(patience)
    try:
        yield
    finally:
        _HASTE.reset(before)


def haste() -> float:
    """The `patience` of that block; infinite outside."""
    return _HASTE.get()


def is_in_haste() -> bool:
    """Whether this task runs in such a block."""
    return haste() < math.inf

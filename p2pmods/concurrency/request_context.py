"""Per-request options that follow a request into the tasks that it starts."""

from __future__ import annotations

import math
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

_COMMAND_IS_OFFLINE: Final = ContextVar("command_is_offline", default=False)
_FAIL_FAST_TIMEOUT: Final = ContextVar("haste", default=math.inf)


@contextmanager
def offline_command(is_offline: bool) -> Iterator[None]:
    """Set whether this block, and the tasks started in it, serve a command that was run with `--offline`."""
    token = _COMMAND_IS_OFFLINE.set(is_offline)
    try:
        yield
    finally:
        _COMMAND_IS_OFFLINE.reset(token)


def is_command_offline() -> bool:
    """Return whether the calling task serves a command that was run with `--offline`."""
    return _COMMAND_IS_OFFLINE.get()


@contextmanager
def fail_fast(timeout: float = 0.0) -> Iterator[None]:
    """Fail requests to an unresponsive host early, so that the caller can try another source.

    Applies to this block and to tasks started in it. `timeout` is how many seconds such a host gets for each step of
    connecting; the default, 0, fails at once. A caller with no source left should retry with `math.inf`, because the
    connection may only be slow.
    """
    token = _FAIL_FAST_TIMEOUT.set(timeout)
    try:
        yield
    finally:
        _FAIL_FAST_TIMEOUT.reset(token)


def fail_fast_timeout() -> float:
    """Return the timeout of the enclosing `fail_fast` block, or infinity if there is none."""
    return _FAIL_FAST_TIMEOUT.get()


def is_fail_fast() -> bool:
    """Return whether the calling task runs in a `fail_fast` block with a finite timeout."""
    return fail_fast_timeout() < math.inf

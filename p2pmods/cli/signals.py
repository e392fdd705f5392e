"""Let commands clean up when they are terminated by Ctrl-C, SIGTERM or SIGHUP."""

from __future__ import annotations

import signal
import time
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable

    import trio


def available_signals(*names: str) -> tuple[int, ...]:
    """Return the numbers of those signals in `names` that exist on this system."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


TERMINATION_SIGNALS: Final = available_signals("SIGTERM", "SIGHUP", "SIGBREAK")  # SIGBREAK is Ctrl-Break on Windows.
ALL_TERMINATION_SIGNALS: Final = (*TERMINATION_SIGNALS, *available_signals("SIGINT", "SIGQUIT"))
# Seconds in which a repeated signal counts as the same one. A launcher may forward a signal that its whole process
# group also received.
DUPLICATE_WINDOW: Final = 0.5
_received: list[int] = []


def not_ignored(numbers: Iterable[int]) -> list[int]:
    """Return the signals in `numbers` that this process does not ignore.

    Under nohup, for example, it ignores SIGHUP.
    """
    return [number for number in numbers if signal.getsignal(number) is not signal.SIG_IGN]


def treat_sigterm_as_ctrl_c() -> None:
    """Handle SIGTERM and SIGHUP like Ctrl-C, unless they are ignored.

    If Ctrl-C itself is ignored, as in a script's background job, both still terminate the process immediately.
    """
    if signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        return
    for number in TERMINATION_SIGNALS:
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, _raise_as_sigint)


def record_signal(number: int) -> None:
    """Record that this signal asked the process to terminate."""
    _received.append(number)


def was_signaled() -> bool:
    """Return whether a signal has asked this process to terminate."""
    return bool(_received)


def interrupted_status() -> int:
    """Return the exit status of a command that a signal terminated, as shells report it."""
    return 128 + (_received[0] if _received else signal.SIGINT)


def _raise_as_sigint(number: int, _frame: Any) -> None:
    record_signal(number)
    signal.raise_signal(signal.SIGINT)


@asynccontextmanager
async def cancel_on_signal(on_repeat: Callable[[], None] = lambda: None) -> AsyncIterator[None]:
    """Cancel the block when a signal asks this process to terminate, and call `on_repeat` for each further signal.

    A KeyboardInterrupt would not do, because it can be raised in any line of the node, even during cleanup.
    """
    import trio  # Imported late, so that other commands start quickly.

    with trio.open_signal_receiver(signal.SIGINT, *not_ignored(TERMINATION_SIGNALS)) as received:
        async with trio.open_nursery() as nursery:
            with trio.CancelScope() as block:
                nursery.start_soon(_watch_signals, received, block, on_repeat)
                yield
            nursery.cancel_scope.cancel()


async def _watch_signals(
    received: AsyncIterator[int], scope: trio.CancelScope, on_repeat: Callable[[], None]
) -> None:
    first_at = None
    async for number in received:
        if first_at is None:
            first_at = time.monotonic()
            record_signal(number)
            scope.cancel()
        elif time.monotonic() > first_at + DUPLICATE_WINDOW:
            on_repeat()

"""Let commands clean up when a signal ends them: Ctrl-C, SIGTERM or SIGHUP."""

from __future__ import annotations

import signal
import time
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable

    import trio


def known(*names: str) -> tuple[int, ...]:
    """Those of these signals that this system has."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


END_SIGNALS: Final = known("SIGTERM", "SIGHUP", "SIGBREAK")  # the last is Windows' Ctrl-Break
ALL_END_SIGNALS: Final = (*END_SIGNALS, *known("SIGINT", "SIGQUIT"))
DUPLICATE_WINDOW: Final = 0.5  # seconds; a launcher may forward a signal that its whole process group also got
_received: list[int] = []


def not_ignored(numbers: Iterable[int]) -> list[int]:
    """Those of these signals that this process does not ignore, as it would under nohup."""
    return [number for number in numbers if signal.getsignal(number) is not signal.SIG_IGN]


def treat_sigterm_as_ctrl_c() -> None:
    """Handle SIGTERM and SIGHUP like Ctrl-C, unless they are ignored.

    If Ctrl-C itself is ignored (a script's background job), both still end the process at once.
    """
    if signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        return
    for number in END_SIGNALS:
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, _pass_on)


def record_signal(number: int) -> None:
    """Remember that this signal asked the process to end."""
    _received.append(number)


def was_signalled() -> bool:
    """Whether a signal has asked this process to end."""
    return bool(_received)


def interrupted() -> int:
    """The exit status of a command ended by a signal, as shells report it: 128 + its number."""
    return 128 + (_received[0] if _received else signal.SIGINT)


def _pass_on(number: int, _frame: Any) -> None:
    record_signal(number)
    signal.raise_signal(signal.SIGINT)


@asynccontextmanager
async def cancel_on_signal(on_repeat: Callable[[], None] = lambda: None) -> AsyncIterator[None]:
    """Cancel the block when a signal asks this process to end, and call `on_repeat` for each further signal.

    A KeyboardInterrupt could be raised in any line of a node instead, even in the middle of its clean-up.
    """
    import trio  # here, because other commands must start quickly

    with trio.open_signal_receiver(signal.SIGINT, *not_ignored(END_SIGNALS)) as received:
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

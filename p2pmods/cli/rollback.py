"""Undo the completed steps of a command if a later step fails or the user presses Ctrl-C."""

from __future__ import annotations

import errno
import os
import signal
import threading
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from p2pmods.cli.signals import ALL_TERMINATION_SIGNALS
from p2pmods.cli.terminal.output import split_hint
from p2pmods.errors import P2pmodsError, describe_error
from p2pmods.system.files import open_for_reading, write_atomic

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

MAX_FILE_SIZE: Final = 4 << 20  # Bytes. The files that are restored hold settings, and are far smaller.


class Rollback:
    """A list of undo actions.

    Register an action before its step where possible, because Ctrl-C can arrive at any point of the step. The action
    must then also work if the step did nothing.
    """

    def __init__(self) -> None:
        self._actions: list[tuple[str, Callable[[], object]]] = []

    def add(self, description: str, action: Callable[[], object]) -> None:
        """Register an action. `description` completes "failed to …"."""
        self._actions.append((description, action))

    def keep_file(self, path: Path, *, in_place: bool = False) -> None:
        """Register the restoration of a file's current content, or its removal if it does not exist. Raises OSError.

        The file is replaced by one that only its owner can read. `in_place` keeps its mode and any link to it.
        """
        content = _read(path)

        def restore() -> None:
            if _read(path) == content:
                return
            if content is None:
                path.resolve().unlink()
            elif in_place:
                path.write_bytes(content)
            else:
                write_atomic(path, content)

        self.add(f"restore {path}", restore)

    def run(self) -> list[str]:
        """Run all actions, the latest first, and return a message for each that failed. Ctrl-C has no effect."""
        failures = []
        with uninterrupted():
            while self._actions:
                description, action = self._actions.pop()
                try:
                    action()
                except (P2pmodsError, OSError) as error:
                    cause = describe_error(error) if isinstance(error, OSError) else split_hint(str(error))[0]
                    failures.append(f"failed to {description}: {cause}")
        return failures


def _read(path: Path) -> bytes | None:
    try:
        with open_for_reading(path) as file:
            content = file.read(MAX_FILE_SIZE + 1)
    except FileNotFoundError:
        return None
    if len(content) > MAX_FILE_SIZE:  # Restoring only a part would destroy the rest.
        raise OSError(errno.EFBIG, os.strerror(errno.EFBIG), str(path))
    return content


@contextmanager
def uninterrupted() -> Iterator[None]:
    """Discard termination signals. This uses a handler, because a restarted node would inherit SIG_IGN."""
    numbers = ALL_TERMINATION_SIGNALS if threading.current_thread() is threading.main_thread() else ()
    handlers = {number: signal.signal(number, lambda *_: None) for number in numbers}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)

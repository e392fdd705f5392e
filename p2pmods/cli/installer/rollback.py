"""Undo the completed steps of a command if a later step fails or the user presses Ctrl-C."""

from __future__ import annotations

import errno
import os
import signal
import threading
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final, Self

from p2pmods.base.errors import P2pmodsError, describe_error, printable_problem
from p2pmods.base.problems import HINT
from p2pmods.base.system.files import open_for_reading, write_atomic
from p2pmods.cli.signals import ALL_TERMINATION_SIGNALS
from p2pmods.cli.terminal.output import echo_err, warn

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

MAX_FILE_SIZE: Final = 4 << 20  # Bytes. The files that are restored hold settings, and are far smaller.


class Rollback:
    """A list of undo actions. As a context manager, it runs them if its block fails or is interrupted.

    Register an action before its step where possible, because Ctrl-C can arrive at any point of the step. The action
    must then also work if the step did nothing. The message `undone` is printed once every action has succeeded.
    """

    def __init__(self, undone: str = "") -> None:
        self._undone = undone
        self._actions: list[tuple[str, Callable[[], object]]] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            return
        failures = self.run()
        with suppress(OSError):  # The terminal may be gone.
            for failure in failures:
                warn(f"{failure}{HINT}fix the cause, then run this command again")
            if self._undone and not failures:
                echo_err(self._undone)

    def add(self, description: str, action: Callable[[], object], *, runs_last: bool = False) -> None:
        """Register an action. `description` completes "failed to …"."""
        self._actions.insert(0 if runs_last else len(self._actions), (description, action))

    def keep_file(self, path: Path) -> None:
        """Register the restoration of a file's current content, or its removal if it does not exist. Raises OSError.

        The file is replaced by one that only its owner can read.
        """
        self.add(f"restore {path}", _restorer(path, write_atomic))

    def keep_go_file(self, path: Path, *, records: Sequence[Path]) -> None:
        """Like `keep_file`, for Go's env file, which keeps its mode and any link to it.

        `records` describe the changes to it. They are restored only if it is, because a later undo needs them.
        """
        steps = [_restorer(path, overwrite), *(_restorer(record, write_atomic) for record in records)]
        self.add(f"restore {path}", lambda: [restore() for restore in steps])

    def run(self) -> list[str]:
        """Run all actions, the latest first, and return a message for each that failed. Ctrl-C has no effect."""
        failures = []
        with uninterrupted():
            while self._actions:
                description, action = self._actions.pop()
                try:
                    action()
                except (P2pmodsError, OSError) as error:
                    cause = (
                        describe_error(error) if isinstance(error, OSError) else printable_problem(str(error)).text
                    )
                    failures.append(f"failed to {description}: {cause}")
        return failures


def _restorer(path: Path, write: Callable[[Path, bytes], None]) -> Callable[[], None]:
    content = _read(path)

    def restore() -> None:
        if _read(path) != content:
            path.resolve().unlink() if content is None else write(path, content)

    return restore


def overwrite(path: Path, content: bytes) -> None:
    """Overwrite a file in place, which follows a symbolic link and keeps its mode. Raises OSError.

    The file is truncated last, so that a full disk cannot leave it empty.
    """
    with path.open("r+b" if path.exists() else "wb") as file:
        file.write(content)
        file.truncate()


def _read(path: Path) -> bytes | None:
    try:
        with open_for_reading(path) as file:
            content = file.read(MAX_FILE_SIZE + 1)
    except (FileNotFoundError, NotADirectoryError):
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

"""service.log: the output of the service's node, in a file of bounded size in the data directory."""

from __future__ import annotations

import io
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TextIO

from p2pmods.base.errors import UserError, last_problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.files import open_for_reading
from p2pmods.cli.installer.service.restarter import DELAY_MESSAGE
from p2pmods.config.state.declared_files import DeclaredFile

if TYPE_CHECKING:
    from pathlib import Path

LOG_FILE: Final = DeclaredFile.SERVICE_LOG.file_name
MAX_LOG_SIZE: Final = 1 << 20  # Bytes. The older half of a longer log is discarded.
ERROR_PREFIX: Final = "p2pmods: "


class BoundedLog(io.TextIOWrapper):
    """A log file that discards its older half whenever it exceeds MAX_LOG_SIZE. Lines also go to `copy_to`.

    Text that cannot be written is dropped, because a node keeps serving when its disk is full.
    """

    def __init__(self, log: Path, copy_to: TextIO | None = None) -> None:
        file = io.FileIO(log, "a", opener=lambda path, flags: os.open(path, flags, 0o600))
        super().__init__(file, "utf-8", "backslashreplace", write_through=True)
        self._log, self._copy_to = log, copy_to

    def write(self, text: str) -> int:
        if self._copy_to is not None:
            with suppress(OSError):
                self._copy_to.write(text)
                self._copy_to.flush()
        with suppress(OSError):
            super().write(text)
            if os.fstat(self.fileno()).st_size > MAX_LOG_SIZE:
                self._drop_older_half()
        return len(text)

    def _drop_older_half(self) -> None:
        tail = read_log(self._log, MAX_LOG_SIZE // 2)
        self.buffer.truncate(0)
        self.buffer.write(tail)


def read_log(log: Path, max_size: int = 2 * MAX_LOG_SIZE) -> bytes:
    """Return the lines in the last `max_size` bytes of `log`, or nothing if it is missing. Raises OSError."""
    try:
        with open_for_reading(log) as file:
            start = file.seek(max(0, file.seek(0, os.SEEK_END) - max_size))
            content = file.read(max_size)
    except FileNotFoundError:
        return b""
    return content.partition(b"\n")[2] if start else content


def start_failure(data: Path) -> UserError:
    """Return the error for a service's node that did not start, with the cause if its log ends with one."""
    lines: list[str] = []
    with suppress(OSError):
        lines = read_log(data / LOG_FILE, 16 << 10).decode("utf-8", "replace").splitlines()
    text, hint, _ = last_problem("\n".join(line for line in lines if DELAY_MESSAGE not in line))
    advice = f"read its log with `{suggest('logs')}`"
    if not text.startswith(ERROR_PREFIX):
        return UserError("failed to start the node", hint=advice)
    return UserError(f"failed to start the node: {text.removeprefix(ERROR_PREFIX)}", hint=hint or advice)

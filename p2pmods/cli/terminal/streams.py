"""Make sure that commands can write to stdout and stderr, however the process was started."""

from __future__ import annotations

import errno
import io
import os
import stat
import sys
from pathlib import Path
from typing import TextIO


def prepare() -> None:
    """Make stdout and stderr accept any text, and redirect closed ones to the null device.

    Otherwise a character outside the encoding would end a command that has done its work, and texts for a closed
    stderr would appear on stdout. On Windows pipes and files get UTF-8, as they do from go, and the console is told
    to obey escape sequences.
    """
    if sys.stdout is None:
        sys.stdout = Path(os.devnull).open("w", encoding="utf-8")  # noqa: SIM115 - until the process ends
    if sys.stderr is None:
        sys.stderr = Path(os.devnull).open("w", encoding="utf-8")  # noqa: SIM115
    encoding = "utf-8" if os.name == "nt" and not os.environ.get("PYTHONIOENCODING") else None
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding=encoding, errors="backslashreplace")
    if sys.platform == "win32":
        import colorama

        colorama.just_fix_windows_console()


def has_lost_reader(error: OSError) -> bool:
    """Whether `error` came from writing to a pipe that nobody reads any more. Windows says "Invalid argument"."""
    if sys.platform == "win32" and (error.errno, error.winerror, error.filename) == (errno.EINVAL, None, None):
        return stat.S_ISFIFO(os.fstat(sys.stdout.fileno()).st_mode)
    return isinstance(error, BrokenPipeError)


def take_stdin() -> int:
    """A descriptor of stdin for a thread that waits at it. On Windows all else that touched stdin would wait too."""
    descriptor = os.dup(sys.stdin.fileno())
    _silence(sys.stdin)
    return descriptor


def give_up_stdout() -> None:
    """Redirect an stdout that cannot be written to, so that Python reports no second error at exit."""
    _silence(sys.stdout)


def give_up_stderr() -> None:
    """Redirect an stderr that nobody reads any more, so that it fills no disk."""
    sys.stderr.flush()
    _silence(sys.stderr)


def _silence(stream: TextIO) -> None:
    descriptor = os.open(os.devnull, os.O_RDWR)
    os.dup2(descriptor, stream.fileno())
    os.close(descriptor)


def flush_or_give_up() -> None:
    """Flush stdout; if that fails, give it up."""
    try:
        sys.stdout.flush()
    except OSError:
        give_up_stdout()

"""Fails a simulation in which p2pmods has an internal error.

A node survives its bugs, so the results may not show one. Its log may not either: a service discards old lines, a
full disk drops new ones, and scenarios delete data directories. Each process therefore appends its errors to a report
outside the simulated machines, as they occur.
"""

from __future__ import annotations

import os
import py_compile
import shutil
import tempfile
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency import supervision
from simulations import error_recorder

if TYPE_CHECKING:
    from collections.abc import Iterator

_MAX_SHOWN_LENGTH: Final = 20_000  # characters
_directories: Final[list[str]] = []  # one for each open block, the innermost last


class InternalErrors(Exception):
    """p2pmods had internal errors. This is not a BenchFailed, which scenarios catch where they expect a failure."""


@contextmanager
def fail_on_internal_errors() -> Iterator[None]:
    """Raise InternalErrors after a block in which a node had one, in this process or under `watched_python_path`.

    Blocks may be nested, but must not run concurrently.
    """
    with tempfile.TemporaryDirectory(prefix="p2pmods-errors-") as directory:
        report = _install_recorder(Path(directory))
        with report.open("ab") as file:
            log = supervision.log
            supervision.log = error_recorder.RecordingLogger(log, file.fileno())
            _directories.append(directory)
            try:
                yield
            finally:
                _directories.remove(directory)
                supervision.log = log
                _require_empty(report)


def watched_python_path(*entries: Path) -> str:
    """Return a PYTHONPATH with these entries, under which a process and its descendants report their errors."""
    assert _directories, "run p2pmods inside `fail_on_internal_errors`"
    return os.pathsep.join([_directories[-1], *map(str, entries)])


def _install_recorder(directory: Path) -> Path:
    """Return the empty report. Some simulations run their nodes as other users, who need access too."""
    recorder, report = directory / "sitecustomize.py", directory / error_recorder.REPORT_NAME
    shutil.copyfile(error_recorder.__file__, recorder)
    report.touch()
    for path, mode in (directory, 0o755), (recorder, 0o644), (report, 0o622):
        path.chmod(mode)
    py_compile.compile(str(recorder))
    return report


def _require_empty(report: Path) -> None:
    try:
        errors = report.read_text("utf-8", "replace")
    except OSError as error:
        raise InternalErrors(f"cannot read the report of internal errors: {error}") from error
    if errors:
        raise InternalErrors(f"p2pmods had internal errors:\n{errors[:_MAX_SHOWN_LENGTH]}")

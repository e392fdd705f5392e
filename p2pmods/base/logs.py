"""Configure logging to stderr: readable lines on a terminal and JSON otherwise, with all values sanitized."""

from __future__ import annotations

import logging
import os
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, TextIO, cast

import structlog

from p2pmods.base.errors import printable
from p2pmods.base.problems import Problem

if TYPE_CHECKING:
    from collections.abc import MutableMapping

CLEAR_LINE: Final = "\r\x1b[2K"
MAX_VALUE_LENGTH: Final = 1000  # characters per value, so that a hostile response cannot fill the disk


class BestEffortStream:
    """A stream wrapper that ignores write errors, so that a full disk or a closed pipe does not stop the node."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> None:
        with suppress(OSError, ValueError):
            self._stream.write(text)

    def flush(self) -> None:
        with suppress(OSError, ValueError):  # A closed stream raises ValueError.
            self._stream.flush()


def may_rewrite_lines() -> bool:
    """Return whether stderr is a terminal that supports escape sequences."""
    return sys.stderr.isatty() and os.environ.get("TERM") != "dumb"


def configure_logs(*, verbose: bool = False) -> None:
    """Send this process's log events to stderr."""
    human = sys.stderr.isatty()
    renderers: list[Any] = [structlog.processors.JSONRenderer()]
    if human:
        colors = may_rewrite_lines() and not os.environ.get("NO_COLOR")
        renderers = [structlog.dev.ConsoleRenderer(colors=colors)]
    if may_rewrite_lines():
        renderers.append(_clear_status_line)
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="%H:%M:%S" if human else "iso", utc=not human),
            *([_drop_traceback] if human and not verbose else []),
            structlog.processors.format_exc_info,
            escape_values,
            *renderers,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.DEBUG if verbose else logging.INFO),
        logger_factory=structlog.PrintLoggerFactory(cast("TextIO", BestEffortStream(sys.stderr))),
        cache_logger_on_first_use=True,
    )


def discard_logs() -> None:
    """Keep log events out of a command's output, unless this process has already set up its log."""
    if not structlog.is_configured():
        structlog.configure(logger_factory=structlog.ReturnLoggerFactory())


def _drop_traceback(_logger: object, _name: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Drop the traceback. On a terminal, the reason and location of an internal error are enough."""
    event.pop("exc_info", None)
    return event


def _clear_status_line(_logger: object, _name: str, line: str) -> str:
    """Clear the status line of `p2pmods up` before writing a log line in its place."""
    return f"{CLEAR_LINE}{line}"


def escape_values(_logger: object, _name: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Escape and truncate every value, so that external text cannot corrupt the log. A structlog processor."""
    for key, value in event.items():
        if isinstance(value, bool | int | float | None):
            continue
        if key == "exception" and isinstance(value, str):
            event[key] = "\n".join(printable(line, MAX_VALUE_LENGTH) for line in value.splitlines()[:100])
        else:
            text = value if isinstance(value, str) else str(value)
            # Keep each log entry on one line.
            event[key] = printable("; ".join(Problem.parse(text).lines), MAX_VALUE_LENGTH)
    return event

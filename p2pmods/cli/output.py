"""Print lines, numbers and tables for a person, or JSON; never the password or signature in a URL."""

from __future__ import annotations

import datetime
import json
import os
import re
import shutil
import sys
import time
from typing import TYPE_CHECKING, Any, Final, TextIO

from p2pmods.url_secrets import without_secrets

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

_RED: Final = "\x1b[31m"
_PLAIN: Final = "\x1b[0m"
_GAP: Final = re.compile(r"(?<=\S)  +(?=\S)")  # between two columns


class FailureLine(str):
    """A line about a failure. `say` and `note` print it in red on a terminal with colours."""

    __slots__ = ()


def say(text: str = "") -> None:
    """Print a line on stdout."""
    print(shown(text, sys.stdout))


def note(text: str) -> None:
    """Print a line on stderr, after flushing stdout."""
    sys.stdout.flush()
    print(shown(text, sys.stderr), file=sys.stderr, flush=True)


def say_json(data: Any) -> None:
    """Print an indented JSON document on stdout."""
    print(json.dumps(_without_secrets(data), indent=2, ensure_ascii=True))


def _without_secrets(data: Any) -> Any:
    match data:
        case str():
            return without_secrets(data)
        case dict():
            return {key: _without_secrets(value) for key, value in data.items()}
        case list() | tuple():
            return [_without_secrets(one) for one in data]
        case _:
            return data


def shown(text: str, stream: TextIO) -> str:
    """`text` for `stream`, without the secrets of URLs: on a terminal wrapped between words, with failures in red."""
    width, told = columns(stream), without_secrets(text)
    if width is None:
        return told
    lines = [part for line in told.split("\n") for part in wrapped(line, width)]
    has_colours = os.environ.get("TERM") != "dumb" and not os.environ.get("NO_COLOR")
    if isinstance(text, FailureLine) and has_colours:
        lines = [f"{_RED}{line}{_PLAIN}" for line in lines]
    return "\n".join(lines)


def confirmed(question: str) -> bool:
    """Ask on the terminal."""
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def columns(stream: TextIO) -> int | None:
    """The width of the terminal in characters; None if `stream` is not a terminal."""
    return shutil.get_terminal_size().columns if stream.isatty() else None


def wrapped(line: str, width: int) -> list[str]:
    """Wrap `line` to `width` characters. Longer words stay whole, so that they can be copied.

    Continuation lines are indented to the last column of the table that leaves a third of the width.
    """
    starts = [gap.end() for gap in _GAP.finditer(line) if gap.end() <= width * 2 // 3]
    margin = starts[-1] if starts else len(line) - len(line.lstrip()) + 2
    pieces = []
    while len(line) > width:
        end = line.rfind(" ", margin + 1, width + 1)
        if end < 0:
            end = line.find(" ", max(width, margin + 1))
        if end < 0:
            break
        pieces.append(line[:end].rstrip())
        line = " " * margin + line[end:].lstrip()
    return [*pieces, line]


def reached(upstream: dict[str, Any]) -> str:
    """Whether the `upstream` of a status is reached, as far as anybody knows. An earlier node does not tell that."""
    is_untried = upstream["state"] == "online" and not upstream.get("asked", True)
    return "not asked yet" if is_untried else str(upstream["state"])


def size(count: float) -> str:
    """Bytes in decimal units: `0 B`, `812 B`, `3.4 kB`, `181 MB`."""
    if count < 1000:
        return f"{count:.0f} B"
    for unit in ("kB", "MB", "GB", "TB"):
        count /= 1000
        if count < 9.95:
            return f"{count:.1f} {unit}"
        if count < 999.5:
            return f"{count:.0f} {unit}"
    return f"{count:.0f} TB"


def duration(seconds: float) -> str:
    """`0.4 s`, `9 s`, `2 min 5 s`, `3 h 10 min`, `4 d 2 h`."""
    if seconds < 1:
        return f"{seconds:.1f} s"
    whole = round(seconds)
    if whole < 120:
        return f"{whole} s"
    for small, unit, large, name in ((1, "s", 60, "min"), (60, "min", 3600, "h"), (3600, "h", 86400, "d")):
        if whole < large * 60 or name == "d":
            return f"{whole // large} {name} {whole % large // small} {unit}"
    raise AssertionError("unreachable")


def ago(at: float) -> str:
    """`5 s ago` for a Unix time."""
    return f"{duration(max(0.0, time.time() - at))} ago"


def date(at: float) -> str:
    """`2026-11-25 16:02:07` in local time for a Unix time, which may be any number."""
    try:
        return datetime.datetime.fromtimestamp(at).astimezone().strftime("%Y-%m-%d %H:%M:%S")
    except (ValueError, OverflowError, OSError):
        return "at an unknown time"


def plural(count: int, noun: str, plural_form: str = "") -> str:
    """`1 module`, `2 modules`, `1,234 modules`."""
    return f"{count:,} {noun if count == 1 else plural_form or noun + 's'}"


def held_text(held: dict[str, Any], *, files: bool = False) -> str:
    """`81 modules, 300 MB` for the `held` part of a status, module cache included; `files` adds their number."""
    cached = held.get("module_cache") or {"modules": 0, "files": 0, "bytes": 0}
    parts = [plural(held["modules"] + cached["modules"], "module")]
    if files:
        parts.append(plural(held["files"] + cached["files"], "file"))
    return ", ".join([*parts, size(held["bytes"] + cached["bytes"])])


def table(rows: Iterable[Sequence[str]], *, indent: str = "") -> list[str]:
    """Rows as lines with aligned columns; the last column is not padded."""
    rows = [tuple(row) for row in rows]
    if not rows:
        return []
    widths = [max(len(row[i]) for row in rows if i < len(row)) for i in range(max(map(len, rows)))]
    return [
        indent + "  ".join(cell.ljust(widths[i]) if i < len(row) - 1 else cell for i, cell in enumerate(row)).rstrip()
        for row in rows
    ]

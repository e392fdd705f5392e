"""What a user who has forgotten p2pmods does after a failure: only what the output says, and each thing once.

| A `hint:` line has                           | The user                                   |
| a `p2pmods publish` or `get` command         | runs it, and then repeats the command      |
| a `go` command, with or without the prefix   | runs that one instead                      |
| a version or a commit in backticks           | requests that instead                      |
| "try again"                                  | repeats the command                        |
| `p2pmods run --`                             | puts it before the command                 |

The first row that the user has not tried yet wins.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

PREFIX: Final = "p2pmods run --"
_HINT: Final = re.compile(r"hint:(.*)")
_QUOTED: Final = re.compile(r"`([^`]+)`")
_VERSION: Final = re.compile(r"(?:\S*@)?(v[0-9]\S+|[0-9a-f]{7,40})")
_QUERY: Final = re.compile(r"@\S+")
_AFTER_JOINING: Final = "p2pmods get ."


@dataclass(frozen=True, slots=True)
class Step:
    """A command to try, after the command `preparation` if there is one."""

    line: str
    preparation: str = ""


def has_advice(output: str) -> bool:
    return bool(_HINT.search(output)) or PREFIX in output


def next_step(line: str, output: str, taken: Collection[Step], welcome: str = "") -> Step | None:
    """Return the step after `line` has failed with `output`. `welcome` is what `join` has told a newcomer."""
    return next((step for step in _suggested_steps(line, output, welcome) if step not in taken), None)


def _suggested_steps(line: str, output: str, welcome: str) -> Iterator[Step]:
    hints = "\n".join(_HINT.findall(output))
    quoted = _QUOTED.findall(hints)
    if _AFTER_JOINING in _QUOTED.findall(welcome):
        yield Step(line, _AFTER_JOINING)
    for text in quoted:
        if text.startswith(("p2pmods publish ", "p2pmods get ")):
            yield Step(line, text)
    for text in quoted:
        if text.startswith(("go ", f"{PREFIX} ")):
            yield Step(text)
    for text in quoted:
        version = _VERSION.fullmatch(text)
        if version and _QUERY.search(line):
            yield Step(_QUERY.sub(f"@{version[1]}", line))
    if "try again" in hints:
        yield Step(line)
    if PREFIX in quoted and not line.startswith(PREFIX):
        yield Step(f"{PREFIX} {line}")

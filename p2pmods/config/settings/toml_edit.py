"""Change one top-level key in valid TOML text, and keep every other line as it is.

This edits the text itself. A library that rebuilds it groups the tables by name, away from their comments.
"""

from __future__ import annotations

import json
import re
import tomllib
from dataclasses import dataclass
from itertools import dropwhile
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

_BASIC_STRING: Final = r'"""(?:\\.|[^\\])*?"{3,5}|"(?:\\.|[^"\\])*"'
_LITERAL_STRING: Final = r"'''.*?'{3,5}|'[^']*'"
# A string, a comment, or another character that is not white space within a line.
_TOKEN: Final = re.compile(rf"{_BASIC_STRING}|{_LITERAL_STRING}|#[^\n]*|[^ \t\r\ufeff]", re.DOTALL)


@dataclass(frozen=True, slots=True)
class _Statement:
    """The whole lines of a table's header or a key-value pair, which define a part of the top-level `key`."""

    key: str
    start: int
    end: int
    value: tuple[int, int] | None  # The start and end of the value, except for a header or a dotted key.
    is_in_table: bool


def _statements(text: str) -> Iterator[_Statement]:
    start, depth = len(text) - len(text.removeprefix("\ufeff")), 0
    table: str | None = None
    tokens: list[re.Match[str]] = []
    for token in _TOKEN.finditer(f"{text}\n"):
        depth += (token[0] in ("[", "{")) - (token[0] in ("]", "}"))
        if token[0] == "\n" and depth == 0:
            if tokens:
                (key,) = tomllib.loads(text[start : token.end()])
                table = key if tokens[0][0] == "[" else table
                after_key = dropwhile(lambda each: each[0] not in ("=", ".", "["), tokens)
                value = (next(after_key).start(), tokens[-1].end()) if next(after_key)[0] == "=" else None
                yield _Statement(key if table is None else table, start, token.end(), value, table is not None)
            start, tokens = token.end(), []
        elif not token[0].startswith("#"):
            tokens.append(token)


def edited(text: str, key: str, value: object) -> str:
    """Return `text` with `key` set to a string, an integer or a Boolean, or without it if `value` is None."""
    if value is None:
        return with_lines(text, key, "")
    literal = json.dumps(value, ensure_ascii=False).replace("\x7f", r"\u007f")  # TOML has the escapes of JSON.
    old = next((each for each in _statements(text) if each.key == key and not each.is_in_table), None)
    if old is None or old.value is None:
        return with_lines(text, key, f"{key} = {literal}{_newline(text)}")
    return text[: old.value[0]] + literal + text[old.value[1] :]


def lines_of(text: str, key: str) -> str:
    """Return the lines that define `key`."""
    lines = "".join(text[each.start : each.end] for each in _statements(text) if each.key == key)
    return _terminated(lines, _newline(text))


def with_lines(text: str, key: str, lines: str) -> str:
    """Return `text` with `lines` in place of those that define `key`, or else after the last top-level setting."""
    old = [each for each in _statements(text) if each.key == key]
    newline = _newline(text)
    for each in reversed(old):
        text = text[: each.start] + text[each.end :]
    if not lines:
        return text
    statements = list(_statements(text))
    settings = [each for each in statements if not each.is_in_table]
    if old and not old[0].is_in_table and not lines.lstrip().startswith("["):
        position = old[0].start
    elif len(settings) == len(statements):
        position = len(text)
    elif settings:
        position = settings[-1].end
    else:  # Any comment above the first table may describe it.
        position = int(text.startswith("\ufeff"))
        lines += newline
    return _terminated(text[:position], newline) + lines + text[position:]


def _newline(text: str) -> str:
    return "\r\n" if text.partition("\n")[0].endswith("\r") else "\n"


def _terminated(lines: str, newline: str) -> str:
    return lines if lines in ("", "\ufeff") or lines.endswith("\n") else lines + newline

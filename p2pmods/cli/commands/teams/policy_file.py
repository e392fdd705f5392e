"""A team's policy as a file that an administrator saves, edits and sets again.

The printed policy must be harmless on a terminal and survive any shell, so a line may come back in another spelling.
`restore_lines` recognizes those spellings, so that only the administrator's edits change the policy.
"""

from __future__ import annotations

import codecs
import difflib
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UsageError, UserError, describe_error, printable
from p2pmods.config.settings.sources import MAX_CONFIG_FILE_SIZE, parse_toml

if TYPE_CHECKING:
    from pathlib import Path

# Windows PowerShell decodes the UTF-8 output of a program, such as `ssh` or `wsl`, with the console's code page.
_CONSOLE_ENCODINGS: Final = ("utf-8", "cp437", "cp850", "cp852", "cp857", "cp866", "cp1252")


def print_policy(text: str) -> None:
    """Print a policy on stdout, in ASCII unless it is likely to be read as UTF-8."""
    is_utf8 = codecs.lookup(sys.stdout.encoding or "utf-8").name == "utf-8"
    ascii_only = not is_utf8 or (sys.platform == "win32" and not sys.stdout.isatty())
    for line in _lines(text):
        print(_escaped(line, ascii_only=ascii_only))


def read_policy_file(file: Path) -> str:
    """Return the text of a TOML file in UTF-8 or UTF-16, or of stdin if `file` is "-". Raises UserError."""
    try:
        with sys.stdin.buffer if str(file) == "-" else file.open("rb") as stream:
            data = stream.read(4 * MAX_CONFIG_FILE_SIZE)
    except OSError as error:
        raise UserError(f"cannot read {printable(str(file))}: {describe_error(error)}") from error
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        with suppress(UnicodeDecodeError):  # `parse_toml` reports it.
            data = data.decode("utf-16").encode()
    try:
        parse_toml(file, data)
    except UsageError as error:  # An invalid policy has exit status 1.
        raise UserError(str(error)) from error
    return data.decode("utf-8-sig")


def restore_lines(text: str, current: str) -> str:
    """Return `text` with the unedited lines as they are in the `current` policy, or `current` if it has no edits."""
    originals: dict[str, str] = {}
    for line in _lines(current):
        printed = _escaped(line, ascii_only=False).encode()
        originals |= {printed.decode(encoding, "replace"): line for encoding in _CONSOLE_ENCODINGS}
        originals[_escaped(line, ascii_only=True)] = line
    originals |= {line: line for line in _lines(current)}
    lines = [originals.get(line, line) for line in _lines(text)]
    new, old = ([_escaped(line, ascii_only=True) for line in each] for each in (lines, _lines(current)))
    return current if new == old else "".join(f"{line}\n" for line in lines)


def print_difference(current: str, text: str, file: Path) -> None:
    """Print a unified diff, in which invisible characters are spelled out."""
    for line in difflib.unified_diff(
        _lines(current), _lines(text), "current policy", printable(str(file)), lineterm=""
    ):
        print("".join(c if c.isprintable() or c == "\t" else f"<U+{ord(c):04X}>" for c in line))


def _lines(text: str) -> list[str]:
    text = text.replace("\r\n", "\n").rstrip("\n")
    return text.split("\n") if text else []


def _escaped(line: str, *, ascii_only: bool) -> str:
    """Return a line with TOML's escapes for invisible characters. TOML itself forbids ASCII control characters.

    Any kind of space separates patterns, and an escape would not do so in single quotes, so it becomes a plain space.
    """

    def escape(character: str) -> str:
        if character.isascii() or (character.isprintable() and not ascii_only):
            return character
        if character.isspace():
            return " "
        return f"\\u{ord(character):04x}" if character <= "\uffff" else f"\\U{ord(character):08x}"

    return "".join(map(escape, line))

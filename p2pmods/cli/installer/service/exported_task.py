"""Read what `schtasks /Query /XML` prints, to learn whose task it is and what it runs."""

from __future__ import annotations

import codecs
import os
import subprocess
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final
from xml.etree import ElementTree

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

MAX_EXPORT_SIZE: Final = 64 << 10  # bytes


@dataclass(frozen=True, slots=True)
class ExportedTask:
    """A task of Task Scheduler. `user` is usually a SID, but may be the account name that it was created with."""

    user: str
    program: str
    arguments: str

    def runs_as(self, sid: str, account_name: str) -> bool:
        return self.user.lower() in (sid.lower(), account_name.lower())

    def runs(self, program: Path, arguments: Sequence[str]) -> bool:
        return (self.program, self.arguments) == (str(program), subprocess.list2cmdline(arguments))


def parse_exported_task(output: bytes) -> ExportedTask | None:
    """Return the task, or None if `output` is not one. Any user of the machine may have written it."""
    if len(output) > MAX_EXPORT_SIZE:
        return None
    text = _decode(output)
    if "<!DOCTYPE" in text:
        return None
    try:
        task = ElementTree.fromstring(text.strip())  # noqa: S314 - without a DOCTYPE, there are no entities
    except (ElementTree.ParseError, ValueError):
        return None
    paths = ("{*}Principals/{*}Principal/{*}UserId", ".//{*}Exec/{*}Command", ".//{*}Exec/{*}Arguments")
    return ExportedTask(*(task.findtext(path, "").strip() for path in paths))


def _decode(output: bytes) -> str:
    """The XML always declares UTF-16, but a pipe may get it in the console's code page."""
    is_utf16 = output.startswith((codecs.BOM_UTF16_LE, b"<\0"))
    code_page = "oem" if os.name == "nt" else "utf-8"
    return output.decode("utf-16" if is_utf16 else code_page, "replace")

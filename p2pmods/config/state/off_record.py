"""Read and write DATA/off.json, which exists while p2pmods is off and records what `p2pmods on` must restore."""

from __future__ import annotations

import os
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.state_files import read_json
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.secret_files import write_private_json
from p2pmods.config.state.setup_record import parse_setup_record

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.config.state.setup_record import SetupRecord

FILE_NAME: Final = DeclaredFile.OFF.file_name


@dataclass(frozen=True, slots=True)
class OffRecord:
    """Go's settings when p2pmods was turned off. The field names are JSON keys.

    `found` and `left` are GOPROXY in Go's env file before and afterward, or None if it had no such line.
    """

    setup: SetupRecord | None = None
    found: str | None = None
    left: str | None = None


def is_off(data: Path) -> bool:
    return os.path.lexists(data / FILE_NAME)


def read_off_record(data: Path) -> OffRecord | None:
    """Return the record, or None if p2pmods is not off. Raises BrokenFile."""
    hint = f"set up again with `{suggest('team setup')}`"
    return read_json(data / FILE_NAME, DeclaredFile.OFF.limit, _from_json, hint=hint)


def _from_json(table: dict[str, Any]) -> OffRecord:
    found, left = (None if table[name] is None else str(table[name]) for name in ("found", "left"))
    return OffRecord(None if table["setup"] is None else parse_setup_record(table["setup"]), found, left)


def write_off_record(data: Path, record: OffRecord) -> None:
    """Write the record with mode 0600, because it may contain a token. Raises OSError."""
    write_private_json(data / FILE_NAME, asdict(record))


def delete_off_record(data: Path) -> None:
    """Delete the record, if there is one. Raises OSError."""
    if is_off(data):
        (data / FILE_NAME).unlink()

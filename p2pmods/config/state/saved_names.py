"""Read DATA/names.json, which saves the names that peers announced."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.base.system.state_files import BrokenFile, read_json
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.values.machine_labels import is_machine_name

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path


def read_names(data: Path) -> dict[str, str]:
    """Return the saved names by node ID, or an empty dict if the file is missing or corrupt."""
    try:
        return read_json(data / DeclaredFile.NAMES.file_name, DeclaredFile.NAMES.limit, parse_names) or {}
    except BrokenFile:
        return {}


def parse_names(saved: Mapping[str, str]) -> dict[str, str]:
    return {node: name for node, name in saved.items() if is_machine_name(name)}

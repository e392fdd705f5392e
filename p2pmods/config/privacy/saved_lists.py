"""Reads the private lists of earlier commands, which `Privacy` saves in DATA/private.json."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.state_file import StateFile
from p2pmods.config.values.private_lists import PrivateLists

if TYPE_CHECKING:
    from pathlib import Path


def read_saved_lists(data: Path) -> tuple[PrivateLists, ...]:
    """Return the client lists that earlier runs have saved. Raises BrokenFile."""
    file = StateFile(data, DeclaredFile.PRIVATE)
    saved = file.load(parse_lists)
    if file.damage is not None:
        raise file.damage
    return saved or ()


def parse_lists(saved: Any) -> tuple[PrivateLists, ...]:
    return tuple(map(PrivateLists.from_json, saved))

"""Read the ports that a node saves in its data directory in order to reuse them after a restart."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.system.files import read_regular
from p2pmods.config.state.declared_files import DeclaredFile

if TYPE_CHECKING:
    from pathlib import Path

LISTEN_PORT_FILE: Final = DeclaredFile.LISTEN_PORT.file_name  # It exists only if the node has left the default port.


def read_port(file: Path) -> int | None:
    """Return the port in `file`, or None if the file is missing or damaged."""
    try:
        port = int(read_regular(file, 6))
    except (OSError, ValueError):
        return None
    return port if 0 < port < 65536 else None

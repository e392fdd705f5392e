"""Read and write DATA/publish.json, the token that lets a program publish modules on this node and nothing else."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Final

from p2pmods.base.system.state_files import BrokenFile, read_json
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.secret_files import write_data_file

if TYPE_CHECKING:
    from pathlib import Path

FILE_NAME: Final = DeclaredFile.PUBLISH.file_name
MAX_FILE_SIZE: Final = DeclaredFile.PUBLISH.limit


def read_publish_token(data: Path) -> str | None:
    """Return the token, or None if there is none or the file is corrupt."""
    try:
        token = read_json(data / FILE_NAME, MAX_FILE_SIZE, lambda table: table["token"])
    except BrokenFile:
        return None
    return token.strip() or None if isinstance(token, str) else None


def ensure_publish_token(data: Path) -> str:
    """Return the token, creating it if needed. It stays valid until the file is deleted.

    Raises UserError if the file cannot be written.
    """
    token = read_publish_token(data)
    if token is None:
        token = secrets.token_urlsafe(32)
        write_data_file(data, FILE_NAME, {"token": token})
    return token

"""Read and write DATA/identity.key, the node's private key, which only its owner may read.

The key is created once, and replaced only if another node turns out to use the same key.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData, StoreError
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.protocol.identity.key import format_key, node_id, parse_key
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from pathlib import Path

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

FILE_NAME: Final = DeclaredFile.IDENTITY.file_name
_MAX_SIZE: Final = DeclaredFile.IDENTITY.limit


def load_or_create(data: Path, seed: bytes) -> Ed25519PrivateKey:
    """Read the node's key, or create it from `seed` (32 random bytes). Raises StoreError.

    If the disk is not writable, the new key is returned without being saved.
    """
    path = data / FILE_NAME
    try:
        return _read(path)
    except FileNotFoundError:
        pass
    except OSError as error:
        raise fs.store_error("read", path, error) from error
    try:
        return replace(data, seed)
    except StoreError as error:
        if isinstance(error.__cause__, OSError) and fs.is_unwritable_error(error.__cause__):
            return parse_key(format_key(seed))
        raise


def saved_node_id(data: Path) -> str | None:
    """Return the ID of the node on `data`, or None if it has no readable key."""
    try:
        return node_id(_read(data / FILE_NAME))
    except (OSError, StoreError):
        return None


def replace(data: Path, seed: bytes) -> Ed25519PrivateKey:
    """Replace the key file with a new key made from `seed` (32 random bytes). Raises StoreError."""
    path = data / FILE_NAME
    with fs.as_store_error("write", path):
        fs.write_atomic(path, format_key(seed))
        return _read(path)


def _read(path: Path) -> Ed25519PrivateKey:
    with fs.stream_regular(path) as file:
        data = file.read(_MAX_SIZE)
    if os.name != "nt" and path.stat().st_mode & 0o077:
        path.chmod(0o600)
    try:
        return parse_key(data)
    except MalformedData as error:
        raise StoreError(
            f"{path} is corrupt\nhint: restore it from a backup, or delete it to get a new node ID"
        ) from error

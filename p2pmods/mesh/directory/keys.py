"""Converts between files, their names in the directory, and the keys that those names hash to."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import InvalidVersion
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion

if TYPE_CHECKING:
    from p2pmods.protocol.identity.swarm import Swarm

_MOD_SUFFIX: Final = "/go.mod"  # the same suffix as in the checksum database


def directory_name(key: FileKey) -> str:
    """Return `path@version` for a zip, or `path@version/go.mod` for metadata."""
    return f"{key.module}" if key.kind is FileKind.ZIP else f"{key.module}{_MOD_SUFFIX}"


def key_of_file(swarm: Swarm, key: FileKey) -> bytes:
    """Return the key under which `swarm`'s directory indexes a file."""
    return swarm.directory_key(directory_name(key))


def parse_directory_name(name: str) -> FileKey:
    """Return the zip or `.mod` file with this name. Raise InvalidPath or InvalidVersion."""
    stem = name.removesuffix(_MOD_SUFFIX)
    path, at, version = stem.rpartition("@")
    if not at:
        raise InvalidVersion("", name, "expected path@version")
    return FileKey(ModuleVersion(path, version), FileKind.ZIP if stem == name else FileKind.MOD)


def key_of_name(swarm: Swarm, name: str) -> bytes:
    """Validate a name that a peer sent, and return its key. Raise InvalidPath or InvalidVersion."""
    parse_directory_name(name)
    return swarm.directory_key(name)

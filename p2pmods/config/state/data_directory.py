"""Create the data directory safely, and read the file in it through which commands find the running node.

Commands use this without opening the store. `store/datadir/lifecycle.py` adds the subdirectories and the lock.
"""

from __future__ import annotations

import contextlib
import errno
import os
from typing import TYPE_CHECKING, Any, Final, TypeVar

from p2pmods.base.errors import StoreError, UserError
from p2pmods.base.system.files import fallback_directory, is_private_directory
from p2pmods.base.system.state_files import BrokenFile, DamagedFile, read_json
from p2pmods.config.state.declared_files import DeclaredFile

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

NODE_FILE: Final = DeclaredFile.NODE.file_name  # A running node writes it, so that commands can find the node.
# Only that file has the token with which a command can stop the node, so the node writes it twice.
NODE_COPY: Final = DeclaredFile.NODE_COPY.file_name
MAX_NODE_FILE_SIZE: Final = DeclaredFile.NODE.limit

T = TypeVar("T")


def read_node_json(data: Path, parse: Callable[[Any], T]) -> T | None:
    """Return what `parse` makes of node.json, or None if no copy is valid. Its node may have exited.

    Raises UserError if it belongs to another user.
    """
    fallback = fallback_directory(data)  # A node writes the file there when its disk is full.
    directory = fallback if is_private_directory(fallback) and (fallback / NODE_FILE).is_file() else data
    for name in (NODE_FILE, NODE_COPY):
        try:
            if (found := read_json(directory / name, MAX_NODE_FILE_SIZE, parse)) is not None:
                return found
        except BrokenFile as error:
            if isinstance(error.__cause__, PermissionError) and not isinstance(error, DamagedFile):
                problem = f"cannot read {data / NODE_FILE}: the node belongs to another user"
                raise UserError(problem, hint="use your own data directory with `--data DIR`") from error
    return None


def make_data_directory(data: Path) -> None:
    """Like `ensure_directory`, but also hide the directory from Git if it is empty."""
    ensure_directory(data)
    with contextlib.suppress(OSError):
        if next(data.iterdir(), None) is None:
            hide_from_git(data)


def ensure_directory(data: Path) -> None:
    """Create the data directory if it is missing, accessible only to its owner.

    Raises StoreError if `data` is an unsafe symbolic link, or OSError.
    """
    _check_symlink(data)
    try:
        data.mkdir(mode=0o700, parents=True, exist_ok=True)
    except FileExistsError as error:  # With `exist_ok`, this means that something else has the name.
        raise NotADirectoryError(errno.ENOTDIR, "not a directory", error.filename) from error


def _check_symlink(data: Path) -> None:
    """Raise StoreError if `data` is a dangling link, or a link that another user could redirect."""
    if not data.is_symlink():
        return
    if hasattr(os, "geteuid") and (owner := data.lstat().st_uid) not in (os.geteuid(), 0):
        raise StoreError(
            f"{data} is a symbolic link that belongs to user {owner}"
            "\nhint: create the link yourself, or choose another directory with --data"
        )
    if not data.exists():
        raise StoreError(
            f"{data} is a symbolic link to {data.readlink()}, which does not exist"
            "\nhint: mount the disk or create that directory"
        )


def hide_from_git(data: Path) -> None:
    """Keep Git from committing a data directory inside a repository, since it has secrets and private modules."""
    # Ignore errors: the file may already exist, or the disk may be full.
    with contextlib.suppress(OSError), (data / DeclaredFile.GITIGNORE.file_name).open("x") as file:
        file.write("*\n")

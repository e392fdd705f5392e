"""Write files that only their owner can read, and warn about secrets in files that other users can read."""

from __future__ import annotations

import contextlib
import errno
import json
import os
import shlex
import stat
from typing import TYPE_CHECKING, Final

from p2pmods.errors import StoreError
from p2pmods.system.files import write_atomic

if TYPE_CHECKING:
    from pathlib import Path

NODE_FILE: Final = "node.json"
MAX_NODE_FILE_SIZE: Final = 64 << 10  # bytes


def make_data_directory(data: Path) -> None:
    """Create the data directory if needed, accessible only to its owner. Raises OSError or StoreError."""
    ensure_directory(data)
    with contextlib.suppress(OSError):
        if next(data.iterdir(), None) is None:
            hide_from_git(data)


def ensure_directory(data: Path) -> None:
    """Check the path of the data directory and create it if it is missing. Raises OSError and StoreError."""
    check_link(data)
    try:
        data.mkdir(mode=0o700, parents=True, exist_ok=True)
    except FileExistsError as error:  # With `exist_ok`, this means that something else has the name.
        raise NotADirectoryError(errno.ENOTDIR, "not a directory", error.filename) from error


def check_link(data: Path) -> None:
    """Refuse a data directory that is a dangling link, or a link that another user could redirect."""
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
    # The file already exists, or the disk is full.
    with contextlib.suppress(OSError), (data / ".gitignore").open("x") as file:
        file.write("*\n")


def write_private_json(path: Path, value: object) -> None:
    """Write `value` to `path` as JSON, atomically, with mode 0600. Raises OSError."""
    write_atomic(path, json.dumps(value, indent=1).encode())


def permissions_warning(path: Path) -> str | None:
    """Return a warning, with the command that fixes it, if other users can read `path`. Otherwise return None.

    This checks the modes of the file and its directory, but not of the directories above, which may change at any
    time. Group access counts only for this user's own files, because services often read root's files through their
    group. Always returns None on Windows, which has no such modes.
    """
    if os.name == "nt":
        return None
    try:
        file, directory = path.stat(), path.parent.stat()
    except OSError:
        return None
    world_readable = file.st_mode & stat.S_IROTH and directory.st_mode & stat.S_IXOTH
    group_readable = file.st_mode & stat.S_IRGRP and directory.st_mode & stat.S_IXGRP and _is_shared_group(file)
    if not (world_readable or group_readable):
        return None
    return f"{path} contains a secret and is readable by other users\nhint: run `chmod 600 {shlex.quote(str(path))}`"


def _is_shared_group(file: os.stat_result) -> bool:
    """Return whether the file's group may include other users. A private group, named after the user, does not."""
    import grp
    import pwd

    if file.st_uid != os.getuid() or file.st_uid == 0:
        return False
    try:
        return grp.getgrgid(file.st_gid).gr_name != pwd.getpwuid(file.st_uid).pw_name
    except KeyError:
        return True

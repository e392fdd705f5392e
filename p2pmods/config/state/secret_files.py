"""Write files that only their owner can read, and warn about secrets in files that other users can read."""

from __future__ import annotations

import json
import os
import shlex
import stat
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError
from p2pmods.base.system.files import write_atomic
from p2pmods.config.state.data_directory import make_data_directory

if TYPE_CHECKING:
    from pathlib import Path


def write_private_json(path: Path, value: object) -> None:
    """Write `value` to `path` as JSON, atomically, with mode 0600. Raises OSError."""
    write_atomic(path, json.dumps(value, indent=1).encode())


def write_data_file(data: Path, name: str, value: object) -> None:
    """Like `write_private_json`, for a file in the data directory, which is created if needed. Raises UserError."""
    try:
        make_data_directory(data)
        write_private_json(data / name, value)
    except OSError as error:
        problem = f"cannot write {data / name}: {error.strerror or error}"
        raise UserError(problem, hint="choose another data directory with --data") from error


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

"""Edit one setting in config.toml, and keep its other lines, its owner and its mode.

Commands take turns through a lock. An editor takes no lock, so each write starts from the current content.
"""

from __future__ import annotations

import errno
import os
import stat
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError, describe_error
from p2pmods.base.suggested_commands import command_line
from p2pmods.base.system.files import copy_access, edit_lock, hand_over, other_owner, read_regular, write_atomic
from p2pmods.cli.installer.rollback import overwrite
from p2pmods.config.settings.sources import MAX_CONFIG_FILE_SIZE, find_data_directory, parse_toml, user_config_file
from p2pmods.config.settings.toml_edit import edited, lines_of, with_lines

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

LOCK_TIMEOUT: Final = 120.0  # Seconds to wait for other commands, each of which may restart the node.
MAX_ATTEMPTS: Final = 5  # To write a file that another program keeps changing.
_Edit = tuple[str | None, int | None]  # The new text, which is None for a missing file, and any new mode.


class _Changed(Exception):
    """Another program has changed the file since it was read."""


class ConfigFile:
    """The config.toml at `path`, which the node of `data` reads. The methods raise UserError."""

    def __init__(self, path: Path, data: Path) -> None:
        self.path = path
        self._data = data
        self._target = Path(os.path.realpath(path))  # A link into a repository of dotfiles stays a link.
        self._undo: Callable[[str | None], _Edit] | None = None

    @classmethod
    def of(cls, data: Path) -> ConfigFile:
        """Find the node's file. A new one goes into the user's config directory only for the user's usual node."""
        path = data / "config.toml"
        if path.exists():
            return cls(path, data)
        if (owner := other_owner(data)) and owner != other_owner(Path(os.environ.get("HOME", "/"))):
            _check_no_user_file(owner[0])
            return cls(path, data)
        with suppress(UserError):  # There is no home directory.
            if user_config_file().exists() or data == find_data_directory({}, {}):
                path = user_config_file()
        return cls(path, data)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Keep other commands from changing the file during the block."""
        with ExitStack() as stack:
            try:
                _make_directory(self._target.parent)
                stack.enter_context(edit_lock(self._target, LOCK_TIMEOUT))
            except TimeoutError:
                raise UserError(f"another command is changing {self.path}", hint="try again later") from None
            except OSError:
                pass  # The directory is not writable, which matters only if the file has to change.
            yield

    def values(self) -> dict[str, object]:
        """Return the raw settings that the file has now."""
        return parse_toml(self.path, self._read() or b"")

    def save(self, key: str, value: object, *, is_secret: bool) -> None:
        """Set `key`, or remove it if `value` is None."""

        def change(old: str | None) -> _Edit:
            new = edited(old or "", key, value)
            old_mode = None if old is None else stat.S_IMODE(self._target.stat().st_mode)
            new_mode = self._private_mode() if is_secret and old is not None else None

            def undo(current: str | None) -> _Edit:
                if current == new:
                    return old, old_mode if stat.S_IMODE(self._target.stat().st_mode) == new_mode else None
                if current is None or parse_toml(self.path, current.encode()).get(key) != value:
                    return current, None
                return with_lines(current, key, lines_of(old or "", key)), None

            self._undo = undo
            return new, new_mode

        self._update(change)

    def restore(self) -> None:
        """Undo `save`, but not what anyone else has changed since."""
        if self._undo is not None:
            self._update(self._undo)

    def _private_mode(self) -> int:
        """Return the file's mode without access for others. It keeps a group through which the node reads it."""
        file = self._target.stat()
        node = self._data.stat() if self._data.exists() else file
        if node.st_uid in (0, file.st_uid):
            return file.st_mode & 0o700
        if node.st_gid == file.st_gid and file.st_mode & stat.S_IRGRP:
            return file.st_mode & 0o770
        raise UserError(
            f"cannot save a secret in {self.path}: the node could not read the file if it were private",
            hint=f"run `{command_line('sudo', 'chown', str(node.st_uid), str(self._target))}` first",
        )

    def _read(self) -> bytes | None:
        try:
            return read_regular(self._target, MAX_CONFIG_FILE_SIZE + 1)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise UserError(f"cannot read {self.path}: {describe_error(error)}") from error

    def _update(self, change: Callable[[str | None], _Edit]) -> None:
        for _ in range(MAX_ATTEMPTS):
            old = self._read()
            parse_toml(self.path, old or b"")
            try:
                text, mode = change(None if old is None else old.decode())
                if text is None and old is not None:
                    self._target.unlink()
                elif text is not None and text.encode() != old:
                    parse_toml(self.path, text.encode())
                    self._write(old, text.encode(), mode)
            except _Changed:
                continue
            except OSError as error:
                raise UserError(f"cannot write {self.path}: {describe_error(error)}") from error
            return
        raise UserError(f"cannot write {self.path}: another program keeps changing it")

    def _write(self, old: bytes | None, new: bytes, mode: int | None) -> None:
        """Replace the content `old`, atomically if a new file can take the place of this one. Raises OSError."""
        before = None if old is None else self._target.stat()

        def finish(descriptor: int) -> None:
            if self._read() != old:
                raise _Changed
            if before is not None:
                copy_access(self._target, descriptor, stat.S_IMODE(before.st_mode) if mode is None else mode)
                after = os.fstat(descriptor)
                if (after.st_uid, after.st_gid, after.st_nlink) != (before.st_uid, before.st_gid, before.st_nlink):
                    raise PermissionError(errno.EPERM, "the owner or a hard link would be lost")

        if before is not None and not stat.S_ISREG(before.st_mode):  # It may be /dev/null.
            raise OSError(errno.EINVAL, "not a regular file")
        try:
            write_atomic(self._target, new, finish=finish)
        except OSError as error:
            if before is None or error.errno not in (errno.EPERM, errno.EACCES, errno.EBUSY, errno.EROFS):
                raise
            # The last two occur if the file alone is mounted into a container.
            if mode is not None:
                self._target.chmod(mode & before.st_mode)  # A secret is never in the file while others can read it.
            overwrite(self._target, new)
            if mode is not None:
                self._target.chmod(mode)


def _make_directory(directory: Path) -> None:
    if not directory.exists():
        _make_directory(directory.parent)
        directory.mkdir(mode=0o700, exist_ok=True)
        hand_over(directory, directory.parent)


def _check_no_user_file(user: int) -> None:
    """Raise UserError if another user has a config.toml, which a new one in the data directory would hide."""
    if sys.platform != "win32":
        import pwd

        with suppress(KeyError):
            account = pwd.getpwuid(user)
            if (file := Path(account.pw_dir, ".config", "p2pmods", "config.toml")).exists():
                raise UserError(
                    f"cannot change the settings in {file}: they belong to the user {account.pw_name}",
                    hint=f"run this command with `{command_line('sudo', '-u', account.pw_name)}`",
                )

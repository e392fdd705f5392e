"""Edit one setting in config.toml, and keep the rest of the file as it is."""

from __future__ import annotations

import stat
import tomllib
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

import tomlkit

from p2pmods.config.data_directory import ensure_directory
from p2pmods.config.sources import MAX_CONFIG_FILE_SIZE, find_data_directory, parse_toml, user_config_file
from p2pmods.errors import UserError, describe_error
from p2pmods.system.files import read_regular, write_atomic

if TYPE_CHECKING:
    from pathlib import Path


@dataclass(frozen=True, slots=True)
class ConfigFile:
    """A config.toml as it was read. `content` is None if it did not exist, and `values` are its raw settings."""

    path: Path
    content: bytes | None
    mode: int
    values: dict[str, object]

    @classmethod
    def of(cls, data: Path) -> ConfigFile:
        """Read the file that the node of `data` uses. Raises UserError if it is not valid TOML.

        If there is none, a new one goes into the user's config directory only for the user's usual node.
        """
        path = data / "config.toml"
        with suppress(UserError):  # There is no home directory.
            if not path.exists() and (user_config_file().exists() or data == find_data_directory({}, {})):
                path = user_config_file()
        try:
            content, mode = read_regular(path, MAX_CONFIG_FILE_SIZE + 1), stat.S_IMODE(path.stat().st_mode)
        except FileNotFoundError:
            return cls(path, None, 0o600, {})
        except OSError as error:
            raise UserError(f"cannot read {path}: {describe_error(error)}") from error
        return cls(path, content, mode, parse_toml(path, content))

    def save(self, key: str, value: object, *, is_secret: bool) -> None:
        """Set `key`, or remove it if `value` is None. Raises UserError."""
        text = edited((self.content or b"").decode("utf-8-sig"), key, value)
        self._write(text.encode(), self.mode & 0o700 if is_secret else self.mode)

    def restore(self) -> None:
        """Undo `save`. Raises UserError and OSError."""
        if self.content is None:
            self.path.resolve().unlink(missing_ok=True)
        else:
            self._write(self.content, self.mode)

    def _write(self, content: bytes, mode: int) -> None:
        target = self.path.resolve()  # A link into a repository of dotfiles stays a link.
        try:
            if not target.parent.exists():
                ensure_directory(target.parent)
            write_atomic(target, content)
            target.chmod(mode)
        except OSError as error:
            raise UserError(f"cannot write {self.path}: {describe_error(error)}") from error


def edited(text: str, key: str, value: object) -> str:
    """Return the valid TOML `text` with the top-level `key` set to `value`, or without it if `value` is None."""
    if key in tomllib.loads(text):
        document = tomlkit.parse(text)
        if value is None:
            del document[key]
        else:
            document[key] = value
        return tomlkit.dumps(document)
    if value is None:
        return text
    # tomlkit would put a new key between the first table and the comment that describes it.
    lines, newline = text.split("\n"), "\r" * ("\r\n" in text)
    end = next((index for index in range(len(lines)) if _starts_table(lines, index)), None)
    if end is None:
        lines += [""] * bool(lines[-1])
        end = len(lines) - 1
    else:
        while end and lines[end - 1].lstrip().startswith("#"):
            end -= 1
    while end and not lines[end - 1].strip():
        end -= 1
    added = [tomlkit.dumps({key: value}).rstrip("\n"), *[""] * bool(lines[end].strip())]
    return "\n".join([*lines[:end], *(line + newline for line in added), *lines[end:]])


def _starts_table(lines: list[str], index: int) -> bool:
    """Return whether a line is a table's header, and not a part of a value that has several lines."""
    with suppress(tomllib.TOMLDecodeError):
        return lines[index].lstrip().startswith("[") and tomllib.loads("\n".join([*lines[:index], ""])) is not None
    return False

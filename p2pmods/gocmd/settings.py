"""go's current settings, read without the go command: environment variables, then go's env file, then GOROOT/go.env.

This follows cmd/go/internal/cfg (Getenv, EnvFile, readEnvFile). But files in a form that go cannot read (UTF-16, a
byte-order mark, CRLF) are understood here, because the settings say which modules are private.
"""

from __future__ import annotations

import codecs
import contextlib
import os
import stat
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.gocmd.env import find_go
from p2pmods.system.files import reading

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

MAX_FILE: Final = 1 << 20  # bytes; go writes some hundred
SETTLING: Final = 2.0  # seconds after a change
FRESH: Final = 0.0005  # seconds for which files are not checked again; a command after `go env -w` takes longer
_INSTALLED: Final = ("/usr/local/go", "/usr/lib/go", "/opt/homebrew/opt/go/libexec", r"C:\Program Files\Go")


class GoSettings:
    """go's settings for programs with the environment `environ`. Each query checks the files' times.

    After a change the old values stay in force beside the new ones for SETTLING seconds: `go env -w` empties the file
    before it writes, and two changes may have the same time.
    """

    def __init__(self, environ: Mapping[str, str], *, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._environ = environ
        self._monotonic = monotonic
        self._user_file = env_file(environ)
        self._files = [file for file in (self._user_file, _file_of_go(environ, self._user_file)) if file is not None]
        self._read: dict[Path, dict[str, str]] = {}
        self._seen = self._look()
        self._looked = self._changed = monotonic()
        self._is_settled = False
        self._current: tuple[Mapping[str, str], ...] = (self._values(),)

    def current(self) -> tuple[Mapping[str, str], ...]:
        """The values in force, and for a while after a change also the old ones. The same object if unchanged."""
        now = self._monotonic()
        if now - self._looked < FRESH:
            return self._current
        seen = self._look()
        if seen != self._seen:
            self._seen, self._changed, self._is_settled = seen, now, False
        if self._is_settled:
            self._looked = now
            return self._current
        values = self._values()
        if now - self._changed > SETTLING and self._look() == seen:
            if self._current != (values,):
                self._current = (values,)
            self._is_settled = True
        elif values != self._current[0]:
            self._current = (values, *self._current)
        self._looked = now
        return self._current

    def get(self, name: str) -> str:
        """As cfg.Getenv: an empty value counts as unset."""
        return self.current()[0].get(name, "")

    def like_go_env(self) -> dict[str, str]:
        """The output of `go env` when it cannot be run: the settings, with go's defaults for its directories."""
        home = self._environ.get("HOME") or home_of_user() or self._environ.get("USERPROFILE", "")
        values = {"GOPATH": str(Path(home, "go")) if home else "", **self.current()[0]}
        first = values["GOPATH"].split(os.pathsep)[0]
        return {"GOMODCACHE": str(Path(first, "pkg", "mod")) if first else "", **values}

    def _look(self) -> list[tuple[int, ...] | None]:
        return [_fingerprint(file) for file in self._files]

    def _values(self) -> dict[str, str]:
        """The values of the environment, over the user's file, over GOROOT/go.env."""
        values: dict[str, str] = {}
        for file in reversed(self._files):
            values |= self._read_file(file)
        return values | {name: value for name, value in self._environ.items() if name.startswith("GO") and value}

    def _read_file(self, file: Path) -> dict[str, str]:
        """The file's values; its last known ones if it exists but cannot be read (too many open files, say)."""
        try:
            self._read[file] = _read(file)
        except (FileNotFoundError, NotADirectoryError):
            self._read.pop(file, None)
        except OSError:
            pass
        return self._read.get(file, {})


def _read(file: Path) -> dict[str, str]:
    """The values in a regular file; empty for anything else, as reading a FIFO would block. Raises OSError."""
    if not stat.S_ISREG(file.stat().st_mode):
        return {}
    with reading(file) as opened:
        return parse_env_file(opened.read(MAX_FILE))


def parse_env_file(data: bytes) -> dict[str, str]:
    """As cfg.readEnvFile: lines `NAME=value`, the last one of a name wins; all other lines are comments."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        text = data.decode("utf-16", "replace")
    else:
        text = data.removeprefix(codecs.BOM_UTF8).decode("utf-8", "replace")
    values = {}
    for line in text.split("\n"):
        name, equals, value = line.removesuffix("\r").partition("=")
        if equals and "A" <= name[:1] <= "Z":
            values[name] = value
    return values


def env_file(environ: Mapping[str, str], platform: str = sys.platform) -> Path | None:
    """As cfg.EnvFile: the file that `go env -w` writes to; None for GOENV=off, or if its place is unknown.

    Without HOME, as in some services, the user's home directory is looked up.
    """
    named = environ.get("GOENV", "")
    if named:
        return None if named == "off" else Path(named)
    directory = _config_directory(environ, platform)
    return None if directory is None else directory / "go" / "env"


def _config_directory(environ: Mapping[str, str], platform: str) -> Path | None:
    """os.UserConfigDir."""
    if platform == "win32":
        return Path(environ["APPDATA"]) if environ.get("APPDATA") else None
    home = environ.get("HOME") or home_of_user()
    if platform == "darwin":
        return Path(home, "Library", "Application Support") if home else None
    if configured := environ.get("XDG_CONFIG_HOME"):
        return Path(configured) if Path(configured).is_absolute() else None
    return Path(home, ".config") if home else None


def home_of_user() -> str | None:
    """The home directory in the user database, independent of the environment."""
    if sys.platform == "win32":
        return None
    import pwd

    try:
        return pwd.getpwuid(os.getuid()).pw_dir
    except KeyError:
        return None


def _file_of_go(environ: Mapping[str, str], user_file: Path | None) -> Path | None:
    """GOROOT/go.env of the go command on PATH; without one, of the first usual place where go is installed."""
    named = environ.get("GOROOT", "")
    if user_file is not None:
        with contextlib.suppress(OSError):
            named = _read(user_file).get("GOROOT") or named
    go = find_go(environ)
    places = [named] if named else [go.resolve().parents[1]] if go is not None else _INSTALLED
    return next((Path(place, "go.env") for place in places if Path(place, "go.env").is_file()), None)


def _fingerprint(file: Path) -> tuple[int, ...] | None:
    """Inode, size and times, which show without reading whether the file has changed."""
    try:
        status = os.stat(file)  # noqa: PTH116 - asked before every name that leaves this machine
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns

"""Read Go's current settings without running the `go` command.

Environment variables take precedence over Go's env file, which takes precedence over GOROOT/go.env. This follows
cmd/go/internal/cfg (Getenv, EnvFile, readEnvFile), except that it also understands files that `go` cannot read
(UTF-16, a byte order mark, CRLF), because these settings say which modules are private.
"""

from __future__ import annotations

import codecs
import contextlib
import os
import sys
import threading
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.system.accounts import own_account
from p2pmods.base.system.file_watch import Reloading, change_stamp
from p2pmods.base.system.files import NotRegularFile, read_regular
from p2pmods.go.gocmd.download_settings import DownloadSettings
from p2pmods.go.gocmd.run_go import find_go, guess_goroot

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

MAX_ENV_FILE_SIZE: Final = 1 << 20  # bytes; `go` typically writes a few hundred
CHANGE_GRACE_DURATION: Final = 2.0  # seconds after a change during which the old values also apply
# Seconds between checks of the files; a command that follows `go env -w` takes longer to start.
CHECK_INTERVAL: Final = 0.002
_STANDARD_GOROOTS: Final = ("/usr/local/go", "/usr/lib/go", "/opt/homebrew/opt/go/libexec", r"C:\Program Files\Go")


class GoValues(dict[str, str]):
    """One reading of Go's settings. `saved` has the values in the user's env file, even those that are overridden."""

    def __init__(self, defaults: Mapping[str, str], saved: Mapping[str, str], variables: Mapping[str, str]) -> None:
        super().__init__({**defaults, **saved, **variables})
        self.saved = saved
        self.default_goproxy = defaults.get("GOPROXY", "")


class GoSettings:
    """Go's settings for programs that run with the environment `environ`. Queries notice changes to the files.

    For CHANGE_GRACE_DURATION after a change, the old values apply alongside the new ones, because `go env -w`
    truncates the file before writing it, and two changes can have the same timestamp.
    """

    def __init__(self, environ: Mapping[str, str], *, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._environ = environ
        self._variables = {name: value for name, value in environ.items() if name.startswith("GO") and value}
        self._monotonic = monotonic
        self._lock = threading.Lock()
        user_file = env_file(environ)
        files = (_goroot_env_file(environ, user_file), user_file)
        self._files: list[Reloading[dict[str, str]]] = [
            Reloading([file] if file else [], partial(_read_env_file, file), fallback={}, interval=0)
            for file in files
        ]
        self._checked_at = monotonic()
        # Files that have not changed lately need no grace period, in which every query would read them again.
        stamps = filter(None, map(change_stamp, filter(None, files)))
        age = time.time() - max((max(stamp[-2:]) for stamp in stamps), default=0) / 1e9
        self._changed_at = self._checked_at if age <= CHANGE_GRACE_DURATION else None  # None outside a grace period
        self._current: tuple[GoValues, ...] = (self._values(),)

    def current(self) -> tuple[GoValues, ...]:
        """Return the effective values, followed by the previous ones for a while after a change. Thread-safe.

        Returns the same object as long as the files have not been written.
        """
        now = self._monotonic()
        if now - self._checked_at >= CHECK_INTERVAL:
            with self._lock:
                self._check(now)
                self._checked_at = now
        return self._current

    def _check(self, now: float) -> None:
        is_written = sum(file.refresh() for file in self._files)
        if not is_written:
            if self._changed_at is None:
                return
            for file in self._files:
                file.refresh(force=True)
        values, last = self._values(), self._current[0]
        if is_written or (values, values.saved) != (last, last.saved):
            self._current, self._changed_at = (values, *(old for old in self._current if old != values)), now
        elif self._changed_at is not None and now - self._changed_at > CHANGE_GRACE_DURATION:
            self._current, self._changed_at = self._current[:1], None

    def get(self, name: str) -> str:
        """Return one setting, or "" if it is unset. As in cfg.Getenv, an empty environment variable counts as
        unset.
        """
        return self.current()[0].get(name, "")

    def downloads(self) -> DownloadSettings:
        """Return the current settings that decide where `go` gets its modules."""
        return DownloadSettings.of(self.emulate_go_env())

    def emulate_go_env(self) -> dict[str, str]:
        """Approximate the output of `go env` when it cannot run: the settings, plus Go's default directories."""
        home = self._environ.get("HOME") or passwd_home() or self._environ.get("USERPROFILE", "")
        values = {"GOPATH": str(Path(home, "go")) if home else "", **self.current()[0]}
        first = values["GOPATH"].split(os.pathsep)[0]
        return {"GOMODCACHE": str(Path(first, "pkg", "mod")) if first else "", **values}

    def _values(self) -> GoValues:
        """Return a reading. A file keeps its last known values after an error such as too many open files."""
        defaults, saved = self._files
        return GoValues(defaults.value, saved.value, self._variables)


def _read_env_file(file: Path | None) -> dict[str, str]:
    """Return the values in a regular file, or none for anything else, since a FIFO would block. Raises OSError."""
    with contextlib.suppress(FileNotFoundError, NotADirectoryError, NotRegularFile):
        if file is not None:
            return parse_env_file(read_regular(file, MAX_ENV_FILE_SIZE))
    return {}


def parse_env_file(data: bytes) -> dict[str, str]:
    """Parse `NAME=value` lines as cfg.readEnvFile does. The last value wins, and other lines are ignored."""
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
    """Return the file that `go env -w` writes to, as cfg.EnvFile does, or None if GOENV=off or it is unknown.

    If HOME is unset, as in some services, the home directory comes from the user database.
    """
    goenv = environ.get("GOENV", "")
    if goenv:
        return None if goenv == "off" else Path(goenv)
    directory = _config_directory(environ, platform)
    return None if directory is None else directory / "go" / "env"


def _config_directory(environ: Mapping[str, str], platform: str) -> Path | None:
    """Return the user's configuration directory, as Go's os.UserConfigDir does."""
    if platform == "win32":
        return Path(environ["APPDATA"]) if environ.get("APPDATA") else None
    home = environ.get("HOME") or passwd_home()
    if platform == "darwin":
        return Path(home, "Library", "Application Support") if home else None
    if configured := environ.get("XDG_CONFIG_HOME"):
        return Path(configured) if Path(configured).is_absolute() else None
    return Path(home, ".config") if home else None


def passwd_home() -> str | None:
    """Return the home directory from the user database, regardless of the environment."""
    account = own_account()
    return str(account.home) if account and account.home else None


def _goroot_env_file(environ: Mapping[str, str], user_file: Path | None) -> Path | None:
    """Return GOROOT/go.env for the `go` command on PATH, or else for the first standard installation."""
    goroot = environ.get("GOROOT", "")
    with contextlib.suppress(OSError):
        goroot = _read_env_file(user_file).get("GOROOT") or goroot
    go = find_go(environ)
    candidates = [goroot] if goroot else [guess_goroot(go)] if go is not None else _STANDARD_GOROOTS
    return next((Path(root, "go.env") for root in candidates if Path(root, "go.env").is_file()), None)

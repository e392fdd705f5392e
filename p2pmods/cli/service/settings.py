"""service.json: the settings that `p2pmods service install` saves for the service's node.

They may contain secrets, so they are in a file that only its owner can read. The service definition contains only the
path of that file.
"""

from __future__ import annotations

import io
import json
import os
import re
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TextIO

from p2pmods.config.data_directory import make_data_directory
from p2pmods.config.secret_files import write_private_json
from p2pmods.config.sources import user_config_file
from p2pmods.errors import UserError
from p2pmods.suggested_commands import suggest
from p2pmods.system.files import open_for_reading

if TYPE_CHECKING:
    from collections.abc import Mapping

LOG_FILE: Final = "service.log"  # In the data directory, on systems that keep no log for a service.
MAX_LOG_SIZE: Final = 1 << 20  # Bytes. The older half of a longer log is discarded.
_SAVED_VARIABLES: Final = re.compile(
    # Go's variables have no underscore, unlike GOOGLE_APPLICATION_CREDENTIALS.
    r"P2PMODS_\w+|GO[A-Z0-9]+|PATH|NETRC|SSL_CERT_(FILE|DIR)|GIT_SSL_CAINFO|GIT_SSH(_COMMAND)?|XDG_(CONFIG|DATA)_HOME"
    r"|(?i:(HTTP|HTTPS|NO|ALL)_PROXY)"
)


@dataclass(frozen=True, slots=True)
class ServiceSettings:
    """The saved settings of the service.

    `flags` are in the form that `load_config` takes and include `data`. `environ` has the environment variables that
    count as settings.
    """

    flags: dict[str, Any]
    environ: dict[str, str]

    @property
    def data(self) -> Path:
        return Path(self.flags["data"])


def settings_file() -> Path:
    """Return the path of service.json. There is one service per user."""
    return user_config_file().with_name("service.json")


def environment_to_save(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables in `environ` from which p2pmods, Go and Git read settings."""
    return {name: text for name, text in environ.items() if _SAVED_VARIABLES.fullmatch(name)}


def write_settings(settings: ServiceSettings) -> None:
    """Save the service's settings. Raises OSError."""
    path = settings_file()
    path.parent.mkdir(parents=True, exist_ok=True)
    write_private_json(path, {"flags": settings.flags, "environ": settings.environ})


def remove_settings() -> None:
    """Delete service.json, and its directory if that is then empty. Raises OSError."""
    settings_file().unlink(missing_ok=True)
    with suppress(OSError):  # Keep the directory if it is not empty.
        settings_file().parent.rmdir()


def read_settings(path: Path) -> ServiceSettings | None:
    """Return the settings in `path`, or None if it does not exist. Raises UserError if they cannot be read."""
    try:
        fields = json.loads(path.read_bytes())
        settings = ServiceSettings(dict(fields["flags"]), {str(k): str(v) for k, v in fields["environ"].items()})
        settings.data  # noqa: B018 - raises KeyError if `data` is missing
    except FileNotFoundError:
        return None
    except OSError as error:
        raise UserError(f"cannot read {path}: {error.strerror}") from error
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise UserError(f"{path} is damaged\nhint: run `{suggest('service install')}` again") from error
    return settings


def enter_service(path: Path) -> dict[str, Any]:
    """Make this process the service's node: apply the saved environment and return the saved flags.

    On systems that keep no log for a service, the output is redirected to LOG_FILE.
    """
    settings = read_settings(path)
    if settings is None:
        raise UserError(f"{path} does not exist\nhint: run `{suggest('service install')}` again")
    os.environ.update(settings.environ)
    if sys.platform != "linux":
        make_data_directory(settings.data)
        sys.stdout = sys.stderr = open_log(settings.data / LOG_FILE)
    return settings.flags


def open_log(log: Path) -> TextIO:
    """Open `log` for appending lines. Its older half is discarded whenever it exceeds MAX_LOG_SIZE."""
    return _BoundedLog(log)


class _BoundedLog(io.TextIOWrapper):
    """A log file that discards its older half whenever it exceeds MAX_LOG_SIZE."""

    def __init__(self, log: Path) -> None:
        super().__init__(log.open("ab"), "utf-8", "backslashreplace", line_buffering=True)
        self._log = log

    def write(self, text: str) -> int:
        count = super().write(text)
        if os.fstat(self.fileno()).st_size > MAX_LOG_SIZE:
            self._drop_older_half()
        return count

    def _drop_older_half(self) -> None:
        self.flush()
        with open_for_reading(self._log) as file:
            file.seek(
                max(0, file.seek(0, os.SEEK_END) - MAX_LOG_SIZE // 2)
            )  # Another thread may just have truncated it.
            _, _, tail = file.read(MAX_LOG_SIZE).partition(b"\n")
        self.buffer.truncate(0)
        self.buffer.write(tail)
        self.buffer.flush()

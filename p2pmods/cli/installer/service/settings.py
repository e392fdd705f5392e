"""service.json: the settings that `p2pmods service install` saves for the service's node.

They may contain secrets, so they are in a file that only its owner can read. The service definition contains only the
path of that file.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import IPv4Address
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.errors import StoreError, UserError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.inspection import Inspection
from p2pmods.base.system.paths import true_path
from p2pmods.base.system.state_files import read_json
from p2pmods.cli.installer.service.environment import (
    STALE_VARIABLES,
    environment_to_save,
    with_saved,
    without_settings,
)
from p2pmods.cli.installer.service.log_file import LOG_FILE, BoundedLog
from p2pmods.cli.installer.service.restarter import ARGUMENTS, StartRecord
from p2pmods.config.settings.settings import BY_KEY, PREFIX
from p2pmods.config.settings.sources import from_environment, from_flags, parse_raw_value, user_config_file
from p2pmods.config.state.broken_files import read_or_tolerate
from p2pmods.config.state.data_directory import make_data_directory
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.secret_files import write_private_json
from p2pmods.config.values.values import Address

if TYPE_CHECKING:
    from collections.abc import Mapping

    import psutil

    from p2pmods.config.settings.sources import RawValue

MAX_FILE_SIZE: Final = DeclaredFile.SERVICE.limit


@dataclass(frozen=True, slots=True)
class ServiceSettings:
    """The saved settings of the service.

    `flags` are in the form that `load_config` takes and include `data`. `environ` has the variables from the user's
    shell. `socket` is the address that the service manager listens on for socket activation, and systemd
    opens the same port on `bridge_host` for Docker containers. `is_background` means that there is no service
    manager, and the node is a detached process. It is also set after a manager has refused the service, and `refusal`
    is then the error.
    """

    flags: dict[str, Any]
    environ: dict[str, str]
    socket: Address | None = None
    is_background: bool = False
    bridge_host: str | None = None
    refusal: str | None = None

    def refused(self, error: UserError) -> ServiceSettings:
        """Return the settings for running the same node in the background, because the manager has raised `error`."""
        return replace(self, socket=None, bridge_host=None, is_background=True, refusal=str(error))

    @property
    def data(self) -> Path:
        return Path(self.flags["data"])

    @property
    def all_flags(self) -> dict[str, Any]:
        """The flags, and the P2PMODS_* variables in the form of flags."""
        return {**{key: given.raw for key, given in from_environment(self.environ)[0].items()}, **self.flags}

    def node_environment(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Return `environ` with the saved variables instead of its own p2pmods, Go and Git settings."""
        return with_saved(without_settings(environ), self.environ)

    @property
    def variable_names(self) -> str:
        return printable(", ".join(sorted(self.environ)), 2000) or "none"


def settings_file() -> Path:
    """Return the path of service.json. There is one service per user."""
    return user_config_file().with_name(DeclaredFile.SERVICE.file_name)


def start_record(service_file: Path | None = None) -> StartRecord:
    """Return the record of the service's starts, which is beside service.json."""
    return StartRecord(str((service_file or settings_file()).with_suffix(".starts")))


def find_restarter() -> psutil.Process | None:
    """Return the process that restarts the service's node, if there is one."""
    import psutil

    with Inspection():
        process = psutil.Process(start_record().pid)
        words = process.cmdline()  # The ID may have been reused.
        if any(words[index : index + len(ARGUMENTS)] == ARGUMENTS for index in range(len(words))):
            return process
    return None


def settings_to_save(
    flags: Mapping[str, object], environ: Mapping[str, str], data: Path, *, earlier: ServiceSettings | None = None
) -> ServiceSettings:
    """Return the settings for a service with these flags and environment, added to the `earlier` ones."""
    given = from_flags(flags)
    saved: dict[str, Any] = {key: _resolved(key, value) for key, value in given.items()}
    saved["data"] = str(data)
    paths = {
        BY_KEY[key].variable: str(_resolved(key, value))
        for key, value in from_environment(environ)[0].items()
        if BY_KEY[key].is_path
    }
    settings = ServiceSettings(saved, environment_to_save(environ) | paths)
    if earlier is None:
        return settings
    # A variable replaces an earlier flag only if it has changed, so that repeating a command changes nothing.
    changed = {name: text for name, text in settings.environ.items() if earlier.environ.get(name) != text}
    kept = {key: value for key, value in earlier.flags.items() if key not in from_environment(changed)[0]}
    own = {name: text for name, text in earlier.environ.items() if name.startswith(PREFIX)}
    return ServiceSettings({**kept, **saved}, {**own, **settings.environ}, bridge_host=earlier.bridge_host)


def _resolved(key: str, given: RawValue) -> object:
    """Return a setting's raw value, but a path in absolute form, because the service runs in another directory."""
    path = parse_raw_value(BY_KEY[key], given) if BY_KEY[key].is_path else None
    return str(path) if isinstance(path, Path) else given.raw


def write_settings(settings: ServiceSettings) -> None:
    """Save the service's settings. Raises OSError."""
    path = settings_file()
    path.parent.mkdir(parents=True, exist_ok=True)
    fields: dict[str, Any] = {"flags": settings.flags, "environ": settings.environ}
    if settings.socket is not None:
        fields["socket"] = {"host": settings.socket.host, "port": settings.socket.port}
    if settings.is_background:
        fields["background"] = True
    if settings.bridge_host is not None:
        fields["bridge_host"] = settings.bridge_host
    if settings.refusal is not None:
        fields["refusal"] = settings.refusal
    write_private_json(path, fields)


def remove_settings() -> None:
    """Delete the service's files, and their directory if that is then empty. Raises OSError."""
    Path(start_record().path).unlink(missing_ok=True)
    settings_file().unlink(missing_ok=True)
    with suppress(OSError):  # Keep the directory if it is not empty.
        settings_file().parent.rmdir()


def read_settings(path: Path) -> ServiceSettings | None:
    """Return the settings in `path`, or None if it does not exist. Raises BrokenFile."""
    return read_json(path, MAX_FILE_SIZE, _from_json, hint=f"run `{suggest('team setup')}`")


def _from_json(fields: Any) -> ServiceSettings:
    socket = fields.get("socket")
    settings = ServiceSettings(
        {key: value for key, value in fields["flags"].items() if key in BY_KEY},
        # An earlier release saved the stale variables too.
        {str(name): str(text) for name, text in fields["environ"].items() if name not in STALE_VARIABLES},
        None if socket is None else Address(str(socket["host"]), int(socket["port"])),
        fields.get("background") is True,
        str(IPv4Address(fields["bridge_host"])) if "bridge_host" in fields else None,
        str(fields["refusal"]) if fields.get("refusal") and fields.get("background") is True else None,
    )
    settings.data  # noqa: B018 - raises KeyError if `data` is missing
    return settings


def saved_settings() -> ServiceSettings | None:
    """Return the service's saved settings, or None if there are none.

    Damaged settings count as none, so that they block neither a reinstall nor a removal.
    """
    with suppress(UserError):
        return read_or_tolerate(read_settings, settings_file())
    return None


def settings_for(data: Path) -> ServiceSettings | None:
    """Return the service's saved settings if it uses the data directory `data`."""
    settings = saved_settings()
    return settings if settings is not None and true_path(settings.data) == true_path(data) else None


def enter_service(path: Path) -> dict[str, Any]:
    """Make this process the service's node: apply the saved environment and return the saved flags.

    The output goes to LOG_FILE and, under systemd, to the journal as well.
    """
    settings = read_settings(path)
    if settings is None:
        raise UserError(f"{path} does not exist\nhint: run `{suggest('team setup')}`")
    environ = with_saved(os.environ, settings.environ)
    for name in os.environ.keys() - environ.keys():
        del os.environ[name]
    os.environ.update(environ)
    has_journal = sys.platform == "linux" and not settings.is_background
    with suppress(OSError, StoreError):  # The node reports an unusable directory, and can serve a read-only one.
        make_data_directory(settings.data)
        sys.stdout = sys.stderr = BoundedLog(settings.data / LOG_FILE, sys.stderr if has_journal else None)
    return settings.flags

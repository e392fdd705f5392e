"""Find the signs that the current user has an installation. Anything that cannot be read counts as one."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.base.system.programs import invocation
from p2pmods.base.system.windows import user_sid
from p2pmods.cli.installer.service.managers import NAME, run_checked, service_manager
from p2pmods.config.settings.sources import default_data, user_config_file
from p2pmods.go.gocmd.settings import env_file, parse_env_file

if TYPE_CHECKING:
    from collections.abc import Iterator

UNITS: Final = (f"{NAME}.service", f"{NAME}.socket")
NO_SUCH_SERVICE: Final = 113  # the exit status of `launchctl print`
LOCAL_PROXY: Final = re.compile(rb"^GOPROXY=.*(127\.0\.0\.1|localhost|\[::1\])", re.MULTILINE)


def signs_of_installation() -> list[str]:
    variables = [f"{name} is set" for name in os.environ if name.startswith("P2PMODS_")]
    return [*variables, *_signs_in_files(), *_signs_in_go_settings(), *_signs_in_service_manager()]


def own_directories() -> set[Path]:
    return {default_data(), user_config_file().parent}


def go_settings_file() -> Path:
    """Return the file that `go env -w` writes to when GOENV is unset."""
    file = env_file({**os.environ, "GOENV": ""})
    assert file is not None, "there is no home directory"
    return file


def read_go_settings() -> bytes | None:
    try:
        return go_settings_file().read_bytes()
    except FileNotFoundError:
        return None


def has_same_go_settings(before: bytes | None, kept: str = "") -> bool:
    """Compare the settings without their order, which `go env -w` changes, and without the private pattern `kept`."""

    def items(text: bytes | None) -> set[tuple[str, int, str]]:
        values = parse_env_file(text or b"")
        listed = ((name, *item) for name, value in values.items() for item in enumerate(value.split(",")))
        return {item for item in listed if item[-1] not in ("", kept)}

    return items(read_go_settings()) == items(before)


def restore_go_settings(before: bytes | None) -> None:
    if before is None:
        go_settings_file().resolve().unlink(missing_ok=True)
    elif read_go_settings() != before:
        go_settings_file().write_bytes(before)


def _signs_in_files() -> Iterator[str]:
    units = [user_config_file().parents[1] / "systemd" / "user" / name for name in UNITS]
    agent = Path.home() / "Library" / "LaunchAgents" / f"{NAME}.plist"
    for path in (*sorted(own_directories()), *units, agent):
        try:
            path.lstat()
        except FileNotFoundError:
            continue
        except OSError as error:
            yield f"cannot read {path}: {error.strerror}"
        else:
            yield f"{path} exists"


def _signs_in_go_settings() -> Iterator[str]:
    try:
        if LOCAL_PROXY.search(read_go_settings() or b""):
            yield f"GOPROXY in {go_settings_file()} lists a proxy on this machine"
    except OSError as error:
        yield f"cannot read {go_settings_file()}: {error.strerror}"


def _signs_in_service_manager() -> Iterator[str]:
    """Query the manager itself, because it may have loaded the service from another home directory."""
    try:
        if service_manager().is_available() and _has_service():
            yield f"the service manager has a service named {NAME}"
    except (UserError, OSError, subprocess.SubprocessError) as error:
        yield f"cannot read the list of services: {error}"


def _has_service() -> bool:
    if sys.platform == "win32":  # A query by name fails in the same way for a missing task and an unreadable one.
        tasks = run_checked("schtasks", "/Query", "/FO", "CSV", "/NH").lower()
        return any(f'"\\{name}"' in tasks for name in (NAME, f"{NAME}-{user_sid().lower()}"))
    if sys.platform == "darwin":
        command = invocation(["launchctl", "print", f"gui/{os.getuid()}/{NAME}"], os.environ)
        done = subprocess.run(command, capture_output=True, timeout=60, check=False)
        if done.returncode == NO_SUCH_SERVICE:
            return False
        done.check_returncode()
        return True
    states = run_checked("systemctl", "--user", "show", "--property=LoadState", "--value", *UNITS)
    return set(states.split()) != {"not-found"}

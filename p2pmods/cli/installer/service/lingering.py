"""Keep the user's systemd running without a login for as long as `go` is in strict mode. See loginctl(1).

The service's socket otherwise closes at logout, and `go` has no other proxy under `sudo -iu`, cron or a CI runner.
Lingering affects the user's other services too, so p2pmods disables it only if it was the last to enable it.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError, problem_of
from p2pmods.base.problems import Problem
from p2pmods.base.system.accounts import own_account
from p2pmods.base.system.files import read_regular, write_atomic
from p2pmods.cli.installer.service.settings import saved_settings, settings_file, settings_for
from p2pmods.config.state.setup_record import strict_token

if TYPE_CHECKING:
    from p2pmods.cli.installer.rollback import Rollback
    from p2pmods.cli.installer.service.settings import ServiceSettings

LINGER_DIRECTORY: Final = Path("/var/lib/systemd/linger")  # logind touches a user's file at each `enable-linger`.
PAM_MOUNT_FILE: Final = Path("/etc/security/pam_mount.conf.xml")
MAX_RECORD_SIZE: Final = 64  # bytes
PURPOSE: Final = "so that `go` also works while you are logged out"


def planned_step(settings: ServiceSettings, *, strict: bool) -> str | None:
    """Describe what `follow_lingering` will do once this service is installed, if anything."""
    if strict and _can_linger(settings):
        return None if is_lingering() else f"Enable lingering for your account, {PURPOSE}."
    return "Disable lingering for your account, which p2pmods had enabled." if is_ours() else None


def follow_lingering(data: Path, rollback: Rollback | None = None) -> list[Problem]:
    """Enable or disable lingering after a change of the service or of strict mode. Return what to tell the user."""
    if saved_settings() is not None and settings_for(data) is None:  # The service belongs to another node.
        return []
    if not is_needed(data):
        return undo_lingering()
    if is_lingering():
        return []
    if rollback is not None:
        rollback.add("disable lingering", release)
    try:
        _enable()
    except (UserError, OSError) as error:
        text = f"warning: `go` cannot download while you are logged out: {problem_of(error).text}"
        return [Problem(text, advice("enable"))]
    return [Problem(f"Enabled lingering, {PURPOSE}.")]


def undo_lingering() -> list[Problem]:
    """Like `release`, but return what to tell the user."""
    try:
        return [Problem("Disabled lingering, which p2pmods had enabled.")] if release() else []
    except (UserError, OSError) as error:
        return [Problem(f"warning: lingering is still enabled: {problem_of(error).text}", advice("disable"))]


def advice(action: str) -> str:
    """Return how an administrator can `enable` or `disable` lingering. Without polkit, a user may do neither."""
    return f"run `sudo loginctl {action}-linger {_user()}`"


def hints(settings: ServiceSettings) -> list[str]:
    """Return the suggestion to linger for a service that `go` can do without."""
    if is_needed(settings.data) or not _can_linger(settings) or is_lingering():
        return []
    return ["run `loginctl enable-linger` to start the node at boot and keep it running after you log out"]


def is_needed(data: Path) -> bool:
    """Return whether `go` depends on a systemd service that runs the node of `data`."""
    settings = settings_for(data)
    if settings is None or strict_token(data) is None or not _can_linger(settings):
        return False
    from p2pmods.cli.installer.service.managers import Systemd  # Imported late, because it is slow to load.

    return Systemd().installed() is not None


def _can_linger(settings: ServiceSettings) -> bool:
    from p2pmods.cli.installer.service.managers import Systemd, manager_of

    return isinstance(manager_of(settings), Systemd) and not _is_home_unlocked_at_login()


def _is_home_unlocked_at_login() -> bool:
    """Return whether the home directory seems to need eCryptfs, systemd-homed, fscrypt or pam_mount.

    A systemd that starts at boot finds no units in such a home, and does not look again at login.
    """
    home = Path.home()
    signs = [home / ".ecryptfs", home / ".identity", *(parent / ".fscrypt" for parent in home.parents)]
    return any(sign.exists() for sign in signs) or (home.is_mount() and PAM_MOUNT_FILE.exists())


def is_lingering() -> bool:
    try:
        return _loginctl("show-user", "--property=Linger").strip().endswith("yes")
    except UserError:  # logind is unreachable, or does not know a user who is logged out.
        return bool(_enabled_at())


def has_record() -> bool:
    return _record_file().exists()


def is_ours() -> bool:
    """Return whether p2pmods has enabled lingering, and nobody has enabled or disabled it since."""
    try:
        recorded = read_regular(_record_file(), MAX_RECORD_SIZE)
    except OSError:
        return False
    return recorded in (b"", _enabled_at()) and is_lingering()


def release() -> bool:
    """Disable lingering if p2pmods enabled it, and return whether it did. Raises UserError and OSError."""
    if was_ours := is_ours():
        _loginctl("disable-linger")
    _delete_record()
    return was_ours


def _enable() -> None:
    write_atomic(_record_file(), b"")  # The record must exist even if this process is killed.
    try:
        _loginctl("enable-linger")
    except UserError:
        _delete_record()
        raise
    write_atomic(_record_file(), _enabled_at())


def _enabled_at() -> bytes:
    with suppress(OSError):
        return b"%d" % (LINGER_DIRECTORY / _user()).stat().st_mtime_ns
    return b""


def _record_file() -> Path:
    return settings_file().with_suffix(".linger")


def _delete_record() -> None:
    with suppress(OSError):  # There may be no record, or the directory may have other files.
        _record_file().unlink()
        _record_file().parent.rmdir()


def _user() -> str:
    account = own_account()
    return "" if account is None else account.name


def _loginctl(verb: str, *options: str) -> str:
    """Run `loginctl` for this user. Without a name, it would act on the owner of the session, even after `sudo`."""
    from p2pmods.cli.installer.service.managers import run_checked

    return run_checked("loginctl", verb, _user(), "--no-ask-password", *options)

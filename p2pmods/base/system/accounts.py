"""Find out whether this machine has other users, from what every account may read."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from p2pmods.base.system.files import read_regular

PASSWORD_FILE: Final = Path("/etc/passwd")
MAX_PASSWORD_FILE_SIZE: Final = 1 << 20  # bytes
FIRST_REGULAR_UID: Final = 501 if sys.platform == "darwin" else 1000
HOMES: Final = Path({"darwin": "/Users", "win32": f"{os.getenv('SYSTEMDRIVE')}/Users"}.get(sys.platform, "/home"))
_NO_LOGIN: Final = ("/nologin", "/false")
_NOT_HOMES: Final = frozenset({"lost+found", "Shared", "Public", "Default", "Default User", "All Users"})


@dataclass(frozen=True, slots=True)
class Account:
    """A POSIX account. If the system does not know its ID, `name` is that number and `home` is None."""

    uid: int
    name: str
    home: Path | None

    @property
    def is_system(self) -> bool:
        """Whether it is root or belongs to a daemon."""
        return self.uid < FIRST_REGULAR_UID


def own_account() -> Account | None:
    """Return the account of this process, or None on Windows. USER and HOME may be another's after `su`."""
    if sys.platform == "win32":
        return None
    import pwd

    uid = os.geteuid()
    with suppress(KeyError):
        entry = pwd.getpwuid(uid)
        return Account(uid, entry.pw_name, Path(entry.pw_dir) if entry.pw_dir else None)
    return Account(uid, str(uid), None)


def is_only_user(account: Account | None) -> bool:
    """Return whether no other person has an account or a home directory here. If that is unknown, return False."""
    own_home = account.home if account and account.home else Path.home()
    try:
        for home in HOMES.iterdir() if HOMES.exists() else ():
            if home != own_home and home.name not in _NOT_HOMES and not home.name.startswith(".") and home.is_dir():
                return False
        if account is None or sys.platform != "linux":
            return True
        # A daemon is never the only user, and neither is an account from a directory service such as LDAP.
        return _regular_uids() == ({account.uid} - {0})
    except (OSError, ValueError):
        return False


def _regular_uids() -> set[int]:
    """Return the local accounts that a person can log in to. Raises OSError and ValueError."""
    uids = set()
    for line in read_regular(PASSWORD_FILE, MAX_PASSWORD_FILE_SIZE).decode(errors="replace").splitlines():
        if line.strip() and not line.startswith("#"):
            _, _, uid, *_, shell = line.split(":")
            if int(uid) >= FIRST_REGULAR_UID and not shell.endswith(_NO_LOGIN):
                uids.add(int(uid))
    return uids

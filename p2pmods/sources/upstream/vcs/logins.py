"""Protect the user's Git logins from work that the user has not asked for.

Git erases a saved login as soon as a host answers 401, even if only the host's directory service is down. And a host
locks an account after a few rejected logins. So such work gets `with_read_only_logins`, and pauses as
`RejectedLogins` says.
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.system.files import write_atomic
from p2pmods.base.system.state_files import BrokenFile, read_json
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.sources.upstream.vcs.env import with_git_options

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

REJECTION_LIFETIME: Final = 24 * 3600.0  # seconds for which a rejection counts
PAUSES: Final = (60.0, 3600.0, REJECTION_LIFETIME)  # seconds without a login after the first, second and third one
MAX_REMEMBERED_HOSTS: Final = 100

# This helper passes `get` to the user's helpers, and ignores `store` and `erase`. It leaves any prompt to its caller.
_READ_ONLY_HELPER: Final = (
    '!f() { test "$1" = get || return 0; '
    'GIT_CONFIG_PARAMETERS="$P2PMODS_USERS_GIT_OPTIONS" GIT_ASKPASS= GIT_TERMINAL_PROMPT=0 git credential fill; }; f'
)
_READ_ONLY_OPTIONS: Final = (
    ("credential.helper", ""),  # An empty value removes all earlier helpers, including those for one URL.
    ("credential.helper", _READ_ONLY_HELPER),
    ("credential.useHttpPath", "true"),  # The user's configuration may choose a helper by the path.
    ("http.saveCookies", "false"),
)


def with_read_only_logins(environ: Mapping[str, str]) -> dict[str, str]:
    """Return `environ`, adapted so that Git gets logins from the user's helpers, but never stores or erases one."""
    users_options = environ.get("GIT_CONFIG_PARAMETERS", "")
    return with_git_options(environ, _READ_ONLY_OPTIONS) | {"P2PMODS_USERS_GIT_OPTIONS": users_options}


class RejectedLogins:
    """The times at which hosts have rejected a login that no command needed. The node and commands share them.

    The methods block, and never raise.
    """

    def __init__(self, data: Path, clock: Callable[[], float] = time.time) -> None:
        self._file = data / DeclaredFile.GIT_HOSTS.file_name
        self._clock = clock

    def is_paused(self, host: str, *, can_lock_account: bool = True) -> bool:
        """Return whether `host` must not get such a login now. A harmless one always has the shortest pause."""
        times = self._read().get(host)
        if not times:
            return False
        pause = PAUSES[len(times) - 1] if can_lock_account else PAUSES[0]
        return abs(self._clock() - times[-1]) < pause

    def record(self, host: str, count: int = 1) -> None:
        """Record that `host` has just rejected `count` of them."""
        rejections = self._read()
        earlier = rejections.pop(host, [])
        self._write({**rejections, host: earlier + [self._clock()] * count})

    def forget(self, host: str) -> None:
        """End the pause, because `host` has accepted a login."""
        rejections = self._read()
        if rejections.pop(host, None):
            self._write(rejections)

    def _read(self) -> dict[str, list[float]]:
        with suppress(BrokenFile):
            return read_json(self._file, DeclaredFile.GIT_HOSTS.limit, self._parse) or {}
        return {}

    def _parse(self, table: Any) -> dict[str, list[float]]:
        now = self._clock()
        return {
            host: [at for at in times if abs(now - at) < REJECTION_LIFETIME][-len(PAUSES) :]
            for host, times in table.items()
        }

    def _write(self, rejections: Mapping[str, list[float]]) -> None:
        latest = dict(list(rejections.items())[-MAX_REMEMBERED_HOSTS:])
        with suppress(OSError):
            write_atomic(self._file, json.dumps(latest).encode(), is_synced=False)

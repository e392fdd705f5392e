r"""Peculiarities of Windows: junctions, SIDs, the numbers of socket errors, and the Microsoft Store's Python.

Whatever that Python creates in AppData goes to a private copy under `Local\Packages`. Other programs, including `go`
and other versions of Python, do not see the copy, and Windows deletes it along with that Python. See
https://docs.python.org/3.12/using/windows.html#redirection-of-local-data-registry-and-temporary-paths.
"""

from __future__ import annotations

import os
import stat
import sys
from contextlib import suppress
from pathlib import Path, PureWindowsPath
from typing import Final

_STORE_PACKAGES: Final = "PythonSoftwareFoundation.Python.3.*"
_CURRENT_PROCESS_TOKEN: Final = -4  # the pseudo-handle of GetCurrentProcessToken
_TOKEN_USER: Final = 1  # in TOKEN_INFORMATION_CLASS
_TOKEN_USER_WORDS: Final = 32  # pointers; more than TOKEN_USER and the longest SID need
_WINSOCK_MESSAGES: Final[dict[int | None, str]] = {
    10013: "permission denied",
    10050: "network is down",
    10051: "network is unreachable",
    10060: "connection timed out",
    10061: "connection refused",
    10065: "no route to host",
}


def is_store_python() -> bool:
    """Return whether this Python, or the one behind its virtual environment, is from the Microsoft Store."""
    return PureWindowsPath(sys.base_prefix).match(f"WindowsApps/{_STORE_PACKAGES}")


def lasting_directory(usual: Path) -> Path:
    """Return the directory to use for `usual`, which is directly in the local AppData.

    The Store's Python gets one in the home directory instead, unless it already has data. Any Python then keeps
    using that one.
    """
    if os.path.lexists(usual):
        return usual
    in_home = Path.home() / f".{usual.name}"
    return in_home if is_store_python() or os.path.lexists(in_home) else usual


def redirected_copies(usual: Path) -> list[Path]:
    """Return the private copies of `usual`, which is directly in the local AppData."""
    with suppress(OSError):
        return sorted(usual.parent.glob(f"Packages/{_STORE_PACKAGES}/LocalCache/Local/{usual.name}"))
    return []


def user_sid() -> str:
    """Return this user's security identifier, which survives renaming the account or the machine. Raises OSError."""
    if sys.platform == "win32":
        import ctypes
        from ctypes import wintypes

        security = ctypes.WinDLL("advapi32", use_last_error=True)
        token, size = wintypes.HANDLE(_CURRENT_PROCESS_TOKEN), wintypes.DWORD()
        user = (wintypes.LPVOID * _TOKEN_USER_WORDS)()  # It begins with a pointer to the SID.
        if not security.GetTokenInformation(token, _TOKEN_USER, user, ctypes.sizeof(user), ctypes.byref(size)):
            raise ctypes.WinError(ctypes.get_last_error())
        text = wintypes.LPWSTR()
        if not security.ConvertSidToStringSidW(wintypes.LPVOID(user[0]), ctypes.byref(text)):
            raise ctypes.WinError(ctypes.get_last_error())
        sid = str(text.value)
        ctypes.WinDLL("kernel32").LocalFree(text)
        return sid
    raise OSError("only Windows has security identifiers")


def is_junction(path: Path | str) -> bool:
    """Return whether `path` is the kind of link to a directory that `is_symlink` and `os.walk` do not recognize."""
    if sys.platform == "win32":
        with suppress(OSError):
            return os.lstat(path).st_reparse_tag == stat.IO_REPARSE_TAG_MOUNT_POINT
    return False


def winsock_message(error: BaseException) -> str | None:
    """Return why a connection failed on Windows, or None. trio uses `os.strerror`, which knows no Winsock error."""
    return _WINSOCK_MESSAGES.get(error.errno) if isinstance(error, OSError) else None

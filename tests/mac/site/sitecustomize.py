"""Make p2pmods and its tests see macOS 15, in every Python process that has this directory on its PYTHONPATH.

The standard library, trio and psutil still see Linux, because they have to work with its kernel. `kernel.py` adds
the system calls that macOS has instead.
"""

import ctypes
import errno
import os
import platform
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path
from runpy import run_path
from types import ModuleType, SimpleNamespace

PACKAGES_ON_MACOS = ("p2pmods", "platformdirs", "tests")
DENIED_FILE = os.environ.get("MAC_DENIED_FILE")  # The stand-in for launchd sets this for its agent.
LINUX_ONLY = {
    socket: ("MSG_MORE", "TCP_CORK", "TCP_CONGESTION", "TCP_KEEPIDLE", "TCP_USER_TIMEOUT"),
    time: ("CLOCK_BOOTTIME",),
    os: ("memfd_create", "posix_fadvise", "posix_fallocate", "sched_getaffinity"),
}


class MacSys(ModuleType):
    """The `sys` module, with a `platform` that depends on the package that reads it."""

    @property
    def platform(self):
        actual = vars(self)["platform"]
        reader = sys._getframe(1).f_globals.get("__package__") or ""
        is_on_macos = reader.partition(".")[0] in PACKAGES_ON_MACOS
        return "darwin" if is_on_macos and actual == "linux" else actual

    @platform.setter
    def platform(self, value):
        vars(self)["platform"] = value


class MacLibrary(ctypes.CDLL):
    """A shared library. libSystem reports that launchd has no socket for this process."""

    def __new__(cls, name, *_arguments, **_options):
        if name == "/usr/lib/libSystem.B.dylib":
            return SimpleNamespace(launch_activate_socket=lambda *_: errno.ENOENT)
        return super().__new__(cls)


def refuse_other_loopback_addresses(event, arguments):
    """Allow only 127.0.0.1, whereas Linux has all of 127.0.0.0/8."""
    if event != "socket.bind" or not isinstance(arguments[1], tuple):
        return
    host = os.fsdecode(arguments[1][0]) if arguments[0].family == socket.AF_INET else ""
    if host.startswith("127.") and host != "127.0.0.1":
        raise OSError(errno.EADDRNOTAVAIL, "Can't assign requested address")


def deny_local_network(event, arguments):
    """Keep an agent from sending to any port but those in DENIED_FILE, while that exists. Terminal is exempt."""
    if event in ("socket.connect", "socket.sendto") and isinstance(arguments[1], tuple):
        with suppress(FileNotFoundError):
            if str(arguments[1][1]) not in Path(DENIED_FILE).read_text().split():
                raise OSError(errno.EHOSTUNREACH, os.strerror(errno.EHOSTUNREACH))


def install_developer_tools():
    """Without them, /usr/bin/git would count as Apple's stub."""
    real_access = os.access

    def access(path, *arguments, **options):
        is_git = str(path) == "/Library/Developer/CommandLineTools/usr/bin/git"
        return real_access("/usr/bin/git" if is_git else path, *arguments, **options)

    os.access = access


def hide_linux_features():
    for module, names in LINUX_ONLY.items():
        for name in names:
            vars(module).pop(name, None)
            if name in getattr(module, "__all__", ()):
                module.__all__.remove(name)


sys.__class__ = MacSys
ctypes.CDLL = MacLibrary
platform.release = lambda: "24.0.0"
run_path(str(Path(__file__).parents[1] / "kernel.py"))["Kernel"]().install(setattr)
sys.addaudithook(refuse_other_loopback_addresses)
if DENIED_FILE:
    sys.addaudithook(deny_local_network)
install_developer_tools()
hide_linux_features()

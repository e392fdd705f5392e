"""Notifications from the Linux kernel, which let an idle node wait for a change instead of polling for it."""

from __future__ import annotations

import ctypes
import os
import select
import socket
import sys
from contextlib import ExitStack, suppress
from typing import Final

_LINK_AND_ADDRESS_GROUPS: Final = 0x1 | 0x10 | 0x100  # RTMGRP_LINK, RTMGRP_IPV4_IFADDR and RTMGRP_IPV6_IFADDR
_CLOCK_REALTIME: Final = 0
_CANCEL_ON_SET: Final = 0x1 | 0x2  # TFD_TIMER_ABSTIME and TFD_TIMER_CANCEL_ON_SET
_MAX_READS: Final = 1024  # messages discarded in one call


class MachineEvents:
    """A file that becomes readable when an interface or address changes, the machine resumes, or the clock is set.

    The first comes from rtnetlink(7). The others come from a timer that never expires: the kernel cancels it when the
    real-time clock jumps, as it does on resume (see timerfd_create(2)). The constructor raises OSError on other
    systems, and in a sandbox that forbids either.
    """

    def __init__(self) -> None:
        if sys.platform != "linux":
            raise OSError("not supported on this system")
        with ExitStack() as stack:
            netlink = stack.enter_context(socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE))
            netlink.setblocking(False)
            netlink.bind((0, _LINK_AND_ADDRESS_GROUPS))
            libc = ctypes.CDLL(None, use_errno=True)
            timer = _check(libc.timerfd_create(_CLOCK_REALTIME, os.O_NONBLOCK | os.O_CLOEXEC))
            stack.callback(os.close, timer)
            never = (ctypes.c_int64 * 4)()  # A struct itimerspec of zeros.
            _check(libc.timerfd_settime(timer, _CANCEL_ON_SET, never, None))
            epoll = stack.enter_context(select.epoll())
            self._sources: tuple[int, ...] = netlink.fileno(), timer
            for source in self._sources:
                epoll.register(source, select.EPOLLIN)
            self._descriptor: int = epoll.fileno()
            self._resources: ExitStack = stack.pop_all()

    def fileno(self) -> int:
        return self._descriptor

    def clear(self) -> None:
        """Discard the pending events."""
        for source in self._sources:
            with suppress(OSError):  # Nothing is left, the timer was canceled, or the socket has overflowed.
                for _ in range(_MAX_READS):
                    os.read(source, 8)

    def close(self) -> None:
        self._resources.close()


def last_pid() -> int | None:
    """Return the ID that Linux last gave to a process or thread, or None if the system does not report it."""
    if sys.platform == "linux":
        # /proc/loadavg has it too, but some containers emulate that file.
        with suppress(OSError, ValueError), open("/proc/sys/kernel/ns_last_pid", "rb", buffering=0) as file:  # noqa: PTH123
            return int(file.read(32))
    return None


def _check(result: int) -> int:
    """Return the result of a C library call, or raise its error as OSError."""
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result

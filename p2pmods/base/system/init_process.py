"""Do the work of an init process when p2pmods is the first process of a container.

The kernel makes that process the parent of every orphan, such as a Git helper whose `go` command has exited. An
orphan that nobody waits for stays a zombie. The node cannot wait for them itself, because it would also collect the
exit status of its own commands, so it runs in a child of a process that does nothing else.
"""

from __future__ import annotations

import os
import signal
import sys
from typing import Final

_PR_SET_CHILD_SUBREAPER: Final = 36


def reap_orphans_if_init() -> None:
    """If this is PID 1, return in a child process. Call it before any thread is started."""
    if sys.platform != "linux":
        return
    if getattr(sys, "frozen", False) and os.getppid() == 1:  # The standalone binary's launcher reaps only its child.
        import ctypes

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1), 0, 0, 0)
    elif os.getpid() != 1:
        return
    forwarded = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2}
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If it were ignored, the child's exit status would be lost.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD, *forwarded})
    child = os.fork()
    if child == 0:
        signal.signal(signal.SIGTSTP, signal.SIG_IGN)  # There is no shell that could resume it after Ctrl-Z.
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        if os.environ.get("LISTEN_PID") == "1":  # Socket activation.
            os.environ["LISTEN_PID"] = str(os.getpid())
        return
    while True:
        if (number := signal.sigwait({signal.SIGCHLD, *forwarded})) != signal.SIGCHLD:
            os.kill(child, number)
        while (exited := os.waitpid(-1, os.WNOHANG))[0]:
            if exited[0] == child:
                status = os.waitstatus_to_exitcode(exited[1])
                os._exit(status if status >= 0 else 128 - status)

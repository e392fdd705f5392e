"""Socket activation: take over the listening sockets that a service manager opened for this process.

The manager keeps its own descriptor of each socket, so the port stays open while no process serves it, and the first
connection starts one. Closing our descriptor is harmless, but shutdown(2) would close the port for the manager too.
"""

from __future__ import annotations

import os
import select
import socket
import sys
import time
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.base.system.onefile import standalone_binary

if TYPE_CHECKING:
    from collections.abc import Sequence

LAUNCHD_SOCKET_NAME: Final = "Listeners"  # The key in the agent's `Sockets` dictionary.
FIRST_DESCRIPTOR: Final = 3  # SD_LISTEN_FDS_START
MAX_SOCKETS: Final = 16
REQUEST_TIMEOUT: Final = 0.5  # Seconds that `refuse_requests` waits for one client.
MAX_REQUEST_SIZE: Final = 64 << 10  # bytes


def systemd_listeners() -> list[socket.socket]:
    """Return the sockets that systemd passed to this process, as sd_listen_fds(3) describes.

    Child processes inherit neither the descriptors nor the variables. Raises UserError if a descriptor is not a
    listening TCP socket.
    """
    pid, count, *_ = (os.environ.pop(f"LISTEN_{name}", "") for name in ("PID", "FDS", "FDNAMES", "PIDFDID"))
    # The standalone binary runs Python in a child of the process that systemd started.
    own_pids = [os.getpid(), *([] if standalone_binary() is None else [os.getppid()])]
    if os.name == "nt" or pid not in map(str, own_pids) or not count:
        return []
    if count not in map(str, range(MAX_SOCKETS + 1)):
        raise UserError(f"cannot use socket activation: LISTEN_FDS is not a number from 0 to {MAX_SOCKETS}")
    return listeners_from(range(FIRST_DESCRIPTOR, FIRST_DESCRIPTOR + int(count)))


def launchd_listeners() -> list[socket.socket]:
    """Return the sockets that launchd holds for this process, or none if it holds none. See launch(3)."""
    import ctypes

    system = ctypes.CDLL("/usr/lib/libSystem.B.dylib")
    descriptors, count = ctypes.POINTER(ctypes.c_int)(), ctypes.c_size_t()
    if system.launch_activate_socket(LAUNCHD_SOCKET_NAME.encode(), ctypes.byref(descriptors), ctypes.byref(count)):
        return []  # ENOENT if the agent has no such socket, and ESRCH if launchd did not start this process.
    try:
        return listeners_from(descriptors[: count.value])
    finally:
        system.free(descriptors)


def listeners_from(descriptors: Sequence[int]) -> list[socket.socket]:
    """Take over inherited descriptors. Raises UserError if one is not a listening TCP socket."""
    listeners = []
    with ExitStack() as on_error:
        for descriptor in descriptors:
            try:
                listener = on_error.enter_context(socket.socket(fileno=descriptor))
            except OSError:
                listener = None
            if listener is None or not _is_tcp_listener(listener):
                raise UserError(
                    f"cannot use socket activation: file descriptor {descriptor} is not a listening TCP socket\n"
                    "hint: use Accept=no and an address such as ListenStream=127.0.0.1:3070 in the socket unit"
                )
            listener.set_inheritable(False)
            listener.setblocking(False)
            listeners.append(listener)
        on_error.pop_all()
    return listeners


def _is_tcp_listener(sock: socket.socket) -> bool:
    if sock.family not in (socket.AF_INET, socket.AF_INET6) or sock.type != socket.SOCK_STREAM:
        return False
    # macOS cannot report SO_ACCEPTCONN.
    return sys.platform != "linux" or bool(sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))


def refuse_requests(listeners: Sequence[socket.socket], message: str, duration: float) -> None:
    """Answer every request with status 503 and `message` for `duration` seconds.

    A server that cannot start must do this, because its clients are already connected and `go` has no timeout.
    """
    body = f"{message}\n".encode()
    response = (
        b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\n"
        b"Content-Length: %d\r\nConnection: close\r\n\r\n%s" % (len(body), body)
    )
    deadline = time.monotonic() + duration
    while (remaining := deadline - time.monotonic()) > 0:
        for listener in select.select(listeners, [], [], remaining)[0]:
            with suppress(OSError), listener.accept()[0] as client:
                client.settimeout(REQUEST_TIMEOUT)
                client.recv(MAX_REQUEST_SIZE)  # Closing a socket with unread data would reset the connection.
                client.sendall(response)

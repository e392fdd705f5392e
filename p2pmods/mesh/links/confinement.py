"""Keeps the traffic of a mesh on one network."""

from __future__ import annotations

import errno
import socket
import struct
import sys
from contextlib import suppress
from typing import Any, Protocol, Self


class Confinement(Protocol):
    """The network to which a mesh is confined."""

    @property
    def index(self) -> int: ...  # of its interface

    def is_open(self) -> bool:
        """Return whether the mesh may send anything now. Once false, it stays false. Thread-safe."""

    def bind(self, sock: socket.socket, port: int = 0) -> None:
        """Bind a new socket, so that it uses no other interface. Raises OSError."""

    def restrict(self, sock: socket.socket) -> None:
        """Keep a socket that is already bound from using another interface, if the system can. Raises OSError."""


def require_open(confinement: Confinement) -> None:
    if not confinement.is_open():
        raise OSError(errno.ENETDOWN, "this machine has left the network")


class ConfinedSocket(socket.socket):
    """A socket that sends nothing once its confinement has closed."""

    _confinement: Confinement

    @classmethod
    def take_over(cls, sock: socket.socket, confinement: Confinement) -> Self:
        confined = cls(sock.family, sock.type, fileno=sock.detach())
        confined.setblocking(False)
        confined._confinement = confinement
        return confined

    def send(self, *arguments: Any) -> int:
        require_open(self._confinement)
        return super().send(*arguments)

    def sendto(self, *arguments: Any) -> int:
        require_open(self._confinement)
        return super().sendto(*arguments)

    def shutdown(self, how: int) -> None:
        require_open(self._confinement)
        super().shutdown(how)

    def close(self) -> None:
        """Discard unsent data after leaving, because the kernel would retransmit it on the next network."""
        if self.type == socket.SOCK_STREAM and not self._confinement.is_open():
            linger = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)
            with suppress(OSError):
                self.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        super().close()

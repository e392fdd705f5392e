"""A host on loopback that swallows each connection, as a dead uplink does: its system drops what begins one."""

from __future__ import annotations

import socket
import sys
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="other systems refuse what has no room in a queue")


@contextmanager
def swallowing() -> Iterator[socket.socket]:
    """The socket where such a host listens. It wakes up when it begins to accept connections."""
    with ExitStack() as stack:
        listener = stack.enter_context(socket.socket())
        listener.bind(("127.0.0.1", 0))
        listener.listen(0)
        for _ in range(3):  # the first fills the queue of connections that nobody accepts
            client = stack.enter_context(socket.socket())
            client.setblocking(False)
            client.connect_ex(listener.getsockname())
        yield listener


def url_of(listener: socket.socket) -> str:
    """Where that host would be a module proxy."""
    return f"http://127.0.0.1:{listener.getsockname()[1]}"

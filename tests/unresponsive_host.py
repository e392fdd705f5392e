"""A loopback host that never answers connection attempts, like a host behind a dead uplink."""

from __future__ import annotations

import socket
import sys
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator

on_linux = pytest.mark.skipif(
    sys.platform != "linux", reason="other systems refuse connections when the backlog is full"
)


@contextmanager
def unresponsive_listener() -> Iterator[socket.socket]:
    """Yield a listening socket whose backlog is full, so the kernel drops new SYNs. Accept connections to make it
    respond.
    """
    with ExitStack() as stack:
        listener = stack.enter_context(socket.socket())
        listener.bind(("127.0.0.1", 0))
        listener.listen(0)
        for _ in range(3):  # The first connection fills the backlog.
            client = stack.enter_context(socket.socket())
            client.setblocking(False)
            client.connect_ex(listener.getsockname())
        yield listener


def url_of(listener: socket.socket) -> str:
    """Return the URL of a module proxy at the listener's address."""
    return f"http://127.0.0.1:{listener.getsockname()[1]}"

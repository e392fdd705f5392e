"""An unresponsive DNS resolver does not block the rest of the node."""

from __future__ import annotations

import socket
import threading
from typing import TYPE_CHECKING, Any

import trio
import trio.testing

if TYPE_CHECKING:
    import pytest

    from tests.world import World


async def test_unresponsive_resolver_does_not_exhaust_the_default_thread_pool(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_getaddrinfo, finished = socket.getaddrinfo, threading.Event()

    def getaddrinfo(host: Any, *args: Any) -> Any:
        if host == "silent.example.com":  # trio first checks whether the host is an IP address
            raise socket.gaierror(socket.EAI_NONAME, "not an address")
        if host == b"silent.example.com":
            finished.wait(20)
            return real_getaddrinfo("127.0.0.1", *args)
        return real_getaddrinfo(host, *args)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    threads = trio.to_thread.current_default_thread_limiter()
    async with world.node(), trio.open_nursery() as nursery:
        for _ in range(int(threads.total_tokens)):
            nursery.start_soon(trio.socket.getaddrinfo, "silent.example.com", 443)
        await trio.testing.wait_all_tasks_blocked()
        has_threads = threads.available_tokens > 0
        finished.set()
    assert has_threads

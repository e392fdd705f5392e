"""A resolver that does not answer keeps nothing from the rest of the node."""

from __future__ import annotations

import socket
import threading
from typing import TYPE_CHECKING, Any

import trio
import trio.testing

if TYPE_CHECKING:
    import pytest

    from tests.world import World


async def test_a_silent_resolver_leaves_the_store_its_threads(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    ask, is_over = socket.getaddrinfo, threading.Event()

    def getaddrinfo(host: Any, *question: Any) -> Any:
        if host == "silent.example.com":  # trio looks first whether it is an address
            raise socket.gaierror(socket.EAI_NONAME, "not an address")
        if host == b"silent.example.com":
            is_over.wait(20)
            return ask("127.0.0.1", *question)
        return ask(host, *question)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    threads = trio.to_thread.current_default_thread_limiter()
    async with world.node(), trio.open_nursery() as nursery:
        for _ in range(int(threads.total_tokens)):
            nursery.start_soon(trio.socket.getaddrinfo, "silent.example.com", 443)
        await trio.testing.wait_all_tasks_blocked()
        has_threads = threads.available_tokens > 0
        is_over.set()
    assert has_threads

"""Loopback listeners disable TCP pacing, and other listeners keep the system's congestion control."""

from __future__ import annotations

import errno
import os
import socket
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.httpd.listening import CannotListen, listen
from p2pmods.base.httpd.message import FileBody, Response
from tests.base.httpd.world import serving

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.base.httpd.message import Request

TCP_CONGESTION: int = getattr(socket, "TCP_CONGESTION", -1)
needs_congestion_option = pytest.mark.skipif(
    TCP_CONGESTION < 0, reason="this system has no per-socket congestion control"
)


@dataclass
class CongestionControlSpy:
    algorithms: list[bytes] = field(default_factory=list)
    forbidden: bool = False


def congestion_control(sock: socket.socket) -> bytes:
    return sock.getsockopt(socket.IPPROTO_TCP, TCP_CONGESTION, 16).rstrip(b"\0")


@needs_congestion_option
@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.2", "::1"])
async def test_loopback_connections_are_not_paced(host: str) -> None:
    try:
        (listener,) = await listen(host, 0)
    except CannotListen:
        pytest.skip("no such address here")
    with listener, trio.fail_after(10):
        async with await trio.open_tcp_stream(host, listener.getsockname()[1]):
            await trio.lowlevel.wait_readable(listener)
            accepted, _ = listener.accept()
            with accepted:
                assert congestion_control(accepted) == b"reno"


@pytest.fixture
def choices(monkeypatch: pytest.MonkeyPatch) -> CongestionControlSpy:
    """Record every congestion control that a socket requests from now on."""
    choices = CongestionControlSpy()

    class SpySocket(socket.socket):
        def setsockopt(self, *arguments: Any) -> None:
            if arguments[:2] == (socket.IPPROTO_TCP, TCP_CONGESTION):
                choices.algorithms.append(arguments[2])
                if choices.forbidden:
                    raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))
            super().setsockopt(*arguments)

    monkeypatch.setattr(socket, "socket", SpySocket)
    return choices


@needs_congestion_option
@pytest.mark.parametrize(("host", "algorithms"), [("127.0.0.1", [b"reno"]), ("0.0.0.0", [])])
async def test_other_addresses_keep_the_system_default(
    host: str, algorithms: list[bytes], choices: CongestionControlSpy
) -> None:
    (listener,) = await listen(host, 0)
    listener.close()
    assert choices.algorithms == algorithms


@needs_congestion_option
async def test_files_are_served_if_setting_the_congestion_control_is_forbidden(
    tmp_path: Path, choices: CongestionControlSpy
) -> None:
    choices.forbidden = True
    await check_a_large_file_arrives(tmp_path / "large")
    assert choices.algorithms == [b"reno"]


async def test_files_are_served_if_the_system_has_no_congestion_control_option(
    tmp_path: Path, choices: CongestionControlSpy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(socket, "TCP_CONGESTION", raising=False)
    await check_a_large_file_arrives(tmp_path / "large")
    assert choices.algorithms == []


async def check_a_large_file_arrives(path: Path) -> None:
    content = os.urandom(1 << 20)
    path.write_bytes(content)

    async def large(_request: Request) -> Response:
        return Response(200, body=FileBody.open(path))

    async with serving(large) as world, world.client() as client:
        assert (await client.get("/")).body == content

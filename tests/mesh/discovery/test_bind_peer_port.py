"""Tests for the peer port: it is the same for TCP and UDP and across runs, and a conflict gives a clear error."""

from __future__ import annotations

import socket
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from p2pmods.config.values.values import Address
from p2pmods.mesh.discovery.bind_peer_port import PORT_FILE, CannotListenForPeers, open_sockets

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

LOOPBACK = Address("127.0.0.1", 0)


@pytest.fixture
def data(tmp_path: Path) -> Path:
    (tmp_path / "tmp").mkdir()
    return tmp_path


@pytest.fixture
def busy_port() -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


def test_tcp_and_udp_share_a_port(data: Path) -> None:
    with closing(open_sockets(LOOPBACK, data)) as sockets:
        assert {sock.getsockname() for sock in (*sockets.tcp, *sockets.udp)} == {("127.0.0.1", sockets.port)}
        assert {sock.type for sock in (*sockets.tcp, *sockets.udp)} == {socket.SOCK_STREAM, socket.SOCK_DGRAM}
        assert not any(sock.getblocking() for sock in (*sockets.tcp, *sockets.udp))
        with socket.create_connection(("127.0.0.1", sockets.port)):
            pass


def test_port_is_kept_from_run_to_run(data: Path) -> None:
    with closing(open_sockets(LOOPBACK, data)) as sockets:
        first = sockets.port
    with closing(open_sockets(LOOPBACK, data)) as sockets:
        assert sockets.port == first
    assert (data / PORT_FILE).read_text() == f"{first}\n"


def test_preferred_port_is_used_if_it_is_free(data: Path, busy_port: int) -> None:
    with closing(open_sockets(LOOPBACK, data)) as sockets:
        free = sockets.port
    (data / PORT_FILE).unlink()
    with closing(open_sockets(None, data, [free])) as sockets:
        assert sockets.port == free
        (data / PORT_FILE).unlink()
        with closing(open_sockets(None, data, [free])) as second:
            assert second.port != free, "the first node of this machine has it"
    (data / PORT_FILE).write_text(f"{busy_port}\n")
    with closing(open_sockets(None, data, [free])) as sockets:
        assert sockets.port == free
    (data / PORT_FILE).unlink()
    with closing(open_sockets(LOOPBACK, data)) as sockets:
        assert sockets.port != free, "port 0 asks for a free one"


def test_busy_saved_port_is_replaced(data: Path, busy_port: int) -> None:
    (data / PORT_FILE).write_text(f"{busy_port}\n")
    with closing(open_sockets(LOOPBACK, data)) as sockets:
        assert sockets.port != busy_port
        assert (data / PORT_FILE).read_text() == f"{sockets.port}\n"


@pytest.mark.parametrize("content", [b"", b"x", b"0\n", b"-1\n", b"65536\n", b"9" * 100, b"\xff\xfe"])
def test_invalid_saved_port_is_ignored(data: Path, content: bytes) -> None:
    (data / PORT_FILE).write_bytes(content)
    with closing(open_sockets(LOOPBACK, data)) as sockets:
        assert 0 < sockets.port < 65536


def test_configured_port_has_no_fallback(data: Path, busy_port: int) -> None:
    with pytest.raises(CannotListenForPeers, match=rf"127.0.0.1:{busy_port}.*\nhint: .*peer_listen"):
        open_sockets(Address("127.0.0.1", busy_port), data)
    assert not (data / PORT_FILE).exists()


def test_port_must_be_free_for_both_protocols(data: Path) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", 0))
        with pytest.raises(CannotListenForPeers):
            open_sockets(Address("127.0.0.1", other.getsockname()[1]), data)


def test_foreign_address_is_reported(data: Path) -> None:
    with pytest.raises(CannotListenForPeers, match="cannot listen for peers on"):
        open_sockets(Address("127.0.0.1.example.invalid", 7000), data)


def test_unwritable_directory_only_loses_the_port(data: Path) -> None:
    (data / "tmp").rmdir()
    with closing(open_sockets(LOOPBACK, data)) as sockets:
        assert sockets.port
    assert not (data / PORT_FILE).exists()

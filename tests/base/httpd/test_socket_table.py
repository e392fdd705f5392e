"""Finding the owner of a connection on Linux, by the address and port of both ends."""

from __future__ import annotations

import os
import socket
import sys
from contextlib import ExitStack

import pytest

from p2pmods.base.httpd.socket_table import SocketAddress, SocketEndpoints, client_socket

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="sock_diag")


def accept(server):
    accepted, address = server.accept()
    return accepted, SocketEndpoints(
        SocketAddress.parse(*address[:2]), SocketAddress.parse(*accepted.getsockname()[:2])
    )


def test_sockets_with_the_same_port_on_different_addresses_are_distinguished() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, ExitStack() as stack:
        port, inodes = 0, {}
        for number in range(1, 10):
            client = socket.create_connection(server.getsockname(), source_address=(f"127.0.9.{number}", port))
            port = stack.enter_context(client).getsockname()[1]
            accepted, endpoints = accept(server)
            stack.enter_context(accepted)
            inodes[endpoints] = os.fstat(client.fileno()).st_ino
        assert {endpoints: client_socket(endpoints)[1] for endpoints in inodes} == inodes
        assert client_socket(SocketEndpoints(SocketAddress.parse("127.0.9.200", port), endpoints.server)) == (
            None,
            None,
        )


@pytest.mark.parametrize(("family", "host"), [("AF_INET", "127.0.0.1"), ("AF_INET6", "::ffff:127.0.0.1")])
def test_local_connection_reports_its_user_and_inode(family: str, host: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket(getattr(socket, family)) as client:
        client.connect((host, server.getsockname()[1]))
        accepted, endpoints = accept(server)
        with accepted:
            assert client_socket(endpoints) == (os.getuid(), os.fstat(client.fileno()).st_ino)
            assert client_socket(
                SocketEndpoints(endpoints.client, SocketAddress.parse("127.0.0.2", endpoints.server.port))
            ) == (None, None)


def test_ipv6_connection_reports_its_user_and_inode() -> None:
    try:
        server = socket.create_server(("::1", 0), family=socket.AF_INET6)
    except OSError:
        pytest.skip("no IPv6 here")
    with server, socket.socket(socket.AF_INET6) as client:
        client.connect(server.getsockname())
        accepted, endpoints = accept(server)
        with accepted:
            assert client_socket(endpoints) == (os.getuid(), os.fstat(client.fileno()).st_ino)


def test_listener_on_the_port_of_a_former_client_is_not_its_owner() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        endpoints = SocketEndpoints(SocketAddress.parse(*listener.getsockname()), SocketAddress.parse("127.0.0.1", 1))
        assert client_socket(endpoints) == (None, None)

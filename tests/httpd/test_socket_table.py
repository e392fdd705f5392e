"""Whose a connection is, by Linux's own tables: both ends count, address and port."""

from __future__ import annotations

import os
import socket
import sys
from contextlib import ExitStack

import pytest

from p2pmods.httpd.socket_table import End, Ends, client_socket

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="sock_diag")


def accept(server):
    accepted, address = server.accept()
    return accepted, Ends(End.of(*address[:2]), End.of(*accepted.getsockname()[:2]))


def test_who_shares_a_port_with_a_user_is_not_taken_for_him() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, ExitStack() as stack:
        port, inodes = 0, {}
        for number in range(1, 100):  # more than one datagram of the kernel tells of
            client = socket.create_connection(server.getsockname(), source_address=(f"127.0.9.{number}", port))
            port = stack.enter_context(client).getsockname()[1]
            accepted, ends = accept(server)
            stack.enter_context(accepted)
            inodes[ends] = os.fstat(client.fileno()).st_ino
        assert {ends: client_socket(ends)[1] for ends in inodes} == inodes
        assert client_socket(Ends(End.of("127.0.9.200", port), ends.server)) == (None, None)


@pytest.mark.parametrize(("family", "host"), [("AF_INET", "127.0.0.1"), ("AF_INET6", "::ffff:127.0.0.1")])
def test_a_connection_of_this_machine_has_a_user(family: str, host: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket(getattr(socket, family)) as client:
        client.connect((host, server.getsockname()[1]))
        accepted, ends = accept(server)
        with accepted:
            assert client_socket(ends) == (os.getuid(), os.fstat(client.fileno()).st_ino)
            assert client_socket(Ends(ends.client, End.of("127.0.0.2", ends.server.port))) == (None, None)

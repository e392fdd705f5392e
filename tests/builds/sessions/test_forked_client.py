"""A connection belongs to the `go` command, and not to a child that has just inherited its sockets."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from ipaddress import ip_address

import pytest

from p2pmods.base.httpd.socket_table import SocketAddress, SocketEndpoints
from p2pmods.builds.sessions import client_process


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize("parent_has_socket", [True, False])
def test_child_is_the_client_only_if_its_parent_lacks_the_socket(monkeypatch, parent_has_socket):
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[client.fileno()]) as child,
    ):
        own, other = (SocketAddress(ip_address("127.0.0.1"), end.getsockname()[1]) for end in (client, server))
        monkeypatch.setattr(client_process, "_go_pids", lambda: [child.pid, os.getpid()])
        monkeypatch.setattr(client_process, "is_named_go", lambda pid: pid in (child.pid, os.getpid()))
        if not parent_has_socket:
            client.close()
        found = client_process.GoProcesses().find(SocketEndpoints(client=own, server=other), [])
        assert found.pid == (os.getpid() if parent_has_socket else child.pid)

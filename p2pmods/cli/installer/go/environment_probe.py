"""Test whether a node can read the environment of a `go` command, which has the user's Git credentials.

macOS hides the environment of a restricted binary from every other process of the same user (sysctl_procargsx in
XNU). That depends on how `go` was signed and not on who asks, so this process can stand in for the node.
"""

from __future__ import annotations

import socket
import subprocess
import tempfile
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.httpd.socket_table import SocketAddress, SocketEndpoints
from p2pmods.base.system.programs import invocation
from p2pmods.builds.sessions.client_process import GoProcesses, read_go_command
from p2pmods.go.gocmd.run_go import GO_TIMEOUT, find_real_go

if TYPE_CHECKING:
    from collections.abc import Mapping

_SETTINGS: Final = {"GOENV": "off", "GOFLAGS": "", "GO111MODULE": "on", "GOWORK": "off", "GOTOOLCHAIN": "local"}
_POLL_INTERVAL: Final = 0.1  # Seconds between checks whether `go` has exited without connecting.


def can_read_go_environment(environ: Mapping[str, str]) -> bool:
    """Let `go` connect to a loopback port that never responds, and inspect it as the node inspects its clients."""
    go = find_real_go(environ)
    if go is None:
        return False
    with (
        suppress(OSError),
        socket.create_server(("127.0.0.1", 0)) as server,
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch,
    ):
        proxy = f"http://127.0.0.1:{server.getsockname()[1]}"
        env = {**environ, **_SETTINGS, "GOPROXY": proxy, "GONOPROXY": "none", "GOMODCACHE": scratch}
        command, null = invocation([go, "list", "-m", "probe.invalid/m@v1.0.0"], env), subprocess.DEVNULL
        with subprocess.Popen(command, cwd=scratch, env=env, stdin=null, stdout=null, stderr=null) as process:
            try:
                return _client_environment(server, process).get("GOPROXY") == proxy
            finally:
                process.kill()
    return False


def _client_environment(server: socket.socket, go: subprocess.Popen[bytes]) -> Mapping[str, str]:
    server.settimeout(_POLL_INTERVAL)
    for _ in range(round(GO_TIMEOUT / _POLL_INTERVAL)):
        with suppress(TimeoutError):
            connection, address = server.accept()
            with connection:
                ends = SocketEndpoints(SocketAddress.parse(*address), SocketAddress.parse(*server.getsockname()))
                client = GoProcesses().find(ends, [go.pid])
                command = None if client is None else read_go_command(client, {})
                return {} if command is None else command.environment
        if go.poll() is not None:
            break
    return {}

"""Lets `obstore` use a server whose certificate the node and the `go` command trust, but `obstore` does not.

Its TLS library is stricter than Go's, and has no option to relax that. For example, it rejects a server whose own
certificate is marked as a CA, which is what `openssl req -x509` creates. So `obstore` sends plain HTTP to a web
proxy on loopback, which adds TLS with the node's own verification. The signed headers, including Host, stay as they
are. The proxy connects only to the bucket's endpoint.
"""

from __future__ import annotations

import os
import re
import socket
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.errors import SourceError
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.net.connect_watchdog import ConnectWatchdog
from p2pmods.sources.upstream.net.streams import ConnectFailed, ProxyLoginRejected, TcpStream
from p2pmods.sources.upstream.proxy.pool import ConnectionPool
from p2pmods.sources.upstream.proxy.url import parse_request_url

if TYPE_CHECKING:
    from p2pmods.sources.upstream.net.streams import Stream

CONNECT_TIMEOUT: Final = 10.0  # seconds, for each step of connecting
ACCEPT_RETRY_DELAY: Final = 0.1  # seconds to wait if the process has no file descriptor left
IDLE_TIMEOUT: Final = 86400.0  # seconds from one request to the next, which include the slowest download
MAX_HEAD: Final = 64 << 10
_REQUEST_LINE: Final = re.compile(rb"([A-Z]+ )http://([^/ ]+)(/[^ ]* HTTP/1\.1\r\n)")
_CONTENT_LENGTH: Final = re.compile(rb"\r\ncontent-length: ([0-9]{1,15})\r\n", re.IGNORECASE)


class TlsRelay:
    """The relay to the https:// URL `endpoint`. After `start`, use `plain_endpoint` through `proxy_url`."""

    def __init__(self, endpoint: str) -> None:
        self.plain_endpoint = endpoint.replace("https", "http", 1)
        self.proxy_url = ""
        self.rejected_logins = 0  # how often the web proxy has rejected its password
        self._endpoint = endpoint
        self._pool = ConnectionPool(os.environ, idle_timeout=0)

    async def start(self) -> bool:
        """Start the relay if the node trusts the server, and return whether it runs. It ends with the event loop."""
        with suppress(ConnectFailed, SourceError, OSError):
            (await self._connect()).close()
            if not self.proxy_url:
                listener = trio.socket.from_stdlib_socket(socket.create_server(("127.0.0.1", 0)))
                self.proxy_url = f"http://127.0.0.1:{listener.getsockname()[1]}"
                trio.lowlevel.spawn_system_task(self._serve, listener)
        return bool(self.proxy_url)

    async def _connect(self) -> Stream:
        url = parse_request_url(self._endpoint, "", {})
        watchdog = ConnectWatchdog(
            HostReachability(), url.authority, unresponsive_timeout=CONNECT_TIMEOUT, connect_timeout=CONNECT_TIMEOUT
        )
        try:
            return await self._pool.open_stream(url, watchdog)
        except ProxyLoginRejected:
            self.rejected_logins += 1
            raise

    async def _serve(self, listener: trio.socket.SocketType) -> None:
        with listener:
            async with trio.open_nursery() as nursery:
                while True:
                    try:
                        client, _ = await listener.accept()
                    except OSError:
                        await trio.sleep(ACCEPT_RETRY_DELAY)
                    else:
                        nursery.start_soon(self._relay, socket.socket(fileno=client.detach()))

    async def _relay(self, sock: socket.socket) -> None:
        """Serve one connection. After a failure it is closed, which `obstore` reports."""
        with (
            sock,
            error_boundary("a connection to the bucket"),
            suppress(ConnectFailed, SourceError, OSError),
            closing(TcpStream(sock)) as client,
            closing(await self._connect()) as server,
        ):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_copy_responses, server, client, nursery.cancel_scope)
                with suppress(OSError, EOFError, trio.TooSlowError):
                    await self._copy_requests(client, server)
                nursery.cancel_scope.cancel()

    async def _copy_requests(self, client: Stream, server: Stream) -> None:
        """Forward requests without the host in their first line, until one is invalid or for another host."""
        host, data = parse_request_url(self.plain_endpoint, "", {}).host_header.lower().encode(), b""
        while True:
            with trio.fail_after(IDLE_TIMEOUT):
                while b"\r\n\r\n" not in data and len(data) <= MAX_HEAD:
                    data += await _receive(client)
            line, head_size = _REQUEST_LINE.match(data), data.find(b"\r\n\r\n") + 4
            if line is None or line[2] != host or head_size < line.end():
                return
            await server.send(line[1] + line[3] + data[line.end() : head_size])
            length = _CONTENT_LENGTH.search(data, 0, head_size)
            missing, data = int(length[1]) if length else 0, data[head_size:]
            while missing:
                data = data or await _receive(client)
                part, data = data[:missing], data[missing:]
                await server.send(part)
                missing -= len(part)


async def _receive(stream: Stream) -> bytes:
    if data := await stream.receive():
        return bytes(data)
    raise EOFError


async def _copy_responses(server: Stream, client: Stream, connection: trio.CancelScope) -> None:
    with suppress(OSError, EOFError):
        while True:
            await client.send(await _receive(server))
    connection.cancel()

"""The pool of connections to upstreams, which are either direct or go through a web proxy."""

from __future__ import annotations

import socket
from functools import partial
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

import trio

from p2pmods.concurrency.race import Attempt, race
from p2pmods.concurrency.request_context import is_in_haste
from p2pmods.errors import printable
from p2pmods.gomod.urls import Url, parse_url
from p2pmods.upstream.errors import Unreachable, UpstreamRefused
from p2pmods.upstream.net.connect_watchdog import Contact, NoAnswer
from p2pmods.upstream.net.dial import NameResolver, dial
from p2pmods.upstream.net.local_network import is_inside_address, is_inside_name
from p2pmods.upstream.net.sockets import BrokeOff, ConnectFailed, Stream, TcpStream, TlsStream, cause
from p2pmods.upstream.net.socks import connect_through
from p2pmods.upstream.net.tls import client_context
from p2pmods.upstream.net.web_proxy import NetProxies, net_proxies
from p2pmods.upstream.proxy.goauth import basic_auth
from p2pmods.upstream.proxy.http1 import UpstreamConnection
from p2pmods.upstream.proxy.response import TOO_MANY, ResponseHead
from p2pmods.upstream.proxy.url import Origin, split_host

if TYPE_CHECKING:
    import ssl
    from collections.abc import Mapping

    from p2pmods.upstream.proxy.hosts import UpstreamHost

_SCHEMES: Final = ("http", "https")  # the schemes that an upstream may use
_Answered = tuple[UpstreamConnection, ResponseHead]
_PROXY_PORTS: Final = {"http": 80, "https": 443, "socks5": 1080, "socks5h": 1080}


class Connections:
    """Opens and pools connections. The trusted certificates and the web proxies are taken from `environ`."""

    def __init__(self, environ: Mapping[str, str], idle_for: float) -> None:
        self._idle_for = idle_for
        self._environ = environ
        self._proxies: NetProxies = net_proxies(environ)
        self._names = NameResolver()
        self._context: ssl.SSLContext | None = None
        self._idle: dict[tuple[str, str], list[UpstreamConnection]] = {}
        self._is_closed = False

    def proxy_for(self, origin: Origin) -> str | None:
        """Return the URL of the web proxy for `url`, or None."""
        return self._proxies.proxy_for(origin.scheme, origin.host, origin.port)

    def web_proxy_for(self, origin: Origin) -> str | None:
        """Return the web proxy that receives the request itself instead of tunneling it, or None.

        This is the case only for plain HTTP through a proxy that is not SOCKS.
        """
        via = self.proxy_for(origin) if origin.scheme == "http" else None
        return None if via is None or via.lower().startswith("socks5") else via

    def sends_no_proxy_password(self, origin: Origin) -> bool:
        """Return whether `url` can be reached without sending a password to a web proxy."""
        via = self.proxy_for(origin)
        try:
            return via is None or not _read_proxy(via)[1].user
        except ValueError:
            return False

    async def is_inside(self, origin: Origin) -> bool:
        """Return whether `url` is on an internal network. Raises OSError if the name cannot be resolved locally."""
        if is_inside_name(origin.host):
            return True
        return any(map(is_inside_address, await self._names.resolve(origin.host)))

    async def take(self, origin: Origin, contact: Contact) -> UpstreamConnection:
        """Return a connection for `send_request`: an idle one if possible, or else a new one from `connect`."""
        return self._take_idle(origin) or await self.connect(origin, contact)

    async def ask(
        self, taken: UpstreamConnection, origin: Origin, request: bytes, contact: Contact, host: UpstreamHost
    ) -> _Answered:
        """Send a complete request, and return the connection that was used and the response head.

        The caller must `release` that connection. The other end of an idle connection may be gone, so if a reused
        `connection` is slow to respond, a hedged request on a new connection races it. Raises ConnectionLost and the
        errors of `connect`.
        """
        if taken.is_new:
            return await _asked(taken, request)
        started = trio.current_time()

        async def on_idle() -> _Answered | NoAnswer:
            return await _asked(taken, request)

        async def on_new() -> _Answered | NoAnswer:
            try:
                async with host.races:
                    response = await _asked(await self.connect(origin, contact), request)
            except NoAnswer as timeout:
                if is_in_haste():
                    return timeout  # neither connection has shown any sign of life
                raise
            if response[1].status in TOO_MANY:  # this says nothing about the reused connection
                response[0].close()
                raise BrokeOff(f"server returned HTTP {response[1].status}")
            return response

        first = await race(
            [Attempt(on_idle, host.race_after), Attempt(on_new)],
            losing=Exception,
            close=lambda result: None if isinstance(result, NoAnswer) else result[0].close(),
        )
        if isinstance(first, NoAnswer):
            raise first
        host.raced(trio.current_time() - started, won=first[0] is taken)
        return first

    def _take_idle(self, origin: Origin) -> UpstreamConnection | None:
        idle = self._idle.get((origin.scheme, origin.authority), [])
        while idle:
            connection = idle.pop()
            if trio.current_time() - connection.idle_since < self._idle_for and connection.is_quiet():
                return connection
            connection.close()
        return None

    async def connect(self, origin: Origin, contact: Contact) -> UpstreamConnection:
        """Open a new connection under `watchdog`. The caller must `release` it.

        Raises ConnectFailed, or Unreachable or UpstreamRefused if the settings are unusable.
        """
        try:
            stream = await contact.make(partial(self._open, origin, contact), close=lambda stream: stream.close())
            return UpstreamConnection(stream)
        except (OSError, BrokeOff) as error:
            raise ConnectFailed(cause(error)) from error

    def put_back(self, origin: Origin, connection: UpstreamConnection) -> None:
        """Return a connection to the pool after its request has finished or was abandoned."""
        self._close_stale()
        if self._is_closed or not connection.is_reusable:
            connection.close()
            return
        connection.idle_since = trio.current_time()
        self._idle.setdefault((origin.scheme, origin.authority), []).append(connection)

    def _close_stale(self) -> None:
        for idle in self._idle.values():  # each list is ordered by idle_since
            while idle and trio.current_time() - idle[0].idle_since >= self._idle_for:
                idle.pop(0).close()

    def forget(self, authority: str) -> None:
        """Close the idle connections to a host that could not be reached."""
        for scheme in _SCHEMES:
            for connection in self._idle.pop((scheme, authority), []):
                connection.close()

    def network_changed(self) -> None:
        """Clear the DNS cache and close all idle connections, whose local address may have disappeared without
        notice.
        """
        self._names = NameResolver()
        for idle in self._idle.values():
            for connection in idle:
                connection.close()
        self._idle.clear()

    def close(self) -> None:
        """Close all idle connections now, and the others when they are released."""
        self._is_closed = True
        self.network_changed()

    async def _open(self, origin: Origin, contact: Contact) -> Stream:
        via = self.proxy_for(origin)
        if via is None:
            stream = await self._dial(origin.host, origin.port, contact)
        else:
            stream = await self._dial_proxy(via, origin, contact)
        contact.answered()
        return await self._start_tls(stream, origin, origin.host) if origin.scheme == "https" else stream

    async def _dial(self, host: str, port: int, contact: Contact) -> Stream:
        addresses = await self._names.resolve(host)
        contact.answered(by_host=False)
        stream = await dial(addresses, port)
        return TcpStream(socket.socket(fileno=stream.socket.detach()))

    async def _dial_proxy(self, via: str, origin: Origin, contact: Contact) -> Stream:
        """Return a stream to the web proxy `via`. For HTTPS or SOCKS, the stream is a tunnel to `url`."""
        try:
            scheme, parts = _read_proxy(via)
            host, port = split_host(parts.host)
        except ValueError as error:
            raise UpstreamRefused(origin.name, f"invalid HTTP_PROXY or HTTPS_PROXY: {error}") from error
        stream = await self._dial(host, port or _PROXY_PORTS[scheme], contact)
        contact.answered(by_host=False)
        if scheme.startswith("socks5"):
            try:
                await connect_through(stream, origin.host, origin.port, _login(parts.user))
            except BaseException:
                stream.close()
                raise
            return stream
        if scheme == "https":
            stream = await self._start_tls(stream, origin, host)
        if origin.scheme == "https":
            await _tunnel(stream, origin, proxy_authorization(via))
        return stream

    async def _start_tls(self, stream: Stream, origin: Origin, host: str) -> Stream:
        try:
            context = self._tls_context(origin.name)
            # Like crypto/tls, drop a trailing dot, which names in certificates do not have.
            secured = TlsStream(stream, context, host.rstrip("."))
            await secured.handshake()
        except BaseException:
            stream.close()
            raise
        return secured

    def _tls_context(self, name: str) -> ssl.SSLContext:
        if self._context is None:
            try:
                self._context = client_context(self._environ, ["http/1.1"])
            except OSError as error:
                raise Unreachable(
                    name, f"cannot read SSL_CERT_FILE or SSL_CERT_DIR: {printable(str(error))}"
                ) from error
        return self._context


async def _asked(connection: UpstreamConnection, request: bytes) -> _Answered:
    """Send `request`, and return the connection and the response head. Close the connection on any error."""
    try:
        return connection, await connection.ask(request)
    except BaseException:
        connection.close()
        raise


def _read_proxy(via: str) -> tuple[str, Url]:
    """Return the scheme and the other parts of a web proxy's URL. Raises ValueError."""
    scheme, _, rest = via.partition("://")
    if scheme.lower() not in _PROXY_PORTS:
        raise ValueError("scheme must be http, https, socks5 or socks5h")
    return scheme.lower(), parse_url(f"http://{rest}")


def _login(user: str) -> tuple[str, str] | None:
    """Return the username and password in the userinfo part of a URL, or None if it is empty."""
    login, _, password = user.partition(":")
    return (unquote(login), unquote(password)) if user else None


def proxy_authorization(via: str) -> bytes:
    """Return the Proxy-Authorization header line for the credentials in a web proxy's URL, or b"" if it has none."""
    login = _login(_read_proxy(via)[1].user)
    return b"" if login is None else f"Proxy-Authorization: {basic_auth(*login)}\r\n".encode("ascii")


async def _tunnel(stream: Stream, origin: Origin, authorization: bytes) -> None:
    """Ask the web proxy to connect `stream` to `url`, with CONNECT. Raises ConnectFailed or ConnectionLost."""
    connection = UpstreamConnection(stream)
    target = origin.authority.encode("ascii")
    try:
        head = await connection.ask(b"CONNECT %b HTTP/1.1\r\nHost: %b\r\n%b\r\n" % (target, target, authorization))
        if not 200 <= head.status < 300:
            raise ConnectFailed(f"the HTTP proxy rejected CONNECT with status {head.status}")
    except BaseException:
        connection.close()
        raise
    connection.close_parser()

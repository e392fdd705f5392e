"""The pool of connections to upstreams, direct or through a web proxy."""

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

_SCHEMES: Final = ("http", "https")  # of upstreams
_Answered = tuple[UpstreamConnection, ResponseHead]
_PROXY_PORTS: Final = {"http": 80, "https": 443, "socks5": 1080, "socks5h": 1080}


class Connections:
    """Opens and pools connections. `environ` has the trusted certificates and the web proxies."""

    def __init__(self, environ: Mapping[str, str], idle_for: float) -> None:
        self._idle_for = idle_for
        self._environ = environ
        self._proxies: NetProxies = net_proxies(environ)
        self._names = NameResolver()
        self._context: ssl.SSLContext | None = None
        self._idle: dict[tuple[str, str], list[UpstreamConnection]] = {}
        self._is_closed = False

    def proxy_for(self, origin: Origin) -> str | None:
        """The URL of the web proxy for `origin`, or None."""
        return self._proxies.proxy_for(origin.scheme, origin.host, origin.port)

    def web_proxy_for(self, origin: Origin) -> str | None:
        """The proxy that gets the request itself instead of a tunnel: for http, not through SOCKS. Or None."""
        via = self.proxy_for(origin) if origin.scheme == "http" else None
        return None if via is None or via.lower().startswith("socks5") else via

    def sends_no_proxy_password(self, origin: Origin) -> bool:
        """Whether `origin` is reached without sending a password to a web proxy."""
        via = self.proxy_for(origin)
        try:
            return via is None or not _read_proxy(via)[1].user
        except ValueError:
            return False

    async def is_inside(self, origin: Origin) -> bool:
        """Whether `origin` is inside this network. Raises OSError for a name that cannot be resolved here."""
        if is_inside_name(origin.host):
            return True
        return any(map(is_inside_address, await self._names.resolve(origin.host)))

    async def take(self, origin: Origin, contact: Contact) -> UpstreamConnection:
        """A connection for `ask`: an idle one, or a new one as by `connect`."""
        return self._take_idle(origin) or await self.connect(origin, contact)

    async def ask(
        self, taken: UpstreamConnection, origin: Origin, request: bytes, contact: Contact, host: UpstreamHost
    ) -> _Answered:
        """Send a complete request. The head of the answer, and its connection, which is to be returned by `put_back`.

        The other end of an idle connection may be gone: if `taken` was one and is silent, a new one races it. Raises
        as `connect` does, and BrokeOff.
        """
        if taken.is_new:
            return await _asked(taken, request)
        began = trio.current_time()

        async def on_idle() -> _Answered | NoAnswer:
            return await _asked(taken, request)

        async def on_new() -> _Answered | NoAnswer:
            try:
                async with host.races:
                    answered = await _asked(await self.connect(origin, contact), request)
            except NoAnswer as silence:
                if is_in_haste():
                    return silence  # without a sign of life on either
                raise
            if answered[1].status in TOO_MANY:  # which says nothing of the other connection
                answered[0].close()
                raise BrokeOff(f"server returned HTTP {answered[1].status}")
            return answered

        first = await race(
            [Attempt(on_idle, host.race_after), Attempt(on_new)],
            losing=Exception,
            close=lambda one: None if isinstance(one, NoAnswer) else one[0].close(),
        )
        if isinstance(first, NoAnswer):
            raise first
        host.raced(trio.current_time() - began, won=first[0] is taken)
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
        """A new connection, which `contact` watches while it is made; return it with `put_back`.

        Raises ConnectFailed; Unreachable and UpstreamRefused for unusable settings.
        """
        try:
            stream = await contact.make(partial(self._open, origin, contact), close=lambda stream: stream.close())
            return UpstreamConnection(stream)
        except (OSError, BrokeOff) as error:
            raise ConnectFailed(cause(error)) from error

    def put_back(self, origin: Origin, connection: UpstreamConnection) -> None:
        """Return a connection to the pool after its request has ended or was given up."""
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
        """Close idle connections to a host that could not be reached."""
        for scheme in _SCHEMES:
            for connection in self._idle.pop((scheme, authority), []):
                connection.close()

    def network_changed(self) -> None:
        """Forget names, and close every idle connection: its address may be gone, and nobody would say so."""
        self._names = NameResolver()
        for idle in self._idle.values():
            for connection in idle:
                connection.close()
        self._idle.clear()

    def close(self) -> None:
        """Close every idle connection now, and those in use when they are put back."""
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
        """A stream to the web proxy `via`; for https or SOCKS, a tunnel through it to `origin`."""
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
            secured = TlsStream(stream, context, host.rstrip("."))  # certificates have no final dot; as crypto/tls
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
    """The connection, and the head of the answer. It is closed if none comes."""
    try:
        return connection, await connection.ask(request)
    except BaseException:
        connection.close()
        raise


def _read_proxy(via: str) -> tuple[str, Url]:
    """The scheme and the other parts of a web proxy's URL. Raises ValueError."""
    scheme, _, rest = via.partition("://")
    if scheme.lower() not in _PROXY_PORTS:
        raise ValueError("scheme must be http, https, socks5 or socks5h")
    return scheme.lower(), parse_url(f"http://{rest}")


def _login(user: str) -> tuple[str, str] | None:
    """Name and password from the user part of a URL."""
    login, _, password = user.partition(":")
    return (unquote(login), unquote(password)) if user else None


def proxy_authorization(via: str) -> bytes:
    """The Proxy-Authorization header line for the credentials in a web proxy's URL; empty without any."""
    login = _login(_read_proxy(via)[1].user)
    return b"" if login is None else f"Proxy-Authorization: {basic_auth(*login)}\r\n".encode("ascii")


async def _tunnel(stream: Stream, origin: Origin, authorization: bytes) -> None:
    """Make the web proxy connect `stream` to `origin`. Raises ConnectFailed, BrokeOff."""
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

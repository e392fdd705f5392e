"""The pool of connections to upstreams, which are either direct or go through a web proxy."""

from __future__ import annotations

import base64
import socket
import ssl
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.race import DEFAULT_HEAD_START, Attempt, race
from p2pmods.base.concurrency.request_context import is_fail_fast
from p2pmods.base.concurrency.waiting_clients import has_waiting_command
from p2pmods.base.errors import printable
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.sources.upstream.errors import InvalidWebProxy, LoginPaused, Unreachable, Withheld
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.net.connect_watchdog import ConnectTimeout, ConnectWatchdog
from p2pmods.sources.upstream.net.dial import NameResolver
from p2pmods.sources.upstream.net.internal_addresses import is_internal_address, is_internal_name
from p2pmods.sources.upstream.net.login_guard import CONTROL_TIMEOUT, LoginGuard
from p2pmods.sources.upstream.net.proxy_url import is_socks, proxy_address
from p2pmods.sources.upstream.net.socks import connect_through
from p2pmods.sources.upstream.net.streams import (
    ConnectFailed,
    ConnectionLost,
    ProxyLoginRejected,
    Stream,
    TcpStream,
    TlsStream,
    root_cause_message,
)
from p2pmods.sources.upstream.net.tls import client_context
from p2pmods.sources.upstream.net.web_routes import ConnectionKey, Destination, WebRoute, WebRoutes
from p2pmods.sources.upstream.proxy.http1 import UpstreamConnection
from p2pmods.sources.upstream.proxy.response_classification import THROTTLING_STATUSES, ResponseHead
from p2pmods.sources.upstream.proxy.web_proxy_logins import WebProxyLogins

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from p2pmods.sources.upstream.proxy.hosts import UpstreamHost
    from p2pmods.sources.upstream.proxy.url import RequestUrl

MAX_TLS_CONTEXTS: Final = 4  # Each takes about a megabyte.
UNUSED_TIMEOUT: Final = 4.0  # seconds; some servers wait only five for the first request of a connection
USER_AGENT: Final = b"User-Agent: p2pmods\r\n"


class RoutedConnection(UpstreamConnection):
    """A connection, and the route of the request that is using it."""

    def __init__(self, stream: Stream, route: WebRoute) -> None:
        super().__init__(stream)
        self.route = route


_Response = tuple[RoutedConnection, ResponseHead]


class ConnectionPool:
    """Opens and pools connections on the web routes of the calling task. `environ` has the node's own route.

    With `logins`, any method that may send the password of a web proxy can raise LoginPaused.
    """

    def __init__(self, environ: Mapping[str, str], idle_timeout: float, logins: LoginGuard | None = None) -> None:
        self.logins = WebProxyLogins(logins, self._contact)
        self.routes = WebRoutes(environ)
        self._idle_timeout = idle_timeout
        self._environ = environ
        self._resolver = NameResolver()
        self._contexts: BoundedDict[object, ssl.SSLContext] = BoundedDict(MAX_TLS_CONTEXTS)
        self._idle: dict[ConnectionKey, list[RoutedConnection]] = {}
        self._is_closed = False

    def connection_key(self, url: Destination) -> ConnectionKey:
        """Return the key of the first route to `url`."""
        return self.routes.candidates(url)[0].connection_key(url)

    def proxy_for(self, url: RequestUrl) -> str | None:
        """Return the URL of the first web proxy that a request for `url` may use, or None."""
        return next(filter(None, (route.proxy_for(url) for route in self.routes.candidates(url))), None)

    def sends_no_proxy_password(self, url: RequestUrl) -> bool:
        """Return whether `url` is reached without sending a password to a web proxy."""
        proxies = [route.proxy_for(url) for route in self.routes.candidates(url)]
        try:
            return all(via is None or proxy_address(via).login is None for via in proxies)
        except ValueError:
            return False

    async def is_internal(self, url: RequestUrl) -> bool:
        """Return whether `url` is on an internal network. Raises OSError if the name cannot be resolved locally."""
        if is_internal_name(url.host):
            return True
        return any(map(is_internal_address, await self._resolver.resolve(url.host)))

    async def acquire(self, url: RequestUrl, watchdog: ConnectWatchdog) -> RoutedConnection:
        """Return a connection for `send_request`: an idle one if possible, or else a new one from `connect`."""
        return self._take_idle(url) or await self.connect(url, watchdog)

    def idle_count(self, url: RequestUrl) -> int:
        self.close_stale()
        return len(self._idle.get(self.connection_key(url), ()))

    async def send_request(
        self,
        connection: RoutedConnection,
        url: RequestUrl,
        encode: Callable[[str | None], bytes],
        watchdog: ConnectWatchdog,
        host: UpstreamHost,
        check_clearance: Callable[[], None],
    ) -> _Response:
        """Send a complete request, and return the connection that was used and the response head.

        The caller must `release` that connection. The other end of an idle connection may be gone, so if a reused
        `connection` is slow to respond, a hedged request on a new connection races it. Raises ConnectionLost and the
        errors of `connect`. `check_clearance` is called before each write, and may raise Withheld. `encode`
        returns the request for a forwarding web proxy, or for None.
        """

        async def send_on(chosen: RoutedConnection) -> ResponseHead:
            def encode_if_cleared(via: str | None) -> bytes:
                try:
                    check_clearance()
                except Withheld:
                    self.release(url, chosen)
                    raise
                return encode(via)

            return await self._send(chosen, url, encode_if_cleared)

        if connection.is_new:
            return connection, await send_on(connection)
        started = trio.current_time()

        async def on_idle() -> _Response:
            return connection, await send_on(connection)

        async def on_new() -> _Response:
            async with host.hedge_limiter:
                new = await self.connect(url, watchdog)
                head = await send_on(new)
            if head.status in THROTTLING_STATUSES:  # this says nothing about the reused connection
                new.close()
                raise ConnectionLost(f"server returned HTTP {head.status}")
            return new, head

        # After a ConnectTimeout, neither connection has shown any sign of life.
        hedge = Attempt(on_new, final_errors=ConnectTimeout if is_fail_fast() else ())
        attempts = Attempt(on_idle, host.hedge_delay, final_errors=(Withheld, LoginPaused)), hedge
        first = await race(attempts, recoverable=Exception, close=lambda response: response[0].close())
        host.update_hedge_delay(trio.current_time() - started, reused_won=first[0] is connection)
        return first

    async def send_test(self, connection: RoutedConnection, url: RequestUrl) -> None:
        """Wait for any response from the host behind a forwarding web proxy. The request names no module."""
        await self._send(connection, url, partial(_test_request, url))

    async def _send(
        self, connection: RoutedConnection, url: RequestUrl, encode: Callable[[str | None], bytes]
    ) -> ResponseHead:
        via = connection.route.forwarding_proxy_for(url)
        if via is None:
            return await connection.send_request(encode(None))
        try:
            async with self.logins.turn(via):
                sent_at = trio.current_time()
                head = await connection.send_request(encode(via))
                if head.status == 407:
                    self.routes.record_rejected_login(connection.route)
                    await self.logins.record_rejected(via, connection.route, sent_at=sent_at)
                elif head.status != 403 and head.status < 500:
                    self.logins.record_allowed(via, url, sent_at=sent_at)
                return head
        except (LoginPaused, trio.Cancelled):
            connection.close()
            raise

    def paused_proxy(self, url: Destination) -> str | None:
        """Return the web proxy whose rejected password keeps background work from `url`, if any."""
        via = self._without_paused(url, self.routes.for_background(url))[0].proxy_for(url)
        return via if self.logins.is_paused(via) else None

    def _without_paused(self, url: Destination, routes: Sequence[WebRoute]) -> Sequence[WebRoute]:
        """Drop the routes with a rejected password, if another has a web proxy, and so may have the new one."""
        others = [route for route in routes if not self.logins.is_paused(route.proxy_for(url))]
        return others if any(route.proxy_for(url) for route in others) else routes

    def _take_idle(self, url: RequestUrl) -> RoutedConnection | None:
        route = self.routes.candidates(url)[0]
        idle = self._idle.get(route.connection_key(url), [])
        while idle:
            connection = idle.pop()
            idle_time = trio.current_time() - connection.idle_since
            is_fresh = connection.is_unused and idle_time < UNUSED_TIMEOUT  # It may have unread TLS session tickets.
            if is_fresh or (idle_time < self._idle_timeout and connection.is_quiet()):
                connection.route = route
                return connection
            connection.close()
        return None

    async def connect(
        self, url: RequestUrl, watchdog: ConnectWatchdog, routes: Sequence[WebRoute] = ()
    ) -> RoutedConnection:
        """Open a new connection under `watchdog`, on one of `routes` if any are given. The caller must `release` it.

        Raises ConnectFailed, or Unreachable or UpstreamRefused if the settings are unusable.
        """
        return RoutedConnection(*await self._open_any(url, watchdog, routes))

    async def open_stream(self, url: RequestUrl, watchdog: ConnectWatchdog) -> Stream:
        """Like `connect`, but on the route in `environ`, whatever the command's is. The caller closes the stream."""
        return (await self._open_any(url, watchdog, [self.routes.own]))[0]

    async def _open_any(
        self, url: RequestUrl, watchdog: ConnectWatchdog, routes: Sequence[WebRoute]
    ) -> tuple[Stream, WebRoute]:
        """Race the routes that lead through different web proxies, because a firewall may drop packets silently."""
        routes = routes or self.routes.candidates(url)
        by_proxy: dict[str | None, list[WebRoute]] = {}
        for route in routes if has_waiting_command() else self._without_paused(url, routes):
            by_proxy.setdefault(route.proxy_for(url), []).append(route)
        first, *fallbacks = by_proxy.values()

        async def open_fallback(group: list[WebRoute]) -> tuple[Stream, WebRoute]:
            async with self.logins.turn(_tunneling_proxy(group[0], url)):
                return await self._open_trusted(url, watchdog, group)

        calls = [partial(self._open_trusted, url, watchdog, first)]
        calls += [partial(open_fallback, group) for group in fallbacks]

        def close(opened: tuple[Stream, WebRoute]) -> None:
            opened[0].close()

        async def open_first() -> tuple[Stream, WebRoute]:
            errors = OSError, ConnectFailed, ConnectionLost, Unreachable, InvalidWebProxy, LoginPaused
            return await race([Attempt(call, DEFAULT_HEAD_START) for call in calls], recoverable=errors, close=close)

        try:
            async with self.logins.turn(_tunneling_proxy(first[0], url)):  # This wait is no silence of the host.
                return await watchdog.watch(open_first if fallbacks else calls[0], close=close)
        except (OSError, ConnectionLost) as error:
            self._forget_addresses(url, routes)
            raise ConnectFailed(root_cause_message(error)) from error
        except ConnectFailed:
            self._forget_addresses(url, routes)
            raise

    def _forget_addresses(self, url: RequestUrl, routes: Sequence[WebRoute]) -> None:
        """Make the next connection resolve the names again, because a captive portal may have answered for them."""
        for route in routes:
            via = route.proxy_for(url)
            with suppress(ValueError):
                self._resolver.forget(url.host if via is None else proxy_address(via).host)

    def release(self, url: RequestUrl, connection: RoutedConnection) -> None:
        """Return a connection to the pool after its request has finished or was abandoned."""
        self.close_stale()
        if self._is_closed or not connection.is_reusable:
            connection.close()
            return
        connection.idle_since = trio.current_time()
        self._idle.setdefault(connection.route.connection_key(url), []).append(connection)

    def close_stale(self) -> None:
        """Close the connections that have been idle for too long to be used again."""
        for key, idle in list(self._idle.items()):  # each list is ordered by idle_since
            while idle and trio.current_time() - idle[0].idle_since >= self._idle_timeout:
                idle.pop(0).close()
            if not idle:
                del self._idle[key]

    def close_idle(self, url: RequestUrl) -> None:
        """Close the idle connections to a host that the calling task could not reach, and forget its addresses."""
        self._forget_addresses(url, self.routes.candidates(url))
        for route in self.routes.candidates(url):
            for connection in self._idle.pop(route.connection_key(url), []):
                connection.close()

    def network_changed(self) -> None:
        """Clear the DNS cache and close all idle connections, whose local address may no longer exist."""
        self.routes.network_changed()
        self._resolver = NameResolver()
        for idle in self._idle.values():
            for connection in idle:
                connection.close()
        self._idle.clear()

    def close(self) -> None:
        """Close all idle connections now, and the others when they are released."""
        self._is_closed = True
        self.network_changed()

    async def _open_trusted(
        self, url: RequestUrl, watchdog: ConnectWatchdog, routes: Sequence[WebRoute]
    ) -> tuple[Stream, WebRoute]:
        """Connect on the first of `routes` that trusts the host. They all lead through the same web proxy."""
        route = routes[0]
        try:
            return await self._open(url, watchdog, route), route
        except (ssl.SSLCertVerificationError, Unreachable):
            if not (others := [other for other in routes if other.roots != route.roots]):
                raise
        return await self._open_trusted(url, watchdog, others)

    async def _open(self, url: RequestUrl, watchdog: ConnectWatchdog, route: WebRoute) -> Stream:
        via = route.proxy_for(url)
        if via is None:
            stream = await self._dial(url.host, url.port, watchdog)
        else:
            stream = await self._log_in(via, url, watchdog, route)
        watchdog.step_done(by_host=route.forwarding_proxy_for(url) is None)
        return await self._start_tls(stream, url, url.host, route) if url.scheme == "https" else stream

    async def _log_in(self, via: str, url: RequestUrl, watchdog: ConnectWatchdog, route: WebRoute) -> Stream:
        """Like `_dial_proxy`, but record what the proxy has made of its password."""
        sent_at = trio.current_time()
        try:
            stream = await self._dial_proxy(via, url, watchdog, route)
        except ProxyLoginRejected:
            self.routes.record_rejected_login(route)
            with watchdog.suspended():
                await self.logins.record_rejected(via, route, sent_at=sent_at)
            raise
        if _tunneling_proxy(route, url) is not None:
            self.logins.record_allowed(via, url, sent_at=sent_at)
        return stream

    async def _contact(self, via: str, url: RequestUrl, route: WebRoute) -> None:
        """Send the control request of `WebProxyLogins`. A timeout says nothing about the host."""
        watchdog = ConnectWatchdog(
            HostReachability(), url.authority, unresponsive_timeout=CONTROL_TIMEOUT, connect_timeout=CONTROL_TIMEOUT
        )
        stream = await watchdog.watch(partial(self._dial_proxy, via, url, watchdog, route), close=_close_stream)
        if url.scheme == "https" or is_socks(via):
            stream.close()
            return
        with closing(UpstreamConnection(stream)) as connection:
            head = await connection.send_request(_test_request(url, via))
        if head.status == 407:
            raise ProxyLoginRejected

    async def _dial(self, host: str, port: int, watchdog: ConnectWatchdog) -> Stream:
        addresses = await self._resolver.resolve(host)
        watchdog.step_done(by_host=False)
        stream = await self._resolver.connect(host, addresses, port)
        return TcpStream(socket.socket(fileno=stream.socket.detach()))

    async def _dial_proxy(self, via: str, url: RequestUrl, watchdog: ConnectWatchdog, route: WebRoute) -> Stream:
        """Return a stream to the web proxy `via`. For HTTPS or SOCKS, the stream is a tunnel to `url`."""
        try:
            proxy = proxy_address(via)
        except ValueError:  # Its message may quote a part of the password.
            reason = f"invalid {route.variable_for(url)}: it must be a URL such as http://proxy.example:3128"
            raise InvalidWebProxy(url.name, reason) from None
        stream = await self._dial(proxy.host, proxy.port, watchdog)
        watchdog.step_done(by_host=False)
        if is_socks(via):
            try:
                await connect_through(stream, url.host, url.port, proxy.login)
            except BaseException:
                stream.close()
                raise
            return stream
        if proxy.scheme == "https":
            stream = await self._start_tls(stream, url, proxy.host, route)
        if url.scheme == "https":
            await _tunnel(stream, url, proxy_authorization(via))
        return stream

    async def _start_tls(self, stream: Stream, url: RequestUrl, host: str, route: WebRoute) -> Stream:
        try:
            context = self._tls_context(url.name, route)
            # Like crypto/tls, drop a trailing dot, which names in certificates do not have.
            secured = TlsStream(stream, context, host.rstrip("."))
            await secured.handshake()
        except BaseException:
            stream.close()
            raise
        return secured

    def _tls_context(self, name: str, route: WebRoute) -> ssl.SSLContext:
        key = tuple((variable, path, _modified_at(path)) for variable, path in route.roots)
        if key not in self._contexts:
            try:
                self._contexts[key] = client_context(route.applied_to(self._environ), ["http/1.1"])
            except OSError as error:
                raise Unreachable(
                    name, f"cannot read SSL_CERT_FILE or SSL_CERT_DIR: {printable(str(error))}"
                ) from error
        return self._contexts[key]


def _tunneling_proxy(route: WebRoute, url: Destination) -> str | None:
    """Return the web proxy that gets its password when a connection is opened, and not with each request."""
    return None if route.forwarding_proxy_for(url) else route.proxy_for(url)


def _test_request(url: RequestUrl, via: str | None) -> bytes:
    host = url.host_header.encode("ascii")
    login = b"" if via is None else proxy_authorization(via)
    return b"HEAD http://%b/ HTTP/1.1\r\nHost: %b\r\n%b\r\n" % (host, host, login)


def _close_stream(stream: Stream) -> None:
    stream.close()


def _modified_at(path: str) -> int | None:
    with suppress(OSError):
        return Path(path).stat().st_mtime_ns
    return None


def proxy_authorization(via: str) -> bytes:
    """Return the Proxy-Authorization header line for the credentials in a web proxy's URL, or b"" if it has none."""
    login = proxy_address(via).login
    return b"" if login is None else b"Proxy-Authorization: Basic %b\r\n" % base64.b64encode(b":".join(login))


async def _tunnel(stream: Stream, url: RequestUrl, authorization: bytes) -> None:
    """Ask the web proxy to connect `stream` to `url`, with CONNECT. Raises ConnectFailed or ConnectionLost."""
    connection = UpstreamConnection(stream)
    target = url.authority.encode("ascii")
    request = b"CONNECT %b HTTP/1.1\r\nHost: %b\r\n%b%b\r\n" % (target, target, USER_AGENT, authorization)
    head = await connection.send_request(request)
    if not 200 <= head.status < 300:
        connection.close()
        kind = ProxyLoginRejected if head.status == 407 else ConnectFailed
        raise kind(f"the HTTP proxy rejected CONNECT with status {head.status}")
    connection.close_parser()

"""One HTTP exchange with an upstream: the request, its redirects and the response, each with its deadline."""

from __future__ import annotations

import math
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

import structlog
import trio

from p2pmods.base.concurrency.request_context import is_fail_fast
from p2pmods.base.concurrency.waiting_clients import has_waiting_client, timeout_unless_client_waits
from p2pmods.sources.upstream.errors import InvalidWebProxy, LoginPaused, Unreachable, UpstreamUnavailable, Withheld
from p2pmods.sources.upstream.limits import MinRateCheck, ResourceKind, UpstreamLimits
from p2pmods.sources.upstream.net.connect_watchdog import ConnectTimeout
from p2pmods.sources.upstream.net.streams import ConnectFailed, ConnectionLost
from p2pmods.sources.upstream.proxy.host_liveness import HostChecker, unresponsive_error
from p2pmods.sources.upstream.proxy.proxy_logins import ProxyLogins
from p2pmods.sources.upstream.proxy.request import GaveWay, UpstreamRequest
from p2pmods.sources.upstream.proxy.response_classification import (
    MAX_ERROR_BODY,
    REDIRECTS,
    THROTTLING_STATUSES,
    ResponseHead,
    Retryable,
    raise_for_status,
    refusal_type,
    retry_after,
)
from p2pmods.sources.upstream.proxy.url import RequestUrl, resolve_redirect

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from p2pmods.sources.upstream.clearance import Clearance
    from p2pmods.sources.upstream.net.connect_watchdog import ConnectWatchdog
    from p2pmods.sources.upstream.net.login_guard import LoginGuard
    from p2pmods.sources.upstream.net.web_routes import WebRoute
    from p2pmods.sources.upstream.proxy.anonymous_request_rules import AnonymityRules
    from p2pmods.sources.upstream.proxy.http1 import UpstreamConnection
    from p2pmods.sources.upstream.proxy.pool import ConnectionPool, RoutedConnection

# The number of attempts for failures that a retry rarely fixes, such as a failed connection.
PERSISTENT_FAILURE_ATTEMPTS: Final = 2
SLOW_REQUEST_LOG_DELAY: Final = 30.0  # seconds without data after which a waiting request is logged
# Without TLS, a firewall or a web proxy that cannot serve this network sends these in the upstream's place.
_GATEWAY_STATUSES: Final = frozenset({403, 407, 502, 503, 504, 511})
OTHER_ROUTE_TIMEOUT: Final = 1.0  # seconds to connect on another route after such a response

T = TypeVar("T")

log = structlog.get_logger()


class Stalled(Exception):
    """A body that a client is waiting for has stopped arriving, so another connection should be tried."""


class Exchanges:
    """Sends requests, and tracks those that are in flight. `ProxyClient` decides when to send and to repeat them."""

    def __init__(
        self,
        pool: ConnectionPool,
        host_checker: HostChecker,
        anonymity: AnonymityRules,
        clearance: Clearance,
        limits: UpstreamLimits,
        clock: Callable[[], float],
        logins: LoginGuard | None,
    ) -> None:
        self.logins = ProxyLogins(logins, self.run)
        self._pool = pool
        self._host_checker = host_checker
        self._anonymity = anonymity
        self._clearance = clearance
        self._limits = limits
        self._clock = clock
        self._active_bodies = 0  # response bodies being received
        self._log_wait_at: dict[UpstreamRequest, float] = {}  # when to log each request that is waiting for data

    @property
    def is_busy(self) -> bool:
        """Whether any request is waiting for a response or receiving one."""
        return bool(self._log_wait_at or self._active_bodies)

    def log_long_waits(self) -> None:
        """Log each request that has received nothing for SLOW_REQUEST_LOG_DELAY seconds."""
        now = trio.current_time()
        for request, log_at in self._log_wait_at.items():
            if now >= log_at:
                self._log_wait(request, f"upstream {'download stalled' if request.head else 'is slow to respond'}")

    async def run(self, request: UpstreamRequest, shortcut: RequestUrl | None = None) -> None:
        """Send the request, to `shortcut` if given, follow redirects, and receive the final response."""
        url, request.head = shortcut or request.url, None
        servers: list[str] = []
        is_public = request.is_public
        sent_at, connections = trio.current_time(), request.host.concurrency.slots.in_use
        if request.is_optional:
            request.host.allowance.charge()
        for _ in range(self._limits.max_redirects + 1):
            connection, head = await self._send(request, url)
            servers.append(connection.server)
            is_public &= not url.credentials and connection.route.proxy_for(url) is None
            if url is request.url:
                request.route = connection.route
            try:
                request.is_signed = "?" in url.target
                request.redirect_target = None if url is request.url else url.target
                if head.status not in REDIRECTS:
                    self.logins.record(request, sent_at=sent_at)
                    if head.status == 429:
                        self._pause(request, retry_after(head), connections)
                    else:
                        request.host.allowance.record_accepted(sent_at=sent_at)
                    request.servers = servers if is_public else None
                    request.transfer.redirect = None if url is request.url else url
                    await self._receive_body(request, head, connection)
                    return
                with self._deadline(request, self._limits.read_timeout):
                    await connection.read_body_prefix(MAX_ERROR_BODY)  # Only a drained connection can be reused.
            finally:
                self._pool.release(url, connection)
            url = resolve_redirect(url, head.headers.get("location", ""), request.url)
            if request.is_chosen_by_others:
                check = partial(self._anonymity.check_redirect, url)
                await await_or_unresponsive(url, self._watchdog(request, url).watch(check))
        raise UpstreamUnavailable(request.url.name, f"stopped after {self._limits.max_redirects} redirects")

    def _pause(self, request: UpstreamRequest, seconds: float, connections: int) -> None:
        allowance = request.host.allowance
        if not allowance.is_slowed:
            log.info("upstream rate limit reached", upstream=request.url.name, retry_after_s=seconds)
        allowance.record_rejected(seconds, connections=connections)

    @contextmanager
    def _deadline(self, request: UpstreamRequest, seconds: float) -> Iterator[None]:
        """Time out after `seconds` or at the request's deadline, whichever comes first.

        Neither applies while a client is waiting. The block then lasts for as long as the host is alive. But a host
        may never answer a range request, so the wait for that response always ends.
        """
        started = trio.current_time()
        seconds = max(min(seconds, request.deadline - started), 0.0)
        self._log_wait_at[request] = started + SLOW_REQUEST_LOG_DELAY
        is_firm = request.anonymous or (request.is_ranged and request.head is None)
        try:
            with trio.move_on_after(seconds) if is_firm else timeout_unless_client_waits(seconds) as scope:
                yield
        finally:
            del self._log_wait_at[request]
        if scope.cancelled_caught:
            raise self._timeout_error(request)
        request.deadline += max(trio.current_time() - started - seconds, 0.0)

    def _timeout_error(self, request: UpstreamRequest) -> Exception:
        name, limits = request.url.name, self._limits
        if trio.current_time() >= request.deadline:
            total = limits.total_timeout(request.kind)
            return UpstreamUnavailable(name, f"download timed out after {total:g} s")
        if request.head is None:
            return Unreachable(name, f"timed out after {limits.response_timeout:g} s waiting for a response")
        error = UpstreamUnavailable(name, f"download timed out: no data for {limits.read_timeout:g} s")
        return Retryable(error, max_attempts=PERSISTENT_FAILURE_ATTEMPTS)

    def _watchdog(self, request: UpstreamRequest, url: RequestUrl) -> ConnectWatchdog:
        is_redirected = url is not request.url
        return self._host_checker.watchdog(
            request.url, is_peer_controlled=request.is_chosen_by_others and is_redirected
        )

    async def _send(self, request: UpstreamRequest, url: RequestUrl) -> tuple[RoutedConnection, ResponseHead]:
        """Send the request, and return the connection and the response head.

        The caller must release the connection to the pool.
        """
        request.begin_exchange()
        watchdog = self._watchdog(request, url)
        acquired = await self._pool.acquire(url, watchdog)
        request.on_progress()
        sent_at = trio.current_time()
        connection, head = await self._send_on(acquired, request, url, watchdog)
        if routes := self._other_routes(url, connection.route, head.status):
            with ExitStack() as first:
                first.callback(connection.close)
                if other := await self._send_on_other_route(request, url, routes):
                    connection, head = other
                else:
                    first.pop_all()
        request.head = head
        now = trio.current_time()
        request.host.link.record_response(now - sent_at, now=now)
        request.on_progress()
        request.is_logged = False
        request.host.record_date(request.head.headers, at=self._clock())
        if request.head.status not in THROTTLING_STATUSES:
            request.host.concurrency.record_accepted(now=now)
        return connection, request.head

    async def _send_on(
        self, connection: RoutedConnection, request: UpstreamRequest, url: RequestUrl, watchdog: ConnectWatchdog
    ) -> tuple[RoutedConnection, ResponseHead]:
        encode = partial(request.encode, url)
        check = partial(self.check_clearance, request)
        send = partial(self._pool.send_request, connection, url, encode, watchdog, request.host, check)
        # A forwarding web proxy accepts the connection even if the host is down.
        needs_test = is_fail_fast() and url is request.url and connection.route.forwarding_proxy_for(url) is not None
        with self._deadline(request, self._limits.response_timeout):
            return await (self._host_checker.run_checked(url, send) if needs_test else send())

    def _other_routes(self, url: RequestUrl, tried: WebRoute, status: int) -> list[WebRoute]:
        """Return the fallback routes that may get a better response than `status`."""
        if status not in _GATEWAY_STATUSES:
            return []
        routes = self._pool.routes
        others = [route for route in routes.candidates(url) if route.proxy_for(url) != tried.proxy_for(url)]
        if url.scheme == "http":
            return others
        # A firewall that inspects TLS, or a host that admits only some addresses, may accept the node's own route.
        return [route for route in others if status == 403 and route.proxy_for(url) == routes.own.proxy_for(url)]

    async def _send_on_other_route(
        self, request: UpstreamRequest, url: RequestUrl, routes: list[WebRoute]
    ) -> tuple[RoutedConnection, ResponseHead] | None:
        """Repeat the request on one of `routes`. Return None if that does no better."""
        watchdog = self._host_checker.watchdog(url, is_peer_controlled=True)  # A timeout here is no outage.
        with suppress(ConnectFailed, ConnectionLost, Unreachable, InvalidWebProxy, LoginPaused, trio.TooSlowError):
            with trio.fail_after(OTHER_ROUTE_TIMEOUT):
                connection = await self._pool.connect(url, watchdog, routes)
            connection, head = await self._send_on(connection, request, url, watchdog)
            if head.status not in _GATEWAY_STATUSES:
                return connection, head
            connection.close()
        return None

    def check_clearance(self, request: UpstreamRequest) -> None:
        """Raise Withheld if the recipient must not see the module path in the request."""
        if not self._clearance(request.base, request.path, is_for_others=request.is_chosen_by_others):
            raise Withheld(request.url.name, "not requested, because the module path is private")

    async def _receive_body(
        self, request: UpstreamRequest, head: ResponseHead, connection: UpstreamConnection
    ) -> None:
        if head.status not in (200, 206):
            await self._raise_error_status(request, head, connection)
        request.transfer = request.transfer.for_response(head)
        request.transfer.begin(head)
        request.transfer.on_servers(request.servers)
        rate_check = MinRateCheck(self._limits, now=trio.current_time())
        self._active_bodies += 1
        request.host.concurrency.bodies += 1
        last_chunk_at = None  # The first chunk comes with the head, so it says nothing about the bandwidth.
        if priority := request.priority:
            priority.begin_body()
        try:
            while data := await self._read(request, connection):
                now = trio.current_time()
                if request.kind is ResourceKind.ZIP and last_chunk_at is not None:
                    request.host.link.record_chunk(len(data), since=last_chunk_at, now=now)
                last_chunk_at, request.has_data = now, True
                request.on_progress()
                request.host.received += len(data)
                request.charge_guests(size=len(data))
                request.transfer.receive(data)
                if not rate_check.receive(len(data), concurrent_bodies=self._active_bodies, now=now):
                    self._on_slow_body(request)
                if priority and priority.record_chunk(len(data), request.host.link) and not connection.can_read_now:
                    raise GaveWay  # If it only stopped reading, megabytes could follow.
        finally:
            self._active_bodies -= 1
            request.host.concurrency.bodies -= 1
        request.transfer.finish()

    async def _read(self, request: UpstreamRequest, connection: UpstreamConnection) -> bytes:
        """Return the next part of the body, or b"" at its end. Raises Stalled after the stall timeout."""
        if connection.can_read_now:  # A small file arrives with its head, and timeouts are costly to set up.
            return await connection.read()
        stall_timeout = (
            self._limits.stall_timeout * 2**request.stalls if request.transfer.is_cheap_to_resume else math.inf
        )
        with trio.move_on_after(stall_timeout), self._deadline(request, self._limits.read_timeout):
            return await connection.read()
        raise Stalled

    def _on_slow_body(self, request: UpstreamRequest) -> None:
        if request.anonymous or not has_waiting_client():
            min_rate_kib = self._limits.min_rate >> 10
            slow = UpstreamUnavailable(request.url.name, f"download aborted: slower than {min_rate_kib} KiB/s")
            raise Retryable(slow, max_attempts=PERSISTENT_FAILURE_ATTEMPTS)
        self._log_wait(request, "upstream download is slow")

    def _log_wait(self, request: UpstreamRequest, event: str) -> None:
        """Log that a client is being kept waiting, at most once for each response head and once for each body."""
        if not request.is_logged:
            request.is_logged = True
            log.info(event, upstream=request.url.name, file=request.path)

    async def _raise_error_status(
        self, request: UpstreamRequest, head: ResponseHead, connection: UpstreamConnection
    ) -> None:
        if head.status == 416:
            request.transfer.range_not_satisfiable()
        with self._deadline(request, self._limits.read_timeout):
            text = await connection.read_body_prefix(MAX_ERROR_BODY)
        raise_for_status(
            request.url.name,
            head,
            b"" if request.is_signed else text,
            had_credentials=bool(request.url.credentials),
            refusal=refusal_type(head, text, request.path, request.redirect_target),
        )


async def await_or_unresponsive(url: RequestUrl, work: Awaitable[T]) -> T:
    """Await `work`, and convert a ConnectTimeout into Unresponsive."""
    try:
        return await work
    except ConnectTimeout as error:
        raise unresponsive_error(url, error) from error

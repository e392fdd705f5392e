"""The HTTP client for module proxies and checksum databases.

A request passes through these layers of `ProxyClient`, from the outside in:

1. `_request` checks the host's circuit breaker, waits for a concurrency slot, finds the credentials, and records the
   result.
2. `_fetch_with_retries` retries temporary failures with backoff. A zip resumes where it stopped.
3. `_attempt` turns connection errors into upstream errors, and reconnects if a body stalls.
4. `_exchange_with_auth` repeats the request once with new credentials after a 4xx response.
5. `_exchange` sends the request, follows redirects, and passes the body to a `Transfer`.

Most timeouts are suspended while a client is waiting (see `concurrency/waiters.py`). That does not apply to anonymous
requests, which the node makes on behalf of peers.
"""

from __future__ import annotations

import math
import os
import random
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

import structlog
import trio

from p2pmods.concurrency.request_context import is_in_haste
from p2pmods.concurrency.waiters import is_awaited, patience
from p2pmods.errors import printable
from p2pmods.gomod.gosumdb import PUBLIC_NAME
from p2pmods.gomod.urls import parse_url
from p2pmods.upstream.errors import (
    CaptivePortal,
    Silent,
    Unreachable,
    UpstreamFailed,
    UpstreamRefused,
    UpstreamUnavailable,
)
from p2pmods.upstream.limits import RateFloor, UpstreamLimits, Want
from p2pmods.upstream.net.connect_watchdog import NoAnswer
from p2pmods.upstream.net.sockets import BrokeOff, ConnectFailed, cause
from p2pmods.upstream.proxy.anonymity import Anonymity, credentials_refusal, has_login
from p2pmods.upstream.proxy.goauth import GoAuth, Headers
from p2pmods.upstream.proxy.host_check import Reach, silent
from p2pmods.upstream.proxy.hosts import HostStatistics, UpstreamHost
from p2pmods.upstream.proxy.pool import Connections, proxy_authorization
from p2pmods.upstream.proxy.response import (
    MAX_ERROR_BODY,
    REDIRECTS,
    TOO_MANY,
    ResponseHead,
    TryAgain,
    raise_for_status,
    refusal_type,
)
from p2pmods.upstream.proxy.retries import Retries
from p2pmods.upstream.proxy.transfer import BodyStarted, Probe, Transfer
from p2pmods.upstream.proxy.url import Origin, parse_origin, redirected
from p2pmods.upstream.sink import SILENT, BytesSink, Sink, TransferListener

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence

    from p2pmods.upstream.net.connect_watchdog import Contact
    from p2pmods.upstream.net.reachability import OfflineState
    from p2pmods.upstream.proxy.client_env import CommandShell
    from p2pmods.upstream.proxy.http1 import UpstreamConnection

_PROBE_PATH: Final = f"sumdb/{PUBLIC_NAME}/supported"  # `go` sends this to every proxy, so it reveals nothing
_TWICE: Final = 2  # The number of attempts for failures that a retry rarely fixes, such as a failed connection.
LONG: Final = 30.0  # seconds without data after which a waiting request is logged

T = TypeVar("T")

log = structlog.get_logger()


@dataclass(slots=True, eq=False)
class Request:
    """The state of one request for one file from one upstream, across all attempts."""

    path: str
    origin: Origin
    want: Want
    transfer: Transfer
    host: UpstreamHost
    deadline: float
    goauth: GoAuth
    anonymous: bool = False
    has_next: bool = False
    is_public: bool = False  # whether the upstream serves it without credentials
    servers: Sequence[str] | None = None  # see `TransferListener.on_servers`
    # whether the URL had a query, which may be secret and which the server may quote in an error
    is_signed: bool = False
    redirect_target: str | None = None  # the path and query of the last redirect in this attempt
    head: ResponseHead | None = None  # the response to this attempt, once it has arrived
    takes_goauth: bool = False  # whether GOAUTH may still be asked for new credentials
    is_logged: bool = False  # whether the current wait has been logged
    lost_until: float = -math.inf  # see `UpstreamLimits.resume_timeout`
    stalls: int = 0  # see `UpstreamLimits.stall_timeout`

    def is_refused(self, error: UpstreamFailed) -> bool:
        """Return whether the host throttled the request, with a status or by disconnecting before any response."""
        return self.head is None or error.attempts[-1].status in TOO_MANY

    def is_hosts_fault(self, error: UpstreamFailed) -> bool:
        """Return whether the host itself failed (no connection, or a status such as 503), not just one body."""
        return isinstance(error, Unreachable) or error.attempts[-1].status not in (None, 206, 416)

    def encode(self, origin: Origin, via: str | None) -> bytes:
        """Return the bytes of the HTTP request for `url`, which may be the target of a redirect.

        `via` is the URL of the web proxy that receives the request, if any.
        """
        host = origin.host_header.encode("ascii")
        target = origin.target.encode("ascii")
        lines = [b"Host: %b\r\nAccept-Encoding: identity\r\n" % host]
        lines += [b"%b: %b\r\n" % header for header in self.transfer.request_headers()]
        lines += [f"{name}: {value}\r\n".encode("latin-1") for name, value in origin.credentials]
        if all(name.lower() != "user-agent" for name, _ in origin.credentials):
            lines.append(b"User-Agent: p2pmods\r\n")
        if via is not None:
            target = b"http://%b%b" % (host, target)
            lines.append(proxy_authorization(via))
        return b"%b %b HTTP/1.1\r\n%b\r\n" % (self.transfer.method, target, b"".join(lines))


class _Stalled(Exception):
    """A body that a client is waiting for has stopped arriving, so another connection should be tried."""


class ProxyClient:
    """Downloads single files, with size limits, timeouts, retries and resumption. A node has one instance.

    Its methods raise UpstreamFailed. Failures to reach a host are reported to `reachability`, so that later requests
    fail fast.
    """

    def __init__(
        self,
        offline: OfflineState,
        *,
        limits: UpstreamLimits | None = None,
        environ: Mapping[str, str] | None = None,
        goauth: Callable[[], str] = str,
        netrc: Mapping[str, Headers] | None = None,
        strangers: bool = False,
        random_fraction: Callable[[], float] = random.random,
        clock: Callable[[], float] = time.time,
    ) -> None:
        """`environ` defaults to this process's environment, and `netrc` to the netrc file of that environment.

        `goauth` returns the current value of GOAUTH. If `public_peers` is true, anonymous requests may be made for
        anyone, so none of them goes to an internal host.
        """
        environ = os.environ if environ is None else environ
        self.offline = offline
        self.limits = limits or UpstreamLimits()
        self._connections = Connections(environ, self.limits.idle)
        self.reach = Reach(self._connections, offline, self.limits)
        self._goauth = GoAuth(environ, goauth, netrc=netrc)
        self._anonymity = Anonymity(self._connections, self._goauth, strangers=strangers)
        self._random = random_fraction
        self._clock = clock
        self._hosts: dict[str, UpstreamHost] = {}
        self._bases: dict[str, str] = {}  # the most recently used proxy URL for each `host:port`
        self._bodies = 0  # response bodies being received
        self._waits: dict[Request, float] = {}  # when to log each request that is waiting for data

    async def get(self, base: str, path: str, want: Want) -> bytes:
        """Return the file at `path` (with Go's case escapes) under the proxy URL `base`. Raises UpstreamFailed."""
        sink = BytesSink()
        await self.fetch(base, path, want, sink)
        return sink.getvalue()

    def is_anonymous(self, base: str) -> bool:
        """Return whether requests under the URL `base` carry none of the user's credentials."""
        return self._anonymity.has_no_credentials(base)

    async def fetch(
        self,
        base: str,
        path: str,
        want: Want,
        sink: Sink,
        listener: TransferListener = SILENT,
        *,
        anonymous: bool = False,
        has_next: bool = False,
        shell: CommandShell | None = None,
    ) -> None:
        """Like `get`, but write the file to the empty `sink`. After an error, the sink's content is invalid.

        - `anonymous` marks a metadata request on behalf of a peer. It is refused if it would need the user's
          credentials or reach an internal host, and its failure does not make the user's own requests fail fast.
        - `has_fallback` means that the caller tries another upstream after any failure, which is faster than retrying
          this one.
        - `client_env` supplies the credentials in place of the node's own environment.
        """
        transfer = Transfer(parse_origin(base, path, {}).name, want, sink, listener)
        await self._request(base, path, want, transfer, anonymous=anonymous, has_next=has_next, shell=shell)

    async def probe_zip(self, base: str, path: str, method: bytes, shell: CommandShell | None) -> ResponseHead:
        """Send a RangeProbe for the zip at `path`, and return the successful response.

        Server errors are not retried.
        """
        probe = Probe(parse_origin(base, path, {}).name, method)
        await self._request(base, path, Want.ZIP, probe, anonymous=False, has_next=True, shell=shell)
        return probe.head

    async def _request(
        self,
        base: str,
        path: str,
        want: Want,
        transfer: Transfer,
        *,
        anonymous: bool,
        has_next: bool,
        shell: CommandShell | None,
    ) -> None:
        goauth = self._goauth if shell is None else shell.goauth
        url = parse_origin(base, path, {})
        host = self._host(url.authority)
        if anonymous and not self.is_anonymous(base):
            raise credentials_refusal(url)
        self._bases[url.authority] = base
        # Fail fast now, before waiting for a slot.
        _check_reach(url, self.offline.left(url.authority, now=trio.current_time()))
        slots = host.zips if want is Want.ZIP else host.for_peers if anonymous else host.small
        async with host.probes if isinstance(transfer, Probe) else slots:
            started = trio.current_time()
            if anonymous and self.offline.is_out(url.authority):
                raise Unreachable(url.name, "unreachable")
            _check_reach(url, self.offline.wait(url.authority, now=started))
            if anonymous:
                check = partial(self._anonymity.check_outside, url)  # may have to resolve the name
                # If there is a web proxy, the local resolver says nothing about whether the host is reachable.
                has_proxy = self._connections.proxy_for(url) is not None
                await _or_silent(url, self.reach.contact(url, is_peers_choice=has_proxy).make(check))
            elif credentials := await self._credentials(url, goauth):
                url = parse_origin(base, path, credentials)
            deadline = started + self.limits.total(want)
            request = Request(path, url, want, transfer, host, deadline, goauth, anonymous)
            request.has_next = has_next
            request.is_public = self.is_anonymous(base)
            request.takes_goauth = not anonymous and url.scheme == "https" and not parse_url(base).user
            try:
                with suppress(BodyStarted):
                    await self._fetch_with_retries(request)
            except UpstreamFailed as error:
                self._record_result(request, error, started)
                raise
            self._record_result(request, None, started)

    async def sends_login(self, base: str, shell: CommandShell | None = None) -> bool:
        """Return whether requests to the proxy at `base` carry credentials for it. Raises UpstreamFailed."""
        url = parse_origin(base, "", {})
        credentials = await self._credentials(url, self._goauth if shell is None else shell.goauth)
        return has_login(base, credentials)

    async def is_inside(self, base: str) -> bool:
        """Return whether the proxy at `base` is known to be on an internal network."""
        try:
            return await self.reach.is_inside(parse_origin(base, "", {}))
        except UpstreamFailed:
            return False

    @property
    def authorities(self) -> frozenset[str]:
        """The `host:port` of every host contacted so far."""
        return frozenset(self._bases).union(self.reach.visited)

    async def probe(self, authority: str) -> None:
        """Request _PROBE_PATH from a previously contacted host, and tell `reachability` whether it responds."""
        if authority not in self._bases:
            await self.reach.probe(authority)
            return
        started = trio.current_time()
        url = parse_origin(self._bases[authority], _PROBE_PATH, self._goauth.known() or {})
        transfer = Transfer(url.name, Want.SUMDB, BytesSink())
        deadline = started + self.limits.total(Want.SUMDB)
        error: UpstreamFailed | None = None
        try:
            host = self._host(authority)
            await self._attempt(Request(_PROBE_PATH, url, Want.SUMDB, transfer, host, deadline, self._goauth))
        except TryAgain as retryable:
            error = retryable.error
        except UpstreamFailed as failure:
            error = failure
        if isinstance(error, Unreachable):
            self.offline.failed(authority, started=started, now=trio.current_time())
        else:
            self.offline.succeeded(authority, now=trio.current_time())

    def log_long_waits(self) -> None:
        """Log each request that has received nothing for SLOW_REQUEST_LOG_DELAY seconds."""
        now = trio.current_time()
        for request, log_at in self._waits.items():
            if now >= log_at:
                self._log_wait(request, f"upstream {'download stalled' if request.head else 'is slow to respond'}")

    def statistics(self) -> tuple[HostStatistics, ...]:
        """Return the statistics of each host contacted so far."""
        return tuple(host.statistics() for host in self._hosts.values())

    def network_changed(self) -> None:
        """Reset the circuit breakers and idle connections, after this machine has slept or changed its addresses."""
        self.offline.network_changed()
        self._connections.network_changed()

    def close(self) -> None:
        """Close all idle connections."""
        self._connections.close()

    def _host(self, authority: str) -> UpstreamHost:
        if authority not in self._hosts:
            self._hosts[authority] = UpstreamHost(authority, self.limits)
        return self._hosts[authority]

    async def _credentials(self, origin: Origin, goauth: GoAuth) -> Mapping[str, Headers]:
        """Return the credentials for the user's own requests to `url`, keyed by URL prefix.

        A slow GOAUTH command may be waiting for the network, so this checks in the meantime whether the host
        responds. Raises Unresponsive or UpstreamRefused.
        """
        if origin.scheme != "https":
            return {}
        try:
            known = goauth.known()
            return await self.reach.during(origin, goauth.prepare) if known is None else known
        except ValueError as error:
            raise UpstreamRefused("GOAUTH", str(error)) from error

    def _record_result(self, request: Request, error: UpstreamFailed | None, started: float) -> None:
        authority, now = request.origin.authority, trio.current_time()
        if isinstance(error, Unreachable):
            # A peer could choose a request that times out, in order to make this host look unreachable.
            if request.anonymous:
                request.host.failed(error)
                return
            if isinstance(error, CaptivePortal):
                self.offline.met_portal(now=now)
            # Under `fail_fast`, the connection attempt may still succeed for other requests.
            if not (isinstance(error, Silent) and is_in_haste()):
                self.offline.failed(authority, started=started, now=now)
            self._connections.forget(authority)
        else:
            self.offline.succeeded(authority, now=now)
        if error is None:
            self.offline.delivered()
            request.host.succeeded(at=self._clock())
        elif request.transfer.method != b"HEAD":  # Many proxies lack HEAD, so a GET follows and is counted instead.
            request.host.failed(error)

    async def _fetch_with_retries(self, request: Request) -> None:
        """Retry with backoff until the file is complete, the attempts are used up, or the deadline has passed."""
        retries = Retries(self.limits, request.host.load, self._random)
        while True:
            try:
                return await self._attempt_in_turn(request, retries)
            except TryAgain as retryable:
                now, client_is_waiting = trio.current_time(), is_awaited() and not request.anonymous
                is_connection_lost = client_is_waiting and now < request.lost_until
                is_in_outage = isinstance(retryable.error, Unreachable) and self.offline.is_out(
                    request.origin.authority
                )
                delay = retries.pause_after(
                    retryable,
                    most=1 if request.has_next and request.is_hosts_fault(retryable.error) else retryable.attempts,
                    is_refusal=request.is_refused(retryable.error),
                    is_line_lost=is_connection_lost,
                )
                if delay is None or (is_in_outage and not is_connection_lost):
                    raise retryable.error from retryable
                if now + delay >= request.deadline and not client_is_waiting:
                    raise retryable.error from retryable
                if retryable.delay:
                    request.transfer.limited()
                await trio.sleep(delay)
                request.host.retries += 1

    async def _attempt_in_turn(self, request: Request, retries: Retries) -> None:
        async with request.host.load.slots:
            try:
                await self._attempt(request)
            except TryAgain as retryable:
                if request.is_refused(retryable.error):
                    retries.refused(now=trio.current_time())
                raise

    async def _attempt(self, request: Request) -> None:
        try:
            while True:
                try:
                    return await self._exchange_logged_in(request)
                except _Stalled:
                    request.stalls += 1
        except NoAnswer as error:
            raise silent(request.origin, error) from error
        except ConnectFailed as error:
            raise TryAgain(Unreachable(request.origin.name, _words(error)), attempts=_TWICE) from error
        except BrokeOff as error:
            if request.head is not None and isinstance(error.__cause__, TimeoutError):
                request.lost_until = trio.current_time() + self.limits.outage
            raise TryAgain(UpstreamUnavailable(request.origin.name, f"connection lost: {_words(error)}")) from error

    async def _exchange_logged_in(self, request: Request) -> None:
        try:
            await self._exchange(request)
        except UpstreamFailed:
            if not await self._log_in(request):
                raise
            try:
                await self._exchange(request)
            finally:
                await request.goauth.confirm(request.origin.url, request.head.status if request.head else 0)

    async def _log_in(self, request: Request) -> bool:
        """After a 4xx response, ask GOAUTH once for new credentials, like cmd/go/internal/web.get.

        Returns False if there are none.
        """
        head = request.head
        if not request.takes_goauth or head is None or not 400 <= head.status < 500:
            return False
        request.takes_goauth = False
        started = trio.current_time()
        credentials = await request.goauth.renew(request.origin.url, head, request.origin.credentials)
        request.deadline += trio.current_time() - started
        if credentials is None:
            return False
        request.origin = replace(request.origin, credentials=credentials)
        return True

    async def _exchange(self, request: Request) -> None:
        """Send the request, follow redirects, and receive the final response."""
        url, request.head = request.origin, None
        servers: list[str] = []
        is_public = request.is_public
        for _ in range(self.limits.redirects + 1):
            connection, head = await self._ask(request, url)
            servers.append(connection.server)
            is_public &= not url.credentials and self._connections.proxy_for(url) is None
            try:
                request.is_signed = "?" in url.target
                request.redirect_target = None if url is request.origin else url.target
                if head.status not in REDIRECTS:
                    request.servers = servers if is_public else None
                    await self._receive_body(request, head, connection)
                    return
                with self._deadline(request, self.limits.silence):
                    await connection.read_start(MAX_ERROR_BODY)  # drain it, so that the connection can be reused
            finally:
                self._connections.put_back(url, connection)
            url = redirected(url, head.headers.get("location", ""), request.origin)
            if request.anonymous:
                check = partial(self._anonymity.check_redirect, url)
                await _or_silent(url, self._contact(request, url).make(check))
        raise UpstreamUnavailable(request.origin.name, f"stopped after {self.limits.redirects} redirects")

    @contextmanager
    def _deadline(self, request: Request, seconds: float) -> Iterator[None]:
        """Time out after `seconds` or at the request's deadline, whichever comes first.

        Neither applies while a client is waiting. The block then lasts for as long as the host is alive.
        """
        started = trio.current_time()
        seconds = max(min(seconds, request.deadline - started), 0.0)
        self._waits[request] = started + LONG
        try:
            with trio.move_on_after(seconds) if request.anonymous else patience(seconds) as scope:
                yield
        finally:
            del self._waits[request]
        if scope.cancelled_caught:
            raise self._too_late(request)
        request.deadline += max(trio.current_time() - started - seconds, 0.0)

    def _too_late(self, request: Request) -> Exception:
        name, limits = request.origin.name, self.limits
        if trio.current_time() >= request.deadline:
            total = limits.total(request.want)
            return UpstreamUnavailable(name, f"download timed out after {total:.0f} s")
        if request.head is None:
            return Unreachable(name, f"timed out after {limits.answer:.0f} s waiting for a response")
        error = UpstreamUnavailable(name, f"download timed out: no data for {limits.silence:.0f} s")
        return TryAgain(error, attempts=_TWICE)

    def _contact(self, request: Request, origin: Origin) -> Contact:
        is_redirected = origin is not request.origin
        return self.reach.contact(request.origin, is_peers_choice=request.anonymous and is_redirected)

    async def _ask(self, request: Request, origin: Origin) -> tuple[UpstreamConnection, ResponseHead]:
        """Send the request, and return the connection and the response head. The caller must `release` the
        connection.
        """
        request.head, request.is_logged = None, False
        data = request.encode(origin, self._connections.web_proxy_for(origin))
        watchdog = self._contact(request, origin)
        acquired = await self._connections.take(origin, watchdog)
        with self._deadline(request, self.limits.answer):
            connection, request.head = await self._connections.ask(acquired, origin, data, watchdog, request.host)
        request.is_logged = False
        request.host.told(request.head.headers, at=self._clock())
        if request.head.status not in TOO_MANY:
            request.host.load.accept(now=trio.current_time())
        return connection, request.head

    async def _receive_body(self, request: Request, head: ResponseHead, connection: UpstreamConnection) -> None:
        if head.status not in (200, 206):
            await self._raise_error_status(request, head, connection)
        request.transfer.begin(head)
        request.transfer.comes_from(request.servers)
        rate_check = RateFloor(self.limits, now=trio.current_time())
        self._bodies += 1
        request.host.load.bodies += 1
        try:
            while data := await self._read(request, connection):
                request.host.received += len(data)
                request.transfer.receive(data)
                if not rate_check.receive(len(data), sharers=self._bodies, now=trio.current_time()):
                    self._on_slow_body(request)
        finally:
            self._bodies -= 1
            request.host.load.bodies -= 1
        request.transfer.finish()

    async def _read(self, request: Request, connection: UpstreamConnection) -> bytes:
        stall_timeout = self.limits.stall * 2**request.stalls if request.transfer.is_soon_resumed else math.inf
        with trio.move_on_after(stall_timeout), self._deadline(request, self.limits.silence):
            return await connection.read()
        raise _Stalled

    def _on_slow_body(self, request: Request) -> None:
        if request.anonymous or not is_awaited():
            min_rate_kib = self.limits.floor >> 10
            slow = UpstreamUnavailable(request.origin.name, f"download aborted: slower than {min_rate_kib} KiB/s")
            raise TryAgain(slow, attempts=_TWICE)
        self._log_wait(request, "upstream download is slow")

    def _log_wait(self, request: Request, event: str) -> None:
        """Log that a client is being kept waiting, at most once for each response head and once for each body."""
        if not request.is_logged:
            request.is_logged = True
            log.info(event, upstream=request.origin.name, file=request.path)

    async def _raise_error_status(self, request: Request, head: ResponseHead, connection: UpstreamConnection) -> None:
        if head.status == 416:
            request.transfer.refuse_range()
        with self._deadline(request, self.limits.silence):
            text = await connection.read_start(MAX_ERROR_BODY)
        raise_for_status(
            request.origin.name,
            head,
            b"" if request.is_signed else text,
            had_credentials=bool(request.origin.credentials),
            refusal=refusal_type(head, text, request.path, request.redirect_target),
        )


def _check_reach(origin: Origin, wait: float) -> None:
    if wait:
        raise Silent(origin.name, f"unreachable (next attempt in {wait:.0f} s)")


async def _or_silent(origin: Origin, work: Awaitable[T]) -> T:
    """Await `work`, and convert a ConnectTimeout into Unresponsive."""
    try:
        return await work
    except NoAnswer as error:
        raise silent(origin, error) from error


def _words(error: Exception) -> str:
    return printable(cause(error))

"""The HTTP client for module proxies and checksum databases."""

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

_PROBE_PATH: Final = f"sumdb/{PUBLIC_NAME}/supported"  # go requests this of every proxy, so it reveals nothing
_TWICE: Final = 2  # attempts for failures that a retry seldom cures, such as no connection
LONG: Final = 30.0  # seconds without an answer after which a waiting request is logged

T = TypeVar("T")

log = structlog.get_logger()


@dataclass(slots=True, eq=False)
class Request:
    """The state of one file requested from one upstream, over all attempts."""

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
    servers: Sequence[str] | None = None  # see TransferListener.comes_from
    is_signed: bool = False  # whether a query was sent, which the server may quote in an error text
    redirect_target: str | None = None  # the path and query of the last redirect of this attempt
    head: ResponseHead | None = None  # of this attempt's answer, once it has arrived
    takes_goauth: bool = False  # whether GOAUTH may still be asked for other credentials
    is_logged: bool = False  # whether it was logged that a client waits for it
    lost_until: float = -math.inf  # see UpstreamLimits.outage
    stalls: int = 0  # see UpstreamLimits.stall

    def is_refused(self, error: UpstreamFailed) -> bool:
        """Whether the host took no more requests: by a status, or by breaking off before any answer."""
        return self.head is None or error.attempts[-1].status in TOO_MANY

    def is_hosts_fault(self, error: UpstreamFailed) -> bool:
        """Whether the host failed (no connection, or a status such as 503), not just a body or its resumption."""
        return isinstance(error, Unreachable) or error.attempts[-1].status not in (None, 206, 416)

    def encode(self, origin: Origin, via: str | None) -> bytes:
        """Return the HTTP request for `origin`, which may be a redirect's target, to send through the proxy `via`."""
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
    """The body that a client waits for has stopped arriving: try another connection."""


class ProxyClient:
    """Fetches single files, with bounds, deadlines, retries and resumption. One for the whole node.

    Raises UpstreamFailed. Failures to reach a host are reported to `offline`, which makes the next requests fail
    fast.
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
        """`environ` defaults to this process's environment, `netrc` to the file that it names. `goauth` returns the
        current GOAUTH.

        `strangers`: anonymous requests may be for anybody, so none goes to a host inside this network.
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
        self._bases: dict[str, str] = {}  # the last proxy URL used, by authority
        self._bodies = 0  # being received
        self._waits: dict[Request, float] = {}  # requests waiting for data, and the time to log each

    async def get(self, base: str, path: str, want: Want) -> bytes:
        """The bytes at `path` (with Go's escapes) below the proxy URL `base`. Raises UpstreamFailed."""
        sink = BytesSink()
        await self.fetch(base, path, want, sink)
        return sink.getvalue()

    def is_anonymous(self, base: str) -> bool:
        """Whether requests below the URL `base` carry no credentials of the user."""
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
        """Like `get`, into an empty `sink`, whose content is useless after an error.

        `has_next`: another upstream is tried after any failure, which is quicker than retrying this one.
        `anonymous`: a small file for another node. Refused if it needs the user's credentials or this network. Its
        failure does not make the user's own requests fail fast. `shell`: the credentials are those of this command.
        """
        transfer = Transfer(parse_origin(base, path, {}).name, want, sink, listener)
        await self._request(base, path, want, transfer, anonymous=anonymous, has_next=has_next, shell=shell)

    async def probe_zip(self, base: str, path: str, method: bytes, shell: CommandShell | None) -> ResponseHead:
        """Send a Probe for the zip at `path`, and return the successful response. Server errors are not retried."""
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
        origin = parse_origin(base, path, {})
        host = self._host(origin.authority)
        if anonymous and not self.is_anonymous(base):
            raise credentials_refusal(origin)
        self._bases[origin.authority] = base
        _check_reach(origin, self.offline.left(origin.authority, now=trio.current_time()))  # before it waits in turn
        slots = host.zips if want is Want.ZIP else host.for_peers if anonymous else host.small
        async with host.probes if isinstance(transfer, Probe) else slots:
            started = trio.current_time()
            if anonymous and self.offline.is_out(origin.authority):
                raise Unreachable(origin.name, "unreachable")
            _check_reach(origin, self.offline.wait(origin.authority, now=started))
            if anonymous:
                check = partial(self._anonymity.check_outside, origin)  # may have to resolve the name
                has_proxy = self._connections.proxy_for(origin) is not None  # for which no resolver here speaks
                await _or_silent(origin, self.reach.contact(origin, is_peers_choice=has_proxy).make(check))
            elif found := await self._credentials(origin, goauth):
                origin = parse_origin(base, path, found)
            deadline = started + self.limits.total(want)
            request = Request(path, origin, want, transfer, host, deadline, goauth, anonymous)
            request.has_next = has_next
            request.is_public = self.is_anonymous(base)
            request.takes_goauth = not anonymous and origin.scheme == "https" and not parse_url(base).user
            try:
                with suppress(BodyStarted):
                    await self._fetch_with_retries(request)
            except UpstreamFailed as error:
                self._record_result(request, error, started)
                raise
            self._record_result(request, None, started)

    async def sends_login(self, base: str, shell: CommandShell | None = None) -> bool:
        """Whether the proxy at the URL `base` is asked with credentials for it. Raises UpstreamFailed."""
        origin = parse_origin(base, "", {})
        known = await self._credentials(origin, self._goauth if shell is None else shell.goauth)
        return has_login(base, known)

    async def is_inside(self, base: str) -> bool:
        """Whether the proxy at the URL `base` is inside this network, as far as can be told."""
        try:
            return await self.reach.is_inside(parse_origin(base, "", {}))
        except UpstreamFailed:
            return False

    @property
    def authorities(self) -> frozenset[str]:
        """The hosts asked so far."""
        return frozenset(self._bases).union(self.reach.visited)

    async def probe(self, authority: str) -> None:
        """Request _PROBE_PATH from a host that was asked before, and tell `offline` whether it answers."""
        if authority not in self._bases:
            await self.reach.probe(authority)
            return
        started = trio.current_time()
        origin = parse_origin(self._bases[authority], _PROBE_PATH, self._goauth.known() or {})
        transfer = Transfer(origin.name, Want.SUMDB, BytesSink())
        deadline = started + self.limits.total(Want.SUMDB)
        error: UpstreamFailed | None = None
        try:
            host = self._host(authority)
            await self._attempt(Request(_PROBE_PATH, origin, Want.SUMDB, transfer, host, deadline, self._goauth))
        except TryAgain as again:
            error = again.error
        except UpstreamFailed as failure:
            error = failure
        if isinstance(error, Unreachable):
            self.offline.failed(authority, started=started, now=trio.current_time())
        else:
            self.offline.succeeded(authority, now=trio.current_time())

    def log_long_waits(self) -> None:
        """Log each request of a client that has received nothing for LONG seconds."""
        now = trio.current_time()
        for request, at in self._waits.items():
            if now >= at:
                self._log_wait(request, f"upstream {'download stalled' if request.head else 'is slow to respond'}")

    def statistics(self) -> tuple[HostStatistics, ...]:
        """One entry for each host asked so far."""
        return tuple(host.statistics() for host in self._hosts.values())

    def network_changed(self) -> None:
        """This machine slept or has other addresses: whatever was found out about hosts may be wrong now."""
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
        """The credentials for the user's own requests to `origin`, by place. Raises Silent, UpstreamRefused.

        A command of GOAUTH that takes long may be waiting for the network: see meanwhile whether anybody answers.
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
            if request.anonymous:  # another node could choose a request that times out, to make this host look dead
                request.host.failed(error)
                return
            if isinstance(error, CaptivePortal):
                self.offline.met_portal(now=now)
            if not (isinstance(error, Silent) and is_in_haste()):  # else the attempt may still succeed for others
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
            except TryAgain as again:
                now, is_awaited_here = trio.current_time(), is_awaited() and not request.anonymous
                is_line_lost = is_awaited_here and now < request.lost_until
                is_out = isinstance(again.error, Unreachable) and self.offline.is_out(request.origin.authority)
                pause = retries.pause_after(
                    again,
                    most=1 if request.has_next and request.is_hosts_fault(again.error) else again.attempts,
                    is_refusal=request.is_refused(again.error),
                    is_line_lost=is_line_lost,
                )
                if pause is None or (is_out and not is_line_lost):
                    raise again.error from again
                if now + pause >= request.deadline and not is_awaited_here:
                    raise again.error from again
                if again.delay:
                    request.transfer.limited()
                await trio.sleep(pause)
                request.host.retries += 1

    async def _attempt_in_turn(self, request: Request, retries: Retries) -> None:
        async with request.host.load.slots:
            try:
                await self._attempt(request)
            except TryAgain as again:
                if request.is_refused(again.error):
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
        """After a 4xx, ask GOAUTH once for other credentials, as cmd/go/internal/web.get does; False without any."""
        head = request.head
        if not request.takes_goauth or head is None or not 400 <= head.status < 500:
            return False
        request.takes_goauth = False
        began = trio.current_time()
        found = await request.goauth.renew(request.origin.url, head, request.origin.credentials)
        request.deadline += trio.current_time() - began
        if found is None:
            return False
        request.origin = replace(request.origin, credentials=found)
        return True

    async def _exchange(self, request: Request) -> None:
        """Send the request, follow redirects, and receive the final answer."""
        origin, request.head = request.origin, None
        servers: list[str] = []
        is_public = request.is_public
        for _ in range(self.limits.redirects + 1):
            connection, head = await self._ask(request, origin)
            servers.append(connection.server)
            is_public &= not origin.credentials and self._connections.proxy_for(origin) is None
            try:
                request.is_signed = "?" in origin.target
                request.redirect_target = None if origin is request.origin else origin.target
                if head.status not in REDIRECTS:
                    request.servers = servers if is_public else None
                    await self._receive_body(request, head, connection)
                    return
                with self._deadline(request, self.limits.silence):
                    await connection.read_start(MAX_ERROR_BODY)  # so that the connection can be used again
            finally:
                self._connections.put_back(origin, connection)
            origin = redirected(origin, head.headers.get("location", ""), request.origin)
            if request.anonymous:
                check = partial(self._anonymity.check_redirect, origin)
                await _or_silent(origin, self._contact(request, origin).make(check))
        raise UpstreamUnavailable(request.origin.name, f"stopped after {self.limits.redirects} redirects")

    @contextmanager
    def _deadline(self, request: Request, seconds: float) -> Iterator[None]:
        """Give up after `seconds` or at the request's deadline; neither holds while a client waits, for as long as
        the host is alive."""
        began = trio.current_time()
        seconds = max(min(seconds, request.deadline - began), 0.0)
        self._waits[request] = began + LONG
        try:
            with trio.move_on_after(seconds) if request.anonymous else patience(seconds) as scope:
                yield
        finally:
            del self._waits[request]
        if scope.cancelled_caught:
            raise self._too_late(request)
        request.deadline += max(trio.current_time() - began - seconds, 0.0)

    def _too_late(self, request: Request) -> Exception:
        name, limits = request.origin.name, self.limits
        if trio.current_time() >= request.deadline:
            total = limits.total(request.want)
            return UpstreamUnavailable(name, f"download timed out after {total:.0f} s")
        if request.head is None:
            return Unreachable(name, f"timed out after {limits.answer:.0f} s waiting for a response")
        silence = UpstreamUnavailable(name, f"download timed out: no data for {limits.silence:.0f} s")
        return TryAgain(silence, attempts=_TWICE)

    def _contact(self, request: Request, origin: Origin) -> Contact:
        is_redirected = origin is not request.origin
        return self.reach.contact(request.origin, is_peers_choice=request.anonymous and is_redirected)

    async def _ask(self, request: Request, origin: Origin) -> tuple[UpstreamConnection, ResponseHead]:
        """The head of the answer, and the connection from which to read the rest; return that with `put_back`."""
        request.head, request.is_logged = None, False
        data = request.encode(origin, self._connections.web_proxy_for(origin))
        contact = self._contact(request, origin)
        taken = await self._connections.take(origin, contact)
        with self._deadline(request, self.limits.answer):
            connection, request.head = await self._connections.ask(taken, origin, data, contact, request.host)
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
        floor = RateFloor(self.limits, now=trio.current_time())
        self._bodies += 1
        request.host.load.bodies += 1
        try:
            while data := await self._read(request, connection):
                request.host.received += len(data)
                request.transfer.receive(data)
                if not floor.receive(len(data), sharers=self._bodies, now=trio.current_time()):
                    self._on_slow_body(request)
        finally:
            self._bodies -= 1
            request.host.load.bodies -= 1
        request.transfer.finish()

    async def _read(self, request: Request, connection: UpstreamConnection) -> bytes:
        stall = self.limits.stall * 2**request.stalls if request.transfer.is_soon_resumed else math.inf
        with trio.move_on_after(stall), self._deadline(request, self.limits.silence):
            return await connection.read()
        raise _Stalled

    def _on_slow_body(self, request: Request) -> None:
        if request.anonymous or not is_awaited():
            floor = self.limits.floor >> 10
            slow = UpstreamUnavailable(request.origin.name, f"download aborted: slower than {floor} KiB/s")
            raise TryAgain(slow, attempts=_TWICE)
        self._log_wait(request, "upstream download is slow")

    def _log_wait(self, request: Request, event: str) -> None:
        """Log, once for each answer and each body, what a client waits for."""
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
    """The result of `work`. Raises Silent if nobody answers."""
    try:
        return await work
    except NoAnswer as error:
        raise silent(origin, error) from error


def _words(error: Exception) -> str:
    return printable(cause(error))

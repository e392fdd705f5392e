"""The HTTP client for module proxies and checksum databases.

A request passes through these layers of `ProxyClient`, from the outside in:

1. `_request` waits for a concurrency slot, and a background zip also for the uplink. It checks the host's circuit
   breaker, finds the credentials, and records the result.
2. `_retry` repeats it with backoff after temporary failures and rate limits. A zip resumes where it stopped.
3. `_attempt` reconnects if the request stalls, and `RequestCredentials` repeats it with other credentials after a
   4xx response.
4. `_exchange` sends the request, follows redirects, and passes the body to a `Transfer`.

Most timeouts are suspended while a client is waiting (see `base/concurrency/waiting_clients.py`). That does not apply
to anonymous requests, which the node makes on behalf of peers.
"""

from __future__ import annotations

import math
import os
import random
import time
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

import structlog
import trio

from p2pmods.base.concurrency.request_context import is_fail_fast, is_for_guest
from p2pmods.base.concurrency.waiting_clients import (
    abandon_unless_needed,
    has_waiting_client,
    timeout_unless_client_waits,
    watch_for_stall,
)
from p2pmods.base.errors import printable
from p2pmods.go.gomod.gosumdb import PUBLIC_NAME
from p2pmods.go.gomod.server_url import parse_url
from p2pmods.sources.upstream.errors import (
    Abandoned,
    CaptivePortal,
    Postponed,
    RateLimited,
    Unreachable,
    Unresponsive,
    UpstreamFailed,
    UpstreamUnavailable,
)
from p2pmods.sources.upstream.limits import MinRateCheck, ResourceKind, UpstreamLimits
from p2pmods.sources.upstream.net.connect_watchdog import ConnectTimeout
from p2pmods.sources.upstream.net.streams import ConnectFailed, ConnectionLost, is_refusal, root_cause_message
from p2pmods.sources.upstream.proxy.anonymous_request_rules import (
    AnonymityRules,
    carries_credentials,
    credentials_refusal,
)
from p2pmods.sources.upstream.proxy.credentials import RequestCredentials, spare_rejected_login
from p2pmods.sources.upstream.proxy.goauth import GoAuth, Headers
from p2pmods.sources.upstream.proxy.host_liveness import HostChecker, unresponsive_error
from p2pmods.sources.upstream.proxy.hosts import HostStatistics, UpstreamHost
from p2pmods.sources.upstream.proxy.link import DEFAULT_ROUND_TRIP
from p2pmods.sources.upstream.proxy.pacing import Pacer
from p2pmods.sources.upstream.proxy.pool import ConnectionPool
from p2pmods.sources.upstream.proxy.ranges import RemoteZip
from p2pmods.sources.upstream.proxy.rate_limit_wait import RateLimitWait, postpone_if_paused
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
from p2pmods.sources.upstream.proxy.retries import RetrySchedule
from p2pmods.sources.upstream.proxy.transfer import BodyStarted, RangeProbe, Transfer
from p2pmods.sources.upstream.proxy.uplink import Uplink, ZipPriority
from p2pmods.sources.upstream.proxy.url import RequestUrl, parse_request_url, resolve_redirect, upstream_name
from p2pmods.sources.upstream.sink import NULL_LISTENER, BytesSink, Sink, TransferListener

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Mapping

    from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
    from p2pmods.sources.upstream.net.connect_watchdog import ConnectWatchdog
    from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
    from p2pmods.sources.upstream.proxy.http1 import UpstreamConnection
    from p2pmods.sources.upstream.proxy.link import LinkEstimate

_PROBE_PATH: Final = f"sumdb/{PUBLIC_NAME}/supported"  # `go` sends this to every proxy, so it reveals nothing
# The number of attempts for failures that a retry rarely fixes, such as a failed connection.
_PERSISTENT_FAILURE_ATTEMPTS: Final = 2
_HANDSHAKE_ROUND_TRIPS: Final = 2  # for TCP and TLS 1.3
SLOW_REQUEST_LOG_DELAY: Final = 30.0  # seconds without data after which a waiting request is logged

T = TypeVar("T")

log = structlog.get_logger()


class _Stalled(Exception):
    """A body that a client is waiting for has stopped arriving, so another connection should be tried."""


class ProxyClient:
    """Downloads single files, with size limits, timeouts, retries and resumption. A node has one instance.

    Its methods raise UpstreamFailed. Failures to reach a host are reported to `reachability`, so that later requests
    fail fast.
    """

    def __init__(
        self,
        reachability: HostReachability,
        *,
        limits: UpstreamLimits,
        environ: Mapping[str, str] | None = None,
        goauth: Callable[[], str] = str,
        netrc: Mapping[str, Headers] | None = None,
        public_peers: Callable[[], bool] = lambda: False,
        random_fraction: Callable[[], float] = random.random,
        clock: Callable[[], float] = time.time,
    ) -> None:
        """`environ` defaults to this process's environment, and `netrc` to the netrc file of that environment.

        `goauth` returns the current value of GOAUTH. While `public_peers()` is true, anonymous requests may be made
        for anyone, so none of them goes to an internal host.
        """
        environ = os.environ if environ is None else environ
        self.reachability = reachability
        self.limits = limits
        self.last_success: float | None = None  # the Unix time at which any host last delivered a file
        self._pool = ConnectionPool(environ, self.limits.idle_timeout)
        self.uplink = Uplink()
        self.download_pacer = Pacer()
        self.lookup_pacer = Pacer()
        self.host_checker = HostChecker(self._pool, reachability, self.limits)
        self._goauth = GoAuth(environ, goauth, netrc=netrc)
        self._credentials = RequestCredentials(self._goauth, self.host_checker)
        self._anonymity = AnonymityRules(self._pool, self._goauth, public_peers=public_peers)
        self._random = random_fraction
        self._clock = clock
        self._hosts: dict[str, UpstreamHost] = {}
        self._bases: dict[str, str] = {}  # the most recently used proxy URL for each `host:port`
        self._network_changed_at = -math.inf
        self._active_bodies = 0  # response bodies being received
        self._log_wait_at: dict[UpstreamRequest, float] = {}  # when to log each request that is waiting for data

    async def get(self, base: str, path: str, kind: ResourceKind) -> bytes:
        """Return the file at `path` (with Go's case escapes) under the proxy URL `base`. Raises UpstreamFailed."""
        sink = BytesSink()
        await self.fetch(base, path, kind, sink)
        return sink.getvalue()

    def is_anonymous(self, base: str) -> bool:
        """Return whether requests under the URL `base` carry none of the user's credentials."""
        return self._anonymity.has_no_credentials(base)

    async def fetch(
        self,
        base: str,
        path: str,
        kind: ResourceKind,
        sink: Sink,
        listener: TransferListener = NULL_LISTENER,
        *,
        anonymous: bool = False,
        has_fallback: bool = False,
        client_env: ClientEnvironment | None = None,
    ) -> None:
        """Like `get`, but write the file to the empty `sink`. After an error, the sink's content is invalid.

        - `anonymous` marks a metadata request on behalf of a peer. It is refused if it would need the user's
          credentials or reach an internal host, and its failure does not make the user's own requests fail fast.
        - `has_fallback` means that the caller tries another upstream after any failure, which is faster than retrying
          this one.
        - `client_env` supplies the credentials in place of the node's own environment.
        """
        transfer = Transfer(upstream_name(base), kind, sink, listener)
        await self._request(
            base, path, kind, transfer, anonymous=anonymous, has_fallback=has_fallback, client_env=client_env
        )

    def remote_zip(
        self,
        base: str,
        path: str,
        sink: Sink,
        listener: TransferListener,
        *,
        has_fallback: bool,
        client_env: ClientEnvironment | None,
    ) -> RemoteZip:
        """Return a reader for ranges of the zip at `path`. The arguments are those of `fetch`."""
        url, kind = parse_request_url(base, path, {}), ResourceKind.ZIP
        send = partial(
            self._request, base, path, kind, anonymous=False, has_fallback=has_fallback, client_env=client_env
        )
        return RemoteZip(self._host(url.authority), send, Transfer(url.name, kind, sink, listener))

    async def probe_zip(
        self, base: str, path: str, method: bytes, client_env: ClientEnvironment | None, *, has_range: bool = True
    ) -> ResponseHead:
        """Send a RangeProbe for the zip at `path`, and return the successful response.

        Server errors are not retried.
        """
        probe = RangeProbe(upstream_name(base), method, has_range=has_range)
        await self._request(
            base, path, ResourceKind.ZIP, probe, anonymous=False, has_fallback=True, client_env=client_env
        )
        return probe.head

    async def _request(
        self,
        base: str,
        path: str,
        kind: ResourceKind,
        transfer: Transfer,
        *,
        anonymous: bool,
        has_fallback: bool,
        client_env: ClientEnvironment | None,
    ) -> None:
        url = parse_request_url(base, path, {})
        goauth = self._credentials.goauth_for(url, client_env)
        host = self._host(url.authority)
        if (anonymous or is_for_guest()) and not self.is_anonymous(base):
            raise credentials_refusal(url)
        self._bases[url.authority] = base
        # Fail fast now, before waiting for a slot.
        _raise_if_circuit_open(url, self.reachability.retry_delay(url.authority, now=trio.current_time()))
        request = UpstreamRequest(path, url, kind, transfer, host, math.inf, goauth, anonymous, has_fallback)
        if kind is not ResourceKind.SUMDB:
            self.download_pacer.hosts.add(host.allowance)
        elif "lookup/" in path or host.allowance.pause:  # Any proxy is asked whether it serves the database.
            self.lookup_pacer.hosts.add(host.allowance)
        postpone_if_paused(request)
        with self.uplink.in_use():
            if kind is ResourceKind.ZIP and not isinstance(transfer, RangeProbe):
                request.priority = ZipPriority(self.uplink)
            while True:  # A zip occupies no slot while it gives way.
                if request.priority is not None:
                    await request.priority.wait()
                with suppress(GaveWay):
                    async with request.slots:
                        request.check_priority()
                        started = await self._begin(request, base)
                        with self._recording(request, started), suppress(BodyStarted):
                            await self._retry(request)
                        return

    async def _begin(self, request: UpstreamRequest, base: str) -> float:
        """Check that the request may be sent, add its credentials, and return when it started."""
        url, anonymous = request.url, request.anonymous
        request.charge_guests(requests=1)
        spare_rejected_login(url)
        started = trio.current_time()
        if anonymous and self.reachability.is_in_outage(url.authority):
            raise Unreachable(url.name, "unreachable")
        _raise_if_circuit_open(url, self.reachability.begin_attempt(url.authority, now=started))
        if request.is_chosen_by_others:
            check = partial(self._anonymity.check_not_internal, url)  # may have to resolve the name
            # If there is a web proxy, the local resolver says nothing about whether the host is reachable.
            has_proxy = self._pool.proxy_for(url) is not None
            watchdog = self.host_checker.watchdog(url, is_peer_controlled=has_proxy)
            await _await_or_unresponsive(url, watchdog.watch(check))
        elif credentials := await self._credentials.find(url, request.goauth):
            request.url = parse_request_url(base, request.path, credentials)
        request.deadline = started + self.limits.total_timeout(request.kind)
        request.is_public = request.kind is ResourceKind.ZIP and self.is_anonymous(base)
        request.uses_goauth = not request.is_chosen_by_others and url.scheme == "https" and not parse_url(base).user
        request.may_renew_credentials = request.uses_goauth
        return started

    @contextmanager
    def _recording(self, request: UpstreamRequest, started: float) -> Iterator[None]:
        try:
            yield
        except (Abandoned, Postponed, RateLimited):  # The host has not failed.
            raise
        except UpstreamFailed as error:
            self._record_result(request, error, started)
            raise
        self._record_result(request, None, started)

    async def connect_early(self, base: str) -> None:
        """Open spare connections to the server at the URL `base`. The farther away it is, the more they save.

        A failure is ignored, and says nothing about whether the host is reachable.
        """

        async def open_spare() -> None:
            with suppress(ConnectFailed, UpstreamFailed):
                started = trio.current_time()
                watchdog = self.host_checker.watchdog(url, is_peer_controlled=True)
                self._pool.release(url, await self._pool.connect(url, watchdog))
                now = trio.current_time()
                host.link.record_response((now - started) / _HANDSHAKE_ROUND_TRIPS, now=now)

        with suppress(UpstreamFailed):
            url = parse_request_url(base, "", {})
            host = self._host(url.authority)
            opened = self._pool.idle_count(url)
            while opened < (wanted := host.spare_connections):  # The first ones measure the round trip.
                async with trio.open_nursery() as nursery:
                    for _ in range(wanted - opened):
                        nursery.start_soon(open_spare)
                opened = wanted

    @property
    def round_trip(self) -> float:
        """The seconds of a round trip to the host that has sent the most."""
        busiest = max(self._hosts.values(), key=lambda host: host.received, default=None)
        return DEFAULT_ROUND_TRIP if busiest is None else busiest.link.round_trip

    async def sends_credentials(self, base: str, client_env: ClientEnvironment | None = None) -> bool:
        """Return whether requests to the proxy at `base` carry credentials for it. Raises UpstreamFailed."""
        url = parse_request_url(base, "", {})
        credentials = await self._credentials.find(url, self._credentials.goauth_for(url, client_env))
        return carries_credentials(base, credentials)

    async def is_internal(self, base: str) -> bool:
        """Return whether the proxy at `base` is known to be on an internal network."""
        try:
            return await self.host_checker.is_internal(parse_request_url(base, "", {}))
        except UpstreamFailed:
            return False

    @property
    def authorities(self) -> frozenset[str]:
        """The `host:port` of every host contacted so far."""
        return frozenset(self._bases).union(self.host_checker.external_hosts)

    async def probe(self, authority: str) -> None:
        """Request _PROBE_PATH from a previously contacted host, and tell `reachability` whether it responds."""
        if authority not in self._bases:
            await self.host_checker.probe(authority)
            return
        started = trio.current_time()
        url = parse_request_url(self._bases[authority], _PROBE_PATH, self._goauth.cached() or {})
        transfer = Transfer(url.name, ResourceKind.SUMDB, BytesSink())
        deadline = started + self.limits.total_timeout(ResourceKind.SUMDB)
        error: UpstreamFailed | None = None
        try:
            host = self._host(authority)
            await self._attempt(
                UpstreamRequest(_PROBE_PATH, url, ResourceKind.SUMDB, transfer, host, deadline, self._goauth)
            )
        except Retryable as retryable:
            error = retryable.error
        except UpstreamFailed as failure:
            error = failure
        if isinstance(error, Unreachable):
            self.reachability.failed(authority, started=started, now=trio.current_time())
        else:
            self.reachability.succeeded(authority, now=trio.current_time())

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

    def close_stale_connections(self) -> None:
        """Close the expired idle connections, which would send keepalive packets until the server closed them."""
        self._pool.close_stale()

    def statistics(self) -> tuple[HostStatistics, ...]:
        """Return the statistics of each host contacted so far."""
        return tuple(host.statistics() for host in self._hosts.values())

    def link(self, base: str) -> LinkEstimate | None:
        """Return the estimates for the proxy at the URL `base`, or None if it has not been contacted."""
        return next((self._host(host).link for host, known in self._bases.items() if known == base), None)

    def is_in_outage(self, base: str) -> bool:
        """Return whether the proxy at the URL `base` has been contacted, and has stopped responding."""
        return any(self.reachability.is_in_outage(host) for host, known in self._bases.items() if known == base)

    def network_changed(self) -> None:
        """Reset the circuit breakers, idle connections and link estimates, after a sleep or a change of address."""
        self._network_changed_at = trio.current_time()
        self.reachability.network_changed()
        self._pool.network_changed()
        for pacer in (self.download_pacer, self.lookup_pacer):  # Other hosts may serve their jobs from now on.
            pacer.hosts.clear()
        for host in self._hosts.values():
            host.link.reset()

    def close(self) -> None:
        """Close all idle connections."""
        self._pool.close()

    def _host(self, authority: str) -> UpstreamHost:
        if authority not in self._hosts:
            self._hosts[authority] = UpstreamHost(authority, self.limits)
        return self._hosts[authority]

    def _record_result(self, request: UpstreamRequest, error: UpstreamFailed | None, started: float) -> None:
        authority, now = request.url.authority, trio.current_time()
        if isinstance(error, Unreachable):
            # A peer could choose a request that times out, in order to make this host look unreachable. A request
            # from before a network change says nothing about the new network.
            if request.is_chosen_by_others or started < self._network_changed_at:
                request.host.failed(error)
                return
            if isinstance(error, CaptivePortal):
                self.reachability.saw_captive_portal(now=now)
            # Under `fail_fast`, the connection attempt may still succeed for other requests.
            if not (isinstance(error, Unresponsive) and is_fail_fast()):
                self.reachability.failed(authority, started=started, now=now)
            self._pool.close_idle(authority)
        else:
            self.reachability.succeeded(authority, now=now)
        if error is None:
            self.reachability.file_received()
            self.last_success = self._clock()
            request.host.succeeded(at=self.last_success)
        elif request.transfer.method != b"HEAD":  # Many proxies lack HEAD, so a GET follows and is counted instead.
            request.host.failed(error)

    async def _retry(self, request: UpstreamRequest) -> None:
        """Retry with backoff until the file is complete, the attempts are used up, or the deadline has passed.

        The `go` command never requests a range, so a plain request has the last word if a range request fails.
        """
        retries = RetrySchedule(self.limits, request.host.concurrency, self._random)
        rate_limit = RateLimitWait(request, self.limits, self._random)
        is_last = False
        while True:
            try:
                async with request.host.concurrency.slots:
                    request.check_priority()
                    postpone_if_paused(request)
                    with _noting_throttling(request, retries):
                        return await self._attempt(request)
            except Retryable as retryable:
                if rate_limit.applies_to(retryable):
                    await rate_limit.wait(retryable)
                    continue
                if not is_last and await self._back_off(request, retries, retryable):
                    continue
                if is_last or not request.is_ranged:
                    raise retryable.error from retryable
                request.transfer.give_up_ranges(retryable.error)
            except UpstreamFailed as error:
                if is_last or not request.is_ranged or isinstance(error, (Abandoned, Postponed)):
                    raise
                request.transfer.give_up_ranges(error)
            retries = RetrySchedule(self.limits, request.host.concurrency, self._random)
            is_last = True

    async def _back_off(self, request: UpstreamRequest, retries: RetrySchedule, retryable: Retryable) -> bool:
        """Wait for the next attempt, or return False if there should be none."""
        if request.status == 429 and (retryable.delay or request.is_optional):
            return False  # Its fallback is faster.
        error = retryable.error
        now = trio.current_time()
        client_is_waiting = has_waiting_client() and not request.anonymous
        is_connection_lost = client_is_waiting and now < request.resume_deadline
        is_in_outage = isinstance(error, Unreachable) and self.reachability.is_in_outage(request.url.authority)
        has_fallback = request.has_fallback or (request.transfer.has_plain_fallback and not retryable.delay)
        delay = retries.next_delay(
            retryable,
            max_attempts=1 if has_fallback and request.is_host_failure(error) else retryable.max_attempts,
            is_throttled=request.is_throttled(error),
            is_connection_lost=is_connection_lost,
        )
        if delay is None or (is_in_outage and not is_connection_lost):
            return False
        if now + delay >= request.deadline and not client_is_waiting:
            return False
        if retryable.delay:
            request.transfer.on_rate_limited()
        await trio.sleep(delay)
        request.host.retries += 1
        return True

    @contextmanager
    def _connection_errors(self, request: UpstreamRequest) -> Iterator[None]:
        """Turn connection errors into upstream errors. A stalled body only ends the block."""
        try:
            yield
        except _Stalled:
            if request.is_ranged and not request.has_data:
                raise UpstreamUnavailable(request.url.name, "the requested range did not arrive") from None
            request.stalls += 1
        except ConnectTimeout as error:
            raise unresponsive_error(request.url, error) from error
        except ConnectFailed as error:
            if is_refusal(error):
                self.reachability.end_silence(request.url.authority, now=trio.current_time())
            raise Retryable(
                Unreachable(request.url.name, _describe(error)), max_attempts=_PERSISTENT_FAILURE_ATTEMPTS
            ) from error
        except ConnectionLost as error:
            if request.head is not None and isinstance(error.__cause__, TimeoutError):
                request.resume_deadline = trio.current_time() + self.limits.resume_timeout
            raise Retryable(UpstreamUnavailable(request.url.name, f"connection lost: {_describe(error)}")) from error

    async def _attempt(self, request: UpstreamRequest) -> None:
        while True:
            with self._connection_errors(request), self._until_stalled(request):
                shortcut, request.transfer.shortcut = request.transfer.shortcut, None
                if shortcut is not None:
                    with suppress(UpstreamFailed):  # A signed URL expires, and the proxy then issues a new one.
                        return await self._exchange(request, shortcut)
                return await self._credentials.authenticate(request, self._exchange)

    @contextmanager
    def _until_stalled(self, request: UpstreamRequest) -> Iterator[None]:
        """End the block if it is silent and has lost its clients. Raises Abandoned unless others need it."""
        with watch_for_stall(self.limits.abandon_timeout) as watch:
            request.on_progress = watch.record_progress
            yield
        if watch.scope.cancelled_caught:
            self._pool.close_idle(request.url.authority)  # They have probably died with this connection.
            if abandon_unless_needed():
                raise Abandoned(request.url.name, "the download had stalled, and its command has ended")

    async def _exchange(self, request: UpstreamRequest, shortcut: RequestUrl | None = None) -> None:
        """Send the request, to `shortcut` if given, follow redirects, and receive the final response."""
        url, request.head = shortcut or request.url, None
        servers: list[str] = []
        is_public = request.is_public
        sent_at, connections = trio.current_time(), request.host.concurrency.slots.in_use
        if request.is_optional:
            request.host.allowance.charge()
        for _ in range(self.limits.max_redirects + 1):
            connection, head = await self._send(request, url)
            servers.append(connection.server)
            is_public &= not url.credentials and self._pool.proxy_for(url) is None
            try:
                request.is_signed = "?" in url.target
                request.redirect_target = None if url is request.url else url.target
                if head.status not in REDIRECTS:
                    if head.status == 429:
                        self._pause(request, retry_after(head), connections)
                    else:
                        request.host.allowance.record_accepted(sent_at=sent_at)
                    request.servers = servers if is_public else None
                    request.transfer.redirect = None if url is request.url else url
                    await self._receive_body(request, head, connection)
                    return
                with self._deadline(request, self.limits.read_timeout):
                    await connection.read_body_prefix(MAX_ERROR_BODY)  # Only a drained connection can be reused.
            finally:
                if head.status in THROTTLING_STATUSES:  # A host that limits connections would reject it again.
                    connection.close()
                else:
                    self._pool.release(url, connection)
            url = resolve_redirect(url, head.headers.get("location", ""), request.url)
            if request.is_chosen_by_others:
                check = partial(self._anonymity.check_redirect, url)
                await _await_or_unresponsive(url, self._watchdog(request, url).watch(check))
        raise UpstreamUnavailable(request.url.name, f"stopped after {self.limits.max_redirects} redirects")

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
        name, limits = request.url.name, self.limits
        if trio.current_time() >= request.deadline:
            total = limits.total_timeout(request.kind)
            return UpstreamUnavailable(name, f"download timed out after {total:g} s")
        if request.head is None:
            return Unreachable(name, f"timed out after {limits.response_timeout:g} s waiting for a response")
        error = UpstreamUnavailable(name, f"download timed out: no data for {limits.read_timeout:g} s")
        return Retryable(error, max_attempts=_PERSISTENT_FAILURE_ATTEMPTS)

    def _watchdog(self, request: UpstreamRequest, url: RequestUrl) -> ConnectWatchdog:
        is_redirected = url is not request.url
        return self.host_checker.watchdog(
            request.url, is_peer_controlled=request.is_chosen_by_others and is_redirected
        )

    async def _send(self, request: UpstreamRequest, url: RequestUrl) -> tuple[UpstreamConnection, ResponseHead]:
        """Send the request, and return the connection and the response head.

        The caller must release the connection to the pool.
        """
        request.head, request.is_logged, request.has_data = None, False, False
        data = request.encode(url, self._pool.forwarding_proxy_for(url))
        watchdog = self._watchdog(request, url)
        acquired = await self._pool.acquire(url, watchdog)
        request.on_progress()
        sent_at = trio.current_time()
        with self._deadline(request, self.limits.response_timeout):
            connection, request.head = await self._pool.send_request(acquired, url, data, watchdog, request.host)
        now = trio.current_time()
        request.host.link.record_response(now - sent_at, now=now)
        request.on_progress()
        request.is_logged = False
        request.host.record_date(request.head.headers, at=self._clock())
        if request.head.status not in THROTTLING_STATUSES:
            request.host.concurrency.record_accepted(now=now)
        return connection, request.head

    async def _receive_body(
        self, request: UpstreamRequest, head: ResponseHead, connection: UpstreamConnection
    ) -> None:
        if head.status not in (200, 206):
            await self._raise_error_status(request, head, connection)
        request.transfer = request.transfer.for_response(head)
        request.transfer.begin(head)
        request.transfer.on_servers(request.servers)
        rate_check = MinRateCheck(self.limits, now=trio.current_time())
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
        """Return the next part of the body, or b"" at its end. Raises _Stalled after the stall timeout."""
        if connection.can_read_now:  # A small file arrives with its head, and timeouts are costly to set up.
            return await connection.read()
        stall_timeout = (
            self.limits.stall_timeout * 2**request.stalls if request.transfer.is_cheap_to_resume else math.inf
        )
        with trio.move_on_after(stall_timeout), self._deadline(request, self.limits.read_timeout):
            return await connection.read()
        raise _Stalled

    def _on_slow_body(self, request: UpstreamRequest) -> None:
        if request.anonymous or not has_waiting_client():
            min_rate_kib = self.limits.min_rate >> 10
            slow = UpstreamUnavailable(request.url.name, f"download aborted: slower than {min_rate_kib} KiB/s")
            raise Retryable(slow, max_attempts=_PERSISTENT_FAILURE_ATTEMPTS)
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
        with self._deadline(request, self.limits.read_timeout):
            text = await connection.read_body_prefix(MAX_ERROR_BODY)
        raise_for_status(
            request.url.name,
            head,
            b"" if request.is_signed else text,
            had_credentials=bool(request.url.credentials),
            refusal=refusal_type(head, text, request.path, request.redirect_target),
        )


@contextmanager
def _noting_throttling(request: UpstreamRequest, retries: RetrySchedule) -> Iterator[None]:
    try:
        yield
    except Retryable as retryable:
        if request.is_throttled(retryable.error):
            retries.record_throttled(now=trio.current_time())
        raise


def _raise_if_circuit_open(url: RequestUrl, retry_delay: float) -> None:
    if retry_delay:
        raise Unresponsive(url.name, f"unreachable (next attempt in {retry_delay:.0f} s)").at(url.authority)


async def _await_or_unresponsive(url: RequestUrl, work: Awaitable[T]) -> T:
    """Await `work`, and convert a ConnectTimeout into Unresponsive."""
    try:
        return await work
    except ConnectTimeout as error:
        raise unresponsive_error(url, error) from error


def _describe(error: Exception) -> str:
    return printable(root_cause_message(error))

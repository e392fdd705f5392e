"""The HTTP client for module proxies and checksum databases.

A request passes through these layers of `ProxyClient`, from the outside in:

1. `_request` describes it. `_send_in_turn` waits for a concurrency slot, and with a background zip also for the
   uplink. `_send_and_record` checks the host's circuit breaker, finds the credentials, and records the result.
2. `_retry` repeats it with backoff after temporary failures and rate limits. A zip resumes where it stopped.
3. `_attempt` reconnects if the request stalls. `ProxyLogins` holds back background work whose login may be rejected,
   and `RequestCredentials` repeats the request with other credentials after a 4xx response.
4. `Exchanges.run` sends the request, follows redirects, and passes the body to a `Transfer`.

Most timeouts are suspended while a client is waiting (see `base/concurrency/waiting_clients.py`). That does not apply
to anonymous requests, which the node makes on behalf of peers.
"""

from __future__ import annotations

import math
import os
import random
import time
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import current_context, is_fail_fast, is_for_guest, using_context
from p2pmods.base.concurrency.waiting_clients import abandon_unless_needed, has_waiting_client, watch_for_stall
from p2pmods.base.errors import NotFound, printable
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.settings.network_policy import NetworkPolicy
from p2pmods.go.gomod.gosumdb import PUBLIC_NAME
from p2pmods.go.gomod.server_url import parse_url
from p2pmods.sources.upstream.clearance import Clearance, names_no_module
from p2pmods.sources.upstream.errors import (
    Abandoned,
    CaptivePortal,
    LoginPaused,
    Postponed,
    RateLimited,
    Unreachable,
    Unresponsive,
    UpstreamFailed,
    UpstreamUnavailable,
    Withheld,
)
from p2pmods.sources.upstream.limits import ResourceKind, UpstreamLimits
from p2pmods.sources.upstream.net.connect_watchdog import ConnectTimeout
from p2pmods.sources.upstream.net.login_guard import LoginGuard, LoginSource, PausedLogin
from p2pmods.sources.upstream.net.streams import (
    ConnectFailed,
    ConnectionLost,
    ProxyLoginRejected,
    connection_advice,
    is_refusal,
    root_cause_message,
)
from p2pmods.sources.upstream.net.web_routes import MAX_ROUTES
from p2pmods.sources.upstream.proxy.anonymous_request_rules import (
    AnonymityRules,
    carries_credentials,
    credentials_refusal,
)
from p2pmods.sources.upstream.proxy.credentials import RequestCredentials, spare_rejected_login
from p2pmods.sources.upstream.proxy.exchange import (
    PERSISTENT_FAILURE_ATTEMPTS,
    Exchanges,
    Stalled,
    await_or_unresponsive,
)
from p2pmods.sources.upstream.proxy.goauth import GoAuth, Headers
from p2pmods.sources.upstream.proxy.host_liveness import HostChecker, unresponsive_error
from p2pmods.sources.upstream.proxy.hosts import HostStatistics, UpstreamHost
from p2pmods.sources.upstream.proxy.link import DEFAULT_ROUND_TRIP
from p2pmods.sources.upstream.proxy.pacing import Pacer
from p2pmods.sources.upstream.proxy.pool import ConnectionPool
from p2pmods.sources.upstream.proxy.ranges import RemoteZip
from p2pmods.sources.upstream.proxy.rate_limit_wait import RateLimitWait, postpone_if_paused
from p2pmods.sources.upstream.proxy.request import GaveWay, UpstreamRequest
from p2pmods.sources.upstream.proxy.response_classification import ResponseHead, Retryable
from p2pmods.sources.upstream.proxy.retries import RetrySchedule
from p2pmods.sources.upstream.proxy.transfer import BodyStarted, RangeProbe, Transfer
from p2pmods.sources.upstream.proxy.uplink import Uplink, ZipPriority
from p2pmods.sources.upstream.proxy.url import RequestUrl, parse_request_url, upstream_name
from p2pmods.sources.upstream.proxy.web_proxy_logins import web_login_of
from p2pmods.sources.upstream.sink import NULL_LISTENER, BytesSink, Sink, TransferListener

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
    from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
    from p2pmods.sources.upstream.proxy.link import LinkEstimate

_GO_DOMAIN: Final = ".golang.org"
_PROBE_PATH: Final = f"sumdb/{PUBLIC_NAME}/supported"  # `go` sends this to every proxy, so it reveals nothing
_HANDSHAKE_ROUND_TRIPS: Final = 2  # for TCP and TLS 1.3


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
        clearance: Clearance = names_no_module,
        network: NetworkPolicy | None = None,
        environ: Mapping[str, str] | None = None,
        goauth: Callable[[], str] = str,
        netrc: Mapping[str, Headers] | None = None,
        logins: LoginGuard | None = None,
        has_cooldown: Callable[[], bool] = lambda: False,
        public_peers: Callable[[], bool] = lambda: False,
        random_fraction: Callable[[], float] = random.random,
        clock: Callable[[], float] = time.time,
    ) -> None:
        """`environ` defaults to this process's environment, and `netrc` to the netrc file of that environment.

        `goauth` returns the current value of GOAUTH. While `public_peers()` is true, anonymous requests may be made
        for anyone, so none of them goes to an internal host. Without `clearance`, no module path is sent. A
        client that does background work needs `logins`.
        """
        environ = os.environ if environ is None else environ
        self.reachability = reachability
        self.limits = limits
        self.last_success: float | None = None  # the Unix time at which any host last delivered a file
        self._pool = ConnectionPool(environ, self.limits.idle_timeout, logins)
        self.web_routes = self._pool.routes
        self.web_logins = self._pool.logins
        self.uplink = Uplink()
        self._network = network or NetworkPolicy()
        self.download_pacer = Pacer(limits.download_reserve)
        self.lookup_pacer = Pacer(limits.lookup_reserve)
        self._uses_go_mirror = True  # whether the latest request for a module went there
        self.host_checker = HostChecker(self._pool, reachability, self.limits)
        self._goauth = GoAuth(environ, goauth, netrc=netrc)
        self._credentials = RequestCredentials(self._goauth, self.host_checker, logins, has_cooldown)
        self._anonymity = AnonymityRules(self._pool, self._goauth, public_peers=public_peers)
        self._random = random_fraction
        self._clock = clock
        # By `host:port` and web proxy, so that requests on a dead route cannot take the slots of the others.
        self._hosts: BoundedDict[tuple[str, str | None], UpstreamHost] = BoundedDict(MAX_ROUTES)
        self._bases: dict[str, str] = {}  # the most recently used proxy URL for each `host:port`
        self._network_changed_at = -math.inf
        self.exchanges = Exchanges(self._pool, self.host_checker, self._anonymity, clearance, limits, clock, logins)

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
        with using_context(current_context()._replace(is_for_peer=anonymous)):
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
        return RemoteZip(self._host(url), send, Transfer(url.name, kind, sink, listener))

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
        host = self._host(url)
        if (anonymous or is_for_guest()) and not self.is_anonymous(base):
            raise credentials_refusal(url)
        self._bases[url.authority] = base
        request = UpstreamRequest(base, path, url, kind, transfer, host, math.inf, goauth, anonymous, has_fallback)
        # Both checks are repeated later. Here they spare the wait for a slot and a connection.
        self.exchanges.check_clearance(request)
        reachability = self.host_checker.reachability_for(url)
        _raise_if_circuit_open(url, reachability.retry_delay(url.authority, now=trio.current_time()))
        self._add_host_to_pacer(request)
        postpone_if_paused(request, self._network)
        with self.uplink.in_use():
            if kind is ResourceKind.ZIP and not isinstance(transfer, RangeProbe):
                request.priority = ZipPriority(self.uplink)
            await self._send_in_turn(request)

    def _add_host_to_pacer(self, request: UpstreamRequest) -> None:
        allowance = request.host.allowance
        is_go_host = request.url.host.endswith(_GO_DOMAIN)
        if request.kind is not ResourceKind.SUMDB:
            self.download_pacer.hosts.add(allowance)
            self._uses_go_mirror = is_go_host
        elif "lookup/" in request.path or allowance.pause:  # Any proxy is asked whether it serves the database.
            self.lookup_pacer.hosts.add(allowance)
        # A network that has a proxy of its own may also limit the requests to Go's checksum database.
        allowance.may_have_quota = not (is_go_host and self._uses_go_mirror)

    async def _send_in_turn(self, request: UpstreamRequest) -> None:
        """Wait for a slot, and send the request. A zip that gives way to others frees its slot and waits again."""
        while True:
            if request.priority is not None:
                await request.priority.wait()
            with suppress(GaveWay):
                async with request.slots:
                    request.check_priority()
                    return await self._send_and_record(request)

    async def _send_and_record(self, request: UpstreamRequest) -> None:
        started = await self._begin(request)
        try:
            with suppress(BodyStarted):  # A probe needs only the head.
                await self._retry(request)
        except (Abandoned, Postponed, RateLimited, Withheld):  # The host has not failed.
            raise
        except UpstreamFailed as error:
            self._record_result(request, error, started)
            raise
        self._record_result(request, None, started)

    async def _begin(self, request: UpstreamRequest) -> float:
        """Check that the request may be sent, add its credentials, and return when it started."""
        base, url, anonymous = request.base, request.url, request.anonymous
        request.charge_guests(requests=1)
        spare_rejected_login(url)
        started = trio.current_time()
        reachability = self.host_checker.reachability_for(url)
        if anonymous and reachability.is_in_outage(url.authority):
            raise Unreachable(url.name, "unreachable")
        _raise_if_circuit_open(url, reachability.begin_attempt(url.authority, now=started))
        if request.is_chosen_by_others:
            check = partial(self._anonymity.check_not_internal, url)  # may have to resolve the name
            # If there is a web proxy, the local resolver says nothing about whether the host is reachable.
            has_proxy = self._pool.proxy_for(url) is not None
            watchdog = self.host_checker.watchdog(url, is_peer_controlled=has_proxy)
            await await_or_unresponsive(url, watchdog.watch(check))
        elif credentials := await self._credentials.find(url, request.goauth):
            request.url = parse_request_url(base, request.path, credentials, any_port=request.goauth.matches_any_port)
        await self._credentials.leave_to_go(request, self._pool.connection_key(url).via)
        request.deadline = started + self.limits.total_timeout(request.kind)
        request.is_public = request.kind is ResourceKind.ZIP and self.is_anonymous(base)
        request.uses_goauth = not request.is_chosen_by_others and url.scheme == "https" and not parse_url(base).user
        request.may_renew_credentials = request.uses_goauth
        return started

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
            host = self._host(url)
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
        goauth = self._credentials.goauth_for(url, client_env)
        credentials = await self._credentials.find(url, goauth)
        return carries_credentials(base, credentials, any_port=goauth.matches_any_port)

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
        """Request _PROBE_PATH from a previously contacted host, and tell `reachability` whether it responds.

        Any response will do, so the request has no login for the host.
        """
        if authority not in self._bases:
            await self.host_checker.probe(authority)
            return
        started = trio.current_time()
        base = self._bases[authority]
        url = replace(parse_request_url(base, _PROBE_PATH, {}), credentials=())
        transfer = Transfer(url.name, ResourceKind.SUMDB, BytesSink())
        deadline = started + self.limits.total_timeout(ResourceKind.SUMDB)
        error: UpstreamFailed | None = None
        try:
            host = self._host(url)
            await self._attempt(
                UpstreamRequest(base, _PROBE_PATH, url, ResourceKind.SUMDB, transfer, host, deadline, self._goauth)
            )
        except Retryable as retryable:
            error = retryable.error
        except LoginPaused:  # The web proxy was not asked.
            return
        except UpstreamFailed as failure:
            error = failure
        if isinstance(error, Unreachable):
            self.reachability.failed(authority, started=started, now=trio.current_time())
        else:
            self.reachability.succeeded(authority, now=trio.current_time())

    def close_stale_connections(self) -> None:
        """Close the expired idle connections, which would send keepalive packets until the server closed them."""
        self._pool.close_stale()

    def statistics(self) -> tuple[HostStatistics, ...]:
        """Return the statistics of each host contacted so far."""
        merged: dict[str, HostStatistics] = {}
        for (authority, _), host in self._hosts.items():  # The most recently used route comes last.
            own = host.statistics()
            merged[authority] = own.including(merged[authority]) if authority in merged else own
        return tuple(merged[authority] for authority in self._bases | merged if authority in merged)

    def paused_logins(self, bases: Iterable[str]) -> tuple[PausedLogin, ...]:
        """Return the rejected logins that hold back background work: for the proxies at `bases`, or web proxies."""
        paused = []
        for base in bases:
            with suppress(UpstreamFailed):  # It is not an HTTP URL.
                if self.exchanges.logins.is_paused(base, self._goauth):
                    source = LoginSource.GOPROXY if parse_url(base).user else LoginSource.GOAUTH
                    paused.append(PausedLogin(_base_url(base).host_header, source))
        web_logins = (web_login_of(self._pool.paused_proxy(_base_url(base))) for base in self._bases.values())
        paused += [PausedLogin(login.host, LoginSource.WEB_PROXY) for login in web_logins if login is not None]
        return tuple(dict.fromkeys(paused))

    def link(self, base: str) -> LinkEstimate | None:
        """Return the estimates for the proxy at the URL `base`, or None if it has not been contacted."""
        return self._host(_base_url(base)).link if base in self._bases.values() else None

    def is_in_outage(self, base: str) -> bool:
        """Return whether the proxy at the URL `base` has been contacted, and has stopped responding."""
        return base in self._bases.values() and self.reachability_for(base).is_in_outage(_base_url(base).authority)

    def reachability_for(self, base: str | None) -> HostReachability:
        """Return the circuit breakers for the calling task's web route to the proxy at the URL `base`."""
        if base is None or base not in self._bases.values():
            return self.reachability
        return self.host_checker.reachability_for(_base_url(base))

    def network_changed(self) -> None:
        """Reset the circuit breakers, idle connections and link estimates, after a sleep or a change of address."""
        self._network_changed_at = trio.current_time()
        self.reachability.network_changed()
        self._pool.network_changed()
        self.host_checker.network_changed()
        for pacer in (self.download_pacer, self.lookup_pacer):  # Other hosts may serve their jobs from now on.
            pacer.hosts.clear()
        for host in self._hosts.values():
            host.link.reset()

    def close(self) -> None:
        """Close all idle connections."""
        self._pool.close()

    def _host(self, url: RequestUrl) -> UpstreamHost:
        key = url.authority, self._pool.connection_key(url).via
        self._hosts[key] = self._hosts.get(key) or UpstreamHost(url.authority, self.limits)
        return self._hosts[key]

    def _record_result(self, request: UpstreamRequest, error: UpstreamFailed | None, started: float) -> None:
        authority, now = request.url.authority, trio.current_time()
        if request.route is not None and (error is None or isinstance(error, NotFound)):
            self.host_checker.record_success(request.url, request.route)
        reachability = self.host_checker.reachability_for(request.url)
        if isinstance(error, Unreachable):
            # A peer could choose a request that times out, in order to make this host look unreachable. A request
            # from before a network change says nothing about the new network.
            if request.is_chosen_by_others or started < self._network_changed_at:
                request.host.failed(error)
                return
            if isinstance(error, CaptivePortal):
                reachability.saw_captive_portal(now=now)
            # Under `fail_fast`, the connection attempt may still succeed for other requests.
            if not (isinstance(error, Unresponsive) and is_fail_fast()):
                self.host_checker.record_failure(request.url, started=started)
            self._pool.close_idle(request.url)
        else:
            reachability.succeeded(authority, now=now)
        if error is None:
            reachability.file_received()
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
        failure = await self._attempt_when_allowed(request, retries, rate_limit)
        while isinstance(failure, Retryable) and await self._back_off(request, retries, failure):
            failure = await self._attempt_when_allowed(request, retries, rate_limit)
        if failure is not None and request.is_ranged:
            request.transfer.give_up_ranges(failure.error if isinstance(failure, Retryable) else failure)
            retries = RetrySchedule(self.limits, request.host.concurrency, self._random)
            failure = await self._attempt_when_allowed(request, retries, rate_limit)
        if isinstance(failure, Retryable):
            raise failure.error from failure
        if failure is not None:
            raise failure

    async def _attempt_when_allowed(
        self, request: UpstreamRequest, retries: RetrySchedule, rate_limit: RateLimitWait
    ) -> Retryable | UpstreamFailed | None:
        """Make one attempt within the host's limits on connections and requests. Return its failure, if any.

        Raises UpstreamFailed if the request must not be sent again in any form.
        """
        while True:
            try:
                async with request.host.concurrency.slots:
                    request.check_priority()
                    postpone_if_paused(request, self._network)
                    with _noting_throttling(request, retries):
                        await self._attempt(request)
            except Retryable as retryable:
                if not rate_limit.applies_to(retryable):
                    return retryable
                await rate_limit.wait(retryable)
            except (Abandoned, Postponed, Withheld):
                raise
            except UpstreamFailed as error:
                return error
            else:
                return None

    async def _back_off(self, request: UpstreamRequest, retries: RetrySchedule, retryable: Retryable) -> bool:
        """Wait for the next attempt, or return False if there should be none."""
        if request.status == 429 and (retryable.delay or request.is_optional):
            return False  # Its fallback is faster.
        error = retryable.error
        now = trio.current_time()
        client_is_waiting = has_waiting_client() and not request.anonymous
        is_connection_lost = client_is_waiting and now < request.resume_deadline
        reachability = self.host_checker.reachability_for(request.url)
        is_in_outage = isinstance(error, Unreachable) and reachability.is_in_outage(request.url.authority)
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
        except Stalled:
            if request.is_ranged and not request.has_data:
                raise UpstreamUnavailable(request.url.name, "the requested range did not arrive") from None
            request.stalls += 1
        except ConnectTimeout as error:
            raise unresponsive_error(request.url, error) from error
        except ConnectFailed as error:
            if is_refusal(error):
                reachability = self.host_checker.reachability_for(request.url)
                reachability.end_silence(request.url.authority, now=trio.current_time())
            reason = _describe(error) + self._proxy_note(request.url)
            attempts = 1 if isinstance(error, ProxyLoginRejected) else PERSISTENT_FAILURE_ATTEMPTS
            failure = Unreachable(request.url.name, reason, advice=connection_advice(error))
            raise Retryable(failure, max_attempts=attempts) from error
        except ConnectionLost as error:
            if request.head is not None and isinstance(error.__cause__, TimeoutError):
                request.resume_deadline = trio.current_time() + self.limits.resume_timeout
            raise Retryable(UpstreamUnavailable(request.url.name, f"connection lost: {_describe(error)}")) from error

    def _proxy_note(self, url: RequestUrl) -> str:
        """Return the end of an error message that names the variable of a web proxy that was tried, or ""."""
        name = next(filter(None, (route.variable_for(url) for route in self.web_routes.candidates(url))), None)
        return "" if name is None else f" (tried the web proxy in {name})"

    async def _attempt(self, request: UpstreamRequest) -> None:
        while True:
            with self._connection_errors(request), self._until_stalled(request):
                return await self.exchanges.logins.run(request, self._send)

    async def _send(self, request: UpstreamRequest) -> None:
        shortcut, request.transfer.shortcut = request.transfer.shortcut, None
        if shortcut is not None:
            with suppress(UpstreamFailed):  # A signed URL expires, and the proxy then issues a new one.
                return await self.exchanges.run(request, shortcut)
        return await self._credentials.authenticate(request, self.exchanges.run)

    @contextmanager
    def _until_stalled(self, request: UpstreamRequest) -> Iterator[None]:
        """End the block if it is silent and has lost its clients. Raises Abandoned unless others need it."""
        with watch_for_stall(self.limits.abandon_timeout) as watch:
            request.on_progress = watch.record_progress
            yield
        if watch.scope.cancelled_caught:
            self._pool.close_idle(request.url)  # They have probably died with this connection.
            if abandon_unless_needed():
                raise Abandoned(request.url.name, "the download had stalled, and its command has ended")


@contextmanager
def _noting_throttling(request: UpstreamRequest, retries: RetrySchedule) -> Iterator[None]:
    try:
        yield
    except Retryable as retryable:
        if request.is_throttled(retryable.error):
            retries.record_throttled(now=trio.current_time())
        raise


@lru_cache(maxsize=16)
def _base_url(base: str) -> RequestUrl:
    return parse_request_url(base, "", {})


def _raise_if_circuit_open(url: RequestUrl, retry_delay: float) -> None:
    if retry_delay:
        raise Unresponsive(url.name, f"unreachable (next attempt in {retry_delay:.0f} s)").at(url.authority)


def _describe(error: Exception) -> str:
    return printable(root_cause_message(error))

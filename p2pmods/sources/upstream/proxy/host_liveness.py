"""Check whether an upstream host responds while other code, such as Git or a GOAUTH command, is waiting for it."""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn, Protocol, TypeVar

import trio

from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.concurrency.request_context import fail_fast, is_fail_fast
from p2pmods.base.errors import printable
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.sources.upstream.errors import LoginPaused, Unresponsive, UpstreamFailed
from p2pmods.sources.upstream.net.circuit_breaker import ROUTE_PREFIX, HostReachability
from p2pmods.sources.upstream.net.connect_watchdog import ConnectTimeout, ConnectWatchdog
from p2pmods.sources.upstream.net.internal_addresses import is_internal_address, is_internal_name
from p2pmods.sources.upstream.net.streams import ConnectFailed, ConnectionLost, root_cause_message
from p2pmods.sources.upstream.net.web_routes import (
    MAX_ROUTES,
    ConnectionKey,
    Destination,
    Site,
    WebRoute,
    command_release,
)
from p2pmods.sources.upstream.proxy.url import parse_request_url

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping

    from p2pmods.sources.upstream.limits import UpstreamLimits
    from p2pmods.sources.upstream.proxy.pool import ConnectionPool, RoutedConnection
    from p2pmods.sources.upstream.proxy.url import RequestUrl

T = TypeVar("T")

# Seconds for which a program may wait on a route before the node tests it. SSH servers penalize frequent tests.
TEST_DELAY: Final = 0.6
MAX_SILENT_ROUTES: Final = 64
HEALTH_TIMEOUT: Final = 5.0  # seconds; enough for a slow name server
ROUTE_TEST_TTL: Final = 60.0  # seconds after a failed test of all web routes to a host until the next one


class Route(Protocol):
    """The way by which an external program reaches a host; see `sources/upstream/vcs/routes.py`."""

    @property
    def name(self) -> str:
        """The host, the port and any intermediary, without credentials."""

    @property
    def may_prompt(self) -> bool:
        """Whether a test uses a client's credentials, and so must not be repeated in the background."""

    async def test(self, watchdog: ConnectWatchdog) -> None:
        """Open and close a connection under `watchdog`. Raises ConnectFailed or UpstreamFailed."""


class HostChecker:
    """Opens test connections to hosts, and reports the results to the circuit breakers that all requests share."""

    def __init__(self, pool: ConnectionPool, reachability: HostReachability, limits: UpstreamLimits) -> None:
        self.web_routes = pool.routes
        self._pool = pool
        self._reachability = reachability
        self._limits = limits
        self._external_hosts: dict[str, RequestUrl] = {}  # keyed by `host:port`
        self._silent_routes: BoundedDict[str, Route] = BoundedDict(MAX_SILENT_ROUTES)
        self._other_breakers: BoundedDict[ConnectionKey, HostReachability] = BoundedDict(MAX_ROUTES)
        self._route_test_failed_at: BoundedDict[ConnectionKey, float] = BoundedDict(MAX_ROUTES)

    def reachability_for(self, url: Destination) -> HostReachability:
        """Return the circuit breakers for the calling task's requests to `url`.

        The node's own describe the web route of background work. An outage on one route says nothing about another.
        """
        key = self._pool.connection_key(url)
        if key == self.web_routes.for_background(url)[0].connection_key(url):
            self._other_breakers.pop(key, None)
            return self._reachability
        if key not in self._other_breakers:
            self._other_breakers[key] = HostReachability()
            self._other_breakers[key].on_suspicion = self._reachability.on_suspicion
            self._other_breakers[key].on_request = self._reachability.on_request
        return self._other_breakers[key]

    def record_failure(self, url: RequestUrl, *, started: float) -> None:
        """Record that no route has reached `url`. That also holds for background work if it has no other route."""
        routes = self.web_routes
        affected = {self.reachability_for(url)}
        failed = routes.candidates(url)
        if routes.has_reached(url):  # The command's certificates have worked, so they are not the cause.
            failed += [route.with_certificates_of(routes.own) for route in failed]
        tried = {route.connection_key(url) for route in failed}
        if all(route.connection_key(url) in tried for route in routes.for_background(url)):
            affected.add(self._reachability)
        for reachability in affected:
            reachability.failed(url.authority, started=started, now=trio.current_time())

    def record_success(self, url: RequestUrl, route: WebRoute) -> None:
        """Record that `url` has answered on `route`. If background work has failed there, it is worth a new probe."""
        self.web_routes.record_success(url, route)
        self._reachability.record_request(url.authority, now=trio.current_time())

    def network_changed(self) -> None:
        self._other_breakers.clear()
        self._route_test_failed_at.clear()

    async def routes_for_program(self, site: Site) -> list[WebRoute]:
        """Return the web routes with which to run a program that connects to `site`, in the order to try them.

        A program cannot race them, so a test connection chooses between their proxies.
        """
        routes, key = self.web_routes.candidates(site), self._pool.connection_key(site)
        if len({route.proxy_variables for route in routes}) == 1:
            return routes
        if trio.current_time() > self._route_test_failed_at.get(key, -math.inf) + ROUTE_TEST_TTL:
            with suppress(ConnectFailed, UpstreamFailed), fail_fast():
                url = parse_request_url(f"https://{site.host}", "", {})
                connection = await self._pool.acquire(url, self.watchdog(url, is_peer_controlled=True))
                self._pool.release(url, connection)
                return sorted(routes, key=lambda route: route.proxy_variables != connection.route.proxy_variables)
            self._route_test_failed_at[key] = trio.current_time()

        def rank(route: WebRoute) -> tuple[bool, bool]:
            is_likely_to_hang = not route.proxy_variables
            return self.web_routes.is_last_resort(site, route), is_likely_to_hang

        return sorted(routes, key=rank)

    @property
    def external_hosts(self) -> Collection[str]:
        """The hosts that have been passed to `run_external`, and the routes that did not respond."""
        return [*self._external_hosts, *self._silent_routes]

    def watchdog(self, url: RequestUrl, *, is_peer_controlled: bool = False) -> ConnectWatchdog:
        """Return a watchdog for one connection attempt for a request to `url`.

        With `is_peer_controlled`, a timeout is not recorded in the shared circuit breakers. Set it if a peer could
        use the timeout to make the host look unreachable, for example by choosing a request that is redirected
        elsewhere.
        """
        return self._watchdog(HostReachability() if is_peer_controlled else self.reachability_for(url), url.authority)

    def _watchdog(self, reachability: HostReachability, host: str) -> ConnectWatchdog:
        return ConnectWatchdog(
            reachability,
            host,
            unresponsive_timeout=self._limits.unresponsive_timeout,
            connect_timeout=self._limits.connect_timeout,
        )

    async def is_internal(self, url: RequestUrl) -> bool:
        """Return whether `url` is known to be on an internal network."""
        if self._pool.proxy_for(url) is not None:  # only the web proxy may be able to resolve the name
            return is_internal_name(url.host) or is_internal_address(url.host)
        if self.reachability_for(url).is_in_outage(url.authority):  # do not make the caller wait for DNS
            return False
        try:
            return await self.watchdog(url).watch(partial(self._pool.is_internal, url))
        except (OSError, ConnectTimeout):
            return False

    async def is_healthy(self, host: str, environ: Mapping[str, str]) -> bool:
        """Return whether `host` promptly presents a valid certificate, which a captive portal cannot do.

        The connection goes through the web proxy in `environ`, if there is one.
        """
        route = replace(WebRoute.of(environ, release=command_release()), roots=self.web_routes.own.roots)
        with suppress(ConnectFailed, UpstreamFailed), fail_fast(math.inf), trio.move_on_after(HEALTH_TIMEOUT):
            url = parse_request_url(f"https://{host}", "", {})
            connection = await self._pool.connect(url, self._watchdog(HostReachability(), url.authority), [route])
            connection.close()
            return True
        return False

    async def run_checked(self, url: RequestUrl, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work`, which may be blocked on the host of `url`, and return its result.

        If it is slow, open a test connection, and raise Unresponsive if the host does not respond to that.
        """
        delay = min(
            self._limits.unresponsive_timeout, self._test_delay(url.authority) if is_fail_fast() else math.inf
        )
        return await race([Attempt(work, delay), Attempt(partial(self._fail_if_unresponsive, url))])

    async def run_external(self, host: str, work: Callable[[], Awaitable[T]]) -> T:
        """Like `run_checked`, for an external program that connects to `host` by itself.

        If the host does not respond, later requests to it fail at once.
        """
        url, started = parse_request_url(f"https://{host}", "", {}), trio.current_time()
        self._external_hosts[url.authority] = url
        try:
            return await self.run_checked(url, work)
        except Unresponsive:
            if not is_fail_fast():
                self.record_failure(url, started=started)
            raise

    async def watch_route(self, route: Route, passed: trio.Event) -> None:
        """Wait until a program has `passed` the route or a test connection gets a reply. Raises Unresponsive.

        Call this only under `fail_fast`. A caller without another source lets the program decide when to give up.
        """
        key = ROUTE_PREFIX + route.name
        attempts = [Attempt(passed.wait, self._test_delay(key)), Attempt(partial(self._test_route, route))]
        started = trio.current_time()
        self._silent_routes[key] = route  # A probe starts as soon as it is late, and outlasts this wait.
        try:
            if not self._reachability.begin_attempt(key, now=started):
                with suppress(ConnectTimeout):
                    await self._watchdog(self._reachability, key).watch(partial(race, attempts))
                    self._reachability.route_passed(key, elapsed=trio.current_time() - started)
                    self._route_responded(key)
                    return
        finally:
            if self._reachability.is_in_outage(key):  # The program may have ended first, so let a probe decide.
                self._silent_routes[key] = route
            else:
                self._silent_routes.pop(key, None)
        raise Unresponsive("version control", f"{printable(route.name)} does not respond").at(key)

    def _test_delay(self, host: str) -> float:
        """Return the seconds before a fail-fast caller opens a test connection. An outage leaves no time to wait."""
        is_outage = self._reachability.max_fail_fast_wait(host, now=trio.current_time()) < math.inf
        return 0.0 if is_outage else TEST_DELAY

    async def _test_route(self, route: Route) -> None:
        """Return when a test connection has succeeded or was refused. Raises ConnectTimeout."""
        try:
            with fail_fast(math.inf):
                await route.test(self._watchdog(HostReachability(), route.name))
        except ConnectTimeout:
            raise
        except (ConnectFailed, UpstreamFailed):
            pass

    def _route_responded(self, key: str) -> None:
        self._silent_routes.pop(key, None)
        self._reachability.succeeded(key, now=trio.current_time())

    async def probe(self, authority: str) -> None:
        """Try to connect to one of the `external_hosts`, and record the result. Only a timeout counts as a
        failure.
        """
        started = trio.current_time()
        if (route := self._silent_routes.get(authority)) is not None:
            if route.may_prompt:
                del self._silent_routes[authority]
            try:
                await self._test_route(route)
            except ConnectTimeout:
                self._reachability.record_silence(authority, started=started, now=trio.current_time())
            else:
                self._route_responded(authority)
            return
        if authority not in self._external_hosts:  # The route has just responded.
            return
        try:
            await self._try_connect(self._external_hosts[authority])
        except LoginPaused:  # The web proxy was not asked.
            return
        except Unresponsive:
            self._reachability.failed(authority, started=started, now=trio.current_time())
        else:
            self._reachability.succeeded(authority, now=trio.current_time())

    async def _fail_if_unresponsive(self, url: RequestUrl) -> NoReturn:
        with suppress(LoginPaused):
            await self._try_connect(url)
        await trio.sleep_forever()

    async def _try_connect(self, url: RequestUrl) -> None:
        """Connect to the host, and raise Unresponsive if it does not respond, or LoginPaused.

        Other failures are ignored. For example, the external program may trust a certificate that the node does not.
        """
        try:
            connection = await self._pool.connect(url, self.watchdog(url))
            try:
                await self._test_beyond_proxy(url, connection)
            finally:
                self._pool.release(url, connection)
        except ConnectTimeout as error:
            raise unresponsive_error(url, error) from error
        except LoginPaused:
            raise
        except (ConnectFailed, ConnectionLost, UpstreamFailed):
            pass

    async def _test_beyond_proxy(self, url: RequestUrl, connection: RoutedConnection) -> None:
        """If `connection` ends at a web proxy, wait for any response from the host. The request names no module."""
        if connection.route.forwarding_proxy_for(url) is None:
            return
        watchdog = self.watchdog(url)
        await watchdog.watch(partial(self._pool.send_test, connection, url))
        watchdog.step_done()


def unresponsive_error(url: RequestUrl, error: ConnectTimeout) -> Unresponsive:
    """Convert a ConnectTimeout into the corresponding upstream error."""
    return Unresponsive(url.name, printable(root_cause_message(error))).at(url.authority)

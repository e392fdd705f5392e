"""Check whether an upstream host responds while other code, such as Git or a GOAUTH command, is waiting for it."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, NoReturn, TypeVar

import trio

from p2pmods.concurrency.race import Attempt, race
from p2pmods.concurrency.request_context import is_in_haste
from p2pmods.errors import printable
from p2pmods.upstream.errors import Silent, UpstreamFailed
from p2pmods.upstream.net.connect_watchdog import Contact, NoAnswer
from p2pmods.upstream.net.local_network import is_inside_address, is_inside_name
from p2pmods.upstream.net.reachability import OfflineState
from p2pmods.upstream.net.sockets import ConnectFailed, cause
from p2pmods.upstream.proxy.url import parse_origin

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from p2pmods.upstream.limits import UpstreamLimits
    from p2pmods.upstream.proxy.pool import Connections
    from p2pmods.upstream.proxy.url import Origin

T = TypeVar("T")


class Reach:
    """Opens test connections to hosts, and reports the results to the circuit breakers that all requests share."""

    def __init__(self, connections: Connections, offline: OfflineState, limits: UpstreamLimits) -> None:
        self._connections = connections
        self._offline = offline
        self._limits = limits
        self._visited: dict[str, Origin] = {}  # keyed by `host:port`

    @property
    def visited(self) -> Collection[str]:
        """The hosts that have been passed to `run_external`."""
        return self._visited.keys()

    def contact(self, origin: Origin, *, is_peers_choice: bool = False) -> Contact:
        """Return a watchdog for one connection attempt for a request to `url`.

        Set `is_peer_controlled` if a peer could have chosen the redirect target. A timeout is then not recorded,
        because the peer could use it to make the host look unreachable.
        """
        reachability, limits = OfflineState() if is_peers_choice else self._offline, self._limits
        return Contact(reachability, origin.authority, silence=limits.unanswered, patience=limits.connect)

    async def is_inside(self, origin: Origin) -> bool:
        """Return whether `url` is known to be on an internal network."""
        if self._connections.proxy_for(origin) is not None:  # only the web proxy may be able to resolve the name
            return is_inside_name(origin.host) or is_inside_address(origin.host)
        if self._offline.is_out(origin.authority):  # do not make the caller wait for DNS
            return False
        try:
            return await self.contact(origin).make(partial(self._connections.is_inside, origin))
        except (OSError, NoAnswer):
            return False

    async def during(self, origin: Origin, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work`, which may be blocked on the host of `url`, and raise Unresponsive if that host does not
        respond.
        """
        return await race([Attempt(work, self._limits.unanswered), Attempt(partial(self._fail_if_silent, origin))])

    async def visit(self, host: str, work: Callable[[], Awaitable[T]]) -> T:
        """Like `run_checked`, for an external program that connects to `host` by itself.

        If the host does not respond, later requests to it fail at once.
        """
        url, started = parse_origin(f"https://{host}", "", {}), trio.current_time()
        self._visited[url.authority] = url
        try:
            return await self.during(url, work)
        except Silent:
            if not is_in_haste():
                self._offline.failed(url.authority, started=started, now=trio.current_time())
            raise

    async def probe(self, authority: str) -> None:
        """Tell `reachability` whether one of the `external_hosts` accepts connections."""
        started = trio.current_time()
        try:
            await self._look(self._visited[authority])
        except Silent:
            self._offline.failed(authority, started=started, now=trio.current_time())
        else:
            self._offline.succeeded(authority, now=trio.current_time())

    async def _fail_if_silent(self, origin: Origin) -> NoReturn:
        await self._look(origin)
        await trio.sleep_forever()

    async def _look(self, origin: Origin) -> None:
        """Connect to the host, and raise Unresponsive if it does not respond.

        Other failures are ignored. For example, the external program may trust a certificate that the node does not.
        """
        try:
            connection = await self._connections.connect(origin, self.contact(origin))
        except NoAnswer as error:
            raise silent(origin, error) from error
        except (ConnectFailed, UpstreamFailed):
            pass
        else:
            self._connections.put_back(origin, connection)


def silent(origin: Origin, error: NoAnswer) -> Silent:
    """Convert a ConnectTimeout into the corresponding upstream error."""
    return Silent(origin.name, printable(cause(error)))

"""Whether anybody answers at an upstream host, for the work that makes its connections itself or waits for them."""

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
    """What is found out here counts in `offline`, for all requests to the same host."""

    def __init__(self, connections: Connections, offline: OfflineState, limits: UpstreamLimits) -> None:
        self._connections = connections
        self._offline = offline
        self._limits = limits
        self._visited: dict[str, Origin] = {}  # by `host:port`

    @property
    def visited(self) -> Collection[str]:
        """The hosts of `visit`."""
        return self._visited.keys()

    def contact(self, origin: Origin, *, is_peers_choice: bool = False) -> Contact:
        """For one connection that serves a request to `origin`.

        `is_peers_choice`: another node chose whereto the request was redirected, and could make the host look dead.
        """
        offline, limits = OfflineState() if is_peers_choice else self._offline, self._limits
        return Contact(offline, origin.authority, silence=limits.unanswered, patience=limits.connect)

    async def is_inside(self, origin: Origin) -> bool:
        """Whether `origin` is inside this network, as far as can be told."""
        if self._connections.proxy_for(origin) is not None:  # perhaps only that can resolve the name
            return is_inside_name(origin.host) or is_inside_address(origin.host)
        if self._offline.is_out(origin.authority):  # who asks need not wait for its name
            return False
        try:
            return await self.contact(origin).make(partial(self._connections.is_inside, origin))
        except (OSError, NoAnswer):
            return False

    async def during(self, origin: Origin, work: Callable[[], Awaitable[T]]) -> T:
        """The result of `work`, which may wait for `origin` unseen. Raises Silent if nobody answers there."""
        return await race([Attempt(work, self._limits.unanswered), Attempt(partial(self._fail_if_silent, origin))])

    async def visit(self, host: str, work: Callable[[], Awaitable[T]]) -> T:
        """As `during`, for a program that goes to `host` by itself. Requests there fail at once afterwards."""
        origin, started = parse_origin(f"https://{host}", "", {}), trio.current_time()
        self._visited[origin.authority] = origin
        try:
            return await self.during(origin, work)
        except Silent:
            if not is_in_haste():
                self._offline.failed(origin.authority, started=started, now=trio.current_time())
            raise

    async def probe(self, authority: str) -> None:
        """Tell `offline` whether a visited host accepts connections."""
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
        """Raises Silent. Any other failure, such as a certificate that only a program trusts, says nothing here."""
        try:
            connection = await self._connections.connect(origin, self.contact(origin))
        except NoAnswer as error:
            raise silent(origin, error) from error
        except (ConnectFailed, UpstreamFailed):
            pass
        else:
            self._connections.put_back(origin, connection)


def silent(origin: Origin, error: NoAnswer) -> Silent:
    """The same for who asks an upstream."""
    return Silent(origin.name, printable(cause(error)))

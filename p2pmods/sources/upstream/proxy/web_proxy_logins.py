"""Apply the rules of `net/login_guard.py` to the password in the URL of a web proxy.

A web proxy may answer 407 for a site that it blocks. So the control request goes to the last host that it allowed.
"""

from __future__ import annotations

from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from p2pmods.base.util.addresses import join_host_port
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.sources.upstream.errors import UpstreamFailed
from p2pmods.sources.upstream.net.login_guard import CONTROL_TIMEOUT, Answer, LoginGuard
from p2pmods.sources.upstream.net.login_history import MAX_ENTRIES, Login
from p2pmods.sources.upstream.net.proxy_url import proxy_address
from p2pmods.sources.upstream.net.streams import ConnectFailed, ConnectionLost, ProxyLoginRejected
from p2pmods.sources.upstream.proxy.client_env import is_repeated_by_go

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from contextlib import AbstractAsyncContextManager

    from p2pmods.sources.upstream.net.web_routes import WebRoute
    from p2pmods.sources.upstream.proxy.url import RequestUrl


def web_login_of(via: str | None) -> Login | None:
    """Return the login in the URL `via` of a web proxy, if any."""
    with suppress(ValueError):  # The attempt to connect reports an invalid URL.
        if via is not None and (proxy := proxy_address(via)).login is not None:
            return Login(join_host_port(proxy.host, proxy.port), repr(proxy.login))
    return None


class WebProxyLogins:
    """Sends passwords in their turn, or at once if there is no `guard`.

    `contact` asks a web proxy for a host without requesting a file, and raises ProxyLoginRejected after a rejection.
    """

    def __init__(
        self, guard: LoginGuard | None, contact: Callable[[str, RequestUrl, WebRoute], Awaitable[None]]
    ) -> None:
        self.guard = guard
        self._contact = contact
        self._allowed: BoundedDict[str, RequestUrl] = BoundedDict(MAX_ENTRIES)  # by the proxy's `host:port`

    def is_paused(self, via: str | None) -> bool:
        return self.guard is not None and self.guard.is_paused(web_login_of(via))

    def turn(self, via: str | None) -> AbstractAsyncContextManager[None]:
        """Wait until the block may send the password in `via`. Raises LoginPaused.

        The block must report the proxy's response with `record_allowed` or `record_rejected`.
        """
        login = web_login_of(via)
        return nullcontext() if self.guard is None or login is None else self.guard.turn(login)

    def record_allowed(self, via: str, url: RequestUrl, *, sent_at: float) -> None:
        """Record that the proxy has passed on a request or a connection for `url`."""
        if self.guard is not None and (login := web_login_of(via)) is not None:
            self._allowed[login.host] = replace(url, target="/", credentials=())
            self.guard.record(login, Answer.ACCEPTED, sent_at=sent_at)

    async def record_rejected(self, via: str, route: WebRoute, *, sent_at: float) -> None:
        """Return if the caller should report the rejection, and raise LoginPaused otherwise."""
        if self.guard is not None and (login := web_login_of(via)) is not None:
            self.guard.record(login, Answer.REJECTED, sent_at=sent_at)
            control = partial(self._send_control, via, route, self._allowed.get(login.host))
            await self.guard.check_rejection(login, control, sent_at=sent_at, is_repeated=is_repeated_by_go())

    async def _send_control(self, via: str, route: WebRoute, url: RequestUrl | None) -> Answer:
        if url is None:
            return Answer.UNKNOWN
        sent_at = trio.current_time()
        with trio.move_on_after(CONTROL_TIMEOUT), suppress(ConnectFailed, ConnectionLost, UpstreamFailed, OSError):
            try:
                await self._contact(via, url, route)
            except ProxyLoginRejected:
                return Answer.REJECTED
            self.record_allowed(via, url, sent_at=sent_at)
            return Answer.ACCEPTED
        return Answer.UNKNOWN

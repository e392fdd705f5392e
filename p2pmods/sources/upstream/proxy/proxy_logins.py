"""Apply the rules of `net/login_guard.py` to the login for a module proxy or a checksum database."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.waiting_clients import has_waiting_command
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.sources.upstream.errors import MalwareNotice, RedirectRefused, UpstreamFailed
from p2pmods.sources.upstream.limits import ResourceKind
from p2pmods.sources.upstream.net.login_guard import CONTROL_TIMEOUT, Answer, LoginGuard
from p2pmods.sources.upstream.net.login_history import MAX_ENTRIES, Login
from p2pmods.sources.upstream.net.streams import ConnectFailed, ConnectionLost
from p2pmods.sources.upstream.proxy.client_env import is_repeated_by_go
from p2pmods.sources.upstream.proxy.request import UpstreamRequest
from p2pmods.sources.upstream.proxy.response_classification import Retryable
from p2pmods.sources.upstream.proxy.transfer import Transfer
from p2pmods.sources.upstream.proxy.url import parse_request_url, upstream_name
from p2pmods.sources.upstream.sink import BytesSink

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.sources.upstream.proxy.goauth import GoAuth
    from p2pmods.sources.upstream.proxy.url import RequestUrl

    Send = Callable[[UpstreamRequest], Awaitable[None]]

_REJECTIONS: Final = {401: Answer.REJECTED, 403: Answer.FORBIDDEN}
_MISSING: Final = (404, 410)


def login_of(url: RequestUrl) -> Login | None:
    """Return the login that a request for `url` sends to its host, if any."""
    return Login(url.authority, repr(url.credentials)) if url.credentials else None


class ProxyLogins:
    """Sends requests in their turn, or at once if there is no `guard`.

    `exchange` sends a request once, and passes its response to `record`.
    """

    def __init__(self, guard: LoginGuard | None, exchange: Send) -> None:
        self._guard = guard
        self._exchange = exchange
        self._last_paths: BoundedDict[str, str] = BoundedDict(MAX_ENTRIES)  # of background work, by proxy

    def is_paused(self, base: str, goauth: GoAuth) -> bool:
        """Return whether the current login for the proxy at the URL `base` is paused. Raises UpstreamFailed."""
        url = _with_login(base, self._last_paths.get(upstream_name(base), ""), goauth)
        return self._guard is not None and self._guard.is_paused(login_of(url))

    async def run(self, request: UpstreamRequest, send: Send) -> None:
        """Call `send`, which may replace the request's credentials. Raises LoginPaused and the errors of `send`."""
        while self._guard is not None and (login := login_of(request.url)) is not None:
            if has_waiting_command():
                break
            self._last_paths[request.url.name] = request.path  # Logins may differ by path.
            waiting_since = trio.current_time()
            async with self._guard.turn(login, _module(request), may_be_ignored=_may_need_no_login(request)):
                request.deadline += trio.current_time() - waiting_since
                request.on_progress()
                if not _update_credentials(request):
                    return await self._send_and_check(request, send)
        return await self._send_and_check(request, send)

    async def _send_and_check(self, request: UpstreamRequest, send: Send) -> None:
        first = login_of(request.url)
        sent_at = trio.current_time()
        try:
            await send(request)
        except UpstreamFailed as error:
            login = login_of(request.url)
            is_about_file = isinstance(error, (MalwareNotice, RedirectRefused))
            if self._guard is None or login is None or is_about_file:
                raise
            control = partial(self._send_control, request, self._guard.history.served_path(request.url.name))
            if request.status in _MISSING:
                await self._guard.confirm(login, control)
            if request.status not in _REJECTIONS:
                raise
            if first is not None and first != login:
                self._guard.record_renewal(login, first, is_repeated=is_repeated_by_go())
            await self._guard.check_rejection(
                login,
                control,
                sent_at=sent_at,
                module=_module(request),
                is_forbidden=request.status == 403,
                is_repeated=is_repeated_by_go(),
            )
            raise

    def record(self, request: UpstreamRequest, *, sent_at: float) -> None:
        """Record the response in `request.head`."""
        if self._guard is None or (login := login_of(request.url)) is None:
            return
        answer = _answer(request)
        self._guard.record(login, answer, sent_at=sent_at)
        if answer is Answer.ACCEPTED:
            is_zip = request.kind is ResourceKind.ZIP
            small_file = f"{request.path.removesuffix('.zip')}.mod" if is_zip else request.path
            self._guard.history.record_served(request.url.name, small_file)

    async def _send_control(self, rejected: UpstreamRequest, path: str | None) -> Answer:
        """Request a path that this proxy has served. Like any other, it is withheld if it has become private."""
        if path is None:
            return Answer.UNKNOWN
        goauth = rejected.goauth
        url = _with_login(rejected.base, path, goauth)
        if url.credentials != rejected.url.credentials:
            return Answer.UNKNOWN
        kind = ResourceKind.MOD  # It has the highest size limit of the small files.
        transfer = Transfer(url.name, kind, BytesSink())
        deadline = trio.current_time() + CONTROL_TIMEOUT
        control = UpstreamRequest(rejected.base, path, url, kind, transfer, rejected.host, deadline, goauth)
        with trio.move_on_at(deadline), suppress(UpstreamFailed, Retryable, ConnectFailed, ConnectionLost):
            await self._exchange(control)
        return _answer(control)


def _update_credentials(request: UpstreamRequest) -> bool:
    """Switch to credentials that another request has renewed in the meantime, and return whether there were any."""
    if not request.uses_goauth or request.goauth.cached() is None:
        return False
    url = _with_login(request.base, request.path, request.goauth)
    is_renewed = url.credentials != request.url.credentials
    request.url = url
    return is_renewed


def _module(request: UpstreamRequest) -> str:
    return request.path.partition("/@")[0]


def _with_login(base: str, path: str, goauth: GoAuth) -> RequestUrl:
    return parse_request_url(base, path, goauth.cached() or {}, any_port=goauth.matches_any_port)


def _answer(request: UpstreamRequest) -> Answer:
    head = request.head
    if head is None:
        return Answer.UNKNOWN
    if head.status in _REJECTIONS:
        return _REJECTIONS[head.status] if request.redirect_target is None else Answer.UNKNOWN
    if head.status in _MISSING:
        return Answer.NOT_REJECTED
    is_login_page = head.headers.get("content-type", "").lower().startswith("text/html")
    if head.status not in (200, 206) or is_login_page:
        return Answer.UNKNOWN
    return Answer.NOT_REJECTED if _may_need_no_login(request) else Answer.ACCEPTED


def _may_need_no_login(request: UpstreamRequest) -> bool:
    """Return whether the request is for a proxy's copy of a checksum database, which is public."""
    return request.path.startswith("sumdb/")

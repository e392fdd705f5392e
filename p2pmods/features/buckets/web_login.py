"""Apply the rules of `net/login_guard.py` to the password that requests for the bucket send to a web proxy."""

from __future__ import annotations

import math
import os
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

import trio

from p2pmods.base.errors import NotFound, Refused
from p2pmods.base.suggested_commands import suggest
from p2pmods.sources.upstream.errors import LoginPaused
from p2pmods.sources.upstream.net.login_guard import ACCEPTANCE_TTL, Answer
from p2pmods.sources.upstream.net.web_routes import WebRoute
from p2pmods.sources.upstream.proxy.url import parse_request_url
from p2pmods.sources.upstream.proxy.web_proxy_logins import web_login_of

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from p2pmods.sources.upstream.proxy.web_proxy_logins import WebProxyLogins

# The real host is in this domain, which is enough to match it against the usual entries of NO_PROXY.
_DEFAULT_ENDPOINTS: Final = {
    "s3": "https://s3.amazonaws.com",
    "gs": "https://storage.googleapis.com",
    "az": "https://account.blob.core.windows.net",
}


class WebLoginRejected(Refused):
    """The web proxy has rejected its password, so the request has not reached the bucket."""

    def __init__(self, source: str) -> None:
        advice = f"update the password in HTTPS_PROXY and HTTP_PROXY, and run `{suggest('on')}` in a terminal"
        super().__init__(source, "the web proxy rejected your login", advice=advice)


class WebLogin:
    """The password, if any, that is sent on the way to the bucket at `url`. `endpoint` may be empty.

    `source` is the bucket's name in errors. Without `logins`, no request is held back.
    """

    def __init__(self, source: str, url: str, endpoint: str, logins: WebProxyLogins | None) -> None:
        self._source = source
        self._logins = logins
        self._route = WebRoute.of(os.environ)
        self._via = _web_proxy(self._route, endpoint or _DEFAULT_ENDPOINTS.get(urlsplit(url).scheme, ""))
        self._login = web_login_of(self._via)
        self._passed_at = -math.inf
        self._was_rejected = False

    @property
    def allows_retries(self) -> bool:
        """Whether `obstore` may repeat a request that could not connect, which it also does after a rejection."""
        return self._login is None or trio.current_time() - self._passed_at < ACCEPTANCE_TTL

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Run a block that sends a request, and raises WebLoginRejected after a rejection. So does a pause."""
        if self._logins is None or self._logins.guard is None or self._via is None or self._login is None:
            yield
            return
        guard = self._logins.guard
        try:
            async with guard.turn(self._login, may_be_ignored=True):
                sent_at = trio.current_time()
                try:
                    yield
                except WebLoginRejected:
                    self._passed_at, self._was_rejected = -math.inf, True
                    await self._logins.record_rejected(self._via, self._route, sent_at=sent_at)
                    raise
                except (NotFound, Refused):  # The bucket has answered.
                    guard.record(self._login, self._passed(), sent_at=sent_at)
                    raise
                guard.record(self._login, self._passed(), sent_at=sent_at)
        except LoginPaused:
            raise WebLoginRejected(self._source) from None

    def _passed(self) -> Answer:
        """Only an earlier rejection shows that `obstore` takes this route, and has no tunnel left from before."""
        answer = Answer.ACCEPTED if self._was_rejected else Answer.NOT_REJECTED
        self._passed_at, self._was_rejected = trio.current_time(), False
        return answer


def _web_proxy(route: WebRoute, endpoint: str) -> str | None:
    try:
        return route.proxy_for(parse_request_url(endpoint, "", {}))
    except Refused:  # The bucket is a directory, or its endpoint is invalid.
        return None

"""Choose the credentials for a request, and try others if the upstream rejects them."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from p2pmods.base.concurrency.waiting_clients import (
    abandon_unless_needed,
    has_waiting_client,
    has_waiting_command,
    record_personal_failure,
)
from p2pmods.sources.upstream.errors import Abandoned, LeftToGo, UpstreamFailed, UpstreamRefused
from p2pmods.sources.upstream.limits import ResourceKind
from p2pmods.sources.upstream.proxy.client_env import current_client_env, is_repeated_by_go
from p2pmods.sources.upstream.proxy.goauth import GoAuth, Headers, find_credentials, url_prefix_for
from p2pmods.sources.upstream.proxy.proxy_logins import login_of
from p2pmods.sources.upstream.proxy.web_proxy_logins import web_login_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from p2pmods.sources.upstream.net.login_guard import LoginGuard
    from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
    from p2pmods.sources.upstream.proxy.host_liveness import HostChecker
    from p2pmods.sources.upstream.proxy.request import UpstreamRequest
    from p2pmods.sources.upstream.proxy.url import RequestUrl


class RequestCredentials:
    """Chooses between the node's credentials, which are in `goauth`, and those of a command."""

    def __init__(
        self, goauth: GoAuth, host_checker: HostChecker, logins: LoginGuard | None, has_cooldown: Callable[[], bool]
    ) -> None:
        self._goauth = goauth
        self._host_checker = host_checker
        self._logins = logins
        self._has_cooldown = has_cooldown

    def goauth_for(self, url: RequestUrl, client_env: ClientEnvironment | None) -> GoAuth:
        """Return the credentials of `client_env`, of the command if the node's were rejected, or else the node's."""
        if client_env is not None:
            return client_env.goauth
        command = current_client_env()
        if command is not None and url.authority in command.hosts_needing_login:
            return command.goauth
        if command is not None and self._is_stale(url):
            return command.goauth
        return self._goauth

    def _is_stale(self, url: RequestUrl) -> bool:
        """Return whether the node's login for `url` is paused, and cannot be renewed by a command's request."""
        known = self._goauth.cached()
        if self._logins is None or known is None or self._goauth.has_commands:
            return False
        credentials = find_credentials(known, url_prefix_for(url.full_url), any_port=self._goauth.matches_any_port)
        return self._logins.is_paused(login_of(replace(url, credentials=credentials)))

    async def find(self, url: RequestUrl, goauth: GoAuth) -> Mapping[str, Headers]:
        """Return the credentials for the user's own requests to `url`, keyed by URL prefix.

        A slow GOAUTH command may be waiting for the network, so this checks in the meantime whether the host
        responds. Raises Unresponsive or UpstreamRefused.
        """
        if url.scheme != "https":
            return {}
        try:
            known = goauth.cached()
            return await self._host_checker.run_checked(url, goauth.prepare) if known is None else known
        except ValueError as error:
            raise UpstreamRefused("GOAUTH", str(error)) from error

    async def authenticate(
        self, request: UpstreamRequest, send: Callable[[UpstreamRequest], Awaitable[None]]
    ) -> None:
        """Send the request until the upstream accepts its credentials, or there are no others."""
        is_repeated = False
        while True:
            try:
                try:
                    await send(request)
                finally:
                    may_erase = has_waiting_command()  # Git erases a login that it is told was rejected.
                    if is_repeated and (may_erase or request.status == 200):
                        await request.goauth.confirm(request.url.full_url, request.status)
            except UpstreamFailed:
                is_up_to_go = is_repeated and is_repeated_by_go()  # It tries the command's credentials itself.
                is_repeated = await self._renew_credentials(request)
                if not is_repeated and not is_up_to_go:
                    is_repeated = await self._use_command_credentials(request)
                if not is_repeated:
                    _record_login(request)
                    raise
            else:
                _record_login(request)
                return

    async def leave_to_go(self, request: UpstreamRequest, web_proxy: str | None) -> None:
        """Raise LeftToGo for a request whose login is probably stale, if `go` then sends the request itself.

        Otherwise each file would cost a rejected login twice. Until the login is paused, a command's first request is
        sent, to find out whether the login works.
        """
        command = current_client_env()
        if self._logins is None or command is None or not has_waiting_command():
            return
        if request.kind is ResourceKind.SUMDB:  # `go` keeps to the first proxy that supports the database.
            return
        chooses_version = request.kind is ResourceKind.LIST or request.path.endswith("/@latest")
        if chooses_version and self._has_cooldown():  # If the login works again, `go` would see the newest versions.
            return
        logins = filter(None, (login_of(request.url), web_login_of(web_proxy)))
        stale = [login for login in logins if await self._logins.is_probably_stale(login)]
        if not any(map(self._logins.is_paused, stale)):
            is_first = request.url.authority not in command.hosts_tried
            command.hosts_tried.add(request.url.authority)
            if is_first or request.goauth.has_commands:  # A GOAUTH command may be renewing the login.
                return
        if not stale or (fallback := command.fallbacks.get(request.base)) is None:
            return
        if not fallback.fall_through_any:  # Otherwise `go` may get the file elsewhere.
            command.left_files[request.path] = partial(self._logins.watch_file, stale[0])
        record_personal_failure()
        raise LeftToGo(request.url.name, "left to `go`, because the login was rejected")

    async def _use_command_credentials(self, request: UpstreamRequest) -> bool:
        """After a 401, switch to the GOAUTH and netrc of the command. Return whether they have other credentials.

        The user may have renewed a token in that shell since the node started.
        """
        client_env = current_client_env()
        if request.status != 401 or not request.uses_goauth or client_env is None:
            return False
        if request.goauth is client_env.goauth:
            return False
        client_env.hosts_needing_login.add(request.url.authority)
        request.goauth = client_env.goauth
        request.may_renew_credentials = True
        known = await self.find(request.url, request.goauth)
        credentials = find_credentials(
            known, url_prefix_for(request.url.full_url), any_port=request.goauth.matches_any_port
        )
        is_untried = credentials != request.url.credentials
        request.url = replace(request.url, credentials=credentials)
        return is_untried or await self._renew_credentials(request)

    async def _renew_credentials(self, request: UpstreamRequest) -> bool:
        """After a 4xx response, ask GOAUTH once for new credentials, like cmd/go/internal/web.get.

        Returns False if there are none.
        """
        head = request.head
        if not request.may_renew_credentials or head is None or not 400 <= head.status < 500:
            return False
        request.may_renew_credentials = False
        started = trio.current_time()
        credentials = await request.goauth.renew(request.url.full_url, head, request.url.credentials)
        request.deadline += trio.current_time() - started
        if credentials is None:
            return False
        request.url = replace(request.url, credentials=credentials)
        return True


def _record_login(request: UpstreamRequest) -> None:
    """Record whether the upstream has accepted the last credentials that the request could try."""
    client_env = current_client_env()
    refusing = set() if client_env is None else client_env.hosts_refusing_login
    if request.status == 401:
        record_personal_failure()
        refusing.add(request.url.authority)
    else:
        refusing.discard(request.url.authority)


def spare_rejected_login(url: RequestUrl) -> None:
    """Raise Abandoned for a prefetch or lookup that would send a command's rejected login again."""
    client_env = current_client_env()
    if client_env is not None and url.authority in client_env.hosts_refusing_login and not has_waiting_client():
        abandon_unless_needed()
        raise Abandoned(url.name, "not requested, because the credentials were rejected")

"""Choose the credentials for a request, and try others if the upstream rejects them."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import trio

from p2pmods.base.concurrency.waiting_clients import (
    abandon_unless_needed,
    has_waiting_client,
    record_personal_failure,
)
from p2pmods.sources.upstream.errors import Abandoned, UpstreamFailed, UpstreamRefused
from p2pmods.sources.upstream.proxy.client_env import current_client_env
from p2pmods.sources.upstream.proxy.goauth import GoAuth, Headers, find_credentials, url_prefix_for

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
    from p2pmods.sources.upstream.proxy.host_liveness import HostChecker
    from p2pmods.sources.upstream.proxy.request import UpstreamRequest
    from p2pmods.sources.upstream.proxy.url import RequestUrl


class RequestCredentials:
    """Chooses between the node's credentials, which are in `goauth`, and those of a command."""

    def __init__(self, goauth: GoAuth, host_checker: HostChecker) -> None:
        self._goauth = goauth
        self._host_checker = host_checker

    def goauth_for(self, url: RequestUrl, client_env: ClientEnvironment | None) -> GoAuth:
        """Return the credentials of `client_env`, of the command if the node's were rejected, or else the node's."""
        if client_env is not None:
            return client_env.goauth
        command = current_client_env()
        if command is not None and url.authority in command.hosts_needing_login:
            return command.goauth
        return self._goauth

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
                    if is_repeated:
                        await request.goauth.confirm(request.url.full_url, request.status)
            except UpstreamFailed:
                is_repeated = await self._renew_credentials(request) or await self._use_command_credentials(request)
                if not is_repeated:
                    _record_login(request)
                    raise
            else:
                _record_login(request)
                return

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

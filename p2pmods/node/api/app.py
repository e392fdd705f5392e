"""The entry point of the HTTP API: checks the host, origin and token of a request, and dispatches it."""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.waiting_clients import client_waits
from p2pmods.base.errors import MalformedData, printable
from p2pmods.base.httpd.browser_guard import decode_path, is_host_allowed, is_ip_literal, is_read, is_same_origin
from p2pmods.base.httpd.message import CLIENT_CLOSED, Response, Upload, text
from p2pmods.builds.sessions.go_sessions import has_exited_unread
from p2pmods.builds.sessions.session import Access, SessionRegistry
from p2pmods.config.privacy.privacy import downloading
from p2pmods.config.settings.self_address import FALLBACK_MARK
from p2pmods.config.state.tokens import API_TOKEN_NAME
from p2pmods.node.api.authentication import CONTAINER, sent_secret
from p2pmods.node.api.dashboard import STATIC_FILES, static_response
from p2pmods.node.api.module_proxy_responses import CACHE_ONE_MINUTE, NO_STORE, adapted_to_client, unshared
from p2pmods.node.api.prefix_searches import PrefixSearches, withhold_parent_probe
from p2pmods.node.api.publishing import is_upload
from p2pmods.node.api.routes import (
    CACHED_ONLY,
    BadRoute,
    FileRoute,
    NodeRoute,
    SumdbRoute,
    describe_route,
    module_path,
    parse_route,
)

if TYPE_CHECKING:
    from p2pmods.base.concurrency.foreground import Foreground
    from p2pmods.base.httpd.message import Headers, Request
    from p2pmods.base.httpd.parser import Refusal
    from p2pmods.base.httpd.socket_table import SocketEndpoints
    from p2pmods.builds.sessions.go_sessions import GoSessions
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.node.api.authentication import Authenticator
    from p2pmods.node.api.control import ControlApi
    from p2pmods.node.api.module_proxy import ModuleProxyApi
    from p2pmods.node.api.public_modules import PublicModulesApi
    from p2pmods.node.api.publishing import PublishApi
    from p2pmods.node.api.routes import Route
    from p2pmods.node.api.sumdb import SumdbApi

MAX_CONTROL_BODY: Final = 32 << 20  # bytes; room for a 16 MiB go.sum encoded in JSON
# Bytes allowed without the control token. It is small because anyone can open hundreds of connections.
MAX_UNAUTHENTICATED_BODY: Final = 16 << 10
_ALLOW: Final = ("Allow", "GET, HEAD")
_NOT_TOKENS: Final = ("", "-", "sumdb", CACHED_ONLY)
_MARK: Final = re.compile(rf"\A((?:/[^/.]+)??){FALLBACK_MARK}(?=/)")  # The group is the token before it, if any.


class Listener(StrEnum):
    """The kinds of listener. Only the first has the control API, the dashboard and sessions."""

    HTTP = "http"
    HTTPS = "https"
    DOCKER = "docker"  # A client without a token gets public modules.


@dataclass(frozen=True, slots=True, kw_only=True)
class Apis:
    """The parts of the API to which `App` dispatches requests."""

    module_proxy: ModuleProxyApi
    sumdb: SumdbApi
    control: ControlApi
    publishing: PublishApi
    public_modules: PublicModulesApi


class App:
    """The node's HTTP application: the request handler and the hooks that `Server` calls."""

    def __init__(
        self,
        sessions: SessionRegistry,
        go_sessions: GoSessions,
        apis: Apis,
        authenticator: Authenticator,
        hosts: frozenset[str],
        *,
        listener: Listener,
        needs_credential: bool,
        privacy: Privacy,
        foreground: Foreground,
    ) -> None:
        self._sessions = sessions
        self._go_sessions = go_sessions
        self._apis = apis
        self._authenticator = authenticator
        self._hosts = hosts
        self._searches = PrefixSearches()
        self._listener = listener
        self._is_main = listener is Listener.HTTP
        self._default_access = None if needs_credential else Access()
        self._privacy = privacy
        self._foreground = foreground

    def admit(self, headers: Headers) -> Response | None:
        """Reject a request whose Host header does not name this node. This prevents DNS rebinding attacks."""
        if is_host_allowed(headers.get("host"), self._hosts):
            return None
        # The bridge's address may change. DNS rebinding needs a name, so any address is safe.
        if self._listener is Listener.DOCKER and is_ip_literal(headers.get("host", "")):
            return None
        host = printable(headers.get("host", ""))
        return text(
            421, f'host name not allowed: "{host}"\nhint: add it, without a port, to the allowed_hosts setting'
        )

    @staticmethod
    def is_urgent(head: bytes) -> bool:
        """Report whether the request is for `/-/`, which has priority so that commands work on a busy node."""
        return head.partition(b" ")[2].startswith(b"/-/")

    def body_limit(self, method: str, path: str, headers: Headers) -> int | Upload | Refusal:
        """Return the maximum size of the request body in bytes or, for an upload, its sink or a refusal.

        Only uploads and the control API accept a body.
        """
        if method == "PUT" and is_upload(path):
            return self._apis.publishing.receive(headers)
        if not self._is_main or method != "POST" or not path.startswith("/-/api/"):
            return 0
        return MAX_CONTROL_BODY if self._apis.control.is_authorized(headers) else MAX_UNAUTHENTICATED_BODY

    def cached_response(self, target: bytes, headers: Headers, endpoints: SocketEndpoints | None) -> bytes | None:
        """Return the cached response for a metadata file, or None if the request must go through `handle`."""
        token_access, path = self._authenticate(target.decode("latin-1"), headers)
        access = None if token_access is None else self._go_sessions.identified_access(endpoints, token_access)
        if access is None:
            return None
        return self._apis.module_proxy.cached_response(path, access, self._apis.public_modules.is_public_file)

    def describe(self, path: str, headers: Headers) -> tuple[str, str | None]:
        """Return `path` without anything that may be a token, and the name of the request's token, for logs."""
        candidate, rest = _split_token(_without_mark(path))
        secrets = filter(None, (candidate, sent_secret(headers)))
        access = next(filter(None, map(self._authenticator.find, secrets)), None)
        return rest or "/", None if access is None else access.token_name

    async def handle(self, request: Request) -> Response:
        """Respond to a request that has passed `admit`."""
        if request.path in STATIC_FILES and is_read(request.method) and self._is_main:
            return static_response(request.path)
        access, path = self._authenticate(request.path, request.headers)
        if request.method == "PUT" and is_upload(path):
            with client_waits(is_offline=access is not None and access.is_offline):
                return await self._apis.publishing.respond(request)
        if path.startswith("/-/") or path == "/-":
            return await self._apis.control.respond(request, path) if self._is_main else text(404, "not found")
        if not is_same_origin(request.headers):
            return text(403, "cross-origin requests are not allowed")
        if access is None:
            return self._authenticator.refusal(
                request.headers, request.client, is_tls=self._listener is Listener.HTTPS
            )
        response = adapted_to_client(await self._proxy(request, access, path), request)
        # Only a public file is the same for every client of a server.
        is_shareable = access.token_name is None and response.header("etag") is not None
        return unshared(response) if access.is_remote and not is_shareable else response

    async def _proxy(self, request: Request, access: Access, path: str) -> Response:
        """Respond to a module proxy request."""
        if not is_read(request.method):
            return text(405, "method not allowed: the module proxy supports only GET and HEAD", [_ALLOW])
        try:
            route, cached_only = parse_route(decode_path(path), [self._apis.sumdb.name])
        except (BadRoute, MalformedData) as error:
            return text(404, str(error), [CACHE_ONE_MINUTE])
        cached_only = cached_only or request.headers.get("disable-module-fetch", "").lower() == "true"
        access = await self._go_sessions.identify(request, access, lambda: self._apis.module_proxy.is_final(route))
        if has_exited_unread(request, access):
            return text(CLIENT_CLOSED, "the client has closed the connection")
        return await self._respond(request, access, path, route, cached_only=cached_only)

    async def _respond(
        self, request: Request, access: Access, path: str, route: Route, *, cached_only: bool
    ) -> Response:
        falls_back = partial(self._go_sessions.falls_back, request, access, is_marked=bool(_MARK.match(request.path)))
        with self._foreground, access.waiting(), access.pending_request(describe_route(route)):
            if isinstance(route, NodeRoute):
                return text(404, "not found")
            if not (cached_only or access.is_offline or isinstance(route, SumdbRoute)):
                await self._suspect_if_withheld(module_path(route), access)
            if access.is_public_only:
                respond = partial(self._apis.public_modules.respond, route, access, cached_only=cached_only)
                if cached_only or isinstance(route, SumdbRoute):
                    return await respond(client=request.client, target=path, falls_back=falls_back)
                with downloading(module_path(route)):
                    return await respond(client=request.client, target=path, falls_back=falls_back)
            if isinstance(route, SumdbRoute):
                return await self._apis.sumdb.respond(route, access, cached_only=cached_only)
            if withhold_parent_probe(route, access, self._privacy):
                return text(404, "not looked up, because the requested package is private", [NO_STORE])
            if not (access.is_provisional or access.is_remote):
                self._privacy.record_request(module_path(route), has_known_patterns=access.private is not None)
            searches = self._searches
            proxy = self._apis.module_proxy
            launcher_lists = access.session.private if access.session else ()
            suspects = access.session.suspects if access.session else None
            go_sum = access.go_sum_state(route.key if isinstance(route, FileRoute) else None)
            is_download = isinstance(route, FileRoute) and not cached_only and access.downloads_as_public(route.key)
            with (
                self._privacy.serving(
                    module_path(route), access.private, launcher_lists, go_sum, suspects, is_download=is_download
                ),
                searches.handling(route, access.session, request.client, proxy.is_package_path, proxy.find_copy),
            ):
                if isinstance(route, FileRoute) and access.lacks_hash(route.key):
                    self._privacy.record_lookup(route.key.module.path)
                return await self._apis.module_proxy.respond(
                    route,
                    access,
                    cached_only=cached_only,
                    client=request.client,
                    target=path,
                    import_paths=searches.targets(access.session),
                    falls_back=falls_back,
                )

    async def _suspect_if_withheld(self, path: str, access: Access) -> None:
        """A download ends the withholding, but the node has not checked the project of an uninspected client."""
        if access.private is None and not access.is_public_only and self._privacy.is_withheld(path):
            await trio.to_thread.run_sync(self._privacy.suspected.add, [path])

    def _authenticate(self, path: str, headers: Headers) -> tuple[Access | None, str]:
        """Return the request's access, or None if it lacks a valid credential, and the path without its prefixes."""
        path = _without_mark(path)
        candidate, rest = _split_token(path)
        is_remote = not self._is_main or self._authenticator.is_remote(headers)
        if candidate:
            access = self._authenticator.find(candidate) if is_remote else self._sessions.find(candidate)
            # A named token does not belong in the path, which `go` prints in its error messages.
            if access is not None and (not is_remote or access.token_name == API_TOKEN_NAME):
                return access, rest
        if self._listener is Listener.DOCKER and "authorization" not in headers:
            return CONTAINER, path
        return self._authenticator.access(headers, None if is_remote else self._default_access), path


def _without_mark(path: str) -> str:
    """Return `path` without FALLBACK_MARK, but with any token that precedes it."""
    mark = _MARK.match(path)
    return path if mark is None else mark[1] + path[mark.end() :]


def _split_token(path: str) -> tuple[str, str]:
    """Return the first element of `path` if it may be a token or else "", and the rest of the path.

    A token cannot be confused with the first element of a module path, because that contains a dot and a token does
    not.
    """
    first, slash, rest = path.removeprefix("/").partition("/")
    return ("", path) if "." in first or first in _NOT_TOKENS else (first, slash + rest)

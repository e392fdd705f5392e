"""The entry point of the HTTP API: checks the host, origin and path token of a request, and dispatches it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.api.dashboard import STATIC_FILES, static_response
from p2pmods.api.module_proxy_responses import CACHE_ONE_MINUTE
from p2pmods.api.publishing import is_upload
from p2pmods.api.routes import BadRoute, FileRoute, NodeRoute, SumdbRoute, describe_route, parse_route
from p2pmods.api.sessions import Access, SessionRegistry
from p2pmods.concurrency.waiting_clients import client_waits
from p2pmods.errors import MalformedData
from p2pmods.httpd.browser_guard import decode_path, is_host_allowed, is_read, is_same_origin
from p2pmods.httpd.message import Response, Upload, text

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.api.control import ControlApi
    from p2pmods.api.go_sessions import GoSessions
    from p2pmods.api.module_proxy import ModuleProxyApi
    from p2pmods.api.publishing import PublishApi
    from p2pmods.api.routes import Route
    from p2pmods.api.sumdb import SumdbApi
    from p2pmods.httpd.message import Headers, Request
    from p2pmods.httpd.parser import Refusal
    from p2pmods.httpd.socket_table import SocketEndpoints

MAX_CONTROL_BODY: Final = 32 << 20  # bytes; room for a 16 MiB go.sum encoded in JSON
# Bytes allowed without the control token. It is small because anyone can open hundreds of connections.
MAX_UNAUTHENTICATED_BODY: Final = 16 << 10
_ALLOW: Final = ("Allow", "GET, HEAD")
_DEFAULT_ACCESS: Final = Access()


class App:
    """The node's HTTP application: the request handler and the hooks that `Server` calls."""

    def __init__(
        self,
        sessions: SessionRegistry,
        go_sessions: GoSessions,
        module_proxy: ModuleProxyApi,
        sumdb: SumdbApi,
        control: ControlApi,
        publishing: PublishApi,
        hosts: frozenset[str],
        *,
        record_request: Callable[[str], None],
    ) -> None:
        """`record_request` is called with each requested module path, before any source is contacted.

        It is not called for a cached file that is served before its client has been identified.
        """
        self._sessions = sessions
        self._go_sessions = go_sessions
        self._module_proxy = module_proxy
        self._sumdb = sumdb
        self._control = control
        self._publishing = publishing
        self._hosts = hosts
        self._record_request = record_request

    def admit(self, headers: Headers) -> Response | None:
        """Reject a request whose Host header does not name this node. This prevents DNS rebinding attacks."""
        if is_host_allowed(headers.get("host"), self._hosts):
            return None
        return text(421, "host name not allowed\nhint: add it to the node's allowed_hosts setting")

    @staticmethod
    def is_urgent(head: bytes) -> bool:
        """Report whether the request is for `/-/`, which has priority so that commands work on a busy node."""
        return head.partition(b" ")[2].startswith(b"/-/")

    def body_limit(self, method: str, path: str, headers: Headers) -> int | Upload | Refusal:
        """Return the maximum size of the request body in bytes or, for an upload, its sink or a refusal.

        Only uploads and the control API accept a body.
        """
        if method == "PUT" and is_upload(path):
            return self._publishing.receive(headers)
        if method != "POST" or not path.startswith("/-/api/"):
            return 0
        return MAX_CONTROL_BODY if self._control.is_authorized(headers) else MAX_UNAUTHENTICATED_BODY

    def cached_response(self, target: bytes, endpoints: SocketEndpoints | None) -> bytes | None:
        """Return the cached response for a metadata file, or None if the request must go through `handle`."""
        token_access, path = self._split_token(target.decode("latin-1"))
        access = None if token_access is None else self._go_sessions.identified_access(endpoints, token_access)
        return None if access is None else self._module_proxy.cached_response(path, access.session)

    async def handle(self, request: Request) -> Response:
        """Respond to a request that has passed `admit`."""
        if request.path in STATIC_FILES and is_read(request.method):
            return static_response(request.path)
        access, path = self._split_token(request.path)
        if request.method == "PUT" and is_upload(path):
            with client_waits(is_offline=access is not None and access.is_offline):
                return await self._publishing.respond(request)
        if path.startswith("/-/") or path == "/-":
            return await self._control.respond(request, path)
        if not is_same_origin(request.headers):
            return text(403, "cross-origin requests are not allowed")
        if access is None:
            return text(404, "not found: missing or invalid token\nhint: set GOPROXY to http://HOST:PORT/TOKEN")
        if not is_read(request.method):
            return text(405, "method not allowed: the module proxy supports only GET and HEAD", [_ALLOW])
        try:
            route, cached_only = parse_route(decode_path(path))
        except (BadRoute, MalformedData) as error:
            return text(404, str(error), [CACHE_ONE_MINUTE])
        cached_only = cached_only or request.headers.get("disable-module-fetch", "").lower() == "true"
        access = await self._go_sessions.identify(
            request.endpoints, access, lambda: self._module_proxy.is_final(route)
        )
        with (
            client_waits(
                is_offline=access.is_offline, uses_reserve=access.uses_reserve, client_env=access.client_env
            ),
            access.pending_request(describe_route(route)),
        ):
            return await self._dispatch(route, request, access, path, cached_only=cached_only)

    async def _dispatch(
        self, route: Route, request: Request, access: Access, path: str, *, cached_only: bool
    ) -> Response:
        match route:
            case SumdbRoute():
                return await self._sumdb.respond(route, access, cached_only=cached_only)
            case NodeRoute():
                return text(404, "not found")
            case _:
                if not access.is_provisional:
                    self._record_request(route.key.module.path if isinstance(route, FileRoute) else route.path)
                searches = self._go_sessions.searches
                with searches.handling(route, access.session, request.client, self._module_proxy.is_package_path):
                    return await self._module_proxy.respond(
                        route,
                        access,
                        cached_only=cached_only,
                        client=request.client,
                        target=path,
                        import_paths=searches.targets(access.session),
                    )

    def _split_token(self, path: str) -> tuple[Access | None, str]:
        """Return the access that the path's token grants, and the path without the token.

        The access is None if a token is required and the path has no valid one. A token cannot be confused with the
        first element of a module path, because that contains a dot and a token does not.
        """
        first, slash, rest = path.removeprefix("/").partition("/")
        if "." not in first and first not in ("-", "sumdb", "cached-only"):
            access = self._sessions.find(first)
            if access is not None:
                return access, slash + rest
        return (None if self._sessions.is_required else _DEFAULT_ACCESS), path

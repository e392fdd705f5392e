"""The entry point of the HTTP API: checks the host, origin and path token of a request, and dispatches it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.api.dashboard import FILES, page_file
from p2pmods.api.publishing import is_upload
from p2pmods.api.responses import MINUTE
from p2pmods.api.routes import BadRoute, FileRoute, NodeRoute, SumdbRoute, parse_route, wanted_by
from p2pmods.api.sessions import Access, Tokens
from p2pmods.concurrency.request_context import offline_command
from p2pmods.concurrency.waiters import client_waits
from p2pmods.errors import MalformedData
from p2pmods.httpd.guard import decode_path, is_host_allowed, is_read, is_same_origin
from p2pmods.httpd.message import Response, Upload, text
from p2pmods.store.space import using_reserve
from p2pmods.upstream.proxy.client_env import command_shell

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.api.control import ControlApi
    from p2pmods.api.go_sessions import GoSessions
    from p2pmods.api.module_proxy import DownloadApi
    from p2pmods.api.publishing import PublishApi
    from p2pmods.api.routes import Route
    from p2pmods.api.sumdb import ChecksumApi
    from p2pmods.httpd.message import Headers, Request
    from p2pmods.httpd.parser import Refusal
    from p2pmods.httpd.socket_table import Ends

MAX_CONTROL_BODY: Final = 32 << 20  # bytes; room for a 16 MiB go.sum encoded in JSON
# Bytes allowed without the control token. It is small because anyone can open hundreds of connections.
MAX_STRANGERS_BODY: Final = 16 << 10
_ALLOW: Final = ("Allow", "GET, HEAD")
_OPEN: Final = Access()


class App:
    """The node's HTTP application: the request handler and the hooks that `Server` calls."""

    def __init__(
        self,
        tokens: Tokens,
        go_sessions: GoSessions,
        download: DownloadApi,
        checksums: ChecksumApi,
        control: ControlApi,
        publishing: PublishApi,
        hosts: frozenset[str],
        *,
        note_asked: Callable[[str], None],
    ) -> None:
        """`note_requested` is called with each requested module path, before any source is contacted."""
        self._tokens = tokens
        self._go_sessions = go_sessions
        self._download = download
        self._checksums = checksums
        self._control = control
        self._publishing = publishing
        self._hosts = hosts
        self._note_asked = note_asked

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
        return MAX_CONTROL_BODY if self._control.is_authorised(headers) else MAX_STRANGERS_BODY

    def fast(self, target: bytes, ends: Ends | None) -> bytes | None:
        """Return the cached response for a metadata file, or None if the request must go through `handle`."""
        token_access, path = self._split(target.decode("latin-1"))
        access = None if token_access is None else self._go_sessions.known(ends, token_access)
        return None if access is None else self._download.ready(path, access.session)

    async def handle(self, request: Request) -> Response:
        """Respond to a request that has passed `admit`."""
        if request.path in FILES and is_read(request.method):
            return page_file(request.path)
        access, path = self._split(request.path)
        if request.method == "PUT" and is_upload(path):
            with client_waits(), offline_command(access is not None and access.is_offline):
                return await self._publishing.answer(request)
        if path.startswith("/-/") or path == "/-":
            return await self._control.answer(request, path)
        if not is_same_origin(request.headers):
            return text(403, "cross-origin requests are not allowed")
        if access is None:
            return text(404, "not found: missing or invalid token\nhint: set GOPROXY to http://HOST:PORT/TOKEN")
        if not is_read(request.method):
            return text(405, "method not allowed: the module proxy supports only GET and HEAD", [_ALLOW])
        try:
            route, only_held = parse_route(decode_path(path))
        except (BadRoute, MalformedData) as error:
            return text(404, str(error), [MINUTE])
        only_held = only_held or request.headers.get("disable-module-fetch", "").lower() == "true"
        access = await self._go_sessions.wait_known(request.ends, access, lambda: self._download.is_settled(route))
        with (
            client_waits(),
            offline_command(access.is_offline),
            using_reserve(access.uses_reserve),
            command_shell(access.shell),
            access.awaiting(wanted_by(route)),
        ):
            return await self._answer(route, request, access, path, only_held=only_held)

    async def _answer(
        self, route: Route, request: Request, access: Access, path: str, *, only_held: bool
    ) -> Response:
        match route:
            case SumdbRoute():
                return await self._checksums.answer(route, access, only_held=only_held)
            case NodeRoute():
                return text(404, "not found")
            case _:
                if not access.is_early:
                    self._note_asked(route.key.module.path if isinstance(route, FileRoute) else route.path)
                searches = self._go_sessions.searches
                with searches.handling(route, access.session, request.client, self._download.is_no_module):
                    return await self._download.answer(
                        route,
                        access,
                        only_held=only_held,
                        client=request.client,
                        target=path,
                        import_paths=searches.targets(access.session),
                    )

    def _split(self, path: str) -> tuple[Access | None, str]:
        """Return the access that the path's token grants, and the path without the token.

        The access is None if a token is required and the path has no valid one. A token cannot be confused with the
        first element of a module path, because that contains a dot and a token does not.
        """
        first, slash, rest = path.removeprefix("/").partition("/")
        if "." not in first and first not in ("-", "sumdb", "cached-only"):
            access = self._tokens.find(first)
            if access is not None:
                return access, slash + rest
        return (None if self._tokens.is_required else _OPEN), path

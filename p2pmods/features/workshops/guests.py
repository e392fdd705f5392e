"""Serves the guests of `p2pmods share` through `PublicModulesApi`, like a server's anonymous clients.

Guests differ from those clients in two ways. Their requests run in a context that withholds this user's credentials
and has a budget (see `uplink.py`). And they have a proxy of their own to fall back to, so whatever cannot be
downloaded is served from the cache or from peers (see `peers.py`), or else is "not found". That response is the same
for a private module.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from p2pmods.base.concurrency.request_context import offline_command
from p2pmods.base.errors import MalformedData, StoreError
from p2pmods.base.httpd.browser_guard import decode_path
from p2pmods.base.httpd.message import FileBody, Response, text
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.builds.sessions.go_sessions import may_be_go
from p2pmods.features.workshops.activity import GuestActivity
from p2pmods.go.gocmd.toolchain_selection import toolchain_name
from p2pmods.go.gomod.info import info_for_go
from p2pmods.go.gomod.modfile import parse_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH, is_toolchain
from p2pmods.node.api.authentication import ANONYMOUS
from p2pmods.node.api.module_proxy_responses import NO_STORE, adapted_to_client
from p2pmods.node.api.routes import (
    BadRoute,
    FileRoute,
    ListRoute,
    ModuleRoute,
    NodeRoute,
    QueryRoute,
    SumdbRoute,
    module_path,
    parse_route,
)
from p2pmods.proxy.fetch.prefetch_plan import MAX_PARSED_SIZE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from p2pmods.base.httpd.message import Request
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.features.workshops.limits import ShareLimits
    from p2pmods.features.workshops.peers import GuestPeers
    from p2pmods.features.workshops.uplink import GuestUplink
    from p2pmods.node.api.public_modules import PublicModulesApi
    from p2pmods.proxy.fetch.cache_contents import LocalFiles
    from p2pmods.proxy.fetch.upstream_block_check import UpstreamBlockCheck
    from p2pmods.sources.sumdb_client.interface import SumdbClient

MAX_REQUIREMENTS: Final = 20_000  # versions that are remembered from the go.mod files that guests have received


class Guests:
    """The handler for the module proxy requests of one share."""

    def __init__(
        self,
        public_modules: PublicModulesApi,
        uplink: GuestUplink,
        peers: GuestPeers | None,
        sumdb: SumdbClient,
        local_files: LocalFiles,
        block_check: UpstreamBlockCheck,
        privacy: Privacy,
        limits: ShareLimits,
    ) -> None:
        self.uplink = uplink
        self.activity = GuestActivity(self._is_package, limits)
        self._public_modules = public_modules
        self._peers = peers
        self._sumdb = sumdb
        self._local_files = local_files
        self._block_check = block_check
        self._privacy = privacy
        self._parsed: BoundedDict[ModuleVersion, None] = BoundedDict(MAX_REQUIREMENTS)
        self._required: BoundedDict[tuple[str, str], None] = BoundedDict(MAX_REQUIREMENTS)

    async def respond(self, request: Request, target: str) -> Response:
        """Respond to a request whose path below the share's URL is `target`."""
        try:
            route, cached_only = parse_route(decode_path(target), [self._sumdb.name])
        except (BadRoute, MalformedData):
            return _not_found()
        if isinstance(route, NodeRoute) or (isinstance(route, SumdbRoute) and route.name != self._sumdb.name):
            return _not_found()
        if isinstance(route, SumdbRoute) and route.endpoint == "supported":
            return text(HTTPStatus.OK, "", [NO_STORE])
        with self.uplink.as_guest():
            response, is_current = await self._find(route, request.client, target, cached_only=cached_only)
        is_found = response.status == HTTPStatus.OK
        if isinstance(route, SumdbRoute):
            return response if is_found else _checksum_miss(route, request)
        is_missing = not (is_found or is_current) and self._privacy.may_tell_peers(module_path(route))
        self.activity.record_result(route, is_missing=is_missing)
        if is_found and isinstance(route, FileRoute) and request.method == "GET":
            self._record_file(request.client, route.key, response)
        response = adapted_to_client(response, request)
        return response if is_found else _not_found()

    async def toolchains(self) -> list[str]:
        """Return the names of the toolchains cached for any platform, such as `go1.26.5`, newest last."""
        with self.uplink.as_guest(), offline_command(is_offline=True):
            versions = await self._public_modules.usable_versions(TOOLCHAIN_PATH)
        return list(dict.fromkeys(toolchain_name(ModuleVersion(TOOLCHAIN_PATH, version)) for version in versions))

    async def _find(
        self, route: ModuleRoute | SumdbRoute, client: str, target: str, *, cached_only: bool
    ) -> tuple[Response, bool]:
        """Return the response, and whether the upstream could be used for it."""
        respond = partial(self._public_modules.respond, route, ANONYMOUS, client=client, target=target)
        if not cached_only and self.uplink.problem is None:
            with self.uplink.while_usable():
                response = await respond(cached_only=False)
                if response.status != HTTPStatus.SERVICE_UNAVAILABLE:
                    return response, True
            self.uplink.suspect()
        from_cache = partial(self._from_cache, route, respond)
        peers = self._peers
        if cached_only or peers is None or peers.is_alone or not self.uplink.may_use_peers:
            return await from_cache(), False
        match route:
            case ListRoute(path) | QueryRoute(path, None):
                self.uplink.budget.requests += 1
                response = await from_cache(peer_versions=await peers.versions(path))
            case _:
                response = await from_cache()
                if response.status != HTTPStatus.OK and isinstance(route, FileRoute | SumdbRoute):
                    self.uplink.budget.requests += 1
                    response = await from_cache() if await peers.copy(route) else response
        return response, False

    async def _from_cache(
        self,
        route: ModuleRoute | SumdbRoute,
        respond: Callable[..., Awaitable[Response]],
        peer_versions: Collection[str] = (),
    ) -> Response:
        if isinstance(route, FileRoute):
            await self._renew_verdict(route.key)
        with offline_command(is_offline=True):
            response = await respond(cached_only=True, peer_versions=peer_versions)
        if response.status != HTTPStatus.OK and isinstance(route, FileRoute) and await self._is_implied(route.key):
            info = info_for_go(route.key.module)
            response = Response(HTTPStatus.OK, [("Content-Type", "application/json"), NO_STORE], info)
        return response

    async def _renew_verdict(self, key: FileKey) -> None:
        """Ask the upstream whether it has withdrawn a cached zip, which a guest's `go` cannot check itself."""
        with suppress(StoreError):
            is_due = self._block_check.needs_probe(key) and self._local_files.is_held(key)
            if is_due and self._sumdb.cached_proof(key.module) is not None and not self.uplink.is_unreachable:
                await self._block_check.refresh(key)

    async def _is_implied(self, key: FileKey) -> bool:
        """Report whether this is an `.info` file that only confirms what public files have already shown.

        `go list -m all` requests one for each requirement, even if nothing looks up its record. And on every system,
        `go` checks that a release exists by requesting the `.info` of its Linux toolchain.
        """
        module = key.module
        if key.kind is not FileKind.INFO:
            return False
        if is_toolchain(module.path):
            return toolchain_name(module) in await self.toolchains()
        return (module.path, module.version) in self._required

    def _record_file(self, client: str, key: FileKey, response: Response) -> None:
        body = response.body
        assert isinstance(body, bytes | FileBody)
        size = len(body) if isinstance(body, bytes) else body.size
        self.activity.record_download(client, key, size)
        is_new_mod = key.kind is FileKind.MOD and key.module not in self._parsed
        if is_new_mod and isinstance(body, bytes) and size <= MAX_PARSED_SIZE:
            self._parsed[key.module] = None
            with suppress(MalformedData):
                for required in parse_go_mod(body).requires:
                    self._required[required.path, required.version] = None

    async def _is_package(self, route: ModuleRoute) -> bool:
        with self.uplink.as_guest(), offline_command(is_offline=True), suppress(StoreError):
            return await self._public_modules.is_public_package(route)
        return False


def _checksum_miss(route: SumdbRoute, request: Request) -> Response:
    """Send `go` to the database itself, because it never tries its next proxy for a record or a tile."""
    if not may_be_go(request):
        return _not_found()
    location = f"https://{route.name}/{quote(route.endpoint, safe='/@!+')}"
    return text(HTTPStatus.TEMPORARY_REDIRECT, "", [("Location", location), NO_STORE])


def _not_found() -> Response:
    message = "not found: this file is not shared\nhint: ask the person who is sharing to add the module"
    return text(HTTPStatus.NOT_FOUND, message, [NO_STORE])

"""The listener of `p2pmods share`: a read-only module proxy for guests, machines on the LAN that have only `go`.

It serves what peers in the public swarm may download: verified files of modules that match no private pattern. It
exposes no part of the control API, and downloads nothing for guests except checksum database tiles (see
`Share._tile`).
"""

from __future__ import annotations

import hashlib
import hmac
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.supervision import log_internal_error
from p2pmods.base.errors import MalformedData, SourceError, SumdbError, UserError
from p2pmods.base.httpd.browser_guard import decode_path, is_read
from p2pmods.base.httpd.listening import CannotListen, listen
from p2pmods.base.httpd.message import FileBody, Response, text
from p2pmods.base.httpd.parser import ServerLimits
from p2pmods.base.httpd.server import Server
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.onefile import standalone_binary
from p2pmods.base.util.addresses import join_host_port
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gocmd.toolchain_selection import toolchain_name
from p2pmods.go.gomod.info import format_info, synthesize_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH, is_toolchain
from p2pmods.go.gomod.version_list import format_list, latest
from p2pmods.go.sumdb.records import Record, format_lookup
from p2pmods.go.sumdb.tiles import parse_tile_path
from p2pmods.mesh.discovery.interfaces import read_interfaces, select_addresses
from p2pmods.node.api.routes import BadRoute, FileRoute, ListRoute, QueryRoute, SumdbRoute, parse_route
from p2pmods.node.api.share_page import BINARY_PATH, export_commands, instructions_page
from p2pmods.node.api.sumdb import parse_lookup_name
from p2pmods.protocol.wire.sumdb_messages import AskHead, AskRecord, AskTile, HeadBundle, RecordBundle, TileBytes

if TYPE_CHECKING:
    import socket

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.base.httpd.message import Request
    from p2pmods.base.reports.status import GuestReport, ShareReport
    from p2pmods.node.api.limits import ApiLimits
    from p2pmods.node.api.routes import Route
    from p2pmods.proxy.fetch.upstream_block_check import UpstreamBlockCheck
    from p2pmods.proxy.ingest.peer_sumdb import PeerSumdbClient
    from p2pmods.proxy.sharing.shared_files import SharedFiles
    from p2pmods.sources.sumdb_client.interface import SumdbClient

PORT: Final = 3080  # preferred; if it is in use, any free port is chosen
LIMITS: Final = ServerLimits(
    max_connections=400,
    max_connections_per_client=40,
    max_surplus_connections=100,
    idle_timeout=60.0,
    shutdown_timeout=60.0,
)
_WORDS: Final = """
acorn alder amber apple april arrow aspen badger bamboo barley basil beach beetle berry birch bison breeze brook
candle canyon cedar cello cherry cider clover cobalt comet copper coral cotton cricket crystal daisy delta dolphin
dune eagle ember falcon fern fiddle finch flint forest fossil garden ginger glacier granite hazel heron honey indigo
island ivory jasmine juniper kettle lagoon lantern lemon lilac linen lotus magnet maple marble meadow melon mint
mirror mosaic moss nectar nutmeg oasis ocean olive onyx opal orbit orchid otter paper pebble pepper pine planet plum
pollen poppy prairie prism quartz rabbit rain raven reed river robin rocket saffron sage salmon sand silver sparrow
spruce sunset swan tiger timber topaz tulip tundra turtle valley velvet violet walnut willow winter wren zebra
"""

log = structlog.get_logger()


@dataclass(slots=True)
class GuestDownloads:
    """What one guest has downloaded: the names of the modules, and the number and total size of all files."""

    modules: BoundedDict[str, None]
    files: int = 0
    bytes: int = 0


class Share:
    """The node's guest listener.

    Only one share can be open at a time. It closes when `p2pmods share` stops calling `keep_open`.
    """

    def __init__(
        self,
        files: SharedFiles,
        block_check: UpstreamBlockCheck,
        sumdb: SumdbClient,
        peer_sumdb: PeerSumdbClient,
        nursery: Tasks,
        node_id: str,
        limits: ApiLimits,
    ) -> None:
        """The word in the URL is derived from `node_id`, so that a URL that was passed around survives a restart."""
        self._files = files
        self._block_check = block_check
        self._sumdb = sumdb
        self._peer_sumdb = peer_sumdb
        self._nursery = nursery
        self._limits = limits
        words = _WORDS.split()
        self._url_word = words[int.from_bytes(hashlib.sha256(node_id.encode()).digest()) % len(words)]
        self._scope: trio.CancelScope | None = None
        self._urls: list[str] = []
        self._guests: BoundedDict[str, GuestDownloads] = BoundedDict(limits.max_share_guests)
        self._tiles_left = 0

    async def open(self, host: str | None) -> None:
        """Listen on `host`, or else on each of this machine's LAN addresses. Raises UserError."""
        if self._scope is not None:
            where = f" at {', '.join(self._urls)}" if self._urls else ""
            raise UserError(f"this machine is already sharing{where}\nhint: stop the other `share` command first")
        self._scope = scope = trio.CancelScope()
        try:
            with trio.move_on_after(self._limits.share_tree_head_timeout), suppress(SourceError, SumdbError):
                await self._sumdb.latest()  # Obtain a tree head with all signatures.
            listeners = await _listen([host] if host else await trio.to_thread.run_sync(_lan_addresses))
        except BaseException as error:
            self._scope = None
            if isinstance(error, CannotListen):
                raise UserError(str(error)) from error
            raise
        self._urls = [
            f"http://{join_host_port(*listener.getsockname()[:2])}/{self._url_word}" for listener in listeners
        ]
        self._guests.clear()
        self._tiles_left = self._limits.max_share_tiles
        self.keep_open()
        self._nursery.start_soon(self._serve, scope, list(zip(self._urls, listeners, strict=True)))

    def keep_open(self) -> None:
        """Extend the share's lifetime by `limits.share_keepalive_timeout`."""
        if self._scope is not None:
            self._scope.deadline = trio.current_time() + self._limits.share_keepalive_timeout

    def close(self) -> None:
        """Stop accepting requests. Downloads in progress get up to a minute to finish."""
        scope, self._scope, self._urls = self._scope, None, []
        if scope is not None:
            scope.cancel()

    def report(self) -> ShareReport | None:
        """Return `share` of `status --json`, or None if no share is open."""
        if self._scope is None or not self._urls:
            return None
        clients: list[GuestReport] = [
            {"address": host, "modules": list(downloads.modules), "files": downloads.files, "bytes": downloads.bytes}
            for host, downloads in self._guests.items()
        ]
        return {"urls": self._urls, "line": export_commands(self._urls[0])[0][1], "clients": clients}

    async def _serve(self, scope: trio.CancelScope, listeners: list[tuple[str, socket.socket]]) -> None:
        with scope:
            async with trio.open_nursery() as nursery:
                for url, listener in listeners:
                    server = Server(partial(self._respond, url), limits=LIMITS, on_error=_log_error)
                    nursery.start_soon(server.run, [listener])
        if self._scope is scope:  # The keepalive timed out.
            self.close()

    async def _respond(self, url: str, request: Request) -> Response:
        """Respond to a guest. Every miss gets the same 404, so that private modules look like unknown ones."""
        word, _, rest = request.path.removeprefix("/").partition("/")
        if not hmac.compare_digest(word.lower().encode(), self._url_word.encode()):
            return text(404, "not found: incomplete URL\nhint: use the full URL that `p2pmods share` prints")
        if not is_read(request.method):
            return text(405, "method not allowed: only GET and HEAD are supported", [("Allow", "GET, HEAD")])
        program = standalone_binary()
        if not rest:
            return instructions_page(url, await self._toolchains(), has_binary=program is not None)
        if rest == BINARY_PATH and program is not None:
            return Response(200, [("Content-Type", "application/octet-stream")], FileBody.open(program))
        try:
            route, _ = parse_route(decode_path(f"/{rest}"), [self._sumdb.name])
            response = await self._find(route, request)
        except (BadRoute, MalformedData):
            response = None
        return response or text(
            404, f"not found: this file is not shared\nhint: run `{suggest('get MODULE')}` on the sharing machine"
        )

    async def _find(self, route: Route, request: Request) -> Response | None:
        match route:
            case FileRoute(key):
                return await self._file(key, request)
            case ListRoute(path):
                versions = await trio.to_thread.run_sync(self._files.versions, path)
                return text(200, format_list(versions).decode()) if versions else None
            case QueryRoute(path, None):
                newest = latest(await trio.to_thread.run_sync(self._files.versions, path))
                return None if newest is None else await self._info(ModuleVersion(path, newest))
            case SumdbRoute(name, endpoint) if name == self._sumdb.name:
                return await self._sumdb_response(endpoint)
        return None

    async def _file(self, key: FileKey, request: Request) -> Response | None:
        if key.kind is FileKind.INFO:
            return await self._info(key.module)
        found = self._files.open_file(key, None)
        if found is None and await self._files.reverify(key.module):
            found = self._files.open_file(key, None)
        # A guest's `go` cannot check the upstream's policy itself.
        if found is not None and self._block_check.needs_probe(key):
            with found:
                await self._block_check.refresh(key)
            found = self._files.open_file(key, None)
        if found is None:
            return None
        if request.method == "GET":
            downloads = self._guests.get(request.client) or GuestDownloads(
                BoundedDict(self._limits.max_modules_per_guest)
            )
            self._guests[request.client] = downloads
            downloads.files += 1
            downloads.bytes += found.size
            if key.kind is FileKind.ZIP:
                downloads.modules[str(key.module)] = None
        body = found.detach()
        content_type = "application/zip" if key.kind is FileKind.ZIP else "text/plain; charset=utf-8"
        headers = [("Content-Type", content_type), ("ETag", f'"{found.sha256}"')]
        return Response(200, headers, body if isinstance(body, bytes) else FileBody(body, found.size))

    async def _info(self, module: ModuleVersion) -> Response | None:
        body = self._files.info(module)
        # On every system, `go` checks that a release exists by requesting the `.info` of its Linux toolchain.
        if body is None and is_toolchain(module.path) and toolchain_name(module) in await self._toolchains():
            body = format_info(synthesize_info(module))
        return None if body is None else Response(200, [("Content-Type", "application/json")], body)

    async def _toolchains(self) -> list[str]:
        """Return the names of the toolchains cached for any platform, such as `go1.26.5`, newest last."""
        versions = await trio.to_thread.run_sync(self._files.versions, TOOLCHAIN_PATH)
        return list(dict.fromkeys(toolchain_name(ModuleVersion(TOOLCHAIN_PATH, version)) for version in versions))

    async def _sumdb_response(self, endpoint: str) -> Response | None:
        """Serve a checksum database endpoint from the cache.

        Each record is sent with the oldest tree head that includes it. A `go` command that already knows a newer head
        can link the two with its own tiles and those cached here. Given the newest head, it would request tiles that
        were not yet full, or that end at a record that this node never looked up.
        """
        kind, _, rest = endpoint.partition("/")
        name, body = self._sumdb.name, None
        if kind in ("supported", "latest"):
            head = self._sumdb.reply(AskHead(name, None))
            if isinstance(head, HeadBundle):
                body = b"" if kind == "supported" else head.note
        elif kind == "lookup":
            with suppress(SourceError, ValueError):
                module = parse_lookup_name(rest)
                found = self._sumdb.reply(AskRecord(name, module.path, module.version, 0, 0))
                if isinstance(found, RecordBundle):
                    body = format_lookup(Record(found.id, found.text), self._sumdb.oldest_head(found.id))
        elif kind == "tile":
            body = await self._tile(rest)
        return None if body is None else Response(200, [("Content-Type", "application/octet-stream")], body)

    async def _tile(self, path: str) -> bytes | None:
        """Return a tile, downloading it if necessary and the share's budget allows.

        A `go` command that has used the database elsewhere needs the tiles that link its tree head to ours. Tiles
        name no module, so the node may fetch them, anonymously.
        """
        try:
            tile = parse_tile_path(path)
            cached = self._sumdb.reply(AskTile(self._sumdb.name, tile.level, tile.index, tile.width))
        except (MalformedData, ValueError):
            return None
        if isinstance(cached, TileBytes):
            return cached.hashes
        if self._tiles_left > 0:
            self._tiles_left -= 1
            with suppress(SourceError, SumdbError):
                return await self._peer_sumdb.tile(path)
        return None


def _log_error(_request: Request | None, error: BaseException) -> None:
    log_internal_error("the share request handler", error)


def _lan_addresses() -> list[str]:
    """Return this machine's IPv4 addresses, the most widely reachable first. Raises UserError without a network."""
    found = select_addresses(read_interfaces(), "0.0.0.0", PORT)  # noqa: S104 - not bound
    if found.is_loopback_only:
        raise UserError(
            "cannot share: this machine is not connected to a LAN\n"
            "hint: to share over a VPN or a bridge, pass its address with `--address IP`"
        )
    return list(found.announced)


async def _listen(hosts: list[str]) -> list[socket.socket]:
    """Open a listener on each host, all on the same port. Raises CannotListen."""
    listeners: list[socket.socket] = []
    port = PORT
    try:
        for host in hosts:
            try:
                listeners += await listen(host, port)
            except CannotListen:
                if port != PORT or listeners:
                    raise
                listeners += await listen(host, 0)
            port = listeners[0].getsockname()[1]
    except BaseException:
        for listener in listeners:
            listener.close()
        raise
    return listeners

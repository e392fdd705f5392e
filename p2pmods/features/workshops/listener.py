"""The listener of `p2pmods share`, for guests: machines on the LAN that have only `go`.

It serves a page of instructions and a module proxy (see `guests.py`), and exposes no part of the control API.
"""

from __future__ import annotations

import hashlib
import hmac
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.supervision import log_internal_error, open_tasks, supervised
from p2pmods.base.errors import SourceError, SumdbError, UserError
from p2pmods.base.httpd.browser_guard import is_read, is_same_origin
from p2pmods.base.httpd.listening import CannotListen, listen
from p2pmods.base.httpd.message import FileBody, Response, text
from p2pmods.base.httpd.parser import ServerLimits
from p2pmods.base.httpd.server import Server
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.onefile import standalone_binary
from p2pmods.base.util.addresses import join_host_port
from p2pmods.features.workshops.page import BINARY_PATH, instructions_page
from p2pmods.mesh.discovery.interfaces import read_interfaces, select_addresses
from p2pmods.node.control.route_table import ControlRequest, route
from p2pmods.node.open_files import https_server_limits

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.base.httpd.message import Request
    from p2pmods.base.reports.status import ShareReport
    from p2pmods.features.workshops.guests import Guests
    from p2pmods.features.workshops.limits import ShareLimits
    from p2pmods.sources.sumdb_client.interface import SumdbClient

PORT: Final = 3080  # preferred; if it is in use, any free port is chosen
_WORDS: Final = """
acorn alder amber apple april arrow aspen badger bamboo barley basil beach beetle berry birch bison breeze brook
candle canyon cedar cello cherry cider clover cobalt comet copper coral cotton cricket crystal daisy delta dolphin
dune eagle ember falcon fern fiddle finch flint forest fossil garden ginger glacier granite hazel heron honey indigo
island ivory jasmine juniper kettle lagoon lantern lemon lilac linen lotus magnet maple marble meadow melon mint
mirror mosaic moss nectar nutmeg oasis ocean olive onyx opal orbit orchid otter paper pebble pepper pine planet plum
pollen poppy prairie prism quartz rabbit rain raven reed river robin rocket saffron sage salmon sand silver sparrow
spruce sunset swan tiger timber topaz tulip tundra turtle valley velvet violet walnut willow winter wren zebra
"""


@dataclass(frozen=True, slots=True)
class _Running:
    """The server on one address."""

    url: str
    scope: trio.CancelScope


class Share:
    """The node's guest listener.

    Only one share can be open at a time. It closes when `p2pmods share` stops calling `keep_open`.
    """

    def __init__(
        self,
        new_guests: Callable[[], Guests],
        sumdb: SumdbClient,
        nursery: Tasks,
        node_id: str,
        limits: ShareLimits,
        max_files: int,
    ) -> None:
        """The word in the URL is derived from `node_id`, so that a URL that was passed around survives a restart."""
        self._new_guests = new_guests
        self._sumdb = sumdb
        self._server_limits = _server_limits(max_files)
        self._nursery = nursery
        self._limits = limits
        words = _WORDS.split()
        self._url_word = words[int.from_bytes(hashlib.sha256(node_id.encode()).digest()) % len(words)]
        self._scope: trio.CancelScope | None = None
        self._urls: list[str] = []
        self._guests = new_guests()

    async def open(self, host: str | None) -> None:
        """Listen on `host`, or else on each of this machine's LAN addresses. Raises UserError."""
        if self._scope is not None:
            where = f" at {', '.join(self._urls)}" if self._urls else ""
            raise UserError(f"this machine is already sharing{where}\nhint: stop the other `share` command first")
        self._scope = scope = trio.CancelScope()
        self._guests = guests = self._new_guests()
        try:
            await guests.uplink.prepare()
            with trio.move_on_after(self._limits.share_tree_head_timeout), suppress(SourceError, SumdbError):
                await self._sumdb.sync_with_go()
                await self._sumdb.latest()  # Obtain a tree head with all signatures.
            listeners = await _listen([host] if host else await trio.to_thread.run_sync(_lan_addresses), PORT)
        except BaseException as error:
            self._scope = None
            if isinstance(error, CannotListen):
                raise UserError(str(error)) from error
            raise
        self._urls = [self._url(*listener.getsockname()[:2]) for listener in listeners]
        self.keep_open()
        self._nursery.start_soon(self._serve, scope, guests, listeners, not host)

    def _url(self, host: str, port: int) -> str:
        return f"http://{join_host_port(host, port)}/{self._url_word}"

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
        return {
            "urls": self._urls,
            "line": f"export GOPROXY={self._urls[0]}",
            "clients": self._guests.activity.clients(),
            "downloaded": self._guests.uplink.budget.bytes,
            "missing": self._guests.activity.missing(),
            "cached_only": self._guests.uplink.problem,
        }

    async def _serve(
        self, scope: trio.CancelScope, guests: Guests, listeners: list[socket.socket], follows_lan: bool
    ) -> None:
        port = listeners[0].getsockname()[1]
        with scope:
            async with open_tasks() as tasks:
                tasks.start_soon(supervised, "the share's uplink", guests.uplink.run)
                tasks.start_soon(supervised, "the share's statistics", guests.activity.run)
                start = partial(self._start_server, tasks, guests)
                servers = {listener.getsockname()[0]: start(listener) for listener in listeners}
                while follows_lan:
                    await trio.sleep(self._limits.share_check_interval)
                    with suppress(UserError, OSError):  # The machine is between two networks.
                        await self._follow_lan(servers, port, start)
        guests.uplink.budget.max_bytes = 0  # This ends the downloads that guests have left behind.
        if self._scope is scope:  # The keepalive timed out.
            self.close()

    async def _follow_lan(
        self, servers: dict[str, _Running], port: int, start: Callable[[socket.socket], _Running]
    ) -> None:
        """Listen on the LAN addresses that this machine has now, and on no others."""
        hosts = await trio.to_thread.run_sync(_lan_addresses)
        for host in set(hosts) - servers.keys():
            with suppress(CannotListen):
                [listener] = await _listen([host], port)
                servers[host] = start(listener)
        for host in servers.keys() - hosts:
            servers.pop(host).scope.cancel()
        await trio.lowlevel.checkpoint_if_cancelled()
        self._urls = [servers[host].url for host in hosts if host in servers] or self._urls

    def _start_server(self, tasks: Tasks, guests: Guests, listener: socket.socket) -> _Running:
        running = _Running(self._url(*listener.getsockname()[:2]), trio.CancelScope())
        server = Server(partial(self._respond, running.url, guests), limits=self._server_limits, on_error=_log_error)

        async def run() -> None:
            with running.scope:
                await server.run([listener])

        tasks.start_soon(run)
        return running

    async def _respond(self, url: str, guests: Guests, request: Request) -> Response:
        word, _, rest = request.path.removeprefix("/").partition("/")
        if not hmac.compare_digest(word.lower().encode(), self._url_word.encode()):
            return text(404, "not found: incomplete URL\nhint: use the full URL that `p2pmods share` prints")
        if not is_read(request.method):
            return text(405, "method not allowed: only GET and HEAD are supported", [("Allow", "GET, HEAD")])
        program = standalone_binary()
        if not rest:
            return instructions_page(
                url,
                await guests.toolchains(),
                has_binary=program is not None,
                user_agent=request.headers.get("user-agent", ""),
            )
        if rest == BINARY_PATH and program is not None:
            return Response(200, [("Content-Type", "application/octet-stream")], FileBody.open(program))
        if not is_same_origin(request.headers):
            return text(403, "cross-origin requests are not allowed")
        try:
            return await guests.respond(request, f"/{rest}")
        except trio.RunFinishedError:  # This listener outlasts the node's downloads, to finish sending cached files.
            return text(503, "the sharing machine is shutting down")


@route("POST", "share")
async def _keep_sharing(share: Share | None, request: ControlRequest) -> ShareReport | None:
    """Open the share if the body says so. Every request also serves as the share's keepalive."""
    host = request.body.optional("address", str)
    if share is None:
        raise UserError(
            "cannot share: only verified modules are shared, and the checksum database is disabled",
            hint=f"check the sumdb setting with `{suggest('config')}`",
        )
    if request.body.flag("open"):
        await share.open(host)
    share.keep_open()
    return share.report()


@route("DELETE", "share")
async def _end_share(share: Share | None, _request: ControlRequest) -> ShareReport | None:
    if share is None:
        return None
    report = share.report()
    share.close()
    return report


def _server_limits(max_files: int) -> ServerLimits:
    """Allow one address a quarter of the connections, because a class may be behind one router."""
    connections = https_server_limits(max_files).max_connections
    return ServerLimits(
        max_connections=connections,
        max_connections_per_client=connections // 4,
        max_surplus_connections=100,
        idle_timeout=60.0,
        shutdown_timeout=60.0,
    )


def _log_error(_request: Request | None, error: BaseException) -> None:
    log_internal_error("the share request handler", error)


def _lan_addresses() -> list[str]:
    """Return this machine's addresses, the most widely reachable first. Raises UserError without a network."""
    found = select_addresses(read_interfaces(), "", PORT)
    if found.is_loopback_only or not found.preferred:
        raise UserError(
            "cannot share: this machine is not connected to a LAN\n"
            "hint: to share over a VPN or a bridge, pass its address with `--address IP`"
        )
    return list(found.preferred)


async def _listen(hosts: list[str], port: int) -> list[socket.socket]:
    """Open a listener on each host, all on `port` or else on the same free one. Raises CannotListen."""
    listeners: list[socket.socket] = []
    try:
        for host in hosts:
            try:
                listeners += await listen(host, port)
            except CannotListen:
                if listeners:
                    raise
                listeners += await listen(host, 0)
            port = listeners[0].getsockname()[1]
    except BaseException:
        for listener in listeners:
            listener.close()
        raise
    return listeners

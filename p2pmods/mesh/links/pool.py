"""`Links`, the connection pool of one mesh. It sends requests by node ID, and dials and accepts links as needed."""

from __future__ import annotations

import contextvars
import math
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import PeerError, PeerRefused, PeerTimeout
from p2pmods.base.httpd.listening import accept_from
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.base.util.listeners import Listeners
from p2pmods.mesh.links.adaptive_timeout import LATE_RESPONSE_TIMEOUT, AdaptiveTimeout
from p2pmods.mesh.links.admission import Admission, LinkTable
from p2pmods.mesh.links.clearance import names_no_module
from p2pmods.mesh.links.confinement import ConfinedSocket, Confinement
from p2pmods.mesh.links.connection import Link
from p2pmods.mesh.links.dialer import Dialer
from p2pmods.mesh.links.response import PeerResponse, RetryOnNewLink
from p2pmods.mesh.links.statistics import LinksStatistics, PeerStatistics
from p2pmods.mesh.links.tls_sockets import (
    ENTRANCE_ALPN,
    FORMER_SECRET_ALPN,
    READ_SIZE,
    SecureSocket,
    connect,
    describe_connection_error,
    tls_contexts,
)
from p2pmods.mesh.links.unwelcome import OtherSecret, Trial
from p2pmods.protocol.identity.key import node_id as id_of_key
from p2pmods.protocol.identity.swarm import PUBLIC
from p2pmods.protocol.wire.events import Code
from p2pmods.protocol.wire.outgoing import ReceiveBudget

if TYPE_CHECKING:
    import socket
    from collections.abc import Awaitable, Callable, Sequence
    from pathlib import Path

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.config.values.values import Address
    from p2pmods.mesh.links.incoming_request import Handler
    from p2pmods.mesh.links.limits import LinkLimits
    from p2pmods.protocol.identity.records import Endpoint
    from p2pmods.protocol.identity.swarm import Swarm

log = structlog.get_logger()

# nodes that `Links.outdated` remembers
MAX_OUTDATED: Final = 1000
_MAX_RETRIES: Final = 4  # attempts at a request whose link closes before the peer handles it
STALE_SECRET_REASON: Final = "the team's secret was rotated, so this node is not in this swarm anymore"  # noqa: S105
_DETOUR_REASON: Final = "there is already a connection without the VPN"
UNWELCOME_REASON: Final = "it is not known to be a member of the team"


@dataclass(slots=True)
class _PendingResponse:
    """The outcome of a request that `Links.ask` runs in the background."""

    outcome: object  # the response message, or a PeerError
    done: trio.Event = field(default_factory=trio.Event)


def _is_former(link: Link) -> bool:
    return link.socket.tls.selected_alpn_protocol() == FORMER_SECRET_ALPN


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkRules:
    """What a pool needs to know from the layers above it."""

    is_welcome: Callable[[str], bool]  # whether a node may have a link; call `close_unwelcome` when that changes
    trial: Trial[Links] | None
    may_send: Callable[[object], bool]  # whether the peers may see the module paths in a message
    may_dial: Callable[[Endpoint], Awaitable[bool]]  # checks an address that another node supplied
    introduce: Callable[[str], Awaitable[None]]  # has an unreachable node dial this one, or raises PeerError
    is_probed: Callable[[str], bool]  # whether failure detection finds a peer alive, so that rare pings are enough
    is_tunnel: Callable[[str], bool]  # whether a local address is a VPN's, whose links never replace one on the LAN
    confinement: Confinement | None = None


async def _allow_any(_endpoint: Endpoint) -> bool:
    await trio.lowlevel.checkpoint()
    return True


async def _no_introductions(node_id: str) -> None:
    raise PeerError(node_id, "unreachable, and no peer can broker a connection")


UNRESTRICTED: Final = LinkRules(
    is_welcome=lambda _node_id: True,
    trial=None,
    may_send=lambda _message: True,
    may_dial=_allow_any,
    introduce=_no_introductions,
    is_probed=lambda _node_id: False,
    is_tunnel=lambda _local_host: False,
)


class Links:
    """All links of the node with this `key` in `swarm`.

    The pool takes ownership of `listeners` and closes them. `addresses` returns the known addresses of a node ID,
    best first. The key is written to a temporary file in `directory`; the constructor raises OSError if that fails.

    `on_linked` is called for every new link, whichever side dialed, and `on_unlinked` when the last link to a node
    has ended.

    A team's port also serves its former secrets or its entrance, each in a separate pool (see `for_former_secret` and
    `for_entrance`). A dialer chooses the pool by sending the swarm's discovery tag as the TLS server name.
    """

    def __init__(
        self,
        swarm: Swarm,
        key: Ed25519PrivateKey,
        *,
        listeners: Sequence[socket.socket],
        addresses: Callable[[str], list[Endpoint]],
        rules: LinkRules,
        directory: Path,
        limits: LinkLimits,
        budget: ReceiveBudget | None = None,
        on_linked: Callable[[str], None] = lambda _node_id: None,
        on_unlinked: Callable[[str], None] = lambda _node_id: None,
    ) -> None:
        self.node_id = id_of_key(key)
        self.port: int = listeners[0].getsockname()[1] if listeners else 0
        self.limits = limits
        self.budget = budget or ReceiveBudget()
        self.addresses = addresses
        self.rules = rules
        self._listeners = tuple(listeners)
        self._listening = trio.CancelScope()
        self._key, self._directory = key, directory
        self._contexts = tls_contexts(swarm, key, directory)
        self._server_name = None if swarm == PUBLIC else swarm.discovery_tag
        # The running pools that get the connections for the team's former secrets or its entrance, by discovery tag.
        self.side_pools: dict[str, Links] = {}
        # Whether a teammate has refused this node because the team has replaced the secret.
        self.is_secret_stale = False
        # Called with a peer's ID and IP address when a link to it opens, and again when it ends.
        self.on_seen: Listeners[[str, str]] = Listeners()
        self._buffer = bytearray(READ_SIZE)
        self._handlers: dict[type, Handler] = {}
        self.table = LinkTable[Link](self.node_id, self.limits)
        self._admission = Admission(self.limits, self.table)
        self.adaptive_timeout = AdaptiveTimeout()
        self._dialer = Dialer(
            lambda node_id: self.addresses(node_id),
            self._open_untrusted,
            rules.introduce,
            self.limits.dial_timeout,
            self.adaptive_timeout,
        )
        # The kinds of request that each node has refused as unknown.
        self.outdated: BoundedDict[str, set[type]] = BoundedDict(MAX_OUTDATED)
        self._kept: frozenset[str] | None = None  # after a rotation, the only nodes that may have links
        self._nursery: trio.Nursery | None = None
        self._context = contextvars.copy_context()
        self._on_linked = on_linked
        self._on_unlinked = on_unlinked
        self._dialed = self._accepted = self._rejected = self._failed = 0

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until canceled. The task counts as started once it accepts connections and can send requests."""
        try:
            async with trio.open_nursery() as self._nursery:
                self._nursery.start_soon(self._listen)
                task_status.started()
                try:
                    await self._close_idle_periodically()
                finally:
                    self._nursery = None  # Open no new links while the existing ones are closing.
        finally:
            for listener in self._listeners:
                listener.close()

    # Interface for the other packages

    def on(self, message_class: type, handler: Handler) -> None:
        """Register `handler` for requests and notices of this class. Each message is handled in its own task."""
        if message_class in self._handlers:
            raise ValueError(f"{message_class.__name__} already has a handler")
        self._handlers[message_class] = handler

    async def request(
        self, node_id: str, message: object, *, deadline: float, not_over: frozenset[str] = frozenset()
    ) -> PeerResponse:
        """Send a request, opening a link if necessary, and return when the response head has arrived.

        `deadline` is on trio's clock and covers the whole response, including its body. The request is not sent over
        a link whose local address is in `not_over`.

        Raise PeerRefused if the node refuses the request or must not see it, and PeerError for other failures.
        """
        for _ in range(_MAX_RETRIES):
            link = self.table.find(node_id) or self._find_on_trial(node_id, message)
            link = link or await self._connect(node_id, deadline)
            if link.local_host in not_over:
                raise PeerError(node_id, "this request is not sent over a VPN")
            try:
                return await link.request(message, deadline=deadline)
            except RetryOnNewLink:
                await trio.lowlevel.checkpoint()
            except PeerRefused as error:
                if error.code == Code.UNKNOWN:
                    self.outdated[node_id] = {*self.outdated.get(node_id, ()), type(message)}
                raise
        raise PeerError(node_id, "connection keeps closing")

    async def ask(
        self, node_id: str, message: object, seconds: float, *, not_over: frozenset[str] = frozenset()
    ) -> Any:
        """Send a request that the peer answers immediately and without a body, and return the response message.

        The timeout is `seconds`, extended while peers are slow and while this node's own event loop lags. Raise
        PeerTimeout when it expires. `not_over` and the other errors are as for `request`.
        """
        sent_at, pending = trio.current_time(), _PendingResponse(PeerTimeout(node_id, "timed out"))

        async def request() -> None:
            """Send the request, and keep waiting after the caller has given up.

            Only a late response can distinguish a slow network from a dead node.
            """
            try:
                with error_boundary("peer request", expected=PeerError, peer=node_id):
                    response = await self.request(
                        node_id, message, deadline=sent_at + seconds + LATE_RESPONSE_TIMEOUT, not_over=not_over
                    )
                    self.adaptive_timeout.record_response(sent_at=sent_at, now=trio.current_time())
                    response.discard_nowait()
                    pending.outcome = response.message
            except PeerError as error:
                pending.outcome = error
            finally:
                pending.done.set()

        self._require_nursery().start_soon(request)
        while not pending.done.is_set():
            now = trio.current_time()
            if (remaining := sent_at + seconds * self.adaptive_timeout.factor(now=now) - now) <= 0:
                break
            with lag_tolerant_timeout(remaining):
                await pending.done.wait()
        if isinstance(pending.outcome, PeerError):
            raise pending.outcome
        return pending.outcome

    async def notify(self, node_id: str, message: object) -> None:
        """Send a notice, which has no response. Drop it if the node is unreachable."""
        try:
            link = self.table.find(node_id) or await self._connect(
                node_id, trio.current_time() + self.limits.dial_timeout
            )
        except PeerError:
            return
        link.queue_notice(message)
        try:
            await trio.lowlevel.checkpoint()  # The notices of other tasks then share one write.
        finally:
            link.flush()

    def notify_nowait(self, node_id: str, message: object) -> None:
        """Send a notice over the existing link to this node. Drop it if there is no link."""
        link = self.table.find(node_id)
        if link is not None:
            link.notify(message)

    async def dial(self, endpoint: Endpoint | Address, *, expect: str | None = None, deadline: float) -> str:
        """Open a link to the node at `endpoint` and return its ID. Raise PeerError on failure.

        An Address must be an IP address, and IPv6 may have a scope. Use this only for addresses that come from the
        user, this machine or the dialed node itself. Use `dial_untrusted` for all others.
        """
        with trio.move_on_at(deadline):
            return (await self._open(endpoint, expect)).peer
        raise PeerError(expect or str(endpoint), "connection timed out")

    async def dial_untrusted(self, endpoint: Endpoint, *, expect: str | None = None, deadline: float) -> str:
        """Like `dial`, but for an address that a peer supplied: raise PeerError unless `may_dial` allows it."""
        with trio.move_on_at(deadline):
            return (await self._open_untrusted(endpoint, expect)).peer
        raise PeerError(expect or str(endpoint), "connection timed out")

    def linked(self) -> frozenset[str]:
        """Return the nodes that have a usable link."""
        return self.table.linked()

    def confirmed(self) -> frozenset[str]:
        """Return the linked nodes that are known to have finished their side of the handshake too."""
        return frozenset(link.peer for link in self.table if link.is_usable and link.mux.is_open)

    def senders_of(self, message_classes: Sequence[type], *, since: float) -> set[str]:
        """Return the linked nodes that have sent a request or notice of one of these classes since that time."""
        return {
            link.peer
            for link in self.table
            if any(link.requested_at.get(message_class, -math.inf) >= since for message_class in message_classes)
        }

    def is_linked(self, node_id: str) -> bool:
        return self.table.find(node_id) is not None

    def host(self, node_id: str) -> str | None:
        """Return the remote IP address of the link to this node, or None if there is no link."""
        link = self.table.find(node_id)
        return None if link is None else link.host.removeprefix("::ffff:")

    def local_host(self, node_id: str) -> str:
        """Return the local IP address of the link to this node, or "" if there is no link."""
        link = self.table.find(node_id)
        return "" if link is None else link.local_host

    def reset(self, reason: str, *, keep: Callable[[str], bool] = lambda _here: False) -> None:
        """Close every link unless `keep(its local address)` is true.

        Call this after a sleep or a network change, when links may have died without notice.
        """
        closing = [link for link in self.table if not keep(link.local_host)]
        if closing:
            log.info("closing peer connections", reason=reason)
        for link in closing:
            link.end(reason)

    def keep_only(self, nodes: frozenset[str], reason: str) -> None:
        """Allow links only to `nodes` from now on, and close all others."""
        self._kept = nodes if self._kept is None else self._kept & nodes
        for link in self.table:
            if link.peer not in nodes:
                link.end(reason)

    def close_unwelcome(self) -> None:
        """Close the links to the nodes that fail `is_welcome`."""
        for link in self.table:
            if link.is_secure and not link.is_on_trial and not self.rules.is_welcome(link.peer):
                link.end(UNWELCOME_REASON)

    def stop_listening(self) -> None:
        """Open no more links, because the pool for a newer secret takes over. Open links are not affected."""
        self._listening.cancel()

    def for_former_secret(
        self, swarm: Swarm, is_allowed: Callable[[str], bool], on_linked: Callable[[str], None]
    ) -> Links:
        """Return a new pool for a former secret of this team, without listeners or handlers. Raise OSError.

        It has links only to the nodes for which `is_allowed` is true. Add it to `side_pools` while it runs.
        """
        pool = self._side_pool(swarm, replace(UNRESTRICTED, is_welcome=is_allowed), on_linked)
        pool._contexts.server.set_alpn_protocols([FORMER_SECRET_ALPN])
        return pool

    def for_entrance(self, swarm: Swarm) -> Links:
        """Like `for_former_secret`, for the team's entrance, which accepts any node."""
        pool = self._side_pool(swarm, UNRESTRICTED, lambda _node_id: None)
        for context in (pool._contexts.server, pool._contexts.client):
            context.set_alpn_protocols([ENTRANCE_ALPN])
        return pool

    def _side_pool(self, swarm: Swarm, rules: LinkRules, on_linked: Callable[[str], None]) -> Links:
        return Links(
            swarm,
            self._key,
            listeners=(),
            addresses=lambda _node_id: [],
            rules=replace(rules, may_send=names_no_module),
            directory=self._directory,
            limits=self.limits,
            on_linked=on_linked,
        )

    async def drain(self, reason: str) -> None:
        """Stop opening links and accepting requests, and return when the requests in flight have finished."""
        self._kept = frozenset()
        links = list(self.table)
        for link in links:
            link.retire(reason)
        for link in links:
            await link.ended.wait()

    def statistics(self) -> LinksStatistics:
        links = list(self.table)
        return LinksStatistics(
            links=sum(link.is_usable for link in links),
            half_open=self._admission.half_open,
            dialed=self._dialed,
            accepted=self._accepted,
            rejected=self._rejected,
            failed=self._failed,
            reserved_bytes=self.budget.total - self.budget.free,
            peers=tuple(PeerStatistics.from_link(link) for link in links if link.is_usable),
        )

    def round_trip(self, node_id: str) -> float:
        """Return the last measured round-trip time to this node in seconds, or 0 if it is unknown."""
        link = self.table.find(node_id)
        return 0.0 if link is None else link.mux.round_trip or 0.0

    # Interface for links (LinkOwner)

    async def divert(self, link: Link) -> None:
        if not self.side_pools:
            return
        hello = await link.socket.peek()  # The tag only selects the pool, whose own handshake authenticates the peer.
        for tag, pool in self.side_pools.items():
            if tag.encode() in hello and pool._nursery is not None:
                pool._on_accepted(link.socket.detach(), link.host)
                raise PeerError(link.host, "it is for another pool")

    def admit(self, link: Link) -> None:
        if self._kept is not None and link.peer not in self._kept:
            raise PeerError(link.peer, "the team's secret was rotated")
        if not self.rules.is_welcome(link.peer):
            if link.is_on_trial or self.rules.trial is None or not self.rules.trial.may_try(link.peer):
                raise PeerError(link.peer, OtherSecret(UNWELCOME_REASON))
            link.is_on_trial = True
            return
        # During a rotation, a link to the peer's pool for a former secret must not replace the one to its old mesh.
        if link.is_dialer and _is_former(link) and self.is_linked(link.peer):
            raise PeerError(link.peer, "duplicate connection")
        existing = self.table.find(link.peer) if link.is_dialer and self.rules.is_tunnel(link.local_host) else None
        if existing is not None and not self.rules.is_tunnel(existing.local_host):
            raise PeerError(link.peer, _DETOUR_REASON)
        link.is_on_trial = False
        self.table.admit(link)

    async def decide_trial(self, link: Link) -> None:
        if self.rules.trial is not None:
            await self.rules.trial.run(self, link.peer)
        self.admit(link)

    def is_for_trial(self, message_class: type) -> bool:
        return self.rules.trial is not None and message_class is self.rules.trial.message_class

    def opened(self, link: Link) -> None:
        self._admission.opened(link)
        # Close duplicates only after the peer has accepted the survivor, or it would briefly have no usable link.
        if (survivor := self.table.find(link.peer)) is not None and survivor.mux.is_open:
            for duplicate in self.table.duplicates(survivor):
                duplicate.retire("duplicate connection")
        if not link.is_dialer:
            self._dialer.on_inbound_link(link.peer, link)
        self._on_linked(link.peer)
        self.on_seen.notify(link.peer, link.host.removeprefix("::ffff:"))

    def may_send(self, message: object) -> bool:
        return self.rules.may_send(message)

    def handler_for(self, message_class: type) -> Handler | None:
        return self._handlers.get(message_class)

    # Connections

    async def _connect(self, node_id: str, deadline: float) -> Link:
        if node_id == self.node_id:
            raise PeerError(node_id, "this is the node's own address")
        return await self._dialer.connect(node_id, deadline, self._require_nursery())

    def _find_on_trial(self, node_id: str, message: object) -> Link | None:
        links = self.table if self.is_for_trial(type(message)) else ()
        return next((link for link in links if link.peer == node_id and link.is_on_trial and link.is_live), None)

    async def _open_untrusted(self, endpoint: Endpoint, expect: str | None) -> Link:
        if not await self.rules.may_dial(endpoint):
            raise PeerError(expect or str(endpoint), f"no response at its advertised address {endpoint}")
        return await self._open(endpoint, expect)

    async def _open(self, endpoint: Endpoint | Address, expect: str | None) -> Link:
        """Open a link to the node at `endpoint`, which must be `expect` unless that is None. Raise PeerError."""
        nursery = self._require_nursery()
        if self._listening.cancel_called:
            raise PeerError(expect or str(endpoint), "the team's secret was rotated")
        if not self.table.has_capacity():
            raise PeerError(expect or str(endpoint), "this node has reached its connection limit")
        try:
            sock = await connect(endpoint, self.rules.confinement)
        except OSError as error:
            raise PeerError(expect or str(endpoint), describe_connection_error(error)) from error
        self._dialed += 1
        secure = SecureSocket(
            sock, self._contexts.client, server_side=False, buffer=self._buffer, server_name=self._server_name
        )
        link = Link(self, secure, endpoint.host, is_dialer=True, expect=expect)
        self.table.add(link)
        # Start the link in the pool's own context. Otherwise, the peer's requests would inherit the context variables
        # of the request that dialed, such as fail-fast.
        self._context.run(nursery.start_soon, self._run_link, link)
        try:
            await link.opened.wait()
        except trio.Cancelled:
            link.end("dial canceled")
            raise
        if link.mux.is_open and not link.is_on_trial:
            return link
        if link.reason == _DETOUR_REASON and (existing := self.table.find(link.peer)) is not None:
            return existing
        # The peer sets the protocol name before it is authenticated, so the name counts only after the handshake.
        if link.is_secure and _is_former(link):
            self.is_secret_stale = True
            raise PeerError(expect or str(endpoint), OtherSecret(STALE_SECRET_REASON))
        raise PeerError(expect or str(endpoint), link.reason)

    async def _listen(self) -> None:
        with self._listening:
            async with trio.open_nursery() as nursery:
                for listener in self._listeners:
                    nursery.start_soon(self._accept, listener)

    async def _accept(self, listener: socket.socket) -> None:
        await accept_from(
            listener,
            self._on_accepted,
            free_resources=self.table.evict_idle,
            retry_delay=self.limits.accept_retry_delay,
        )

    def _on_accepted(self, sock: socket.socket, host: str) -> None:
        self._accepted += 1
        if self.rules.confinement is not None:
            sock = ConfinedSocket.take_over(sock, self.rules.confinement)
        if not self._admission.has_capacity(host):
            self._rejected += 1
            sock.close()
            return
        secure = SecureSocket(sock, self._contexts.server, server_side=True, buffer=self._buffer)
        link = Link(self, secure, host, is_dialer=False, expect=None)
        self.table.add(link)
        self._admission.add(link)
        self._require_nursery().start_soon(self._run_link, link)

    async def _run_link(self, link: Link) -> None:
        try:
            with error_boundary("peer connection", peer=link.peer or link.host):
                await link.run()
        finally:
            was_open = link.mux.is_open and not link.is_on_trial
            self._failed += not was_open
            self.table.remove(link)
            if not link.is_dialer:
                self._admission.remove(link)
            log.debug("peer connection closed", peer=link.peer or link.host, reason=link.reason)
            if was_open and self._nursery is not None and self.table.find(link.peer) is None:
                with error_boundary("peer disconnect handler", peer=link.peer):
                    self.on_seen.notify(link.peer, link.host.removeprefix("::ffff:"))
                    self._on_unlinked(link.peer)

    def _require_nursery(self) -> trio.Nursery:
        if self._nursery is None:
            raise PeerError(self.node_id, "this node is not running")
        return self._nursery

    # Idle links

    async def _close_idle_periodically(self) -> None:
        while True:
            await trio.sleep_until(next_tick(self.limits.idle_check_interval))
            self.close_idle()

    def close_idle(self) -> None:
        """Close idle links, and apply the current ping interval to the rest."""
        self.table.close_idle(now=trio.current_time())
        for link in self.table:
            is_probed = link.is_secure and self.rules.is_probed(link.peer)  # It has no ID before the handshake.
            link.mux.set_ping_interval(self.limits.crowded_ping_interval if is_probed else self.table.ping_interval)
            link.flush()  # This updates its timer.

"""`Link`, one connection to one peer. It drives the multiplexing state machine (`Mux`) over a TLS socket."""

from __future__ import annotations

import math
import ssl
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.errors import PeerError
from p2pmods.mesh.links.clearance import MessageWithheld, is_cleared
from p2pmods.mesh.links.dispatch import Dispatcher
from p2pmods.mesh.links.response import PeerResponse, RetryOnNewLink
from p2pmods.mesh.links.tls_sockets import SecureSocket, describe_connection_error, peer_node_id
from p2pmods.mesh.links.unwelcome import OtherSecret
from p2pmods.protocol.wire.codec import encode
from p2pmods.protocol.wire.events import Broken, Event
from p2pmods.protocol.wire.mux import Mux

if TYPE_CHECKING:
    from p2pmods.mesh.links.adaptive_timeout import AdaptiveTimeout
    from p2pmods.mesh.links.incoming_request import Handler, PeerRequest
    from p2pmods.mesh.links.limits import LinkLimits
    from p2pmods.protocol.wire.outgoing import ReceiveBudget

_WRITE_SIZE: Final = 64 << 10  # bytes passed to TLS at once; after that, no control frame can overtake them
_MIN_WAKE_WINDOW: Final = 64 << 10  # bytes of flow-control window that are worth waking a blocked sender for


class LinkOwner(Protocol):
    """The interface that a link needs from the pool that owns it."""

    @property
    def node_id(self) -> str: ...
    @property
    def limits(self) -> LinkLimits: ...
    @property
    def budget(self) -> ReceiveBudget: ...
    @property
    def adaptive_timeout(self) -> AdaptiveTimeout: ...
    async def divert(self, link: Link) -> None:
        """Pass an accepted connection to another pool if it is meant for that one, and then raise PeerError."""

    def admit(self, link: Link) -> None:
        """Accept or reject a link whose peer has just been authenticated as `link.peer`.

        Raise PeerError to reject. Set `link.is_on_trial` to decide later, in `decide_trial`.
        """

    async def decide_trial(self, link: Link) -> None:
        """Accept a link that is on trial, or raise PeerError."""

    def is_for_trial(self, message_class: type) -> bool:
        """Return whether a link that is on trial may carry this request."""

    def opened(self, link: Link) -> None:
        """Handle a link that has become ready for requests."""

    def may_send(self, message: object) -> bool:
        """Return whether the peers may see the module paths in `message`."""

    def handler_for(self, message_class: type) -> Handler | None: ...


class Link:
    """A multiplexed TLS connection to one peer.

    `host` is the peer's IP address. `peer` is its node ID, which is authenticated once the owner's `admit` has been
    called. A link that `is_on_trial` is not usable yet, and the peer's requests wait until it is.
    """

    def __init__(
        self, owner: LinkOwner, socket: SecureSocket, host: str, *, is_dialer: bool, expect: str | None
    ) -> None:
        self.host = host
        self.is_dialer = is_dialer
        self.peer = expect or ""
        self.socket = socket
        self.mux = Mux(is_dialer=is_dialer, budget=owner.budget, now=trio.current_time(), on_output=self._write_later)
        self.created_at = trio.current_time()
        self.reason = ""  # why the link ended; empty while it is open
        self.opened = trio.Event()  # also set if the link ends before it opens
        self.ended = trio.Event()
        self.requested_at: dict[type, float] = {}  # when the peer last sent each class of request or notice
        self._owner = owner
        self._dispatcher = Dispatcher(self, self._handler_for, owner.limits.max_handlers)
        self._expect = expect
        self.is_secure = False  # whether the peer has been authenticated and admitted
        self.is_on_trial = False
        self._is_blocked = False
        self._is_half_closed = False
        self._scope = trio.CancelScope()
        self._timer = trio.CancelScope()
        self._nursery: trio.Nursery | None = None
        self._wake_writer = trio.Event()
        self._slots = trio.lowlevel.ParkingLot()  # tasks waiting for a free request slot
        # tasks waiting for flow-control window, by request ID
        self._blocked_senders: dict[int, trio.lowlevel.ParkingLot] = {}

    @property
    def requests_handled(self) -> int:
        """The number of the peer's requests and notices that were passed to a handler."""
        return self._dispatcher.requests_handled

    @property
    def local_host(self) -> str:
        """The local IP address, or "" once the socket is closed."""
        return self.socket.local_host

    @property
    def is_usable(self) -> bool:
        """Whether the link accepts new requests of any kind."""
        return self.is_live and not self.is_on_trial

    @property
    def is_live(self) -> bool:
        return self.is_secure and not self.mux.is_going_away and not self.reason

    @property
    def idle_since(self) -> float:
        return self.mux.last_used if self.mux.is_idle else math.inf

    # Lifetime

    async def run(self) -> None:
        """Perform the handshake, then serve until the link ends. Connection errors end the link and are not
        raised.
        """
        try:
            with self._scope:
                async with trio.open_nursery() as self._nursery:
                    await self._open()
                    if not self.mux.is_open:  # Read nothing more from a peer that was rejected.
                        return
                    self._nursery.start_soon(self._write)
                    self._nursery.start_soon(self._run_timers)
                    if self.is_on_trial:
                        self._nursery.start_soon(self._run_trial)
                    while await self._read():
                        pass
                    if self._is_half_closed:  # Unlike a request, a notice is not sent again on another link.
                        await self._dispatcher.wait_notices_handled()  # The linger timeout limits this.
                    self.end("connection closed by peer")
        finally:
            self.reason = self.reason or "this node is shutting down"
            self._close()

    def end(self, reason: str) -> None:
        """Close the link immediately, failing open requests with `reason`. This is idempotent."""
        self.reason = self.reason or reason
        self._scope.cancel()

    def retire(self, reason: str) -> None:
        """Stop sending new requests, and close the link once the open ones have finished."""
        self.mux.go_away(reason)
        self.flush()
        self._slots.unpark_all()

    async def _open(self) -> None:
        with lag_tolerant_timeout(
            self._owner.limits.handshake_timeout * self._owner.adaptive_timeout.factor(now=self.created_at)
        ) as scope:
            try:
                if not self.is_dialer:
                    await self._owner.divert(self)
                await self.socket.handshake()
                self._identify()
                self.is_secure = True
                self.flush()
                while not self.mux.is_open and await self._read():
                    pass
            except OSError as error:
                reason = describe_connection_error(error)
                self.end(OtherSecret(reason) if isinstance(error, ssl.SSLCertVerificationError) else reason)
            except PeerError as error:
                self.end(error.reason)
        if scope.cancelled_caught:
            self.end("timed out")
        elif not self.mux.is_open:
            self.end(OtherSecret("connection closed during the handshake (the peer may be in a different swarm)"))
        elif not self.is_on_trial:
            self._set_open()

    async def _run_trial(self) -> None:
        try:
            await self._owner.decide_trial(self)
        except PeerError as error:
            self.end(error.reason)
        else:
            self._set_open()

    def _set_open(self) -> None:
        self._owner.opened(self)
        self.opened.set()

    def _handler_for(self, message_class: type) -> Handler | None:
        self.requested_at[message_class] = trio.current_time()
        handler = self._owner.handler_for(message_class)
        if handler is None or not self.is_on_trial or self._owner.is_for_trial(message_class):
            return handler
        return partial(self._handle_after_trial, handler)

    async def _handle_after_trial(self, handler: Handler, call: PeerRequest) -> None:
        await self.opened.wait()  # If the trial fails, the end of the link cancels this task.
        await handler(call)

    def _identify(self) -> None:
        self.peer = peer_node_id(self.socket.tls, self.host)
        if self.peer == self._owner.node_id:
            raise PeerError(self.peer, "this is the node's own address")
        if self._expect not in (None, self.peer):
            raise PeerError(self._expect or "", "a different node is listening at that address")
        self._owner.admit(self)

    def _close(self) -> None:
        self._dispatch(self.mux.lost(self.reason))
        self.socket.close()
        self._slots.unpark_all()
        self.opened.set()
        self.ended.set()

    def encode(self, message: object) -> bytes:
        """Encode a request, notice or response that is sent at once. Raise MessageWithheld."""
        if not is_cleared(message, self._owner.may_send):
            raise MessageWithheld(self.peer)
        return encode(message)

    # Requests to the peer

    async def request(self, message: object, *, deadline: float) -> PeerResponse:
        """Send a request and return when the response head has arrived. Raise PeerError or RetryOnNewLink."""
        if not self.mux.can_request:
            await self._wait_free(deadline)
        if not self.is_live:
            raise RetryOnNewLink
        request = self.mux.request(self.encode(message), now=trio.current_time(), deadline=deadline)
        response = self._dispatcher.expect(request)
        self.flush()
        await response.wait_head()
        return response

    async def _wait_free(self, deadline: float) -> None:
        with trio.move_on_at(deadline):
            while self.is_live and not self.mux.can_request:
                await self._slots.park()
            return
        raise PeerError(self.peer, "too many requests in progress")

    def consumed(self, request: int, amount: int) -> None:
        """Return flow-control credit for `amount` bytes of a response body that the caller has read."""
        self.mux.consumed(request, amount)
        self._dispatcher.forget_if_consumed(request)
        if self.mux.has_output:
            self.flush()

    def cancel(self, request: int) -> None:
        self._dispatcher.forget(request)
        self.mux.cancel(request, now=trio.current_time())
        self.flush()

    def notify(self, message: object) -> None:
        """Send a notice, or drop it if it is withheld or the link is not usable."""
        self.queue_notice(message)
        self.flush()

    def queue_notice(self, message: object) -> None:
        """Like `notify`, but leave the sending to the next `flush`."""
        if self.is_usable:
            with suppress(MessageWithheld):
                self.mux.notify(self.encode(message))

    # Requests from the peer

    async def wait_window(self, request: int) -> None:
        """Wait until flow control allows more of the response body to be sent."""
        await self._blocked_senders.setdefault(request, trio.lowlevel.ParkingLot()).park()

    # Bytes and timers

    def flush(self) -> None:
        """Send as much output as the kernel accepts. `_write` sends the rest later."""
        if not self.is_secure or self._is_blocked or self.reason:
            return
        try:
            while self.socket.send():
                data = self.mux.data_to_send(_WRITE_SIZE)
                if not data:
                    break
                self.socket.encrypt(data)
            else:
                self._write_later()
        except OSError as error:
            self.end(describe_connection_error(error))
        self._after_sending()

    def _after_sending(self) -> None:
        for request in [r for r in self._blocked_senders if self.mux.send_capacity(r) >= _MIN_WAKE_WINDOW]:
            self._blocked_senders.pop(request).unpark_all()
        due = self.mux.next_timer()
        if due < self._timer.deadline or self.mux.is_idle:  # An idle link must not wake for a canceled timeout.
            self._timer.deadline = due
        if self.mux.is_going_away and self.mux.is_idle and not (self.mux.has_output or self.socket.has_unsent):
            self._half_close()

    def _half_close(self) -> None:
        """Shut down the sending side and wait for the peer to close.

        Closing now could discard data it has not read.
        """
        if not self._is_half_closed:
            self._is_half_closed = True
            self.socket.shutdown()
            self._scope.deadline = trio.current_time() + self._owner.limits.linger_timeout

    def _write_later(self) -> None:
        self._is_blocked = True
        self._wake_writer.set()

    async def _write(self) -> None:
        while True:
            await self._wake_writer.wait()
            self._wake_writer = trio.Event()
            with trio.move_on_after(self._owner.limits.write_timeout) as scope:
                await self.socket.wait_writable()
            if scope.cancelled_caught:
                self.end("write timed out")
            self._is_blocked = False
            self.flush()

    async def _read(self) -> bool:
        """Read from the socket once. Return False if the connection has ended."""
        try:
            data = await self.socket.receive()
        except OSError as error:
            self.end(describe_connection_error(error))
            return False
        if data:
            self._dispatch(self.mux.receive_data(data, now=trio.current_time()))
            self.flush()
        return bool(data)

    async def _run_timers(self) -> None:
        while True:
            with trio.CancelScope(deadline=self.mux.next_timer()) as self._timer:
                await trio.sleep(math.inf)
            self.mux.set_timeout_scale(self._owner.adaptive_timeout.factor(now=trio.current_time()))
            self._dispatch(self.mux.handle_timer(trio.current_time()))
            self.flush()

    def _dispatch(self, events: list[Event]) -> None:
        nursery = None if self.reason else self._nursery
        for event in events:
            if isinstance(event, Broken):
                self.flush()
                self.end(event.reason)
            else:
                self._dispatcher.dispatch(event, nursery)
        if events:
            self._slots.unpark_all()

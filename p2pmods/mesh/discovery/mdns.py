"""Finds nodes by multicast DNS, in a thread of its own. Hints come through a bounded channel.

This is optional: without multicast, or with port 5353 taken, the node logs it once and goes on. Addresses are hints
until TLS confirms them.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import random
import time
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from p2pmods.concurrency.supervision import border, call_soon
from p2pmods.config.values import Address
from p2pmods.errors import MalformedData, words
from p2pmods.mesh.limits import DiscoveryLimits
from p2pmods.protocol.identity.key import public_of_id
from p2pmods.protocol.roles.discovery_effort import Looking
from p2pmods.system import macos
from p2pmods.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from zeroconf import ServiceStateChange, Zeroconf
    from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf

    from p2pmods.mesh.discovery.interfaces import Presence


SERVICE: Final = "_p2pmods._tcp.local."
VERSION: Final = b"1"
MAX_TEXT: Final = 256  # bytes of a TXT record; ours has 23
MAX_ADDRESSES: Final = 8  # in one answer


@dataclass(frozen=True, slots=True)
class Hint:
    """An unchecked claim that `node_id` is at `addresses`: IP addresses, with a scope if link-local.

    Without addresses, it claims that the node has withdrawn its announcement.
    """

    node_id: str
    addresses: tuple[Address, ...]


def instance_name(node_id: str) -> str:
    """The service instance name. It has the node id, and nothing about the machine or its user."""
    return f"{node_id}.{SERVICE}"


def node_id_of(name: str) -> str | None:
    """The node id in a service instance name; None if it is not of this service."""
    label, dot, rest = name.partition(".")
    if not dot or rest.lower() != SERVICE:
        return None
    try:
        public_of_id(label.lower())
    except MalformedData:
        return None
    return label.lower()


def text_of(tag: str) -> dict[str, bytes]:
    """The TXT record of a node of the swarm with this `discovery_tag`."""
    return {"v": VERSION, "s": tag.encode("ascii")}


def says_swarm(text: Mapping[bytes, bytes | None], tag: str) -> bool:
    """Whether a TXT record is that of a node of this version in the swarm with this `discovery_tag`."""
    return text.get(b"v") == VERSION and text.get(b"s") == tag.encode("ascii")


def hint_of(node_id: str, hosts: Iterable[str], port: int, here: Presence) -> Hint | None:
    """The addresses of an answer that may be dialled from `here`; None if there are none."""
    if not 1 <= port <= 65535:
        return None
    believed = [host for host in dict.fromkeys(hosts) if _is_believed(host, here)]
    return Hint(node_id, tuple(Address(host, port) for host in believed[:MAX_ADDRESSES])) if believed else None


def _is_believed(host: str, here: Presence) -> bool:
    """Whether the address is in this network or a private one.

    Otherwise one forged answer could make every node of a LAN dial a host on the internet.
    """
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    if address.is_loopback:
        return here.is_loopback_only  # another machine's answer would lead to whatever listens on ours
    if address.is_unspecified or address.is_multicast:
        return False
    if address.version == 6 and address.is_link_local:
        return address.scope_id is not None
    return here.is_near(host) or (address.is_private and not address.is_reserved)


ASKING_TIME: Final = 2000  # milliseconds

log = structlog.get_logger()


class MdnsSession:
    """One run of the zeroconf library, with an asyncio loop of its own: announces a node and looks for others.

    `run` blocks a thread until `stop`; the rest is thread-safe.
    """

    def __init__(
        self,
        node_id: str,
        tag: str,
        presence: Presence,
        listener: ThreadBridge,
        limits: DiscoveryLimits,
        *,
        announces: bool = True,
    ) -> None:
        """Calls the listener in the thread of `run`. Raises OSError."""
        self._limits = limits
        self._node_id = node_id
        self._tag = tag
        self._presence = presence
        self._listener = listener
        self._rate = TokenBucket(self._limits.looks_per_second, self._limits.looks_burst)
        self._requests: set[asyncio.Task[None]] = set()
        self._woken = asyncio.Event()
        self._stopped = self._has_moved = False
        self._announces = announces
        # Windows' usual loop leaves a socket open that is closed while the goodbye is being sent.
        self._runner = asyncio.Runner(loop_factory=asyncio.SelectorEventLoop)
        self._loop = self._runner.get_loop()
        self._loop.set_exception_handler(_note)

    def run(self) -> str:
        """Block until stopped. Returns why it failed, "" if it was stopped."""
        with self._runner:
            try:
                self._runner.run(self._main())
            except Exception as error:  # also of the library: no fault in it may stop the node
                return words(error)
        return ""

    def stop(self) -> None:
        """Withdraw the announcement and let `run` return."""
        self._stopped = True
        self._wake()

    def move(self, presence: Presence) -> None:
        """The node has other addresses or neighbours: announce and browse again."""
        self._presence, self._has_moved = presence, True
        self._wake()

    def announce(self, announces: bool) -> None:
        """Whether to answer those who look for nodes."""
        self._announces = announces
        self._wake()

    def _wake(self) -> None:
        with contextlib.suppress(RuntimeError):  # the session has ended and its loop is closed
            self._loop.call_soon_threadsafe(self._woken.set)

    async def _main(self) -> None:
        from zeroconf.asyncio import AsyncZeroconf

        zeroconf = AsyncZeroconf(interfaces=list(self._presence.multicast))
        try:
            await zeroconf.zeroconf.async_wait_for_start()
            _check_senders(zeroconf.zeroconf, self._presence)
            await self._serve(zeroconf)
        finally:
            await zeroconf.async_close()

    async def _serve(self, zeroconf: AsyncZeroconf) -> None:
        browser = self._browse(zeroconf.zeroconf)
        is_announced = await self._register(zeroconf, is_announced=False)
        self._listener.began()
        while not self._stopped:
            try:
                await asyncio.wait_for(self._woken.wait(), self._limits.second_look)
            except TimeoutError:
                self._resolve_again(zeroconf.zeroconf)
                continue
            self._woken.clear()
            if self._has_moved and not self._stopped:
                self._has_moved = False
                await browser.async_cancel()
                await zeroconf.async_update_interfaces(list(self._presence.multicast))
                _check_senders(zeroconf.zeroconf, self._presence)
                if is_announced:
                    await zeroconf.async_update_service(self._info())
                browser = self._browse(zeroconf.zeroconf)
            is_announced = await self._register(zeroconf, is_announced=is_announced)
        await browser.async_cancel()
        self._say_goodbye(zeroconf.zeroconf)

    async def _register(self, zeroconf: AsyncZeroconf, *, is_announced: bool) -> bool:
        """Begin or end the announcement as is wanted; returns whether there is one."""
        announces = self._announces
        if announces and not is_announced:
            # Names are made of keys and so unique: skip the slow probe for name conflicts.
            await zeroconf.async_register_service(self._info(), cooperating_responders=True, strict=False)
        elif is_announced and not announces:
            self._say_goodbye(zeroconf.zeroconf)
        return announces

    def _browse(self, zeroconf: Zeroconf) -> AsyncServiceBrowser:
        from zeroconf.asyncio import AsyncServiceBrowser

        return AsyncServiceBrowser(zeroconf, SERVICE, handlers=[self._changed])

    def _info(self) -> AsyncServiceInfo:
        from zeroconf.asyncio import AsyncServiceInfo

        return AsyncServiceInfo(
            SERVICE,
            instance_name(self._node_id),
            port=self._presence.port,
            server=instance_name(self._node_id),  # does not reveal the machine's host name
            parsed_addresses=list(self._presence.announced),
            properties=text_of(self._tag),
        )

    def _say_goodbye(self, zeroconf: Zeroconf) -> None:
        """Send it once, not three times as the library does: who misses it only makes a failed dial."""
        goodbye = zeroconf.generate_unregister_all_services()
        if goodbye:
            zeroconf.async_send(goodbye)

    def _changed(self, zeroconf: Zeroconf, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        """zeroconf's callback, with zeroconf's argument names."""
        if state_change.name != "Removed":
            self._resolve(zeroconf, name)
        elif (node_id := node_id_of(name)) and node_id != self._node_id and self._rate.take(now=time.monotonic()):
            self._listener.heard(Hint(node_id, ()))

    def _resolve(self, zeroconf: Zeroconf, name: str) -> None:
        from zeroconf.asyncio import AsyncServiceInfo

        node_id = node_id_of(name)
        if node_id is None or node_id == self._node_id or not self._rate.take(now=time.monotonic()):
            return
        info = AsyncServiceInfo(SERVICE, name)
        if info.load_from_cache(zeroconf):
            self._hand_out(node_id, info)
        elif len(self._requests) < self._limits.asking:
            task = self._loop.create_task(self._ask(zeroconf, node_id, info))
            self._requests.add(task)
            task.add_done_callback(self._requests.discard)

    async def _ask(self, zeroconf: Zeroconf, node_id: str, info: AsyncServiceInfo) -> None:
        if await info.async_request(zeroconf, ASKING_TIME):
            self._hand_out(node_id, info)

    def _hand_out(self, node_id: str, info: AsyncServiceInfo) -> None:
        if len(info.text or b"") > MAX_TEXT or not says_swarm(info.properties, self._tag):
            return
        hint = hint_of(node_id, info.parsed_scoped_addresses(), info.port or 0, self._presence)
        if hint is not None:
            self._listener.heard(hint)

    def _resolve_again(self, zeroconf: Zeroconf) -> None:
        """Repeat some of the hints, at random: the rate limit may have dropped them, or dials failed."""
        heard = [name for name in zeroconf.cache.names() if node_id_of(name)]
        for name in random.sample(heard, min(len(heard), self._limits.second_looks)):
            self._resolve(zeroconf, name)


def _check_senders(zeroconf: Zeroconf, presence: Presence) -> None:
    if not zeroconf.engine.senders:
        raise OSError("no network interface supports multicast")
    ipv4 = [address for address in presence.multicast if ":" not in address]
    if ipv4 and all(map(macos.is_kept_from, ipv4)):  # which zeroconf would only log
        raise OSError(macos.NO_ROUTE)


def _note(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log errors in zeroconf's background tasks, such as an interface that went away."""
    log.debug("mdns", problem=str(context.get("exception") or context.get("message")))


MAX_WAITING: Final = 64  # queued hints; more are dropped


@dataclass(frozen=True, slots=True)
class MdnsStatistics:
    """`dropped`: hints lost to a full queue, at least; `problem`: why there is no multicast, "" if there is."""

    hints: int
    dropped: int
    problem: str


class Mdns:
    """Announces this node and finds others of its swarm."""

    def __init__(self, node_id: str, tag: str, limits: DiscoveryLimits | None = None) -> None:
        """`tag` is the swarm's `discovery_tag`."""
        self._limits = limits or DiscoveryLimits()
        self._node_id = node_id
        self._tag = tag
        self._send, self.hints = trio.open_memory_channel["Hint"](MAX_WAITING)
        self._moved = trio.Event()
        self._presence: Presence | None = None
        self._session: MdnsSession | None = None
        self._hints = 0
        self._dropped = 0
        self.on_goodbye: Callable[[str], None] = lambda _node: None  # A node has withdrawn its announcement.
        self._problem = ""
        self._looking = Looking()

    def look(self, looking: Looking) -> None:
        """A node that does not listen has no session at all."""
        before, self._looking = self._looking, looking
        if looking.listens and not before.listens:
            self._moved.set()
        if self._session is not None and not looking.listens:
            self._session.stop()
        elif self._session is not None and looking.announces != before.announces:
            self._session.announce(looking.announces)

    def move(self, presence: Presence) -> None:
        """The node is at `presence` now. Call it after a sleep too, when there may be new neighbours."""
        self._presence = presence
        if self._session is not None:
            self._session.move(presence)
        self._moved.set()

    def statistics(self) -> MdnsStatistics:
        return MdnsStatistics(self._hints, self._dropped, self._problem)

    async def run(self, presence: Presence) -> None:
        """Run until cancelled; then withdraw the announcement."""
        self._presence = presence
        while True:
            self._moved = trio.Event()
            problem = "internal error"
            with border("mDNS"):
                problem = await self._run_session(self._presence)
            if problem and problem != self._problem:
                log.warning("mDNS is unavailable; using other discovery methods only", reason=problem)
            self._problem = problem
            with trio.move_on_after(self._limits.try_again):
                await self._moved.wait()

    async def _run_session(self, presence: Presence) -> str:
        """Run one session. Returns why it failed, "" if it was ended."""
        if not self._looking.listens:
            return ""
        if not presence.multicast:
            return "no network interface is connected to a LAN"
        bridge = ThreadBridge(trio.lowlevel.current_trio_token(), self._began, self._pass_on, self._count_dropped)
        try:
            session = self._session = MdnsSession(
                self._node_id, self._tag, presence, bridge, self._limits, announces=self._looking.announces
            )
        except OSError as error:
            return str(error)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_stop_when_cancelled, session)
                # Not abandoned when cancelled: the thread sends its goodbye and ends at once.
                problem = await trio.to_thread.run_sync(session.run, limiter=trio.CapacityLimiter(1))
                nursery.cancel_scope.cancel()
        finally:
            self._session = None
        return problem

    def _began(self) -> None:
        if self._problem:
            log.info("mDNS recovered")
        self._problem = ""

    def _pass_on(self, hint: Hint) -> None:
        if not hint.addresses:
            self.on_goodbye(hint.node_id)
            return
        try:
            self._send.send_nowait(hint)
            self._hints += 1
        except (trio.WouldBlock, trio.BrokenResourceError):
            self._count_dropped()

    def _count_dropped(self) -> None:
        self._dropped += 1


class ThreadBridge:
    """Passes hints from a session's thread to trio. At most MAX_WAITING are queued, however busy trio is."""

    def __init__(
        self,
        token: trio.lowlevel.TrioToken,
        began: Callable[[], None],
        take: Callable[[Hint], None],
        lost: Callable[[], None],
    ) -> None:
        self._token = token
        self._began = began
        self._pass_on = take
        self._lost = lost
        self._hints: deque[Hint] = deque()

    def began(self) -> None:
        """Multicast works, and this node is announced."""
        call_soon(self._token, self._began)

    def heard(self, hint: Hint) -> None:
        if len(self._hints) < MAX_WAITING:
            self._hints.append(hint)
            call_soon(self._token, self._arrive, idempotent=True)
        else:
            call_soon(self._token, self._lost, idempotent=True)

    def _arrive(self) -> None:
        while self._hints:
            self._pass_on(self._hints.popleft())


async def _stop_when_cancelled(session: MdnsSession) -> None:
    try:
        await trio.sleep_forever()
    finally:
        session.stop()

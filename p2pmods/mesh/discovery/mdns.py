"""Announces this node and discovers others with multicast DNS (mDNS).

The zeroconf library runs in a thread of its own, and passes hints to trio through a bounded channel. The addresses
are unverified until a TLS handshake confirms them.

mDNS is optional. If multicast is unavailable or port 5353 is taken, the node logs that once and continues.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import sys
import time
from collections import deque
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from p2pmods.base.concurrency.supervision import call_soon, error_boundary
from p2pmods.base.errors import MalformedData, describe_error
from p2pmods.base.system import macos
from p2pmods.base.util.addresses import parse_ip
from p2pmods.base.util.token_bucket import TokenBucket
from p2pmods.config.values.values import Address
from p2pmods.mesh.discovery.interfaces import PLACEHOLDERS
from p2pmods.protocol.identity.key import public_key_from_id
from p2pmods.protocol.roles.discovery_effort import DiscoveryEffort

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from zeroconf import ServiceStateChange, Zeroconf
    from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf

    from p2pmods.mesh.discovery.interfaces import LocalAddresses
    from p2pmods.mesh.limits import DiscoveryLimits
    from p2pmods.mesh.links.confinement import Confinement


SERVICE: Final = "_p2pmods._tcp.local."
VERSION: Final = b"1"
MAX_TXT_SIZE: Final = 256  # bytes in a TXT record; ours has 23
MAX_ADDRESSES: Final = 8  # addresses used from one response


@dataclass(frozen=True, slots=True)
class Hint:
    """An unverified claim that `node_id` listens at `addresses`, which are IP addresses with a scope if link-local.

    A hint without addresses claims that the node has ended its announcement.
    """

    node_id: str
    addresses: tuple[Address, ...]


def instance_name(node_id: str) -> str:
    """Return the service instance name. It contains the node ID, and nothing about the machine or its user."""
    return f"{node_id}.{SERVICE}"


def parse_instance_name(name: str) -> str | None:
    """Return the node ID in a service instance name, or None if the name does not belong to this service."""
    label, dot, rest = name.partition(".")
    if not dot or rest.lower() != SERVICE:
        return None
    try:
        public_key_from_id(label.lower())
    except MalformedData:
        return None
    return label.lower()


def txt_record(tag: str) -> dict[str, bytes]:
    """Return the TXT record of a node in the swarm with this `discovery_tag`."""
    return {"v": VERSION, "s": tag.encode("ascii")}


def matches_swarm(text: Mapping[bytes, bytes | None], tag: str) -> bool:
    """Return whether a TXT record has this protocol version and the swarm's `discovery_tag`."""
    return text.get(b"v") == VERSION and text.get(b"s") == tag.encode("ascii")


def make_hint(node_id: str, hosts: Iterable[str], port: int, local_addresses: LocalAddresses) -> Hint | None:
    """Return a hint with the addresses from a response that this machine may dial, or None if there are none."""
    if not 1 <= port <= 65535:
        return None
    allowed = [host for host in dict.fromkeys(hosts) if _may_be_dialed(host, local_addresses)]
    return Hint(node_id, tuple(Address(host, port) for host in allowed[:MAX_ADDRESSES])) if allowed else None


def _may_be_dialed(host: str, local_addresses: LocalAddresses) -> bool:
    """Return whether the address is on a local subnet or a private network.

    Without this check, one forged response could make every node on a LAN dial a host on the internet.
    """
    if (address := parse_ip(host)) is None:
        return False
    if address.is_loopback:
        # Another machine's loopback address would lead to an arbitrary service on this one.
        return local_addresses.is_loopback_only
    if address.is_unspecified or address.is_multicast:
        return False
    if address.version == 6 and address.is_link_local:
        return address.scope_id is not None
    return local_addresses.is_on_local_subnet(host) or (address.is_private and not address.is_reserved)


QUERY_TIMEOUT_MS: Final = 2000  # milliseconds
_HAS_DUAL_STACK_MULTICAST: Final = sys.platform in ("linux", "win32")

log = structlog.get_logger()


class MdnsSession:
    """One run of the zeroconf library on its own asyncio loop, which announces this node and browses for others.

    `run` blocks its thread until `stop` is called, and calls `listener` in that thread. The other methods are
    thread-safe. The constructor may raise OSError.
    """

    def __init__(
        self,
        node_id: str,
        tag: str,
        local_addresses: LocalAddresses,
        listener: ThreadBridge,
        limits: DiscoveryLimits,
        *,
        announces: bool = True,
        confinement: Confinement | None = None,
    ) -> None:
        self._confinement = confinement
        self._limits = limits
        self._node_id = node_id
        self._tag = tag
        self._local_addresses = local_addresses
        self._listener = listener
        self._rate = TokenBucket(self._limits.announcements_per_second, self._limits.announcements_burst)
        self._requests: set[asyncio.Task[None]] = set()
        self._woken = asyncio.Event()
        self._stopped = self._network_changed = False
        self._announces = announces
        # Windows' default loop leaks a socket that is closed while the goodbye is being sent.
        self._runner = asyncio.Runner(loop_factory=asyncio.SelectorEventLoop)
        self._loop = self._runner.get_loop()
        self._loop.set_exception_handler(_log_loop_error)

    def run(self) -> str:
        """Block until the session ends. Return the reason if it failed, or "" if it was stopped."""
        with self._runner:
            try:
                self._runner.run(self._main())
            except Exception as error:  # No bug in the library may stop the node.
                return describe_error(error)
        return ""

    def stop(self) -> None:
        """End the announcement and make `run` return."""
        self._stopped = True
        self._wake()

    def on_network_changed(self, local_addresses: LocalAddresses) -> None:
        """Announce and browse again, because the node has new addresses or new neighbors."""
        self._local_addresses, self._network_changed = local_addresses, True
        self._wake()

    def announce(self, announces: bool) -> None:
        """Set whether this node responds to nodes that are browsing."""
        self._announces = announces
        self._wake()

    def _wake(self) -> None:
        with contextlib.suppress(RuntimeError):  # the session has ended and its loop is closed
            self._loop.call_soon_threadsafe(self._woken.set)

    async def _main(self) -> None:
        while not self._stopped:
            async with contextlib.AsyncExitStack() as stack:
                await self._serve(await self._open(stack))

    async def _open(self, stack: contextlib.AsyncExitStack) -> dict[str, AsyncZeroconf]:
        """Start the library for each of the `_socket_groups`. IPv6 may fail if IPv4 works."""
        instances, errors = {}, []
        for family, addresses in _socket_groups(self._local_addresses).items():
            try:
                instance = instances[family] = self._new_instance(addresses)
            except (OSError, RuntimeError) as error:
                errors.append(error)
                continue
            stack.push_async_callback(instance.async_close)
            await instance.zeroconf.async_wait_for_start()
            if self._confinement is not None:  # The library listens on all interfaces.
                for reader in instance.zeroconf.engine.readers:
                    self._confinement.restrict(reader.sock)
        # An adapter with only IPv6 often leads nowhere, so it must not hide a failure of IPv4.
        if errors and "IPv4" not in instances:
            raise errors[0]
        _check_senders(instances.values(), self._local_addresses)
        return instances

    def _new_instance(self, addresses: list[str]) -> AsyncZeroconf:
        from zeroconf import Zeroconf
        from zeroconf.asyncio import AsyncZeroconf

        if self._confinement is None:
            return AsyncZeroconf(interfaces=addresses)
        may_send_to = self._may_send_to

        class Confined(Zeroconf):
            def async_send(self, out: Any, addr: str | None = None, *arguments: Any, **keywords: Any) -> None:
                if may_send_to(addr):
                    super().async_send(out, addr, *arguments, **keywords)

        return AsyncZeroconf(zc=Confined(interfaces=addresses))

    def _may_send_to(self, host: str | None) -> bool:
        """Return whether a confined session may send to `host`, or to the multicast group if that is None."""
        is_local = host is None or self._local_addresses.is_on_local_subnet(host.removeprefix("::ffff:"))
        return is_local and self._confinement is not None and self._confinement.is_open()

    async def _serve(self, instances: Mapping[str, AsyncZeroconf]) -> None:
        """Announce and browse until the session is stopped, or the network needs other instances."""
        browsers = {family: self._browse(instance.zeroconf) for family, instance in instances.items()}
        is_announced = await self._register(instances.values(), is_announced=False)
        self._listener.report_started()
        while not self._stopped:
            await self._wait_until_woken(instances.values())
            if self._network_changed and not self._stopped:
                self._network_changed = False
                groups = _socket_groups(self._local_addresses)
                if groups.keys() != instances.keys():
                    break
                for family, instance in instances.items():
                    await browsers[family].async_cancel()
                    _clear_cache(instance.zeroconf)
                    await instance.async_update_interfaces(groups[family])
                    if is_announced:
                        await instance.async_update_service(self._info())
                    browsers[family] = self._browse(instance.zeroconf)
                _check_senders(instances.values(), self._local_addresses)
            is_announced = await self._register(instances.values(), is_announced=is_announced)
        for family, instance in instances.items():
            await browsers[family].async_cancel()
            if self._stopped:
                self._send_goodbye(instance.zeroconf)
            else:  # The node is staying, so keep the library from sending a goodbye when it closes.
                instance.zeroconf.generate_unregister_all_services()

    async def _wait_until_woken(self, instances: Collection[AsyncZeroconf]) -> None:
        while not self._woken.is_set():
            try:
                await asyncio.wait_for(self._woken.wait(), self._limits.recheck_interval)
            except TimeoutError:
                for instance in instances:
                    self._resolve_again(instance.zeroconf)
                    _announce_again(instance.zeroconf)
        self._woken.clear()

    async def _register(self, instances: Iterable[AsyncZeroconf], *, is_announced: bool) -> bool:
        """Start or end the announcement as requested, and return whether the node is now announced."""
        announces = self._announces
        for instance in instances:
            if announces and not is_announced:
                # The name is derived from a key and so is unique. Skip the slow probe for name conflicts.
                await instance.async_register_service(self._info(), cooperating_responders=True, strict=False)
            elif is_announced and not announces:
                self._send_goodbye(instance.zeroconf)
        return announces

    def _browse(self, zeroconf: Zeroconf) -> AsyncServiceBrowser:
        from zeroconf.asyncio import AsyncServiceBrowser

        return AsyncServiceBrowser(zeroconf, SERVICE, handlers=[self._changed])

    def _info(self) -> AsyncServiceInfo:
        from zeroconf.asyncio import AsyncServiceInfo

        return AsyncServiceInfo(
            SERVICE,
            instance_name(self._node_id),
            port=self._local_addresses.port,
            server=instance_name(self._node_id),  # This avoids revealing the machine's host name.
            parsed_addresses=list(self._local_addresses.announced),
            properties=txt_record(self._tag),
        )

    def _send_goodbye(self, zeroconf: Zeroconf) -> None:
        """Send the goodbye once, not three times as the library does. A node that misses it only wastes a dial."""
        goodbye = zeroconf.generate_unregister_all_services()
        if goodbye:
            zeroconf.async_send(goodbye)

    def _changed(self, zeroconf: Zeroconf, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        """Handle a browser event. zeroconf passes the arguments by these names."""
        if state_change.name != "Removed":
            self._resolve(zeroconf, name)
        elif (
            (node_id := parse_instance_name(name))
            and node_id != self._node_id
            and self._rate.take(now=time.monotonic())
        ):
            self._listener.report_hint(Hint(node_id, ()))

    def _resolve(self, zeroconf: Zeroconf, name: str) -> None:
        from zeroconf.asyncio import AsyncServiceInfo

        node_id = parse_instance_name(name)
        if node_id is None or node_id == self._node_id or not self._rate.take(now=time.monotonic()):
            return
        info = AsyncServiceInfo(SERVICE, name)
        if info.load_from_cache(zeroconf):
            self._emit_hint(node_id, info)
        elif len(self._requests) < self._limits.max_queries:
            task = self._loop.create_task(self._query(zeroconf, node_id, info))
            self._requests.add(task)
            task.add_done_callback(self._requests.discard)

    async def _query(self, zeroconf: Zeroconf, node_id: str, info: AsyncServiceInfo) -> None:
        if await info.async_request(zeroconf, QUERY_TIMEOUT_MS):
            self._emit_hint(node_id, info)

    def _emit_hint(self, node_id: str, info: AsyncServiceInfo) -> None:
        if len(info.text or b"") > MAX_TXT_SIZE or not matches_swarm(info.properties, self._tag):
            return
        hint = make_hint(node_id, info.parsed_scoped_addresses(), info.port or 0, self._local_addresses)
        if hint is not None:
            self._listener.report_hint(hint)

    def _resolve_again(self, zeroconf: Zeroconf) -> None:
        """Repeat a random sample of the cached hints, in case the rate limit dropped them or their dials failed."""
        cached = [name for name in zeroconf.cache.names() if parse_instance_name(name)]
        for name in random.sample(cached, min(len(cached), self._limits.max_rechecks)):
            self._resolve(zeroconf, name)


def _clear_cache(zeroconf: Zeroconf) -> None:
    """Forget the previous network's announcements, whose addresses would be dialed on this one."""
    cache = zeroconf.cache
    cache.async_remove_records([record for name in cache.names() for record in cache.entries_with_name(name)])


def _announce_again(zeroconf: Zeroconf) -> None:
    """Repeat the announcement, if there is one. A network can start to work without any change of addresses."""
    for info in zeroconf.registry.async_get_service_infos():
        zeroconf.async_send(zeroconf.generate_service_broadcast(info, None))


def _socket_groups(local_addresses: LocalAddresses) -> dict[str, list[str]]:
    """Group the multicast addresses that can share a listening socket, and so one instance of the library.

    macOS and the BSDs cannot join an IPv4 multicast group on a dual-stack socket, and the library only logs that.
    """
    if _HAS_DUAL_STACK_MULTICAST:
        return {"dual-stack": list(local_addresses.multicast)}
    groups: dict[str, list[str]] = {}
    for address in local_addresses.multicast:
        groups.setdefault("IPv6" if ":" in address else "IPv4", []).append(address)
    return groups


def _check_senders(instances: Iterable[AsyncZeroconf], local_addresses: LocalAddresses) -> None:
    if not any(instance.zeroconf.engine.senders for instance in instances):
        raise OSError("no network interface supports multicast")
    # A placeholder may have no route, which says nothing about IPv6.
    ipv4 = [host for host in local_addresses.multicast if ":" not in host and IPv4Address(host) not in PLACEHOLDERS]
    if ipv4 and all(map(macos.is_local_network_blocked, ipv4)):  # zeroconf would only log this problem.
        raise OSError(macos.NO_ROUTE)


def _log_loop_error(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log errors in zeroconf's background tasks, such as an interface that went away."""
    log.debug("mdns", problem=str(context.get("exception") or context.get("message")))


MAX_QUEUED_HINTS: Final = 64  # queued hints; further ones are dropped


@dataclass(frozen=True, slots=True)
class MdnsStatistics:
    """A snapshot of mDNS discovery.

    `dropped` is a lower bound on the hints lost to a full queue. `problem` is why mDNS is not working, or "" if it
    is. Only tests read `hints` and `dropped`.
    """

    hints: int
    dropped: int
    problem: str


class Mdns:
    """Announces this node and finds the other nodes of its swarm.

    `tag` is the swarm's `discovery_tag`. `on_goodbye` is called when a node ends its announcement.
    """

    def __init__(
        self,
        node_id: str,
        tag: str,
        limits: DiscoveryLimits,
        *,
        on_goodbye: Callable[[str], None] = lambda _node: None,
        confinement: Confinement | None = None,
    ) -> None:
        self._confinement = confinement
        self._limits = limits
        self._node_id = node_id
        self._tag = tag
        self._send, self.hints = trio.open_memory_channel["Hint"](MAX_QUEUED_HINTS)
        self._wake = trio.Event()
        self._local_addresses: LocalAddresses | None = None
        self._session: MdnsSession | None = None
        self._hints = 0
        self._dropped = 0
        self._on_goodbye = on_goodbye
        self._problem = ""
        self._effort = DiscoveryEffort()

    def set_silent(self, *, listens: bool) -> None:
        """Announce nothing, and look for other nodes only if `listens`."""
        self.set_effort(DiscoveryEffort(announces=False, listens=listens))

    def set_effort(self, effort: DiscoveryEffort) -> None:
        """Apply a new discovery effort. While `effort.listens` is false, no session runs at all."""
        before, self._effort = self._effort, effort
        if effort.listens and not before.listens:
            self._wake.set()
        if self._session is not None and not effort.listens:
            self._session.stop()
        elif self._session is not None and effort.announces != before.announces:
            self._session.announce(effort.announces)

    def on_network_changed(self, local_addresses: LocalAddresses) -> None:
        """Adopt this node's new addresses.

        Call this after a resume from sleep too, when there may be new neighbors.
        """
        self._local_addresses = local_addresses
        if self._session is not None:
            self._session.on_network_changed(local_addresses)
        self._wake.set()

    def statistics(self) -> MdnsStatistics:
        return MdnsStatistics(self._hints, self._dropped, self._problem)

    async def run(self, local_addresses: LocalAddresses) -> None:
        """Run until canceled, then end the announcement."""
        self._local_addresses = local_addresses
        while True:
            self._wake = trio.Event()
            problem = "internal error"
            with error_boundary("mDNS"):
                problem = await self._run_session(self._local_addresses)
            if problem and problem != self._problem:
                log.warning("mDNS is unavailable; using other discovery methods only", reason=problem)
            self._problem = problem
            with trio.move_on_after(self._limits.retry_delay):
                await self._wake.wait()

    async def _run_session(self, local_addresses: LocalAddresses) -> str:
        """Run one session. Return the reason if it failed, or "" if it was stopped."""
        if not self._effort.listens:
            return ""
        if not local_addresses.multicast:
            return "no network interface is connected to a LAN"
        bridge = ThreadBridge(
            trio.lowlevel.current_trio_token(), self._on_started, self._on_hint, self._count_dropped
        )
        try:
            session = self._session = MdnsSession(
                self._node_id,
                self._tag,
                local_addresses,
                bridge,
                self._limits,
                announces=self._effort.announces,
                confinement=self._confinement,
            )
        except OSError as error:
            return str(error)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_stop_when_cancelled, session)
                # The thread is not abandoned on cancellation, because it sends its goodbye and ends promptly.
                problem = await trio.to_thread.run_sync(session.run, limiter=trio.CapacityLimiter(1))
                nursery.cancel_scope.cancel()
        finally:
            self._session = None
        return problem

    def _on_started(self) -> None:
        if self._problem:
            log.info("mDNS recovered")
        self._problem = ""

    def _on_hint(self, hint: Hint) -> None:
        if not hint.addresses:
            self._on_goodbye(hint.node_id)
            return
        try:
            self._send.send_nowait(hint)
            self._hints += 1
        except (trio.WouldBlock, trio.BrokenResourceError):
            self._count_dropped()

    def _count_dropped(self) -> None:
        self._dropped += 1


class ThreadBridge:
    """Passes hints from a session's thread to trio, queueing at most MAX_QUEUED_HINTS however busy trio is."""

    def __init__(
        self,
        token: trio.lowlevel.TrioToken,
        on_started: Callable[[], None],
        on_hint: Callable[[Hint], None],
        on_dropped: Callable[[], None],
    ) -> None:
        self._token = token
        self._on_started = on_started
        self._on_hint = on_hint
        self._on_dropped = on_dropped
        self._hints: deque[Hint] = deque()

    def report_started(self) -> None:
        """Report that multicast works and that the session has started."""
        call_soon(self._token, self._on_started)

    def report_hint(self, hint: Hint) -> None:
        if len(self._hints) < MAX_QUEUED_HINTS:
            self._hints.append(hint)
            call_soon(self._token, self._deliver, idempotent=True)
        else:
            call_soon(self._token, self._on_dropped, idempotent=True)

    def _deliver(self) -> None:
        while self._hints:
            self._on_hint(self._hints.popleft())


async def _stop_when_cancelled(session: MdnsSession) -> None:
    try:
        await trio.sleep_forever()
    finally:
        session.stop()

"""Runs `p2pmods nearby`: keeps the node in the public swarm while it is on one network, until the time is up."""

from __future__ import annotations

import errno
import math
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.supervision import Tasks, supervised
from p2pmods.base.errors import UserError, describe_error
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.linux import MachineEvents
from p2pmods.config.state.nearby import CLOCK_TOLERANCE, DEFAULT_DURATION, Nearby
from p2pmods.mesh.discovery.local_network import MAX_UNWATCHED, NetworkGuard, elapsed_time, read_attachments
from p2pmods.mesh.discovery.network_watch import POLL_INTERVAL
from p2pmods.node.control.nearby_report import nearby_refusal, saved_report, suspended_report
from p2pmods.node.mesh_loader import load_in_thread

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from p2pmods.base.reports.mesh import NearbyReport
    from p2pmods.config import Config
    from p2pmods.config.state.joined_swarms import Memberships
    from p2pmods.config.values.values import Address
    from p2pmods.mesh.discovery.local_network import Attachment, LinkState
    from p2pmods.mesh.mesh import Mesh

GATEWAY_TIMEOUT: Final = 3.0  # seconds after which a network counts as having no gateway
GATEWAY_POLL_INTERVAL: Final = 0.05  # seconds
MAX_GATEWAY_AGE: Final = 45.0  # seconds for which the response of a gateway counts at the start of a node
RESUME_TIMEOUT: Final = 5.0  # seconds for which downloads wait to learn whether the network is still the same
LEAVE_TIME: Final = 0.5  # seconds before the end at which the node says goodbye, so that peers stop dialing it
SAVE_INTERVAL: Final = 600.0  # seconds between updates of `Nearby.checked`

log = structlog.get_logger()


class NearbySharing:
    """The part of `Swarms` that follows `Memberships.nearby`. Its callers hold `lock`, and so does its task.

    `save` changes that field, and `update_mesh` makes the public swarm's mesh match `guard`. Both raise UserError.
    `on_resumed` is called when that mesh is back after an interruption.
    """

    def __init__(
        self,
        config: Config,
        lock: trio.Lock,
        nursery: Tasks,
        save: Callable[[Nearby | None], Awaitable[None]],
        update_mesh: Callable[[], Awaitable[None]],
        on_resumed: Callable[[], None],
    ) -> None:
        self._config = config
        self._listen_host = "" if config.peer_listen is None else config.peer_listen.host
        self._lock = lock
        self._nursery = nursery
        self._save = save
        self._update_mesh = update_mesh
        self._on_resumed = on_resumed
        self._watch: NearbyWatch | None = None

    @property
    def guard(self) -> NetworkGuard | None:
        """The confinement for the public swarm's mesh, or None if there must be no such mesh."""
        return None if self._watch is None else self._watch.guard

    @property
    def addresses(self) -> tuple[Address, ...]:
        address = None if self._watch is None else self._watch.nearby.address
        return () if address is None else (address,)

    def report(self, memberships: Memberships, mesh: Mesh | None) -> NearbyReport | None:
        if self._watch is None:
            return saved_report(memberships.nearby)
        report = suspended_report(self._watch.nearby)
        if mesh is None or self.guard is None:
            return report
        return {**report, "active": True, "interface": self.guard.interface.label, "peers": len(mesh.connected())}

    async def start(self, seconds: float | None, address: Address | None) -> None:
        """Start on this network, in place of any other. Raises UserError.

        On the same network, the mesh goes on, and only `seconds` can bring the end forward.
        """
        if (refusal := nearby_refusal(self._config)) is not None:
            raise refusal
        await load_in_thread()
        attachment = await _identify_network(address, self._listen_host)
        now, old = time.time(), self._watch
        nearby = Nearby(attachment.network(), now + (seconds or DEFAULT_DURATION), now, address)
        with trio.CancelScope(shield=True):
            if old is not None and old.guard is not None and old.is_open_on(attachment):
                until = nearby.until if seconds else max(nearby.until, old.nearby.until)
                nearby = Nearby(old.guard.network, until, now, address or old.nearby.address)
                await self._save(nearby)
                old.renew(nearby)
            else:
                await self._save(nearby)
                self._follow(nearby).open(attachment)
            try:
                await self._update_mesh()
            except UserError:
                await self._end()
                raise

    async def resume(self, memberships: Memberships) -> None:
        """Go on with the saved membership, at the start of a node."""
        if (nearby := memberships.nearby) is None:
            return
        if nearby.has_ended(time.time()) or memberships.public or nearby_refusal(self._config) is not None:
            await self._end()
        else:
            self._follow(nearby)

    async def wait_resumed(self) -> None:
        """Wait briefly if a sleep or a reconnection has just stopped the mesh, which may be the only source."""
        watch = self._watch
        if watch is None or not watch.may_resume_soon():
            return
        with trio.move_on_after(RESUME_TIMEOUT):
            while self._watch is watch and watch.may_resume_soon():  # noqa: ASYNC110 - it also ends with time
                await trio.sleep(GATEWAY_POLL_INTERVAL)

    def _follow(self, nearby: Nearby) -> NearbyWatch:
        self.close()
        watch = self._watch = NearbyWatch(nearby, self._listen_host)
        self._nursery.start_soon(supervised, "nearby sharing", lambda: self._run(watch))
        return watch

    async def _run(self, watch: NearbyWatch) -> None:
        with ExitStack() as stack:
            events = None
            with suppress(OSError):
                events = stack.enter_context(closing(MachineEvents()))
            while True:
                async with self._lock:
                    if self._watch is not watch:
                        return
                    await self._check(watch)
                interval = GATEWAY_POLL_INTERVAL if watch.is_recognizing() else POLL_INTERVAL
                with trio.move_on_after(min(interval, max(0.0, watch.remaining() - LEAVE_TIME))):
                    # React at once, so that connections are reset while the link is still down.
                    if events is None:
                        await trio.sleep_forever()
                    else:
                        await trio.lowlevel.wait_readable(events)
                        events.clear()

    async def _check(self, watch: NearbyWatch) -> None:
        nearby, guard = watch.nearby, watch.guard
        if watch.remaining() <= LEAVE_TIME:
            log.info("stopped sharing nearby", reason="the time is up")
            await self._end()
            return
        await watch.check()
        try:
            if watch.guard is not guard:
                await load_in_thread()
                await self._update_mesh()
                if watch.guard is not None and watch.end_interruption():
                    self._on_resumed()
        except UserError as error:
            log.debug("failed to resume sharing nearby", reason=str(error))
            watch.close()  # The next check tries again.
        if watch.nearby != nearby:
            await self._try_saving(watch.nearby)

    async def _end(self) -> None:
        with self.ending(when=True):
            await self._update_mesh()
        await self._try_saving(None)

    async def _try_saving(self, nearby: Nearby | None) -> None:
        try:
            await self._save(nearby)
        except UserError as error:
            log.warning("failed to save the state of sharing nearby", reason=str(error))

    @contextmanager
    def ending(self, *, when: bool) -> Iterator[None]:
        """End the membership, but let its mesh say goodbye during the block."""
        watch = None
        if when:
            watch, self._watch = self._watch, None
        try:
            yield
        finally:
            if watch is not None:
                watch.close()

    def close(self) -> None:
        if self._watch is not None:
            self._watch.close()
        self._watch = None


class NearbyWatch:
    """Decides whether a `Nearby` applies here and now. `guard` is set while it does.

    Its owner calls `check` at least every `POLL_INTERVAL`, and runs a mesh that is confined by the guard.
    """

    def __init__(self, nearby: Nearby, listen_host: str) -> None:
        self.renew(nearby)
        self.guard: NetworkGuard | None = None
        self._listen_host = listen_host
        self._checked_at = elapsed_time()
        self._trusted_from = time.monotonic() - MAX_GATEWAY_AGE  # An earlier response may be from another network.
        self._link: LinkState | None = None  # the last link that matched the network
        self._due_at = time.monotonic() + POLL_INTERVAL  # the latest time of the next check
        self._before_sleep: tuple[LinkState | None, float] = None, math.inf  # `_link` and `_due_at` at that time
        self._resume_by = -math.inf  # by `elapsed_time`; set while the network is unknown after an interruption
        self._is_connected = False  # whether the last check has found any network
        self._matching: tuple[object, float] | None = None  # a link without a gateway, and since when it has matched

    def renew(self, nearby: Nearby) -> None:
        self.nearby = nearby
        self._ends_at = elapsed_time() + nearby.until - time.time()  # on the clock that cannot be set back

    def is_open_on(self, attachment: Attachment) -> bool:
        return self.guard is not None and self.guard.index == attachment.interface.index and self.guard.is_open()

    def may_resume_soon(self) -> bool:
        """Return whether the guard has just closed, and the machine may still be on the same network."""
        is_unnoticed = self.guard is not None and not self.guard.is_open()
        return is_unnoticed or elapsed_time() < self._resume_by

    def is_recognizing(self) -> bool:
        """Return whether downloads are waiting for nothing but the response of a gateway."""
        return self._is_connected and elapsed_time() < self._resume_by

    def end_interruption(self) -> bool:
        """Note that the mesh is running. Return whether it had been interrupted."""
        was_interrupted, self._resume_by = self._resume_by > -math.inf, -math.inf
        return was_interrupted

    def remaining(self) -> float:
        """Return the seconds until the end, by whichever clock reaches it first."""
        return max(0.0, min(self.nearby.until - time.time(), self._ends_at - elapsed_time()))

    def is_over(self) -> bool:
        return not self.remaining()

    async def check(self) -> None:
        """Update `guard` and `nearby`. A guard that has closed is never replaced in the same call."""
        self._follow_clocks()
        if self.guard is None:
            await self._look_for_network()
        elif self.guard.is_open():
            self.nearby = replace(self.nearby, network=self.guard.network)
        else:
            log.info("stopped sharing nearby", reason="the network may have changed")
            self.close()
            self._resume_by = elapsed_time() + RESUME_TIMEOUT

    def _follow_clocks(self) -> None:
        now, elapsed = time.time(), elapsed_time()
        if elapsed - self._checked_at > MAX_UNWATCHED:
            self._trusted_from, self._matching = time.monotonic(), None
            self._before_sleep = self._link, self._due_at
        self._checked_at, self._due_at = elapsed, time.monotonic() + POLL_INTERVAL
        until = now + self._ends_at - elapsed
        if until < self.nearby.until - CLOCK_TOLERANCE:  # The clock was set back.
            self.nearby = replace(self.nearby, until=until, checked=now)
        elif now - self.nearby.checked > SAVE_INTERVAL:
            self.nearby = replace(self.nearby, checked=now)

    async def _look_for_network(self) -> None:
        try:
            attachments = await trio.to_thread.run_sync(read_attachments, self._listen_host)
        except OSError as error:
            log.debug("failed to identify the network", reason=str(error))
            attachments = []
        network, self._is_connected = self.nearby.network, bool(attachments)
        match = next((item for item in attachments if network.matches(item.network())), None)
        for item in attachments:
            if item is match or not item.network().gateways:
                item.resolve_gateways()
        if match is None:
            self._matching = None
            if any(item.network().gateways for item in attachments):
                self._resume_by = -math.inf  # This is another network.
            return
        self._link = match.link
        if self._has_responded(match) if network.gateways else self._has_settled(match):
            self.open(match)

    def _has_responded(self, attachment: Attachment) -> bool:
        """Return whether a known gateway has responded since the last sleep.

        A link may be back before this node notices that it has slept, and Linux does not repeat a successful lookup
        for up to 45 s. Such a response counts if the link has reconnected, and if it came after the missed check.
        """
        (link, missed_at), since = self._before_sleep, self._trusted_from
        if link is not None and attachment.link.has_reconnected_since(link):
            since = min(since, missed_at)
        return self.nearby.network.matches(attachment.network(max_age=time.monotonic() - since))

    def _has_settled(self, attachment: Attachment) -> bool:
        """Return whether a link has had the time to get a gateway, which would make it another network."""
        if self._matching is None or self._matching[0] != attachment.link:
            self._matching = attachment.link, time.monotonic()
        return time.monotonic() - self._matching[1] >= GATEWAY_TIMEOUT

    def open(self, attachment: Attachment) -> None:
        log.info("sharing nearby", interface=attachment.interface.name)
        self._link, self._is_connected = attachment.link, True
        self.guard = NetworkGuard(attachment, self.nearby.network, self.is_over)

    def close(self) -> None:
        if self.guard is not None:
            self.guard.close()
        self.guard = self._matching = None


async def _identify_network(address: Address | None, listen_host: str) -> Attachment:
    """Return the network that has `address`, or else that of the default route. Raises UserError."""
    attachment = await _choose_attachment(address, listen_host)
    _require_restriction(attachment)
    attachment.resolve_gateways()
    with trio.move_on_after(GATEWAY_TIMEOUT):
        while attachment.gateways and not attachment.network().gateways:
            await trio.sleep(GATEWAY_POLL_INTERVAL)
            attachment = await _choose_attachment(address, listen_host)
    return attachment


def _require_restriction(attachment: Attachment) -> None:
    try:
        attachment.check_restriction()
    except OSError as error:
        upgrade = "upgrade to Linux 5.7 or later; or, " if error.errno == errno.EPERM else ""
        raise UserError(
            f"cannot limit sharing to this network: {describe_error(error)}",
            hint=f"{upgrade}to share on every network, run `{suggest('swarm join public')}`",
        ) from error


async def _choose_attachment(address: Address | None, listen_host: str) -> Attachment:
    try:
        attachments = await trio.to_thread.run_sync(read_attachments, listen_host)
    except OSError as error:
        raise UserError(
            f"cannot tell this network from others: {describe_error(error)}",
            hint=f"to share on every network, run `{suggest('swarm join public')}`",
        ) from error
    if not attachments:
        raise UserError("this machine is not on a local network", hint="connect to Wi-Fi or Ethernet, and try again")
    with_address = (item for item in attachments if address is not None and item.has_on_subnet(address.host))
    return next(with_address, attachments[0])

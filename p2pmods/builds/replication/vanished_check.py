"""Finds out when the upstream stops serving a public zip that a project needs or last needed.

Eviction assumes that a public zip can be downloaded again. But a proxy may drop a version, and a node that has it
cached would not notice until it had deleted its copy.

So the node probes the upstream for each needed zip about once in two weeks. A download or a probe for a build counts
too. The schedule follows the wall clock, because laptops sleep.

One 404 proves nothing, so it only makes a zip *missing*. The zip has *vanished* if it is still missing a little later
while the proxy passes a control request. A mirror caches its own failures, so the next two probes come early.

A curated mirror lacks many healthy versions, so the user is told only if the upstream once had the zip. To find that
out, a copy from elsewhere is first probed after an hour, or at once if a teammate claims that it has vanished.
"""

from __future__ import annotations

import time
import zlib
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import structlog
import trio

from p2pmods.base.concurrency.backoff import Backoff
from p2pmods.base.concurrency.request_context import FetchPurpose, working_for
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import StoreError
from p2pmods.config.settings.network_policy import Purpose
from p2pmods.protocol.replication.needs import Need
from p2pmods.sources.upstream.blocked_versions import MAX_CONTROL_ZIPS, Availability, Controls, NotServed
from p2pmods.store.datadir.vanished import Absence
from p2pmods.store.index.zip_checks import ZipCheck
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.builds.projects.retention.last_copies import LastCopies
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.config.settings.network_policy import NetworkPolicy
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.proxy.fetch.limits import PolicyLimits
    from p2pmods.proxy.fetch.upstream_block_check import UpstreamBlockCheck
    from p2pmods.sources.upstream.goproxy_list import Upstream
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredFile

HOUR: Final = 3600
DAY: Final = 24 * HOUR
CHECK_INTERVAL: Final = 14 * DAY
RECHECK_FACTOR: Final = 24  # A zip that has been missing for an hour is probed again after a day.
PAUSE_FACTOR: Final = 50  # how many times its processor time a plan delays the next one
MAX_FAILURES: Final = 3  # consecutive probes without a result, after which all zips wait
ZIP_BACKOFF: Final = Backoff(30.0, DAY)
UPSTREAM_BACKOFF: Final = Backoff(30.0, HOUR)

log = structlog.get_logger()


class _Wait(NamedTuple):
    """A wait of `duration` seconds from the Unix time `start`."""

    start: float = 0.0
    duration: float = 0.0

    def is_over(self, now: float) -> bool:
        """Return whether it has ended. A start far in the future, after the clock was set back, ends it too."""
        return not -min(self.duration, DAY) < now - self.start < self.duration


class _Failures(NamedTuple):
    """The number of consecutive attempts without a result, and the wait before the next one."""

    attempts: int = 0
    wait: _Wait = _Wait()

    def incremented(self, backoff: Backoff, now: float) -> _Failures:
        return _Failures(self.attempts + 1, _Wait(now, backoff.delay(self.attempts + 1)))


@dataclass(frozen=True, slots=True)
class _Plan:
    """The zips to watch, by name."""

    upcoming: dict[str, _Wait] = field(default_factory=dict)  # those that are due within an hour
    controls: tuple[str, ...] = ()  # all of them; those that the upstream is most likely to serve come first
    claimed: frozenset[str] = frozenset()  # those that a teammate passes on
    reported: frozenset[str] = frozenset()  # those of them that the teammate's proxy once had
    cost: float = 0.0  # the processor time that it took, in seconds


@dataclass(eq=False, kw_only=True)
class VanishedCheck:
    """A background task that keeps `store.vanished` up to date.

    The result of `changes` changes whenever the needed or the stored files may have. `sumdb_name` is the name of the
    checksum database.
    """

    store: Store
    projects: Projects
    last_copies: LastCopies
    upstream: Upstream
    block_check: UpstreamBlockCheck
    module_cache: ModuleCache | None
    privacy: Privacy
    network: NetworkPolicy
    gate: CopyGate
    changes: Callable[[], object]
    sumdb_name: str
    limits: PolicyLimits

    def __post_init__(self) -> None:
        self._plan = _Plan()
        self._planned_state: object = None
        self._failures: dict[str, _Failures] = {}
        self._upstream_failures = _Failures()

    async def run(self) -> None:
        """Probe the zips as they become due, until canceled."""
        while True:
            await trio.sleep_until(next_tick(self.limits.schedule_poll_interval))
            before = self._plan
            with suppress(StoreError):  # The disk check reports it.
                await self.check_due()
            if self._plan is not before:
                await trio.sleep(PAUSE_FACTOR * self._plan.cost)

    async def check_due(self) -> None:
        """Probe the zips that are due now. Raises StoreError."""
        if not self._may_probe() or not self._upstream_failures.wait.is_over(time.time()):
            return
        if self._planned_state != self._state():
            await self.gate.wait_for_builds()
            state = self._state()
            self._plan = await trio.to_thread.run_sync(self._make_plan)
            self._planned_state = state
            self._failures = {name: tried for name, tried in self._failures.items() if name in self._plan.upcoming}
        if due := self._due():
            with working_for(FetchPurpose.BACKGROUND):
                await self.network.while_allowed(Purpose.PROBE, partial(self._check_all, due))
            await trio.to_thread.run_sync(self.store.zip_checks.flush)

    def _may_probe(self) -> bool:
        has_proxy = any(step.url for step in self.upstream.steps[:1])
        return has_proxy and not self.upstream.is_forced_offline and self.network.allows(Purpose.PROBE)

    def _state(self) -> object:
        hour = time.time() // HOUR
        return self.changes(), self.store.zip_checks.misses, self.privacy.state, self.upstream.id, hour

    def _due(self) -> list[str]:
        """Return the zips to probe. Those that have failed come last, so that they cannot hold back the others."""
        now = time.time()
        due = (name for name, wait in self._plan.upcoming.items() if wait.is_over(now))
        failures = {name: self._failures.get(name, _Failures()) for name in due}
        return sorted((name for name in failures if failures[name].wait.is_over(now)), key=failures.__getitem__)

    def _make_plan(self) -> _Plan:
        """Return the plan for the next hour. Blocks."""
        started = time.thread_time()
        needed = {need.name for need in self.last_copies.needed() if need.is_zip}
        unneeded = self.store.vanished.names() - needed
        self.store.vanished.discard([name for name in unneeded if not self.store.rows_for(Need(name).key)])
        checks = self.store.zip_checks.all()
        claimed = self.last_copies.claimed_vanished()
        reported = self.last_copies.claimed_vanished(only_reported=True)
        lists = self._project_lists()
        paths = {Need(name).path for name in needed}
        public = {path for path in paths if self._is_public(path, lists)}
        now = time.time()
        watched: dict[str, ZipCheck] = {}
        upcoming: dict[str, _Wait] = {}
        for need in map(Need, needed):
            if need.path not in public or (check := checks.get(need.name) or self._arrival(need.key)) is None:
                continue
            watched[need.name] = check
            wait = self._next_probe(need.name, check, is_claimed=need.name in claimed)
            if (wait.is_over(now) or wait.is_over(now + HOUR)) and self._may_send(need.key, lists):
                upcoming[need.name] = wait
        controls = sorted(watched, key=lambda name: (watched[name].missing_since is not None, -watched[name].at))
        return _Plan(upcoming, tuple(controls), claimed, reported, time.thread_time() - started)

    def _next_probe(self, name: str, check: ZipCheck, *, is_claimed: bool) -> _Wait:
        """Return the wait before the next probe of a zip."""
        interval = CHECK_INTERVAL - zlib.crc32(name.encode()) % DAY  # This spreads a project's probes over a day.
        if check.missing_since is None:
            if is_claimed:
                return _Wait(check.at, DAY if check.served_by else 0)
            return _Wait(check.at, interval if check.served_by or self._is_origin(Need(name).key) else HOUR)
        if name in self.store.vanished.names():
            if self.store.vanished.absence(name) is None:  # An earlier release has listed it.
                return _Wait(check.at, 0)
            growing = RECHECK_FACTOR * (check.at - check.missing_since)
            return _Wait(check.at, min(max(growing, HOUR), interval))
        # Another GOPROXY list may never have had the zip. Its 404 matters only if that list stays in use.
        is_other_list = check.served_by not in ("", self.upstream.id)
        return _Wait(check.missing_since, interval if is_other_list else self.limits.confirmation_delay)

    def _project_lists(self) -> set[PrivateLists]:
        return {lists for project in self.projects.known() for lists in project.settings.private}

    def _is_public(self, path: str, project_lists: set[PrivateLists]) -> bool:
        if any(lists.hides(path) for lists in project_lists):
            return False
        return self.privacy.may_prefetch(path) and self.privacy.may_ask_proxy(path)

    def _may_send(self, key: FileKey, project_lists: set[PrivateLists]) -> bool:
        """Return whether the zip may be probed.

        The patterns that made a path private may be long gone, so there must also be evidence that it is public.
        """
        if not self._is_public(key.module.path, project_lists) or self.store.marks(key):
            return False
        return str(key) in self.store.vanished.names() or self._public_copy(key) is not None

    def _public_copy(self, key: FileKey) -> StoredFile | None:
        """Return this machine's copy if the checksum database lists it, or if it came from the present proxies."""
        copies = self.store.indexed_copies(key, is_scan=True)
        if any(copy.source.kind is SourceKind.PUBLISHED for copy in copies):
            return None
        proxies = [step.redacted for step in self.upstream.steps]
        return next((copy for copy in copies if copy.proven or copy.source.id in proxies), None)

    def _arrival(self, key: FileKey) -> ZipCheck | None:
        """Return the stand-in for the check of a zip that has had none, or None if the zip is not watched."""
        if str(key) in self.store.vanished.names():
            return ZipCheck(0.0)
        copy = self._public_copy(key)
        return None if copy is None else ZipCheck(copy.source.at)

    async def _check_all(self, due: list[str]) -> None:
        failures = 0
        for name in due:
            await trio.sleep(self.limits.scheduled_probe_interval)
            await self.gate.wait_for_builds()
            async with self.upstream.download_pacer.turn():
                if not self._may_probe():
                    return
                is_settled = await self._check(Need(name).key)
            if is_settled:
                del self._plan.upcoming[name]
                self._failures.pop(name, None)
                self._upstream_failures = _Failures()
                failures = 0
                continue
            self._failures[name] = self._failures.get(name, _Failures()).incremented(ZIP_BACKOFF, time.time())
            failures += 1
            if failures == MAX_FAILURES:
                self._upstream_failures = self._upstream_failures.incremented(UPSTREAM_BACKOFF, time.time())
                return

    async def _check(self, key: FileKey) -> bool:
        """Probe a zip, unless that has become unnecessary during the wait. Return False if it has to be repeated."""
        name = str(key)
        check = self.store.zip_checks.get(key.module) or self._arrival(key)
        if check is None or not self._may_send(key, self._project_lists()):
            return True
        if not self._next_probe(name, check, is_claimed=name in self._plan.claimed).is_over(time.time()):
            return True
        if check.missing_since is None:
            return await self.block_check.probe_now(key.module)
        result: NotServed | Availability = Availability.UNKNOWN
        controls = await trio.to_thread.run_sync(self._controls, key)
        with trio.move_on_after(self.limits.confirmation_timeout):
            result = await self.upstream.confirm_absent(key, controls)
        if result is Availability.SERVED:
            self.store.zip_checks.record_served(key.module, self.upstream.id)
            self._planned_state = None  # This zip is now the best control.
        elif isinstance(result, NotServed):
            await self._record_absence(key, check, result)
        elif name in self.store.vanished.names():  # The upstream may refuse it as malware by now.
            return await self.block_check.probe_now(key.module)
        return result is not Availability.UNKNOWN

    async def _record_absence(self, key: FileKey, check: ZipCheck, response: NotServed) -> None:
        name, vanished = str(key), self.store.vanished
        was_served = await trio.to_thread.run_sync(self._was_served, key, check)
        before = vanished.absence(name)
        # A later claim does not count, because it may be an older node's echo of this node's own.
        is_known = name in self._plan.reported if before is None else before.was_served
        absence = Absence(response.reason, is_known or response.is_takedown or was_served)
        self.store.zip_checks.record_missing(key.module)
        vanished.add([name], absence)
        if absence.was_served and absence != before:
            log.info(
                "the upstream no longer serves a version that a project needs",
                module=str(key.module),
                reason=vanished.reason(name),
            )

    def _was_served(self, key: FileKey, check: ZipCheck) -> bool:
        """Return whether this machine's own records show that the present proxies once had the zip. Blocks."""
        if check.served_by == self.upstream.id or self._is_origin(key):
            return True
        copy = self._public_copy(key)
        is_from_go = copy is not None and copy.source.kind is SourceKind.MODULE_CACHE
        return is_from_go and not check.served_by and not self._has_go_bypassed_proxies()

    def _has_go_bypassed_proxies(self) -> bool:
        """Return whether `go` has cloned any public repository. A clone's URL need not resemble its module's path."""
        if self.module_cache is None or all(step.kind != "direct" for step in self.upstream.steps):
            return False
        return any(map(self.privacy.counts_as_public, self.module_cache.cloned_repositories()))

    def _is_origin(self, key: FileKey) -> bool:
        """Return whether the zip came from one of the present proxies.

        Go's default proxy has served every version that the checksum database lists.
        """
        if self.privacy.has_default_upstream():
            return True
        copy = self._public_copy(key)
        return copy is not None and any(step.redacted == copy.source.id for step in self.upstream.steps if step.url)

    def _controls(self, key: FileKey) -> Controls:
        """Choose zips of other modules, because the versions of one module tend to vanish together. Blocks."""
        lists = self._project_lists()
        zips: dict[str, str] = {}
        for need in map(Need, self._plan.controls):
            is_other = need.path != key.module.path and need.path not in zips
            if is_other and need.name not in self.store.vanished.names() and self._may_send(need.key, lists):
                zips[need.path] = need.key.url_path
            if len(zips) == MAX_CONTROL_ZIPS:
                break
        copy = self._public_copy(key)
        return Controls(tuple(zips.values()), self.sumdb_name, "" if copy is None else copy.source.id)

"""Fetches the files that this machine's projects need into the store, before a build asks for them.

`missing_files.py` says which files those are. The `Keeper` queues them, its `Downloader` gets each one, and its
`RetrySchedule` says when to try again. The queue is renewed while downloads are running, so a required file never
waits for optional ones.

A file in Go's module cache is linked into the store, so that it survives `go clean -modcache`. Any other comes from
teammates, the bucket or a proxy. Nobody is at the terminal, so version control and credential commands never run.
While downloads are suspended, files are only linked.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING

import trio

from p2pmods.base.concurrency.backoff import Backoff
from p2pmods.base.concurrency.request_context import FetchPurpose
from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import FailureVerdict, StoreError
from p2pmods.builds.projects.gaps import Progress
from p2pmods.builds.replication.missing_files import Missing, MissingFiles, WantedFile
from p2pmods.go.gomod.module import FileKind
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.protocol.replication.needs import Need
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.store.deletion_rule import Demand

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.base.problems import Problem
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.replication.copier import Copier
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.builds.replication.teammates import Teammates
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.sources.upstream.proxy.pacing import Pacer


@dataclass(frozen=True, slots=True)
class Downloader:
    """Gets one file in the background. There is no `copier` if the node does not use peers."""

    fetcher: Fetcher
    copier: Copier | None
    prover: Prover
    privacy: Privacy
    pacer: Pacer  # for the requests to a proxy

    async def download(self, request: FetchRequest, *, may_copy: bool) -> int:
        """Fetch a file, and return its size. Raises FetchFailed."""
        with request.applied():
            if self._has_unknown_origin(request):
                request = await self.fetcher.past_earlier_entries(request)
        with request.applied():
            return await self._copy_or_get(request, may_copy=may_copy)

    async def link(self, request: FetchRequest) -> int | None:
        """Keep a file without a request, and return its size. Return None if that is impossible."""
        with request.applied(), suppress(FetchFailed):
            if not self._has_unknown_origin(request):
                result = await self.fetcher.get(replace(request, cached_only=True))
                return result.size
        return None

    def _has_unknown_origin(self, request: FetchRequest) -> bool:
        """Return whether the file is already on this machine, and may have come from the project's own proxy."""
        if request.cached_only or not request.privacy.proxies:
            return False
        key = request.key
        return self.privacy.is_newly_unchecked(key.module.path) and self.fetcher.local_files.is_held(key)

    async def _copy_or_get(self, request: FetchRequest, *, may_copy: bool) -> int:
        """Fetch a file, and return its size.

        A copy from peers comes first. An ordinary fetch cannot be interrupted for a command, and would make a
        teammate's manifest the first one that this node has accepted.
        """
        key, h1 = request.key, request.h1
        local = self.fetcher.local_files
        is_here = local.is_held(key) and local.has_usable(key, h1)  # After a moved tag, it may have another hash.
        if may_copy and self.copier is not None and not is_here:
            if h1 and await self.copier.copy_own_private(key, h1):
                return next((copy.size for copy in local.recorded(key) if copy.h1 == h1), 0)
            if key.kind is FileKind.ZIP:
                await self.copier.copy_own_zip(key)
        if is_toolchain(key.module.path) and not await self.prover.expected_hashes(key):
            # Without its checksum record, each attempt would download the large zip and then discard it.
            raise FetchFailed(str(key), FailureVerdict.UNAVAILABLE, ())
        return (await self.fetcher.get(request)).size


@dataclass(frozen=True, slots=True)
class _Attempts:
    """The attempts at a file that is still missing. `is_temporary` means that another source may bring it."""

    count: int = 0
    next_at: float = -math.inf
    is_temporary: bool = False
    is_unlisted: bool = False  # the team was not asked, because no catalog lists it


@dataclass(slots=True)
class RetrySchedule:
    """Says when each missing file is worth another attempt: after a delay, or as soon as a source may have appeared.

    `is_online` returns whether the upstream seems to be reachable.
    """

    teammates: Teammates
    is_online: Callable[[], bool]
    gate: CopyGate
    privacy: Privacy
    limits: ProjectLimits
    was_online: bool = True  # at the last `review`
    attempts: dict[WantedFile, _Attempts] = field(default_factory=dict)
    _losses: Counter[WantedFile] = field(default_factory=Counter)

    def next_at(self, file: WantedFile) -> float:
        return self.attempts.get(file, _Attempts()).next_at

    def count(self, file: WantedFile) -> int:
        return self.attempts.get(file, _Attempts()).count

    def keep_only(self, files: set[WantedFile]) -> None:
        """Make all other files due at once."""
        self.attempts = {file: tried for file, tried in self.attempts.items() if file in files}

    def record(self, file: WantedFile, item: Missing, count: int, *, is_temporary: bool, is_unlisted: bool) -> None:
        """Schedule the attempt that follows attempt number `count`."""
        is_temporary |= self.gate.problem(for_others=False) is not None  # Its request may have been postponed.
        is_soon = is_temporary and (item.demand is Demand.OWN or self.privacy.may_ask_proxy(file.key.module.path))
        longest = self.limits.reread_interval if is_soon else self.limits.max_missing_delay
        is_urgent = is_temporary or item.is_required  # A mirror often has only what builds have read.
        delay = self._backoff(longest).delay(count) if is_urgent else longest
        self.attempts[file] = _Attempts(count, trio.current_time() + delay, is_temporary, is_unlisted)

    def record_loss(self, file: WantedFile) -> None:
        """Back off from a file that disappears again and again, because a virus scanner deletes each new copy."""
        if earlier := self._losses[file]:
            delay = self._backoff(self.limits.max_missing_delay).delay(earlier)
            self.attempts[file] = _Attempts(next_at=trio.current_time() + delay)
        self._losses[file] += 1

    async def review(self, missing: dict[WantedFile, Missing]) -> bool:
        """Reschedule the files for which a source may have appeared, and return whether there were any."""
        was_online, self.was_online = self.was_online, self.is_online()
        has_recovered = self.was_online and not was_online
        has_news = self.teammates.has_news() and self.gate.problem(for_others=False) is None
        if not has_recovered and not has_news:
            return False
        temporary = {file: tried for file, tried in self.attempts.items() if tried.is_temporary and file in missing}
        own = {file for file in temporary if missing[file].demand is Demand.OWN}
        found: set[WantedFile] = set()
        if has_recovered:
            found = own | {file for file in temporary if self.privacy.may_ask_proxy(file.key.module.path)}
        if has_news:
            await self.gate.wait_for_builds()
            if self.teammates.has_returned():  # Its connection may still be too weak to answer `find_new`.
                soon = trio.current_time() + self._backoff(self.limits.reread_interval).delay(1)
                for file in own:
                    tried = temporary[file]
                    self.attempts[file] = replace(tried, count=1, next_at=min(soon, tried.next_at))
            failed = [file for file, tried in temporary.items() if not tried.is_unlisted]
            unlisted = [file.key for file, tried in self.attempts.items() if tried.is_unlisted]
            names = await self.teammates.find_new(failed, unlisted)
            found |= {file for file in self.attempts if file.key in names}
        self.keep_only(self.attempts.keys() - found)
        return bool(found or own)

    def _backoff(self, longest: float) -> Backoff:
        return Backoff(4 * self.limits.poll_interval, longest)


class Keeper:
    """A background task that fetches the missing files of the known projects.

    `problem` says why files of the projects are left missing.
    """

    def __init__(
        self,
        files: MissingFiles,
        downloader: Downloader,
        retries: RetrySchedule,
        gate: CopyGate,
        privacy: Privacy,
        limits: ProjectLimits,
    ) -> None:
        self.problem: Problem | None = None
        self._files = files
        self._downloader = downloader
        self._retries = retries
        self._gate = gate
        self._privacy = privacy
        self._limits = limits
        self._overruled_count = 0  # the files that were no longer allowed in their turn; each causes a new plan
        self._missing: dict[WantedFile, Missing] = {}  # the plan, with the most urgent file first
        self._linkable: set[WantedFile] = set()  # those that are on this machine, unless they have needed a request
        self._planned_wishes: object = None
        self._planned_state: object = None
        self._planned_withheld = 0
        self._queue: deque[WantedFile] = deque()
        self._in_flight: dict[WantedFile, Missing] = {}
        self._download_ended = trio.lowlevel.ParkingLot()
        self._yielding: dict[WantedFile, trio.CancelScope] = {}  # the optional files that still wait for their turn
        self._arrived: set[WantedFile] = set()  # since the last time that nothing was in flight

    async def run(self) -> None:
        """Fetch missing files until canceled."""
        await self._files.projects.wait_loaded()
        next_at = -math.inf
        async with open_tasks() as tasks:
            while True:
                await trio.sleep_until(next_tick(self._limits.poll_interval))
                if self._needs_plan():
                    with suppress(StoreError):  # The disk check reports it.
                        await self._plan()
                    next_at = -math.inf
                if self._missing and await self._retries.review(self._missing):
                    next_at = -math.inf
                if trio.current_time() >= next_at:  # A mirror may lack hundreds of files for good.
                    next_at = self._renew_queue()
                    self._start_queued(tasks)

    def progress(self, needs: Iterable[Need]) -> dict[Need, Progress]:
        """Return what is being done about missing files of the projects. Blocks, and may run in any thread."""
        unplanned = Progress.SKIPPED if self._state() == self._planned_state else Progress.PENDING
        return {need: self._progress_of(WantedFile(need.key, need.h1)) or unplanned for need in needs}

    def _progress_of(self, file: WantedFile) -> Progress | None:
        if self._files.review.forbids_download(file.key.module.path):
            return Progress.WITHHELD
        if file not in self._missing:
            return None
        if self.problem is not None:
            return Progress.SUSPENDED
        if not self._privacy.may_ask_proxy(file.key.module.path):
            return Progress.PRIVATE
        has_failed = file in self._retries.attempts and file not in self._arrived
        return Progress.FAILED if has_failed or not self._retries.was_online else Progress.FETCHING

    def _needs_plan(self) -> bool:
        if self._in_flight:  # Each download changes the inventory.
            return self._wishes() != self._planned_wishes or self._privacy.withheld.version != self._planned_withheld
        return bool(self._arrived) or self._state() != self._planned_state

    async def _plan(self) -> None:
        """Find the missing files. Raises StoreError."""
        self._queue.clear()
        await self._gate.wait_for_builds()
        if self._arrived:
            await self._downloader.fetcher.wait_committed()  # The inventory sees only the store.
        if not self._in_flight:
            self._arrived.clear()
        before, wishes, state = self._missing, self._wishes(), self._state()
        self._missing = await trio.to_thread.run_sync(self._files.find)
        self._linkable = await trio.to_thread.run_sync(self._files.find_linkable, self._missing)
        self._planned_wishes = wishes
        self._planned_state = state
        self._planned_withheld = self._privacy.withheld.version
        self._retries.keep_only({file for file, item in self._missing.items() if item == before.get(file)})
        for file in self._missing.keys() - before.keys():
            if self._files.inventory.is_lost(file.key):
                self._retries.record_loss(file)

    def _renew_queue(self) -> float:
        """Queue the files that are due, and return the earliest time of an attempt."""
        now = trio.current_time()
        times = {file: self._retries.next_at(file) for file in self._missing}
        due = [file for file, at in times.items() if at <= now and file not in self._arrived]
        problem = self._gate.problem(for_others=False) if due else None
        suspended = set() if problem is None else set(due) - self._links()
        self.problem = problem if any(self._missing[file].demand is Demand.OWN for file in suspended) else None
        self._queue = deque(file for file in due if file not in self._in_flight and file not in suspended)
        if any(self._missing[file].is_required for file in self._queue):
            for scope in self._yielding.values():
                scope.cancel()
        return min(times.values(), default=math.inf)

    def _links(self) -> set[WantedFile]:
        """Return the files that may be kept while downloads are suspended."""
        return self._linkable if self._linkable and self._gate.may_link() else set()

    def _start_queued(self, tasks: Tasks) -> None:
        """Fill the free slots. The optional files in flight take none from a required one."""
        while self._queue:
            item = self._missing[self._queue[0]]
            rivals = [other for other in self._in_flight.values() if other.is_required or not item.is_required]
            if len(rivals) >= self._limits.max_own_in_flight:
                return
            file = self._queue.popleft()
            if self._is_wanted(file, item, self._planned_wishes):
                self._in_flight[file] = item
                tasks.start_soon(self._download, tasks, file, self._planned_wishes)

    async def _download(self, tasks: Tasks, file: WantedFile, wishes: object) -> None:
        item = self._in_flight[file]
        try:
            with trio.CancelScope() as scope:
                if not item.is_required:
                    self._yielding[file] = scope
                    await self._wait_for_base(file)
                async with self._downloader.pacer.turn(unless=partial(self._needs_no_proxy, wishes, file.key)):
                    await self._fetch_in_turn(file, item, wishes)
        except StoreError:  # The disk check reports it.
            self._queue.clear()
        finally:
            del self._in_flight[file]
            self._download_ended.unpark_all()
            self._yielding.pop(file, None)
        self._start_queued(tasks)

    async def _wait_for_base(self, file: WantedFile) -> None:
        """Let a module's earlier zips arrive first, so that only the changes have to be downloaded for this one."""

        def is_base_in_flight() -> bool:
            earlier = takewhile(lambda other: other != file, self._in_flight)
            return any(
                other.key.kind is FileKind.ZIP and other.key.module.path == file.key.module.path for other in earlier
            )

        if file.key.kind is FileKind.ZIP and is_base_in_flight():
            while is_base_in_flight():
                await self._download_ended.park()
            await self._downloader.fetcher.wait_committed({file.key.module.path})

    def _is_wanted(self, file: WantedFile, item: Missing, wishes: object) -> bool:
        """Return whether a download may start. If `wishes` is out of date, other files may be more urgent."""
        is_allowed = self.problem is None or file in self._links()
        return is_allowed and self._files.optional.has_room(item.demand) and self._wishes() == wishes

    def _needs_no_proxy(self, wishes: object, key: FileKey) -> bool:
        if self.problem is not None or self._wishes() != wishes:
            return True
        return not self._privacy.may_ask_proxy(key.module.path) or self._files.local_files.is_held(key)

    def _wishes(self) -> object:
        return self._files.wishes(), self._overruled_count

    def _state(self) -> object:
        return self._wishes(), self._files.circumstances()

    async def _fetch_in_turn(self, file: WantedFile, item: Missing, wishes: object) -> None:
        key, demand = file.key, item.demand
        if not self._is_wanted(file, item, wishes):
            return
        problem = await self._gate.wait_turn(for_others=demand is Demand.KEPT_FOR_TEAM)
        self._yielding.pop(file, None)
        await trio.lowlevel.checkpoint_if_cancelled()  # A file that has yielded must not count as attempted.
        is_link = problem is not None and file in self._links()
        if demand is Demand.OWN and not is_link:
            self.problem = problem
        # Decide again, because a command may have overruled the project's patterns during the wait.
        privacy = self._privacy.for_project(item.privacy.project_lists, key.module.path)
        if not privacy.is_allowed:
            self._overruled_count += 1
            return
        is_suspended = problem is not None and not is_link
        if is_suspended or not self._is_wanted(file, item, wishes):
            return
        is_withheld = self._privacy.is_withheld(key.module.path)
        request = FetchRequest(
            key,
            file.h1 or None,
            cached_only=is_withheld or item.is_withheld,
            purpose=FetchPurpose.BACKGROUND,
            privacy=privacy,
        )
        if is_link:
            await self._link(file, item, request)
        else:
            await self._attempt(file, item, request, is_withheld=is_withheld)

    async def _attempt(self, file: WantedFile, item: Missing, request: FetchRequest, *, is_withheld: bool) -> None:
        """Download a file, and schedule the next attempt. Even after a success, the file may not reach the store."""
        key = file.key
        # Often nobody has built the private versions on a bot's branches, so a search of the team would be in vain.
        is_unlisted = item.demand is Demand.REPOSITORY and self._retries.teammates.is_unlisted(key)
        count = self._retries.count(file) + 1
        is_temporary = True
        try:
            size = await self._downloader.download(request, may_copy=not (is_unlisted or is_withheld))
            self._record_arrival(file, item, size)
            if key.kind is FileKind.INFO:  # If no source delivers one, it is synthesized and not stored.
                is_temporary = self._downloader.pacer.is_slowed or not self._retries.is_online()
        except FetchFailed as failure:
            is_outage = failure.verdict is FailureVerdict.UNAVAILABLE
            is_temporary = is_outage or not self._privacy.may_ask_proxy(key.module.path)
        finally:
            self._retries.record(file, item, count, is_temporary=is_temporary, is_unlisted=is_unlisted)

    async def _link(self, file: WantedFile, item: Missing, request: FetchRequest) -> None:
        """Keep a file without a request. If that is impossible, it stays due until downloads resume."""
        self._linkable.discard(file)
        size = await self._downloader.link(request)
        if size is None:
            return
        if await trio.to_thread.run_sync(self._files.inventory.find, [Need(str(file.key), file.h1)]):
            self._record_arrival(file, item, size)

    def _record_arrival(self, file: WantedFile, item: Missing, size: int) -> None:
        self._arrived.add(file)
        self._files.optional.count_arrival(item.demand, size)

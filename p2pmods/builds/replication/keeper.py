"""Fetches the files that this machine's projects need into the store, before a build asks for them.

A file in Go's module cache is linked into the store, so that it survives `go clean -modcache`. Any other comes from
teammates, the bucket or a proxy. Nobody is at the terminal, so version control and credential commands never run.
A path that may be private is only linked; see `path_review.py`. So is every file while downloads are suspended.

The toolchains for teammates' projects come next, because often no teammate has them.

The files in `extras.py` come last, and only as far as there is room. Anyone who can push a branch decides what a
repository needs, so there is also a daily limit on their downloads. Often nobody has built the private versions
on a bot's branches, so the team is asked for those only when a catalog lists them.

The queue is renewed while downloads are running, so a required file never waits for optional ones.
"""

from __future__ import annotations

import math
import time
from collections import defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from p2pmods.base.concurrency.backoff import Backoff
from p2pmods.base.concurrency.request_context import FetchPurpose
from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import FailureVerdict, StoreError
from p2pmods.builds.projects.gaps import Progress
from p2pmods.builds.projects.known.known_project import UNREAD, distinct
from p2pmods.builds.projects.known.privacy_hints import Search
from p2pmods.builds.projects.retention.large_graphs import is_large
from p2pmods.go.gomod.module import FileKind
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.go.gomod.semver import is_pseudo_version, sort_key
from p2pmods.protocol.replication.needs import Need
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.store.deletion_rule import Demand

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.base.problems import Problem
    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.projects.retention.inventory import Inventory, KeptFile
    from p2pmods.builds.projects.review.reviewer import PathReviewer
    from p2pmods.builds.replication.copier import Copier
    from p2pmods.builds.replication.extras import Extras
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.builds.replication.teammates import Teammates
    from p2pmods.config.privacy.privacy import Privacy, PrivacyDecision
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.sources.upstream.proxy.pacing import Pacer

GLANCE_DURATION: Final = 3600  # seconds for which a detached HEAD waits for a `go` command
_DAY: Final = 86400  # seconds
_REVIEW_INTERVAL: Final = 3600  # seconds between checks of whether a limit still holds back extra files


class _File(NamedTuple):
    """A name with its hash in go.sum, or "". After a moved tag, two projects need one name with different hashes."""

    key: FileKey
    h1: str


@dataclass(frozen=True, slots=True)
class _Missing:
    """How to fetch a file. `is_required` means that a build is known to read it, or may soon."""

    is_required: bool
    privacy: PrivacyDecision = field(compare=False)
    demand: Demand = Demand.OWN
    is_withheld: bool = False  # a change resets its attempts


@dataclass(frozen=True, slots=True)
class _Attempts:
    """The attempts at a file that is still missing. `is_temporary` means that another source may bring it."""

    count: int = 0
    next_at: float = -math.inf
    is_temporary: bool = False
    is_unlisted: bool = False  # the team was not asked, because no catalog lists it


class Keeper:
    """A background task that fetches the missing files of the known projects.

    `is_online` returns whether the upstream seems to be reachable. `budget` returns the bytes that this machine's
    own files may take, down to a given demand. `problem` says why files of the projects are left missing.
    `toolchains` returns the zips to download for teammates' projects.
    """

    def __init__(
        self,
        projects: Projects,
        inventory: Inventory,
        fetcher: Fetcher,
        copier: Copier | None,
        gate: CopyGate,
        *,
        extras: Extras,
        toolchains: Callable[[], tuple[Need, ...]],
        prover: Prover,
        pacer: Pacer,
        budget: Callable[[Demand], float],
        privacy: Privacy,
        review: PathReviewer,
        teammates: Teammates,
        is_online: Callable[[], bool],
        limits: ProjectLimits,
    ) -> None:
        self.problem: Problem | None = None
        self._projects = projects
        self._inventory = inventory
        self._fetcher = fetcher
        self._copier = copier
        self._gate = gate
        self._extras = extras
        self._toolchains = toolchains
        self._prover = prover
        self._pacer = pacer
        self._budget = budget
        self._privacy = privacy
        self._review = review
        self._teammates = teammates
        self._is_online = is_online
        self._was_online = True
        self._limits = limits
        self._overruled_count = 0  # the files that were no longer allowed in their turn; each causes a new plan
        self._missing: dict[_File, _Missing] = {}  # the plan, with the most urgent file first
        self._linkable: set[_File] = set()  # those that are on this machine, unless they have needed a request
        self._planned_wishes: object = None
        self._planned_state: object = None
        self._planned_withheld = 0
        self._queue: deque[_File] = deque()
        self._in_flight: dict[_File, _Missing] = {}
        self._download_ended = trio.lowlevel.ParkingLot()
        self._yielding: dict[_File, trio.CancelScope] = {}  # the optional files that still wait for their turn
        self._arrived: set[_File] = set()  # since the last time that nothing was in flight
        self._attempts: dict[_File, _Attempts] = {}
        self._allowance: dict[Demand, float] = {}  # the bytes that may still be fetched for each kind of extra files
        self._extra_sizes: dict[Need, int] = {}  # of the extra zips that have been here
        self._has_oversized = False

    async def run(self) -> None:
        """Fetch missing files until canceled."""
        next_at = -math.inf
        async with open_tasks() as tasks:
            while True:
                await trio.sleep_until(next_tick(self._limits.poll_interval))
                if self._needs_plan():
                    with suppress(StoreError):  # The disk check reports it.
                        await self._plan()
                    next_at = -math.inf
                if self._missing and await self._review_attempts(self._missing):
                    next_at = -math.inf
                if trio.current_time() >= next_at:  # A mirror may lack hundreds of files for good.
                    next_at = self._renew_queue()
                    self._start_queued(tasks)

    def progress(self, needs: Iterable[Need]) -> dict[Need, Progress]:
        """Return what is being done about missing files of the projects. Blocks, and may run in any thread."""
        unplanned = Progress.SKIPPED if self._state() == self._planned_state else Progress.PENDING
        return {need: self._progress_of(_File(need.key, need.h1)) or unplanned for need in needs}

    def _progress_of(self, file: _File) -> Progress | None:
        if self._review.forbids_download(file.key.module.path):
            return Progress.WITHHELD
        if file not in self._missing:
            return None
        if self.problem is not None:
            return Progress.SUSPENDED
        if not self._privacy.may_ask_proxy(file.key.module.path):
            return Progress.PRIVATE
        has_failed = file in self._attempts and file not in self._arrived
        return Progress.FAILED if has_failed or not self._was_online else Progress.FETCHING

    def _needs_plan(self) -> bool:
        if self._in_flight:  # Each download changes the inventory.
            return self._wishes() != self._planned_wishes or self._privacy.withheld.version != self._planned_withheld
        return bool(self._arrived) or self._state() != self._planned_state

    async def _plan(self) -> None:
        """Find the missing files. Raises StoreError."""
        self._queue.clear()
        await self._gate.wait_for_builds()
        if self._arrived:
            await self._fetcher.wait_committed()  # The inventory sees only the store.
        if not self._in_flight:
            self._arrived.clear()
        before, wishes, state = self._missing, self._wishes(), self._state()
        self._missing = await trio.to_thread.run_sync(self._find_missing)
        self._linkable = await trio.to_thread.run_sync(self._find_linkable, self._missing)
        self._planned_wishes = wishes
        self._planned_state = state
        self._planned_withheld = self._privacy.withheld.version
        unchanged = {file for file, item in self._missing.items() if item == before.get(file)}
        self._attempts = {file: tried for file, tried in self._attempts.items() if file in unchanged}

    def _renew_queue(self) -> float:
        """Queue the files that are due, and return the earliest time of an attempt."""
        now = trio.current_time()
        times = {file: self._attempts.get(file, _Attempts()).next_at for file in self._missing}
        due = [file for file, at in times.items() if at <= now and file not in self._arrived]
        problem = self._gate.problem(for_others=False) if due else None
        suspended = set() if problem is None else set(due) - self._links()
        self.problem = problem if any(self._missing[file].demand is Demand.OWN for file in suspended) else None
        self._queue = deque(file for file in due if file not in self._in_flight and file not in suspended)
        if any(self._missing[file].is_required for file in self._queue):
            for scope in self._yielding.values():
                scope.cancel()
        return min(times.values(), default=math.inf)

    def _find_linkable(self, missing: dict[_File, _Missing]) -> set[_File]:
        own = [file for file, item in missing.items() if item.demand is not Demand.KEPT_FOR_TEAM]
        held = self._fetcher.local_files.filter_held([file.key for file in own])
        return {file for file in own if file.key in held}

    def _links(self) -> set[_File]:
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

    async def _download(self, tasks: Tasks, file: _File, wishes: object) -> None:
        item = self._in_flight[file]
        try:
            with trio.CancelScope() as scope:
                if not item.is_required:
                    self._yielding[file] = scope
                    await self._wait_for_base(file)
                async with self._pacer.turn(unless=partial(self._needs_no_proxy, wishes, file.key)):
                    await self._fetch_in_turn(file, item, wishes)
        except StoreError:  # The disk check reports it.
            self._queue.clear()
        finally:
            del self._in_flight[file]
            self._download_ended.unpark_all()
            self._yielding.pop(file, None)
        self._start_queued(tasks)

    async def _wait_for_base(self, file: _File) -> None:
        """Let a module's earlier zips arrive first, so that only the changes have to be downloaded for this one."""

        def is_base_in_flight() -> bool:
            earlier = takewhile(lambda other: other != file, self._in_flight)
            return any(
                other.key.kind is FileKind.ZIP and other.key.module.path == file.key.module.path for other in earlier
            )

        if file.key.kind is FileKind.ZIP and is_base_in_flight():
            while is_base_in_flight():
                await self._download_ended.park()
            await self._fetcher.wait_committed({file.key.module.path})

    def _is_wanted(self, file: _File, item: _Missing, wishes: object) -> bool:
        """Return whether a download may start. If `wishes` is out of date, other files may be more urgent."""
        is_allowed = self.problem is None or file in self._links()
        return is_allowed and self._allowance.get(item.demand, math.inf) > 0 and self._wishes() == wishes

    async def _review_attempts(self, missing: dict[_File, _Missing]) -> bool:
        """Reschedule the files for which a source may have appeared, and return whether there were any."""
        was_online, self._was_online = self._was_online, self._is_online()
        has_recovered = self._was_online and not was_online
        has_news = self._teammates.has_news() and self._gate.problem(for_others=False) is None
        if not has_recovered and not has_news:
            return False
        temporary = {file: tried for file, tried in self._attempts.items() if tried.is_temporary and file in missing}
        own = {file for file in temporary if missing[file].demand is Demand.OWN}
        found: set[_File] = set()
        if has_recovered:
            found = own | {file for file in temporary if self._privacy.may_ask_proxy(file.key.module.path)}
        if has_news:
            await self._gate.wait_for_builds()
            if self._teammates.has_returned():  # Its connection may still be too weak to answer `find_new`.
                soon = trio.current_time() + self._backoff(self._limits.reread_interval).delay(1)
                for file in own:
                    self._attempts[file] = replace(
                        temporary[file], count=1, next_at=min(soon, temporary[file].next_at)
                    )
            failed = [file for file, tried in temporary.items() if not tried.is_unlisted]
            unlisted = [file.key for file, tried in self._attempts.items() if tried.is_unlisted]
            names = await self._teammates.find_new(failed, unlisted)
            found |= {file for file in self._attempts if file.key in names}
        self._attempts = {file: tried for file, tried in self._attempts.items() if file not in found}
        return bool(found or own)

    def _backoff(self, longest: float) -> Backoff:
        return Backoff(4 * self._limits.poll_interval, longest)

    def _needs_no_proxy(self, wishes: object, key: FileKey) -> bool:
        if self.problem is not None or self._wishes() != wishes:
            return True
        return not self._privacy.may_ask_proxy(key.module.path) or self._fetcher.local_files.is_held(key)

    def _wishes(self) -> object:
        return self._projects.version, self._extras.used_files.version, self._toolchains(), self._overruled_count

    def _is_limited(self) -> bool:
        return self._has_oversized or any(size <= 0 for size in self._allowance.values())

    def _state(self) -> object:
        review = self._is_limited() and time.time() // _REVIEW_INTERVAL
        glances = sum(map(_is_glance, self._projects.known()))
        return self._wishes(), self._inventory.version, self._privacy.state, review, glances

    def _find_missing(self) -> dict[_File, _Missing]:
        """Return the files to fetch: the most recent project first, and its metadata before its zips. Blocks.

        The files that an offline build reads come before all others. Zips that go.sum lists only for the tests of
        dependencies come last.
        """
        projects = list(self._with_repository_orders())
        self._review.update()
        projects = [project for project in projects if not self._awaits_reading(project)]
        missing: dict[Need, PrivacyDecision] = {}
        required = set[Need]()
        kept: dict[Need, KeptFile] = {}
        seen: dict[object, set[Need]] = {}  # by the private patterns; projects have most files in common
        for project in distinct(map(_without_glance, projects)):
            known = seen.setdefault(project.settings.private, set())
            needs = set(project.needs(self._projects.platforms)) - known
            known |= needs
            needs |= set(_infos(needs))
            if needs and not is_large(project.listed):
                needs |= set(_newest_infos(project.listed))
            found = self._inventory.find(needs)
            kept |= found
            # One project's own GOPROXY list may be broken, which must not keep a public file from another.
            detoured = {need for need in needs & missing.keys() if missing[need].proxies}
            public = self._allowed(project, (need for need in detoured if self._review.is_verified(need.path)))
            missing |= {need: decision for need, decision in public.items() if not decision.proxies}
            missing |= self._allowed(project, needs.difference(found).difference(missing))
            required |= missing.keys() & project.build
            required |= (missing.keys() & project.fetched).difference(project.listed)
        in_order = sorted(missing, key=lambda need: (need not in required, need not in required and need.is_zip))
        plan = {_File(need.key, need.h1): _Missing(need in required, missing[need]) for need in in_order}
        for need in self._toolchains():
            decision = self._privacy.for_project((), need.path)
            plan.setdefault(_File(need.key, ""), _Missing(True, decision, Demand.KEPT_FOR_TEAM))
        names = {file.key for file in plan}
        for file, item in self._find_missing_extras(kept).items():
            # The checksum database allows only one content, whatever the go.sum of a branch says.
            if file.key not in names or (file.h1 and not self._privacy.may_ask_sumdb(file.key.module.path)):
                plan.setdefault(file, item)
                names.add(file.key)
        return self._without_withheld(plan)

    def _awaits_reading(self, project: KnownProject) -> bool:
        """Return whether some paths of a project may be withheld only until its files have been searched.

        Its files wait for that, because a withheld file that is linked may stay unchecked for good.
        """
        is_readable = not project.problem and project.directory not in self._projects.missing
        is_due = project.problem == UNREAD or (is_readable and project.hints.search is Search.PENDING)
        return is_due and any(self._privacy.is_withheld(need.path) for need in project.listed)

    def _with_repository_orders(self) -> Iterator[KnownProject]:
        """Yield the projects. One without its own GOPROXY list, such as a new worktree, gets its repository's."""
        marks: dict[str, set[PrivateLists]] = defaultdict(set)
        for project in self._projects.known():
            marks[project.repository].update(lists for lists in project.settings.private if lists.order)
        for project in self._projects.all():
            own, shared = project.settings.private, marks[project.repository]
            if shared and shared.isdisjoint(own):
                yield replace(project, settings=replace(project.settings, private=(*own, *shared)))
            else:
                yield project

    def _without_withheld(self, missing: dict[_File, _Missing]) -> dict[_File, _Missing]:
        """Leave out the files of withheld paths, unless they can be linked. Blocks."""
        self._review.update(key.module.path for (key, _), item in missing.items() if item.demand is Demand.USED)
        withheld = {key for key, _ in missing if self._privacy.is_withheld(key.module.path)}
        held = self._fetcher.local_files.filter_held(list(withheld)) if withheld else set()
        self._review.review_routes(key.module.path for key, _ in missing)
        return {
            file: replace(item, is_withheld=self._review.forbids_download(file.key.module.path))
            for file, item in missing.items()
            if file.key in held or file.key not in withheld
        }

    def _allowed(self, project: KnownProject, needs: Iterable[Need]) -> dict[Need, PrivacyDecision]:
        """Return those of a project's `needs` that may be requested, with the zips last."""
        allowed = {}
        for need in sorted(needs, key=lambda need: (need.is_zip, need)):
            is_wanted = not need.name.endswith(".info") or self._can_fetch_info(need.path)
            is_wanted = is_wanted or self._privacy.is_withheld(need.path)
            decision = self._privacy.for_project(project.settings.private, need.path)
            if is_wanted and decision.is_allowed and not self._inventory.is_refused(need.name):
                allowed[need] = decision
        return allowed

    def _find_missing_extras(self, kept: dict[Need, KeptFile]) -> dict[_File, _Missing]:
        """Return the extra files to fetch, and set the allowances. `kept` has the projects' files. Blocks."""
        missing: dict[_File, _Missing] = {}
        allowance: dict[Demand, float] = {}
        kinds = {Demand.USED: self._extras.used(), Demand.REPOSITORY: self._extras.of_repositories()}
        sizes = {need: size for need, size in self._extra_sizes.items() if any(need in it for it in kinds.values())}
        oversized = set[Need]()
        for demand, needs in kinds.items():
            extra = {need: file for need, file in self._inventory.find(needs).items() if need not in kept}
            kept = kept | extra
            sizes |= {need: file.size for need, file in extra.items() if need.is_zip}
            new = [need for need in needs if need not in kept and not self._inventory.is_refused(need.name)]
            only_linked = self._not_downloaded(demand, (*extra, *new))
            if to_link := only_linked.intersection(new):
                held = self._fetcher.local_files.filter_held([need.key for need in to_link])
                new = [need for need in new if need not in only_linked or need.key in held]
            infos = self._missing_infos({need: needs[need] for need in (*extra, *new) if need not in only_linked})
            new = [*infos, *new]  # They come first, so that no limit or outage leaves a zip without its time.
            decisions = needs | infos
            if not new:
                continue
            allowance[demand] = self._budget(demand) - sum(file.size for file in kept.values())
            # An evicted zip that does not fit would only be evicted again.
            oversized.update(need for need in new if sizes.get(need, 0) > allowance[demand])
            new = [need for need in new if need not in oversized]
            if demand is Demand.REPOSITORY:
                today = self._inventory.downloaded_since(extra, time.time() - _DAY)
                allowance[demand] = min(allowance[demand], self._limits.max_daily_repository_bytes - today)
            for need in new if allowance[demand] > 0 else ():
                missing.setdefault(_File(need.key, need.h1), _Missing(False, decisions[need], demand))
        self._allowance = allowance
        self._extra_sizes = sizes
        self._has_oversized = bool(oversized)
        return missing

    def _missing_infos(self, needs: dict[Need, PrivacyDecision]) -> dict[Need, PrivacyDecision]:
        """Return the missing `.info` files of the releases whose zips are among the extra `needs`. Blocks."""
        infos = {info: needs[need] for need in needs for info in _infos([need])}
        found = self._inventory.find(infos)
        missing = (info for info in infos if info not in found and self._can_fetch_info(info.path))
        return {info: infos[info] for info in missing if not is_pseudo_version(info.key.module.version)}

    def _can_fetch_info(self, path: str) -> bool:
        """Return false if only version control has the file. A copy from a teammate brings its own."""
        return self._privacy.may_tell_peers(path) or self._privacy.may_ask_proxy(path)

    def _not_downloaded(self, demand: Demand, needs: Iterable[Need]) -> set[Need]:
        """Return those extra files that are only taken from Go's module cache. Blocks."""
        if demand is Demand.REPOSITORY:
            return self._extras.rarely_needed().intersection(needs)
        # Without a team, each used file was here once, so someone has deleted it.
        return set() if self._extras.used_files.is_sharing else set(needs)

    async def _fetch_in_turn(self, file: _File, item: _Missing, wishes: object) -> None:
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
        if (problem is not None and not is_link) or not self._is_wanted(file, item, wishes):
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
            return
        is_temporary = True
        is_unlisted = demand is Demand.REPOSITORY and self._teammates.is_unlisted(key)
        count = self._attempts.get(file, _Attempts()).count + 1
        try:
            with request.applied():
                if self._has_unknown_origin(request):
                    request = await self._fetcher.past_earlier_entries(request)
            with request.applied():
                size = await self._fetch(request, may_copy=not (is_unlisted or is_withheld))
            self._record_arrival(file, item, size)
            # If no source delivers an `.info` file, it is synthesized and not stored.
            is_temporary = key.kind is not FileKind.INFO or self._pacer.is_slowed or not self._is_online()
        except FetchFailed as failure:
            is_temporary = failure.verdict is FailureVerdict.UNAVAILABLE or not self._privacy.may_ask_proxy(
                key.module.path
            )
        finally:  # A success counts too, because the file may not reach the store.
            is_temporary |= self._gate.problem(for_others=False) is not None  # Its request may have been postponed.
            is_soon = is_temporary and (demand is Demand.OWN or self._privacy.may_ask_proxy(key.module.path))
            longest = self._limits.reread_interval if is_soon else self._limits.max_missing_delay
            is_urgent = is_temporary or item.is_required  # A mirror often has only what builds have read.
            delay = self._backoff(longest).delay(count) if is_urgent else longest
            self._attempts[file] = _Attempts(count, trio.current_time() + delay, is_temporary, is_unlisted)

    async def _link(self, file: _File, item: _Missing, request: FetchRequest) -> None:
        """Keep a file without a request. If that is impossible, it stays due until downloads resume."""
        self._linkable.discard(file)
        with request.applied(), suppress(FetchFailed):
            if self._has_unknown_origin(request):
                return
            result = await self._fetcher.get(replace(request, cached_only=True))
            if await trio.to_thread.run_sync(self._inventory.find, [Need(str(file.key), file.h1)]):
                self._record_arrival(file, item, result.size)

    def _record_arrival(self, file: _File, item: _Missing, size: int) -> None:
        self._arrived.add(file)
        if item.demand in self._allowance:
            self._allowance[item.demand] -= size

    def _has_unknown_origin(self, request: FetchRequest) -> bool:
        """Return whether the file is already on this machine, and may have come from the project's own proxy."""
        if request.cached_only or not request.privacy.proxies:
            return False
        key = request.key
        return self._privacy.is_newly_unchecked(key.module.path) and self._fetcher.local_files.is_held(key)

    async def _fetch(self, request: FetchRequest, *, may_copy: bool) -> int:
        """Fetch a file, and return its size.

        A copy from peers comes first. An ordinary fetch cannot be interrupted for a command, and would make a
        teammate's manifest the first one that this node has accepted.
        """
        key, h1 = request.key, request.h1
        local = self._fetcher.local_files
        is_here = local.is_held(key) and local.has_usable(key, h1)  # After a moved tag, it may have another hash.
        if may_copy and self._copier is not None and not is_here:
            if h1 and await self._copier.copy_own_private(key, h1):
                return next((copy.size for copy in local.recorded(key) if copy.h1 == h1), 0)
            if key.kind is FileKind.ZIP:
                await self._copier.copy_own_zip(key)
        if is_toolchain(key.module.path) and not await self._prover.expected_hashes(key):
            # Without its checksum record, each attempt would download the large zip and then discard it.
            raise FetchFailed(str(key), FailureVerdict.UNAVAILABLE, ())
        return (await self._fetcher.get(request)).size


def _is_glance(project: KnownProject) -> bool:
    """Return whether the user has just checked out a tag or a commit, and may only want to read it."""
    return bool(project.checked_out_at) and abs(time.time() - project.checked_out_at) < GLANCE_DURATION


def _without_glance(project: KnownProject) -> KnownProject:
    return replace(project, listed=project.fetched, build=()) if _is_glance(project) else project


def _newest_infos(needs: Iterable[Need]) -> Iterator[Need]:
    """Yield the `.info` file of each path's newest version, which `go list -m all` would otherwise wait for."""
    versions: dict[str, set[str]] = {}
    for need in needs:
        if need.h1:
            path, _, version = need.name.rpartition(".")[0].rpartition("@")
            versions.setdefault(path, set()).add(version)
    for path, listed in versions.items():
        yield Need(f"{path}@{max(listed, key=sort_key)}.info")


def _infos(needs: Iterable[Need]) -> Iterator[Need]:
    """Yield the `.info` files of the zips. `go get -u` needs their times, and all others can be synthesized."""
    return (Need(f"{need.name.removesuffix('.zip')}.info") for need in needs if need.is_zip and need.h1)

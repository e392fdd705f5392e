"""Makes the requests that a `go` command is about to make, many at a time.

The `go` command requests only as many files at a time as the machine has cores, and many of them one after another,
so it mostly waits for round trips. Each command has a `PrefetchPlan`, and `Prefetcher` works through it after the
command's first cache miss. For a zip that is already cached, prefetching only renews an expired policy verdict.

A guess must not cost more than it can gain. It gives way on a full uplink (see
`sources/upstream/proxy/uplink.py`), and its download is canceled when the command stops requesting files. A zip that
go.sum lists is not canceled, because `go` may only be unpacking, and the project needs the zip in any case. A guess
at a new module never runs version control. After a 429, guesses are paced like background work.
"""

from __future__ import annotations

import math
from contextlib import contextmanager, nullcontext, suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import FetchPurpose, working_for
from p2pmods.base.concurrency.singleflight import SharedWork
from p2pmods.base.concurrency.waiting_clients import Waiters, current_waiters, needed_while
from p2pmods.base.errors import FailureVerdict, SourceError, StoreError
from p2pmods.config.privacy.privacy import current_decision
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.proxy.fetch.prefetch_plan import (
    MAX_IN_FLIGHT,
    MAX_PARSED_SIZE,
    MAX_PLANNED,
    Job,
    PrefetchPlan,
    Requirements,
    Versions,
    path_of,
)
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.sources.upstream.errors import Unresponsive
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence

    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gocmd.upgrades import Upgrades
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.fetch.sources import Sources
    from p2pmods.proxy.fetch.version_lists import VersionLists, VersionResponse
    from p2pmods.proxy.ingest.fetch_result import FetchResult

    Preparation = Callable[[], Awaitable[None]]

# Seconds for which a command's first missing file downloads alone, so that many handshakes do not delay it.
HEAD_START: Final = 0.1
# A go.mod from one of these sources was not cached, so its requirements probably are not either.
_PREDICTIVE_SOURCES: Final = (SourceKind.UPSTREAM, SourceKind.PEER, SourceKind.BUCKET)
IDLE_POLL_INTERVAL: Final = 0.25  # seconds
SESSIONLESS_PLAN_TTL: Final = 30.0  # Seconds without a request after which clients without a session get a new plan.


class Prefetcher:
    """Carries out the prefetch plans of all commands.

    Private modules are never prefetched, because only a client's request may reveal them. `may_fetch` returns
    whether prefetching is allowed now; it is not on a metered connection or with a nearly full disk. The
    `preparations`, such as opening connections, run while a command waits for its first version query.
    """

    def __init__(
        self,
        sources: Sources,
        fetcher: Fetcher,
        version_lists: VersionLists,
        *,
        preparations: Sequence[Preparation],
        privacy: Privacy,
        may_fetch: Callable[[], Awaitable[bool]],
    ) -> None:
        self._fetcher = fetcher
        self._version_lists = version_lists
        self._local_files = fetcher.local_files
        self._block_check = sources.block_check
        self._peers = sources.peers
        self._prover = sources.prover
        self._upstream = sources.upstream
        self._nursery = sources.nursery
        self._preparations = preparations
        self._privacy = privacy
        self._may_fetch = may_fetch
        # Twice the limit for one command, so that one command's slow files do not block another's.
        self._limiter = trio.CapacityLimiter(2 * MAX_IN_FLIGHT)
        self._background_limiter = trio.CapacityLimiter(MAX_IN_FLIGHT)
        self._idle_lock = trio.Lock()
        self._pacer = sources.upstream.download_pacer
        self._sessionless, self._sessionless_expiry = PrefetchPlan(), -math.inf

    def sessionless_plan(self) -> PrefetchPlan | None:
        """Return the plan that all clients without a session share, unless this one may have GOSUMDB=off."""
        if current_decision().is_sumdb_off:
            return None
        if trio.current_time() > self._sessionless_expiry or len(self._sessionless.requested) >= MAX_PLANNED:
            self._sessionless = PrefetchPlan()
            self._sessionless.expect(())
            self._sessionless.head_start_over.set()  # without a project, the first file triggers few prefetches
        self._sessionless_expiry = trio.current_time() + SESSIONLESS_PLAN_TTL
        return self._sessionless

    @contextmanager
    def requesting(self, plan: PrefetchPlan, key: FileKey) -> Iterator[None]:
        """Record that the command waits for this file during the block. Its first miss starts prefetching."""
        if not is_toolchain(key.module.path):
            plan.record_request(key)
            with suppress(StoreError):
                if not plan.is_prepared and (
                    not self._local_files.is_held(key) or self._block_check.needs_probe(key)
                ):
                    self._on_miss(plan)
                    self._prepare(plan, key.module.path)
        if plan.request_h1(key) is not None:
            self._prover.record_fetch()  # the build is still going, even if this file is cached
        self._look_up(plan, key)
        with plan.answering():
            self._resume(plan)
            yield

    def record_delivery(self, plan: PrefetchPlan, result: FetchResult) -> None:
        """Plan the files that will follow one that the command has requested."""
        key = result.key
        if plan.has_missed:
            plan.head_start_over.set()
        if key.kind is FileKind.INFO:
            plan.record_answer(key.module.version, key.module)
        self._learn(plan, result)
        self._resume(plan)

    async def versions(self, plan: PrefetchPlan, path: str, upgrades: Upgrades | None) -> VersionResponse:
        """Return a version list that the command is requesting now, like `VersionLists.versions`.

        A prefetched list was requested after the command started, so it is as current as the command's own.
        """
        if not plan.intent.queries_versions:
            return await self._version_lists.versions(path, upgrades=upgrades)
        plan.record_request(Versions(path))
        self._on_miss(plan)
        if not plan.intent.is_repeated:
            self._prepare(plan, path)
        with plan.answering():
            self._resume(plan)
            prefetched = plan.lists.pop(path, None)
            if prefetched is None or (listing := await prefetched.wait()) is None:
                listing = await self._version_lists.versions(path, upgrades=upgrades)
                if listing.source is SourceKind.UPSTREAM:
                    plan.record_list(path, listing.body)
        plan.head_start_over.set()
        self._resume(plan)
        return listing

    def fetch_in_background(self, key: FileKey) -> None:
        """Download one file after the current burst of requests. This never contacts a Git host."""

        async def fetch() -> None:
            Waiters().attach_current_task()
            async with self._idle_lock:  # A command may leave hundreds of these tasks, and only one needs to poll.
                await self._prover.wait_burst_end()
            async with self._background_limiter, self._pacer.turn():
                if self._privacy.may_prefetch(key.module.path) and await self._may_fetch():
                    with suppress(FetchFailed, StoreError):
                        await self._fetcher.get(FetchRequest(key, purpose=FetchPurpose.BACKGROUND))

        self._nursery.start_soon(fetch)

    def _on_miss(self, plan: PrefetchPlan) -> None:
        if not plan.has_missed:
            plan.has_missed = True
            self._nursery.start_soon(self._activate, plan)

    def _prepare(self, plan: PrefetchPlan, path: str) -> None:
        if not plan.is_prepared and self._privacy.may_prefetch(path):
            plan.is_prepared = True
            for preparation in self._preparations if plan.intent.queries_versions else ():
                self._nursery.start_soon(self._run_preparation, preparation)

    async def _run_preparation(self, preparation: Preparation) -> None:
        Waiters().attach_current_task()
        if not self._pacer.is_slowed and await self._may_fetch():
            with suppress(SourceError):
                await preparation()

    async def _activate(self, plan: PrefetchPlan) -> None:
        with trio.move_on_after(HEAD_START):
            await plan.head_start_over.wait()
        plan.head_start_over.set()
        await plan.is_ready.wait()
        plan.is_started = await self._may_fetch()
        self._resume(plan)

    def _look_up(self, plan: PrefetchPlan, key: FileKey) -> None:
        """Start the checksum lookup that the command will request once it has a file that its go.sum lacks.

        While peers deliver its files, they send the records along.
        """
        is_expected = plan.intent.queries_versions and plan.request_h1(key) is None
        if is_expected and self._privacy.may_tell_peers(key.module.path) and not self._expects_peers(plan, key):
            self._prover.store_record(key)

    def _expects_peers(self, plan: PrefetchPlan, key: FileKey) -> bool:
        """Return whether a peer will probably deliver the file."""
        if plan.last_source is not None:
            return plan.last_source is SourceKind.PEER
        return self._peers is not None and bool(self._peers.fetcher.directories(key.module.path))

    def _learn(self, plan: PrefetchPlan, result: FetchResult) -> None:
        if result.source in _PREDICTIVE_SOURCES:
            plan.last_source = result.source
            if result.key.kind is FileKind.MOD:
                plan.record_go_mod(result)

    def _resume(self, plan: PrefetchPlan) -> None:
        if not plan.is_started:
            return
        plan.wakeups += 1
        plan.round_trip = self._upstream.round_trip
        self._start_jobs(plan)

    def _start_jobs(self, plan: PrefetchPlan) -> None:
        while len(plan.running) < plan.max_in_flight and (job := plan.next()) is not None:
            self._nursery.start_soon(self._run, plan, job)

    async def _run(self, plan: PrefetchPlan, job: Job) -> None:
        """Run one job, and then start the next ones.

        If the upstream is unresponsive, the job is repeated at the next wake-up. That is at once if one came while
        it was still waiting for its connection, because that wake-up may have been the last.
        """
        Waiters().attach_current_task()  # No client waits for this job unless one makes the same request.
        wakeups = plan.wakeups
        try:
            async with self._limiter:
                is_paced = self._is_paced(plan)
                if is_paced and not self._pacer.has_room:
                    return  # The command requests the file itself if it needs it.
                with self._privacy.prefetching(path_of(job)), self._pacer.job() if is_paced else nullcontext():
                    await self._prefetch(plan, job)
        except Unresponsive:
            plan.refund(job, retry=True)
            if plan.wakeups == wakeups:
                return
        except StoreError:
            plan.stop()
        finally:
            plan.finish(job)
        self._start_jobs(plan)

    def _is_paced(self, plan: PrefetchPlan) -> bool:
        """Return whether the plan's jobs could waste the allowance of a host that has responded with 429."""
        if not self._pacer.is_slowed:
            return False
        is_free = plan.is_certain() or plan.last_source in (SourceKind.PEER, SourceKind.BUCKET)
        return self._pacer.is_paused or not is_free

    async def _prefetch(self, plan: PrefetchPlan, job: Job) -> None:
        """Raises Unresponsive and StoreError."""
        path = path_of(job)
        is_allowed = plan.may_name(path) and self._privacy.may_guess(path) and not is_toolchain(path)
        if plan.is_stopped or job in plan.requested or not is_allowed:
            plan.refund(job)
        elif isinstance(job, Versions):
            await self._prefetch_list(plan, path)
        elif isinstance(job, Requirements):
            await self._read_requirements(plan, FileKey(job.module, FileKind.MOD))
        elif not self._local_files.is_held(job):
            await self._prefetch_file(plan, job)
        elif self._block_check.needs_probe(job):
            await self._block_check.refresh(job)
        else:
            plan.refund(job)

    async def _prefetch_list(self, plan: PrefetchPlan, path: str) -> None:
        work = plan.lists[path] = SharedWork(current_waiters())
        listing = None
        try:
            with working_for(FetchPurpose.UNSOLICITED):
                listing = await self._version_lists.current_versions(path)
        finally:
            work.resolve(listing)
        if listing is None or len(listing.body) > MAX_PARSED_SIZE:
            plan.lists.pop(path, None)
        else:
            plan.record_list(path, listing.body)

    async def _read_requirements(self, plan: PrefetchPlan, key: FileKey) -> None:
        with suppress(FetchFailed):
            plan.record_requirements(await self._fetcher.get(FetchRequest(key, h1=plan.request_h1(key))))

    async def _prefetch_file(self, plan: PrefetchPlan, key: FileKey) -> None:
        h1 = plan.request_h1(key)
        plan.record_download(key)
        self._look_up(plan, key)
        self._start_jobs(plan)
        is_guess = h1 is None and plan.intent.queries_versions
        is_in_go_sum = h1 is not None
        if key.kind is FileKind.ZIP and not is_in_go_sum:
            self._nursery.start_soon(self._cancel_when_idle, plan, key)
        purpose = FetchPurpose.UNSOLICITED if is_guess else FetchPurpose.COMMAND
        request = FetchRequest(key, h1=h1, purpose=purpose, takes_unchecked_zips=plan.takes_unchecked_zips)
        try:
            with needed_while(plan.is_certain):
                result = await self._fetcher.get(request)
        except FetchFailed as failure:
            if any(isinstance(error, Unresponsive) for error in failure.tried):
                raise Unresponsive("upstream", "no response yet") from failure
            if is_guess and failure.verdict is FailureVerdict.REFUSED:
                plan.stop()  # A proxy with an allow list may report every request for a module that is not on it.
            elif failure.verdict is FailureVerdict.UNAVAILABLE and not plan.is_idle:
                plan.max_in_flight -= plan.max_in_flight // 2
        else:
            plan.on_fetched(result)
            self._learn(plan, result)

    async def _cancel_when_idle(self, plan: PrefetchPlan, key: FileKey) -> None:
        while key in plan.running:
            if plan.is_idle:
                self._fetcher.cancel_prefetch(key)
            await trio.sleep(IDLE_POLL_INTERVAL)

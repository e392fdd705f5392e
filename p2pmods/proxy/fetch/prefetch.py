"""Downloads the files that a `go` command is about to request, many at a time.

The `go` command requests only as many files at a time as the machine has cores, and waits a round trip for each. Its
project's go.sum and go.mod list nearly all of these files. The rest can be predicted from the order in which `go`
works (cmd/go/internal/modload and modcmd):

- For a module older than Go 1.17, it reads the go.mod files of all requirements, transitively.
- A build requests a zip, and then the `.mod` and `.info` files of that version.
- `go mod download` requests all `.mod` files, then the `.info` file of the newest version of each path, then their
  zips. `go list -m all` stops before the zips. Metadata leaves the link almost idle, so if the command is known to be
  `go mod download`, its first zips are downloaded alongside it.

Each command has a `PrefetchPlan`, and `Prefetcher` works through it after the command's first cache miss. Every real
request earns the plan a budget of prefetches, so a command that needs little wastes little, and one that builds from
vendor/ wastes nothing. For a zip that is already cached, prefetching only renews an expired policy verdict.
"""

from __future__ import annotations

import math
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import unattended
from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.concurrency.waiting_clients import Waiters
from p2pmods.base.errors import MalformedData, StoreError
from p2pmods.go.gomod.h1 import GoSum
from p2pmods.go.gomod.modfile import parse_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.go.gomod.semver import sort_key
from p2pmods.proxy.ingest.fetch_result import FailureVerdict, FetchFailed
from p2pmods.sources.upstream.errors import Unresponsive
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.config.privacy import Privacy
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.proxy.fetch.cache_contents import LocalFiles
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.fetch.upstream_block_check import UpstreamBlockCheck
    from p2pmods.proxy.ingest.burst_detector import BurstDetector
    from p2pmods.proxy.ingest.fetch_result import FetchResult

    Fetch = Callable[[FileKey], Awaitable[None]]

# The maximum number of prefetches in flight for one command. It is halved when the upstream is overloaded.
MAX_IN_FLIGHT: Final = 32
# How many files of a kind may be prefetched for each request of that kind. Metadata is fetched first.
BUDGET_PER_REQUEST: Final = {FileKind.MOD: 64, FileKind.INFO: 64, FileKind.ZIP: 16}
# How many zips `go mod download` gets before its first request for one, and how many of them at a time. More would
# keep the node busy while `go` is waiting for metadata.
MAX_EARLY_ZIPS: Final = 16
EARLY_ZIPS_IN_FLIGHT: Final = 4
# How many guessed zips, which no project lists, may be prefetched for each guess that the command confirms.
BUDGET_PER_GUESS: Final = 4
# Seconds for which a command's first missing file downloads alone, so that many handshakes do not delay it.
HEAD_START: Final = 0.1
MAX_PLANNED: Final = 100_000  # The maximum number of files in a plan.
# The size in bytes of the largest dependency go.mod that is parsed for further requirements.
MAX_GO_MOD_SIZE: Final = 64 << 10
# A go.mod from one of these sources was not cached, so its requirements probably are not either.
_PREDICTIVE_SOURCES: Final = (SourceKind.UPSTREAM, SourceKind.PEER, SourceKind.BUCKET)
SESSIONLESS_PLAN_TTL: Final = 30.0  # Seconds without a request after which clients without a session get a new plan.


def project_files(pins: GoSum, required: Sequence[ModuleVersion]) -> list[FileKey]:
    """Return the files that a project with this go.sum and these requirements will need.

    A module that go.sum lists without a zip hash provides no imported package, so its zip is left out.
    """
    mods = [*required, *(module for module, _ in pins.modules if pins.mod_h1(module))]
    zips = [module for module in required if pins.zip_h1(module) or not pins.mod_h1(module)]
    kinds = {FileKind.MOD: mods, FileKind.INFO: required, FileKind.ZIP: zips}
    return [FileKey(module, kind) for kind, modules in kinds.items() for module in modules]


@dataclass(slots=True)
class _Queue:
    """A queue of files to prefetch. `budget` is how many of them may be fetched before the command requests more."""

    budget: float = 0
    keys: deque[FileKey] = field(default_factory=deque)


class PrefetchPlan:
    """The files that one command will probably request, in the order in which to prefetch them.

    A plan is empty until `expect` is called. `on_fetched` is called with each prefetched file.
    """

    def __init__(self, pins: GoSum | None = None, on_fetched: Callable[[FetchResult], None] = lambda _: None) -> None:
        self.request_h1 = (pins or GoSum({})).request_h1
        self.on_fetched = on_fetched
        self.max_in_flight = MAX_IN_FLIGHT
        self.running = self.running_zips = 0
        self.downloads_all = False  # whether the command will request the zip of every requirement that it lacks
        self.wakeups = 0  # how often a request or a downloaded go.mod has restarted its workers
        self.has_missed = False  # whether the command has requested a file that was not cached or needed a probe
        self.head_start_over = trio.Event()  # set when the first missing file has arrived or had its HEAD_START
        self.is_ready = trio.Event()
        self.is_started = False
        self.requested: set[FileKey] = set()
        self._early_zips = 0  # zips that the command's requests for go.mod files have announced
        self._unprocessed: deque[FileKey] = deque()  # requests whose consequences are not in the queues yet
        self._certain, self._guessed = _Queue(math.inf), _Queue()
        self._likely = {kind: _Queue() for kind in BUDGET_PER_REQUEST}
        self._planned: dict[FileKey, _Queue] = {}
        self._newest: dict[str, ModuleVersion] = {}  # for each path, the newest version whose go.mod was requested
        self._unpruned: set[FileKey] = set()  # go.mod files whose requirements `go` reads even if they are pruned

    def expect(self, keys: Iterable[FileKey], *, is_certain: bool = False) -> None:
        """Add the files that the command's project needs. With `is_certain`, fetch them all regardless of budget."""
        for key in keys:
            self._add(key, self._certain if is_certain else self._likely[key.kind])
        self.is_ready.set()

    def record_request(self, key: FileKey) -> None:
        """Record that the command has requested `key`."""
        if key not in self.requested and len(self.requested) < MAX_PLANNED:
            self.requested.add(key)
            self._unprocessed.append(key)

    def record_go_mod(self, result: FetchResult) -> None:
        """Add the requirements of a downloaded go.mod to the plan, if `go` will read them.

        A go.mod that is listed in go.sum is skipped, because go.sum then lists its requirements too.
        """
        key, body = result.key, result.body or b""
        if self.request_h1(key) or len(body) > MAX_GO_MOD_SIZE or FileKey(key.module, FileKind.ZIP) in self.requested:
            return
        with suppress(MalformedData):
            mod = parse_go_mod(body)
            if (key in self._unpruned or not mod.is_pruned) and len(self._planned) < MAX_PLANNED:
                for required in (FileKey(module, FileKind.MOD) for module in mod.requires):
                    self._unpruned.add(required)
                    self._add(required, self._likely[FileKind.MOD])

    def next(self) -> FileKey | None:
        """Return the next file to prefetch, or None if there is none or the budget is used up."""
        while self._unprocessed:
            self._predict_from(self._unprocessed.popleft())
        early = [self._likely[FileKind.ZIP]] if self._early_zips and self.running_zips < EARLY_ZIPS_IN_FLIGHT else []
        for queue in (self._certain, *early, *self._likely.values(), self._guessed):
            while queue.keys and queue.budget > 0:
                if (key := queue.keys.popleft()) not in self.requested:
                    queue.budget -= 1
                    self.running_zips += key.kind is FileKind.ZIP
                    return key
        return None

    def refund(self, key: FileKey, *, retry: bool = False) -> None:
        """Return the budget of a file that was not fetched. With `retry`, also put the file back in its queue."""
        self._planned[key].budget += 1
        if retry:
            self._planned[key].keys.appendleft(key)

    def stop(self) -> None:
        """Start no more prefetches for this plan."""
        self.max_in_flight = 0

    def _predict_from(self, key: FileKey) -> None:
        """Update the budgets and predictions after the command has requested `key`."""
        self._likely[key.kind].budget += BUDGET_PER_REQUEST[key.kind]
        module = key.module
        info, mod, zip_key = (FileKey(module, kind) for kind in FileKind)
        if key == zip_key:
            self._guessed.budget += BUDGET_PER_GUESS * (self._planned.get(key) is self._guessed)
            self._add(mod, self._certain)
            self._add(info, self._certain)
        elif key == mod:
            if self.downloads_all and zip_key in self._planned:  # It lacks the go.mod, so it lacks the other files.
                self._likely[FileKind.INFO].budget += 1
                self._likely[FileKind.ZIP].budget += self._early_zips < MAX_EARLY_ZIPS
                self._early_zips += 1
            before = self._newest.get(module.path, module)
            self._newest[module.path] = max(before, module, key=lambda version: sort_key(version.version))
        elif mod in self.requested and zip_key not in self.requested:
            self._add(zip_key, self._guessed)
            if key not in self._planned:
                newest, self._newest = self._newest, {}
                self.expect(FileKey(version, FileKind.INFO) for _, version in sorted(newest.items()))

    def _add(self, key: FileKey, queue: _Queue) -> None:
        if key not in self._planned and len(self._planned) < MAX_PLANNED:
            self._planned[key] = queue
            queue.keys.append(key)


class Prefetcher:
    """Runs the workers that carry out the prefetch plans of all commands.

    Private modules are never prefetched, because only a client's request may reveal them. `may_fetch` returns
    whether prefetching is allowed now; it is not on a metered connection or with a nearly full disk.
    """

    def __init__(
        self,
        fetcher: Fetcher,
        local_files: LocalFiles,
        block_check: UpstreamBlockCheck,
        burst: BurstDetector,
        nursery: Tasks,
        *,
        privacy: Privacy,
        may_fetch: Callable[[], Awaitable[bool]],
    ) -> None:
        self.requested_at = -math.inf  # when a client last requested a file, on trio's clock
        self._fetcher = fetcher
        self._local_files = local_files
        self._block_check = block_check
        self._burst = burst
        self._nursery = nursery
        self._privacy = privacy
        self._may_fetch = may_fetch
        # Twice the limit for one command, so that one command's slow files do not block another's.
        self._limiter = trio.CapacityLimiter(2 * MAX_IN_FLIGHT)
        self._sessionless, self._sessionless_expiry = PrefetchPlan(), -math.inf

    def sessionless_plan(self) -> PrefetchPlan:
        """Return the plan that all clients without a session share."""
        if trio.current_time() > self._sessionless_expiry or len(self._sessionless.requested) >= MAX_PLANNED:
            self._sessionless = PrefetchPlan()
            self._sessionless.expect(())
            self._sessionless.head_start_over.set()  # without a project, the first file triggers few prefetches
        self._sessionless_expiry = trio.current_time() + SESSIONLESS_PLAN_TTL
        return self._sessionless

    async def get(self, plan: PrefetchPlan, key: FileKey) -> FetchResult:
        """Return a file that the command is requesting now, like `Fetcher.get`. Its first miss starts prefetching."""
        self.requested_at = trio.current_time()
        if not is_toolchain(key.module.path):
            plan.record_request(key)
            with suppress(StoreError):
                if not plan.has_missed and (not self._local_files.is_held(key) or self._block_check.needs_probe(key)):
                    plan.has_missed = True
                    self._nursery.start_soon(self._activate, plan)
        h1 = plan.request_h1(key)
        if h1 is not None:
            self._burst.record_fetch(now=trio.current_time())  # the build is still going, even if this file is cached
        self._resume(plan)
        result = await self._fetcher.get(key, h1=h1)
        if plan.has_missed:
            plan.head_start_over.set()
        self._learn(plan, result)
        return result

    async def fetch_all(self, keys: Iterable[FileKey], fetch: Fetch, *, max_in_flight: int = MAX_IN_FLIGHT) -> None:
        """Call `fetch` for each of `keys`, many at a time, and wait for all of them."""
        plan = PrefetchPlan()
        plan.max_in_flight = max_in_flight
        plan.expect(keys, is_certain=True)
        async with open_tasks() as tasks:
            self._start_workers(plan, fetch, tasks)

    def fetch_in_background(self, key: FileKey) -> None:
        """Prefetch one file, even if the command has ended by then. This never contacts a Git host."""

        async def fetch() -> None:
            Waiters().attach_current_task()
            if self._privacy.may_tell_peers(key.module.path) and await self._may_fetch():
                async with self._limiter:
                    with unattended(), suppress(FetchFailed, StoreError):
                        await self._fetcher.get(key)

        self._nursery.start_soon(fetch)

    async def _activate(self, plan: PrefetchPlan) -> None:
        with trio.move_on_after(HEAD_START):
            await plan.head_start_over.wait()
        plan.head_start_over.set()
        await plan.is_ready.wait()
        plan.is_started = await self._may_fetch()
        self._resume(plan)

    def _learn(self, plan: PrefetchPlan, result: FetchResult) -> None:
        if result.key.kind is FileKind.MOD and result.source in _PREDICTIVE_SOURCES:
            plan.record_go_mod(result)
            self._resume(plan)

    def _resume(self, plan: PrefetchPlan) -> None:
        if plan.is_started:
            self._start_workers(plan, partial(self._prefetch, plan), self._nursery)

    def _start_workers(self, plan: PrefetchPlan, fetch: Fetch, tasks: Tasks) -> None:
        plan.wakeups += 1
        while plan.running < plan.max_in_flight and (key := plan.next()) is not None:
            plan.running += 1
            tasks.start_soon(self._work, plan, key, fetch)

    async def _work(self, plan: PrefetchPlan, key: FileKey | None, fetch: Fetch) -> None:
        """Fetch files one after another until the plan has no more for now.

        A worker that finds the upstream unresponsive stops until the next wake-up. If a wake-up came while it was
        still waiting for its connection, it tries again, because that wake-up may have been the last.
        """
        try:
            while key is not None:
                wakeups = plan.wakeups
                try:
                    async with self._limiter:
                        await fetch(key)
                except Unresponsive:
                    plan.refund(key, retry=True)
                    if plan.wakeups == wakeups:
                        return
                finally:
                    plan.running_zips -= key.kind is FileKind.ZIP
                key = plan.next() if plan.running <= plan.max_in_flight else None
        except StoreError:
            plan.stop()
        finally:
            plan.running -= 1

    async def _prefetch(self, plan: PrefetchPlan, key: FileKey) -> None:
        """Prefetch one file. Raises Unresponsive and StoreError."""
        Waiters().attach_current_task()  # no client waits for this fetch unless one requests the same file
        if not plan.max_in_flight or key in plan.requested or not self._privacy.may_tell_peers(key.module.path):
            plan.refund(key)
            return
        if self._local_files.is_held(key):
            if self._block_check.needs_probe(key):
                await self._block_check.refresh(key)
            else:
                plan.refund(key)
            return
        try:
            result = await self._fetcher.get(key, h1=plan.request_h1(key))
        except FetchFailed as failure:
            if any(isinstance(error, Unresponsive) for error in failure.tried):
                raise Unresponsive("upstream", "no response yet") from failure
            if failure.verdict is FailureVerdict.UNAVAILABLE:
                plan.max_in_flight -= plan.max_in_flight // 2
        else:
            plan.on_fetched(result)
            self._learn(plan, result)

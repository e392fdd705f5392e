"""Fetches what a command is about to ask for, so that go finds it here instead of waiting for each file in turn.

go asks for as many files at a time as there are processors, and waits a round trip for each. The go.sum and go.mod of
its project list nearly all of them. The others follow from go's order (cmd/go/internal/modload and modcmd):

- It reads the go.mod of all that a module of before Go 1.17 requires, and of what these require.
- A build asks for a zip, and then for the `.mod` and `.info` of that version.
- `go mod download` asks for all `.mod`s, then for the `.info` of the newest version of each path, then for their
  zips. `go list -m all` ends before the zips.

Files come in step with what the command asks for: one that needs little wastes little, and one that builds from
vendor/ nothing. For a zip that is already cached, only an expired verdict of the upstream is fetched.
"""

from __future__ import annotations

import math
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.concurrency.supervision import open_tasks
from p2pmods.concurrency.waiters import Demand
from p2pmods.errors import MalformedData, StoreError
from p2pmods.gomod.h1 import GoSum
from p2pmods.gomod.modfile import parse_go_mod
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.gomod.paths import is_toolchain
from p2pmods.gomod.semver import sort_key
from p2pmods.ingest.outcome import FailureVerdict, FetchFailed
from p2pmods.trust.evidence import SourceKind
from p2pmods.upstream.errors import Silent

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.fetch.fetcher import Fetcher
    from p2pmods.fetch.local_files import HeldVersions
    from p2pmods.fetch.policy_check import PolicyCheck
    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.ingest.burst_detector import BurstDetector
    from p2pmods.ingest.outcome import Served

    Fetch = Callable[[FileKey], Awaitable[None]]

MAX_AHEAD: Final = 32  # files under way for one command; it halves when the upstream cannot bear them
# Files that may be fetched for each file of that kind that the command asked for. Small ones come first.
PER_REQUEST: Final = {FileKind.MOD: 64, FileKind.INFO: 64, FileKind.ZIP: 16}
PER_GUESS: Final = 4  # the same for zips that no project lists, for each of these that it asked for
HEAD_START: Final = 0.1  # seconds for a command's first missing file, before many handshakes delay it
MAX_PLANNED: Final = 100_000  # files
MAX_PARSED: Final = 64 << 10  # bytes of a dependency's go.mod
UNKNOWN_ENDS: Final = 30.0  # seconds without a request after which clients without a session count as other ones


def files_of(pins: GoSum, required: Sequence[ModuleVersion]) -> list[FileKey]:
    """What a project takes that has this go.sum. Of what is listed there without a zip, no package is imported."""
    mods = [*required, *(module for module, _ in pins.modules if pins.mod_h1(module))]
    zips = [module for module in required if pins.zip_h1(module) or not pins.mod_h1(module)]
    kinds = {FileKind.MOD: mods, FileKind.INFO: required, FileKind.ZIP: zips}
    return [FileKey(module, kind) for kind, modules in kinds.items() for module in modules]


@dataclass(slots=True)
class _Queue:
    """Files to fetch, and how many of them may be before the command asks for more."""

    allowed: float = 0
    keys: deque[FileKey] = field(default_factory=deque)


class Plan:
    """What one command will probably ask for; empty until `expect`. `on_fetched` is told what came ahead."""

    def __init__(self, pins: GoSum | None = None, on_fetched: Callable[[Served], None] = lambda _: None) -> None:
        self.h1_to_ask_by = (pins or GoSum({})).h1_to_ask_by
        self.on_fetched = on_fetched
        self.at_once = MAX_AHEAD
        self.running = 0
        self.wakeups = 0  # how often a request or a downloaded go.mod has restarted its workers
        self.has_missed = False  # it asked for something that was not here, or whose verdict had expired
        self.is_wanted = trio.Event()  # that file has come, or had its HEAD_START
        self.is_ready = trio.Event()
        self.is_begun = False
        self.asked: set[FileKey] = set()
        self._unread: deque[FileKey] = deque()  # asked for, and not yet thought about
        self._certain, self._guessed = _Queue(math.inf), _Queue()
        self._likely = {kind: _Queue() for kind in PER_REQUEST}
        self._planned: dict[FileKey, _Queue] = {}
        self._newest: dict[str, ModuleVersion] = {}  # of each path whose go.mod it has read
        self._below_old: set[FileKey] = set()  # go.mods whose requirements it reads, pruned or not

    def expect(self, keys: Iterable[FileKey], *, is_certain: bool = False) -> None:
        """These are what its project takes, or (`is_certain`) all to be fetched without a request."""
        for key in keys:
            self._add(key, self._certain if is_certain else self._likely[key.kind])
        self.is_ready.set()

    def note_asked(self, key: FileKey) -> None:
        if key not in self.asked and len(self.asked) < MAX_PLANNED:
            self.asked.add(key)
            self._unread.append(key)

    def note_go_mod(self, served: Served) -> None:
        """This go.mod came from outside. What follows from one in go.sum is listed there too."""
        key, body = served.key, served.body or b""
        if self.h1_to_ask_by(key) or len(body) > MAX_PARSED or FileKey(key.module, FileKind.ZIP) in self.asked:
            return
        with suppress(MalformedData):
            mod = parse_go_mod(body)
            if (key in self._below_old or not mod.is_pruned) and len(self._planned) < MAX_PLANNED:
                for below in (FileKey(module, FileKind.MOD) for module in mod.requires):
                    self._below_old.add(below)
                    self._add(below, self._likely[FileKind.MOD])

    def next(self) -> FileKey | None:
        """The next file to fetch; None when there is none, or the command must ask for more first."""
        while self._unread:
            self._conclude(self._unread.popleft())
        for queue in (self._certain, *self._likely.values(), self._guessed):
            while queue.keys and queue.allowed > 0:
                if (key := queue.keys.popleft()) not in self.asked:
                    queue.allowed -= 1
                    return key
        return None

    def give_back(self, key: FileKey, *, again: bool = False) -> None:
        """It was not fetched, so another may be. `again`: or itself, when the command asks for more."""
        self._planned[key].allowed += 1
        if again:
            self._planned[key].keys.appendleft(key)

    def stop(self) -> None:
        """Begin nothing more for it."""
        self.at_once = 0

    def _conclude(self, key: FileKey) -> None:
        """What follows from a request for `key`."""
        self._likely[key.kind].allowed += PER_REQUEST[key.kind]
        module = key.module
        info, mod, file = (FileKey(module, kind) for kind in FileKind)
        if key == file:
            self._guessed.allowed += PER_GUESS * (self._planned.get(key) is self._guessed)
            self._add(mod, self._certain)
            self._add(info, self._certain)
        elif key == mod:
            before = self._newest.get(module.path, module)
            self._newest[module.path] = max(before, module, key=lambda one: sort_key(one.version))
        elif mod in self.asked and file not in self.asked:
            self._add(file, self._guessed)
            if key not in self._planned:
                newest, self._newest = self._newest, {}
                self.expect(FileKey(one, FileKind.INFO) for _, one in sorted(newest.items()))

    def _add(self, key: FileKey, queue: _Queue) -> None:
        if key not in self._planned and len(self._planned) < MAX_PLANNED:
            self._planned[key] = queue
            queue.keys.append(key)


class LookAhead:
    """The workers for all plans. `is_public` tells for a module path whether it may be asked for unasked;
    `may_fetch`, once that is known, whether this is the time: not on a metered line, or with a disk nearly full."""

    def __init__(
        self,
        fetcher: Fetcher,
        holdings: HeldVersions,
        policy_check: PolicyCheck,
        burst: BurstDetector,
        nursery: Tasks,
        *,
        is_public: Callable[[str], bool],
        may_fetch: Callable[[], Awaitable[bool]],
    ) -> None:
        self._fetcher = fetcher
        self._holdings = holdings
        self._policy_check = policy_check
        self._burst = burst
        self._nursery = nursery
        self._is_public = is_public
        self._may_fetch = may_fetch
        self._places = trio.CapacityLimiter(2 * MAX_AHEAD)  # so that one command's slow files keep no other waiting
        self._unknown, self._unknown_until = Plan(), -math.inf

    def plan_of_unknown(self) -> Plan:
        """One for all clients without a session."""
        if trio.current_time() > self._unknown_until or len(self._unknown.asked) >= MAX_PLANNED:
            self._unknown = Plan()
            self._unknown.expect(())
            self._unknown.is_wanted.set()  # without a project little follows from a first file
        self._unknown_until = trio.current_time() + UNKNOWN_ENDS
        return self._unknown

    async def get(self, plan: Plan, key: FileKey) -> Served:
        """As Fetcher.get, for a command that asks for `key` now. From its first miss on, its plan is fetched."""
        if not is_toolchain(key.module.path):
            plan.note_asked(key)
            with suppress(StoreError):
                if not plan.has_missed and (not self._holdings.is_held(key) or self._policy_check.is_due(key)):
                    plan.has_missed = True
                    self._nursery.start_soon(self._begin, plan)
        h1 = plan.h1_to_ask_by(key)
        if h1 is not None:
            self._burst.note(now=trio.current_time())  # the build goes on, though nothing may have to be fetched now
        self._go_on(plan)
        served = await self._fetcher.get(key, h1=h1)
        if plan.has_missed:
            plan.is_wanted.set()
        self._learn(plan, served)
        return served

    async def fetch_all(self, keys: Iterable[FileKey], fetch: Fetch) -> None:
        """Call `fetch` for each of these, many at a time."""
        plan = Plan()
        plan.expect(keys, is_certain=True)
        async with open_tasks() as tasks:
            self._start(plan, fetch, tasks)

    async def _begin(self, plan: Plan) -> None:
        with trio.move_on_after(HEAD_START):
            await plan.is_wanted.wait()
        plan.is_wanted.set()
        await plan.is_ready.wait()
        plan.is_begun = await self._may_fetch()
        self._go_on(plan)

    def _learn(self, plan: Plan, served: Served) -> None:
        if served.key.kind is FileKind.MOD and served.source in (SourceKind.UPSTREAM, SourceKind.PEER):
            plan.note_go_mod(served)
            self._go_on(plan)

    def _go_on(self, plan: Plan) -> None:
        if plan.is_begun:
            self._start(plan, partial(self._fetch_ahead, plan), self._nursery)

    def _start(self, plan: Plan, fetch: Fetch, tasks: Tasks) -> None:
        plan.wakeups += 1
        while plan.running < plan.at_once and (key := plan.next()) is not None:
            plan.running += 1
            tasks.start_soon(self._work, plan, key, fetch)

    async def _work(self, plan: Plan, key: FileKey | None, fetch: Fetch) -> None:
        """Fetch one file after the other, until the plan has no more for now.

        A worker that finds the upstream unreachable stops until the next wake-up. If one came while it was still
        waiting for its connection, it tries again, because that may have been the last.
        """
        try:
            while key is not None:
                wakeups = plan.wakeups
                try:
                    async with self._places:
                        await fetch(key)
                except Silent:
                    plan.give_back(key, again=True)
                    if plan.wakeups == wakeups:
                        return
                key = plan.next() if plan.running <= plan.at_once else None
        except StoreError:
            plan.stop()
        finally:
            plan.running -= 1

    async def _fetch_ahead(self, plan: Plan, key: FileKey) -> None:
        """Raises Silent, StoreError."""
        Demand().begin()  # no client waits for this, until one asks for the same file
        if not plan.at_once or key in plan.asked or not self._is_public(key.module.path):
            plan.give_back(key)
            return
        if self._holdings.is_held(key):
            if self._policy_check.is_due(key):
                await self._policy_check.refresh(key)
            else:
                plan.give_back(key)
            return
        try:
            served = await self._fetcher.get(key, h1=plan.h1_to_ask_by(key))
        except FetchFailed as failure:
            if any(isinstance(error, Silent) for error in failure.tried):
                raise Silent("upstream", "no response yet") from failure
            if failure.verdict is FailureVerdict.UNAVAILABLE:
                plan.at_once -= plan.at_once // 2
        else:
            plan.on_fetched(served)
            self._learn(plan, served)

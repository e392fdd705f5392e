"""Fetches the files that this machine's projects need into the store, before a build asks for them.

A file in Go's module cache is linked into the store, so that it survives `go clean -modcache`. Any other comes from
teammates, the bucket or a proxy. Nobody is at the terminal, so version control and credential commands never run.
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import trio

from p2pmods.concurrency.backoff import Backoff
from p2pmods.concurrency.request_context import unattended
from p2pmods.concurrency.ticks import next_tick
from p2pmods.errors import StoreError
from p2pmods.gomod.module import FileKind
from p2pmods.gomod.semver import sort_key
from p2pmods.ingest.fetch_result import FailureVerdict, FetchFailed
from p2pmods.protocol.replication.needs import Need

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from p2pmods.config.privacy import Privacy
    from p2pmods.config.private_lists import PrivateLists
    from p2pmods.fetch.fetcher import Fetcher
    from p2pmods.fetch.peers.private_modules import PrivateModuleFetcher
    from p2pmods.fetch.prefetch import Prefetcher
    from p2pmods.gomod.module import FileKey
    from p2pmods.problems import Problem
    from p2pmods.projects.inventory import Inventory
    from p2pmods.projects.limits import ProjectLimits
    from p2pmods.projects.registry import KnownProject, Projects
    from p2pmods.replication.gate import CopyGate


def is_hidden(path: str, private: Iterable[PrivateLists], privacy: Privacy) -> bool:
    """Return whether the node might send `path` somewhere that a project's own `private` patterns forbid.

    The node remembers those patterns, but a later command in another project may have overruled them.
    """
    return any(
        lists.hides(path)
        and (
            privacy.may_tell_peers(path)
            or (lists.no_proxy.matches(path) and privacy.may_ask_proxy(path))
            or (lists.no_sumdb.matches(path) and privacy.may_ask_sumdb(path))
            or (lists.is_explicit and privacy.owner(path) is not None)
        )
        for lists in private
    )


class _Missing(NamedTuple):
    """A file to fetch, with its hash in go.sum. `is_required` means that a build is known to read it, or may soon."""

    h1: str
    is_required: bool


@dataclass(frozen=True, slots=True)
class _Attempts:
    """The attempts at a file that is still missing. `is_temporary` means that another source may bring it."""

    count: int = 0
    next_at: float = -math.inf
    is_temporary: bool = False


class Keeper:
    """A background task that fetches the missing files of the known projects.

    `sources` returns a name for each source that is reachable now. `problem` says why files are left missing.
    """

    def __init__(
        self,
        projects: Projects,
        inventory: Inventory,
        fetcher: Fetcher,
        prefetcher: Prefetcher,
        private_modules: PrivateModuleFetcher | None,
        gate: CopyGate,
        *,
        privacy: Privacy,
        sources: Callable[[], frozenset[str]],
        limits: ProjectLimits,
    ) -> None:
        self.problem: Problem | None = None
        self._projects = projects
        self._inventory = inventory
        self._fetcher = fetcher
        self._prefetcher = prefetcher
        self._private_modules = private_modules
        self._gate = gate
        self._privacy = privacy
        self._sources = sources
        self._limits = limits
        self._attempts: dict[FileKey, _Attempts] = {}

    async def run(self) -> None:
        """Fetch missing files until canceled."""
        state: object = None
        missing: dict[FileKey, _Missing] = {}
        sources, next_at = frozenset[str](), -math.inf
        while True:
            await trio.sleep_until(next_tick(self._limits.poll_interval))
            if state != self._state():
                await self._gate.wait_idle()
                before = missing
                with suppress(StoreError):  # The disk check reports it.
                    state, missing = self._state(), await trio.to_thread.run_sync(self._find_missing)
                self._attempts = {
                    key: tried for key, tried in self._attempts.items() if missing.get(key) == before[key]
                }
                next_at = -math.inf
            known, sources = sources, self._sources() if missing else sources
            if not sources <= known:
                self._attempts = {key: tried for key, tried in self._attempts.items() if not tried.is_temporary}
                next_at = -math.inf
            if (now := trio.current_time()) < next_at:  # A mirror may lack hundreds of files for good.
                continue
            times = {key: self._attempts.get(key, _Attempts()).next_at for key in missing}
            due, next_at = [key for key, at in times.items() if at <= now], min(times.values(), default=math.inf)
            self.problem = self._gate.problem(for_others=False) if due else None
            if due and self.problem is None:
                fetch = partial(self._fetch_in_turn, missing, self._projects.version)
                await self._prefetcher.fetch_all(due, fetch, max_in_flight=self._limits.max_own_in_flight)

    def _state(self) -> object:
        return self._projects.version, self._inventory.version, self._privacy.state

    def _find_missing(self) -> dict[FileKey, _Missing]:
        """Return the files to fetch: the most recent project first, and its metadata before its zips. Blocks.

        Zips that go.sum lists only for the tests of dependencies come last, because no build waits for them.
        """
        missing: dict[Need, bool] = {}  # whether each can wait
        required = set[Need]()
        for project in self._projects.all():
            needs = [*project.needs(self._projects.platforms), *_infos(project.listed), *_infos(project.fetched)]
            new = set(needs).difference(self._inventory.find(needs), missing)
            unused = _unused_paths(project) if new else set()
            for need in sorted(new, key=lambda need: (need.is_zip, need)):
                is_wanted = not need.name.endswith(".info") or self._privacy.may_tell_peers(need.path)
                is_allowed = not is_hidden(need.path, project.settings.private, self._privacy)
                if is_wanted and is_allowed and not self._inventory.is_refused(need.name):
                    missing[need] = need.is_zip and need.path in unused
            required |= missing.keys() & project.build
            required |= (missing.keys() & project.fetched).difference(project.listed)
        return {need.key: _Missing(need.h1, need in required) for need in sorted(missing, key=missing.__getitem__)}

    async def _fetch_in_turn(self, missing: dict[FileKey, _Missing], version: int, key: FileKey) -> None:
        """Fetch one file, unless the projects have changed since `version`, and others may be more urgent."""
        if self.problem is not None or self._projects.version != version:
            return
        self.problem = await self._gate.wait_turn(for_others=False)
        if self.problem is not None or self._projects.version != version:
            return
        is_temporary, count = True, self._attempts.get(key, _Attempts()).count + 1
        try:
            with unattended():
                await self._fetch(key, missing[key].h1)
            is_temporary = key.kind is not FileKind.INFO  # If no source has one, it is synthesized and not stored.
        except FetchFailed as failure:
            is_temporary = failure.verdict is FailureVerdict.UNAVAILABLE or not self._privacy.may_ask_proxy(
                key.module.path
            )
        finally:  # A success counts too, because the file may not reach the store.
            longest = self._limits.reread_interval if is_temporary else self._limits.max_missing_delay
            is_urgent = is_temporary or missing[key].is_required  # A mirror often has only what builds have read.
            delay = Backoff(4 * self._limits.poll_interval, longest).delay(count) if is_urgent else longest
            self._attempts[key] = _Attempts(count, trio.current_time() + delay, is_temporary)

    async def _fetch(self, key: FileKey, h1: str) -> None:
        private = self._private_modules
        if h1 and private is not None and not self._fetcher.local_files.is_held(key):
            # An ordinary fetch would make the teammate's manifest the first one that this node has accepted.
            mesh = private.mesh_for(key.module.path)
            if mesh is not None and await private.copy(mesh, key, h1):
                return
        await self._fetcher.get(key, h1=h1 or None)


def _unused_paths(project: KnownProject) -> set[str]:
    """Return the paths that have a zip in the project's go.sum, but that its builds do not read."""
    return {need.path for need in project.listed if need.is_zip} - {need.path for need in project.build}


def _infos(needs: Iterable[Need]) -> Iterator[Need]:
    """Yield the `.info` files that `go mod download` requests: those of zips and of the newest versions."""
    versions: dict[str, list[str]] = {}
    for need in needs:
        if need.h1:
            module, _, kind = need.name.rpartition(".")
            path, _, version = module.rpartition("@")
            versions.setdefault(path, []).append(version)
            if kind == "zip":
                yield Need(f"{module}.info")
    for path, listed in versions.items():
        yield Need(f"{path}@{listed[0] if len(set(listed)) == 1 else max(listed, key=sort_key)}.info")

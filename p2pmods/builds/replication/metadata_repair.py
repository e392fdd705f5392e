"""Gets the metadata that a copied module lacks from teammates.

A zip alone may be useless in an outage, and its metadata can be missing after a failed download or damage on disk.
Without a go.sum, a private copy needs its signed manifest or a statement from its *witness*, the member that fetched
it from Git. A zip that has vanished from the upstream needs its go.mod and checksum record. Every copy needs its
`.info` for the commit time.

The gaps are found on disk, so a restart forgets none.
"""

from __future__ import annotations

import heapq
import math
import os
import time
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from p2pmods.base.concurrency.backoff import Backoff
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import StoreError
from p2pmods.base.util.token_bucket import TokenBucket
from p2pmods.config.policy.marks import VersionRefused
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.semver import is_pseudo_version
from p2pmods.protocol.replication.needs import Need
from p2pmods.proxy.fetch.peers.unsigned_versions import has_witness

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.replication.copier import Copier
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.sources.sumdb_client.interface import SumdbClient
    from p2pmods.store.store import Store

_CHECKS_PER_ROUND: Final = 500  # files; each takes about a signature check
_ATTEMPT_RATE: Final = 0.1  # per second; often no member has the metadata
_ATTEMPT_BURST: Final = 200
_PAUSE_FACTOR: Final = 100  # how many times as long as a round took the next one waits


class _Attempts(NamedTuple):
    """The attempts to complete one file."""

    failures: int = 0
    next_at: float = -math.inf


class MetadataRepair:
    """A background task that works in rounds. Each checks the newest unchecked files, and then others in turn."""

    def __init__(
        self,
        store: Store,
        sumdb: SumdbClient,
        copier: Copier,
        gate: CopyGate,
        meshes: Callable[[], Sequence[Mesh]],
        limits: ProjectLimits,
    ) -> None:
        self._store = store
        self._sumdb = sumdb
        self._copier = copier
        self._gate = gate
        self._meshes = meshes
        self._limits = limits
        self._complete: dict[Need, None] = {}  # in the order of their last check
        self._gaps: dict[Need, _Attempts] = {}
        self._rate_limit = TokenBucket(_ATTEMPT_RATE, _ATTEMPT_BURST)
        self._next_round_at = -math.inf

    async def run(self) -> None:
        """Find and fill gaps while a teammate is online, until canceled."""
        store, state, online = self._store, None, set[str]()
        while True:
            await trio.sleep_until(next_tick(self._limits.poll_interval))
            before, online = online, {node for mesh in self._teams() for node in mesh.suppliers()}
            if online - before:
                self._gaps = {need: _Attempts(tried.failures) for need, tried in self._gaps.items()}
            if not online:
                continue
            review = time.time() // self._limits.reread_interval
            current = online, review, store.revision, store.vanished.names()
            with suppress(StoreError):  # The disk check reports it.
                if current != state and trio.current_time() >= self._next_round_at:
                    await self._gate.wait_for_builds()
                    await self._find_gaps()
                    state = current
                await self._fill_gaps()

    def _teams(self) -> list[Mesh]:
        return [mesh for mesh in self._meshes() if not mesh.policy.is_public]

    async def _find_gaps(self) -> None:
        files, cost = await trio.to_thread.run_sync(self._list_files, self._teams())
        started = time.thread_time()
        self._gaps = {need: tried for need, tried in self._gaps.items() if need in files}
        self._complete = {need: None for need in self._complete if need in files}
        unchecked = [need for need in files if need not in self._complete and need not in self._gaps]
        for need in [*unchecked, *self._complete][:_CHECKS_PER_ROUND]:
            self._complete.pop(need, None)
            await self._check(need)
        cost += time.thread_time() - started
        self._next_round_at = trio.current_time() + min(_PAUSE_FACTOR * cost, self._limits.reread_interval)

    def _list_files(self, teams: Sequence[Mesh]) -> tuple[dict[Need, None], float]:
        """Return the vanished zips, the teams' private files, the undated copies, and the CPU time taken. Blocks."""
        store, started = self._store, time.thread_time()
        is_shared = cache(lambda path: any(mesh.policy.is_team_module(path) for mesh in teams))
        shared = store.received_files(is_shared)
        shared.sort(key=lambda file: file.source.at, reverse=True)
        files = [need for need in map(Need, store.vanished.names()) if store.has(need.key)]
        files += [Need(str(file.key), file.h1) for file in shared if file.h1]
        undated = (file.key for file in store.file_rows.undated_copies())
        files += [Need(str(key)) for key in undated if not is_pseudo_version(key.module.version)]
        return dict.fromkeys(files), time.thread_time() - started

    async def _check(self, need: Need) -> bool:
        """Record and return whether the file has all of its metadata."""
        is_complete = True
        with suppress(VersionRefused):
            self._store.check_allowed(need.key.module)
            is_complete = await (self._has_private_metadata(need) if need.h1 else self._has_public_metadata(need))
        if is_complete:
            self._gaps.pop(need, None)
            self._complete[need] = None
        else:
            self._gaps.setdefault(need, _Attempts())
        return is_complete

    async def _has_private_metadata(self, need: Need) -> bool:
        store, key = self._store, need.key
        has_info = await self._has_commit_time(key)
        policies = [mesh.policy for mesh in self._teams() if mesh.policy.is_team_module(need.path)]

        def is_complete() -> bool:
            is_witnessed = any(has_witness(store, policy, key, need.h1) for policy in policies)
            if has_info and (is_witnessed or store.signed_h1(key) == need.h1):
                return True
            return store.kept.has_several_contents(key.module)  # A teammate's metadata may describe the other one.

        return await trio.to_thread.run_sync(is_complete)

    async def _has_public_metadata(self, need: Need) -> bool:
        module = need.key.module
        has_info = await self._has_commit_time(need.key)
        has_mod = await self._is_stored(FileKey(module, FileKind.MOD))
        return has_info and has_mod and self._sumdb.cached_proof(module) is not None

    async def _has_commit_time(self, key: FileKey) -> bool:
        info = FileKey(key.module, FileKind.INFO)
        return is_pseudo_version(key.module.version) or await self._is_stored(info)

    async def _is_stored(self, key: FileKey) -> bool:
        """Return whether the file is intact. A damaged one is discarded, so that it can be replaced."""
        for file in self._store.indexed_copies(key):
            with suppress(StoreError):
                os.close(self._store.open_file(file))  # Unlike `get`, this does not count as a use.
                return True
        return await self._store.get(key) is not None

    async def _fill_gaps(self) -> None:
        backoff = Backoff(self._limits.poll_interval, self._limits.max_missing_delay)
        now = trio.current_time()
        due = ((tried, need) for need, tried in self._gaps.items() if tried.next_at <= now)
        for tried, need in heapq.nsmallest(_ATTEMPT_BURST, due):
            if not self._rate_limit.has_token(now=trio.current_time()):
                return
            if await self._gate.wait_turn(for_others=False) is not None:
                return
            if await self._check(need):
                continue
            self._rate_limit.take(now=trio.current_time())
            failures = tried.failures + 1
            self._gaps[need] = _Attempts(failures, trio.current_time() + backoff.delay(failures))
            for mesh in self._teams():
                await self._copier.complete(mesh, need.key, need.h1)

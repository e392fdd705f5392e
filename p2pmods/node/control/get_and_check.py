"""The node's side of `p2pmods get` and `check`: verifies lists of files, locates them, and counts cache hits.

A request names a file as `[path, version, kind]`. A file is `proven` once it has been verified against the checksum
database.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.base.errors import P2pmodsError, SourceError, StoreError, SumdbError
from p2pmods.config.policy.marks import Mark, MarkState
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.proxy.fetch.cache_contents import final_file_nowait
from p2pmods.proxy.ingest.fetch_result import FetchResult
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from p2pmods.base.reports.modules import DeniedVersion, LocationsReport, ProveReport
    from p2pmods.node.control.mesh_commands import MeshCommands
    from p2pmods.proxy.fetch.cache_contents import LocalFiles
    from p2pmods.proxy.fetch.recent_failures import RecentFailures
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.sources.sumdb_client.interface import SumdbClient
    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredFile

MAX_LOOKUPS: Final = 16  # concurrent requests for checksum records


@dataclass(eq=False)
class FileCommands:
    """The node's side of `p2pmods get` and `p2pmods check`.

    `needs_block_check` reports whether the upstream must be asked before a cached file may be served.
    """

    store: Store
    local_files: LocalFiles
    prover: Prover
    sumdb: SumdbClient
    failures: RecentFailures
    mesh_commands: MeshCommands
    needs_block_check: Callable[[FileKey], bool]

    async def prove(self, modules: Sequence[ModuleVersion], timeout: float) -> ProveReport:
        """Wait up to `timeout` seconds for the versions to be verified, and report how many files are not.

        The count is None if the checksum database is disabled or the store cannot be read.
        """
        if self.sumdb.statistics().state == "off":
            return {"unproven": None}
        deadline = trio.current_time() + timeout
        limiter = trio.CapacityLimiter(MAX_LOOKUPS)
        try:
            # The prover considers only what the index lists as unverified, but guests need every version's record.
            with trio.move_on_at(deadline):
                lacking = await self._without_record(modules)
                async with trio.open_nursery() as nursery:
                    for module in lacking:
                        nursery.start_soon(self._look_up, module, limiter)
            unproven = await self.prover.prove_all(modules, timeout=max(0, deadline - trio.current_time()))
            return {"unproven": max(unproven, len(await self._without_record(modules)))}
        except StoreError:
            return {"unproven": None}

    async def _without_record(self, modules: Iterable[ModuleVersion]) -> list[ModuleVersion]:
        """Return the cached public versions whose checksum record is not cached."""
        lacking = []
        for module in modules:
            await trio.lowlevel.checkpoint()
            keys = [FileKey(module, FileKind.MOD), FileKey(module, FileKind.ZIP)]
            needs_record = self.prover.needs_proof(keys[0]) and self.sumdb.cached_proof(module) is None
            if needs_record and any(map(self.local_files.has_usable, keys)):
                lacking.append(module)
        return lacking

    async def _look_up(self, module: ModuleVersion, limiter: trio.CapacityLimiter) -> None:
        async with limiter:
            with suppress(SourceError, SumdbError, StoreError):
                await self.prover.prove_for_command(module)

    async def wait_proven(self, keys: Collection[FileKey], timeout: float) -> set[FileKey]:
        """Wait up to `timeout` seconds for the files to be verified, and return those that are."""
        modules = list(dict.fromkeys(key.module for key in keys))
        try:
            await self.prover.prove_all(modules, timeout=timeout)
            return await trio.to_thread.run_sync(self._filter_proven, keys)
        except StoreError:
            return set()

    def filter_mismatched(self, hashes: Mapping[FileKey, str]) -> list[FileKey]:
        """Return the files whose hash is not the one in their checksum record, if that is cached."""
        records = self.prover.cached_hashes
        return [key for key, h1 in hashes.items() if any(expected.h1 != h1 for expected in records(key))]

    def _filter_proven(self, keys: Iterable[FileKey]) -> set[FileKey]:
        return {key for key in keys if any(file.proven for file in self.store.indexed_copies(key))}

    async def count_cached_as_served(
        self, files: Sequence[Any], accept: Callable[[FetchResult], bool]
    ) -> tuple[list[FileKey], list[tuple[Any, FileKey | None]]]:
        """Count the cached and verified `files` as served, without sending them. This saves a request for each.

        Return their keys, and the remaining files, including those that `accept` rejects or that need a policy check.
        Each remaining file is paired with its key, or with None if its name is invalid.
        """
        remaining, cached = await trio.to_thread.run_sync(self._count_cached_as_served, files, accept)
        for stored in cached:
            await trio.lowlevel.checkpoint()
            self.failures.record_success(str(stored.key))
            if stored.source.kind is SourceKind.PEER:
                self.prover.store_record(stored.key)
        return [stored.key for stored in cached], remaining

    def _count_cached_as_served(
        self, files: Sequence[Any], accept: Callable[[FetchResult], bool]
    ) -> tuple[list[tuple[Any, FileKey | None]], list[StoredFile]]:
        remaining: list[tuple[Any, FileKey | None]] = []
        cached: list[StoredFile] = []
        for item in files:
            key = parse_file_key(item)
            stored = None if key is None else final_file_nowait(self.store, key)
            if stored is not None and not self.needs_block_check(stored.key) and accept(_fetch_result(stored)):
                self.store.traffic.count_served(SourceKind.STORE, stored.size)
                cached.append(stored)
            else:
                remaining.append((item, key))
        return remaining, cached

    async def locate(
        self,
        items: Sequence[Any],
        toolchain: str | None,
        listed_h1: Callable[[FileKey], str | None],
        is_withheld: Callable[[str], bool],
    ) -> LocationsReport:
        """Group the files in `items` by who has them: this node (`here`), a `peer`, or nobody (`nowhere`).

        Each element of `peer` has the IDs of the nodes that have the file appended to its name. `listed_h1` returns a
        file's hash in the client's go.sum. `toolchain` is only copied into the report. Peers are not asked about
        a path that `is_withheld`.
        """
        report, wanted = await trio.to_thread.run_sync(locate_locally, self.local_files, items, listed_h1)
        wanted = await trio.to_thread.run_sync(lambda: [key for key in wanted if not is_withheld(key.module.path)])
        found = await self.mesh_commands.locate(wanted)
        hashes = {key: h1 for key in wanted if key not in found and (h1 := listed_h1(key)) is not None}
        found |= await self.mesh_commands.locate_by_hash(hashes)
        peer, nowhere = await trio.to_thread.run_sync(_split_by_holders, report["nowhere"], found)
        return {**report, "peer": peer, "nowhere": nowhere, "toolchain": toolchain}


def _fetch_result(stored: StoredFile) -> FetchResult:
    """Return a fetch result that describes the stored file, without its contents."""
    source = SourceKind.STORE
    return FetchResult(stored.key, source, stored.size, stored.sha256, stored.h1, stored.proven, True, None, None)


def locate_locally(
    local_files: LocalFiles, items: Sequence[Any], listed_h1: Callable[[FileKey], str | None]
) -> tuple[LocationsReport, list[FileKey]]:
    """Return what `FileCommands.locate` would without peers, and the missing files that are not refused.

    Blocks for a time proportional to the number of items.
    """
    named = [(item, parse_file_key(item)) for item in items]
    held = local_files.filter_held([key for _, key in named if key is not None], listed_h1)
    refusals = {key: local_files.refusal(key) for _, key in named if key is not None and key not in held}
    report: LocationsReport = {
        "here": [item for item, key in named if key in held],
        "peer": [],
        "nowhere": [item for item, key in named if key not in held],
        "denied": [_describe(mark) for mark in dict.fromkeys(refusals.values()) if mark is not None],
        "toolchain": None,
    }
    return report, [key for key, mark in refusals.items() if mark is None]


def _describe(mark: Mark) -> DeniedVersion:
    reason = mark.reason if mark.state is MarkState.DENIED else str(mark)
    return {"module": mark.module.path, "version": mark.module.version, "state": mark.state.value, "reason": reason}


def _split_by_holders(missing: list[Any], found: dict[FileKey, list[str]]) -> tuple[list[Any], list[Any]]:
    """Split `missing` into the files that peers have, each with those peers' IDs, and the files that nobody has."""
    named = [(item, parse_file_key(item)) for item in missing]
    peer = [[*item, found[key]] for item, key in named if key in found]
    return peer, [item for item, key in named if key not in found]


def parse_file_key(item: object) -> FileKey | None:
    """Parse `[path, version, kind]`. Return None if `item` is not a valid file name."""
    match item:
        case [str(path), str(version), str(kind)]:
            try:
                return FileKey(ModuleVersion(path, version), FileKind(kind))
            except (P2pmodsError, ValueError):
                return None
    return None


def is_now_cached(local_files: LocalFiles, name: str) -> bool:
    """Report whether the file of the failed request `name` has since been cached, by this node or by `go` itself.

    An `.info` file counts as cached if it can be synthesized. Return False if the store cannot be read.
    """
    module, _, kind = name.rpartition(".")
    key = parse_file_key([*module.rsplit("@", 1), kind])
    try:
        return key is not None and (
            local_files.has_mod_or_zip(key.module) if key.kind is FileKind.INFO else local_files.is_held(key)
        )
    except StoreError:
        return False

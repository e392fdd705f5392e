"""The commands that need a running node, apart from those in `mesh_commands.py`.

A file is named in a request as `[path, version, kind]`.
"""

from __future__ import annotations

import math
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.control.store_commands import StoreCommands
from p2pmods.errors import P2pmodsError, StoreError
from p2pmods.fetch.local_files import final_file
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.hints import current_node_selector
from p2pmods.ingest.outcome import FetchResult
from p2pmods.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from p2pmods.control.mesh_commands import MeshCommands
    from p2pmods.fetch.local_files import LocalFiles
    from p2pmods.fetch.recent_failures import RecentFailures
    from p2pmods.ingest.prover import Prover
    from p2pmods.ingest.write_behind import WriteBehind
    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredFile
    from p2pmods.sumdb_client.interface import SumdbClient
    from p2pmods.upstream.goproxy_list import Upstream

MAX_LISTED_DOWNLOADS: Final = 10  # downloads in progress that `live` lists, zips first


class NodeCommands(StoreCommands):
    """The commands of a running node: those of `StoreCommands`, and those that use the network."""

    def __init__(
        self,
        store: Store,
        local_files: LocalFiles,
        *,
        prover: Prover,
        sumdb: SumdbClient,
        upstream: Upstream,
        failures: RecentFailures,
        write_behind: WriteBehind,
        mesh_commands: MeshCommands,
        about: Callable[[], dict[str, Any]],
        is_scanned: Callable[[], bool],
        limit: Callable[[], int | None],
    ) -> None:
        super().__init__(
            store,
            local_files,
            is_public=prover.is_public,
            has_sumdb=sumdb.statistics().state != "off",
            in_module_cache=local_files.in_module_cache,
            is_scanned=is_scanned,
            limit=limit,
            about=about,
        )
        self._prover = prover
        self._sumdb = sumdb
        self._upstream = upstream
        self._failures = failures
        self._write_behind = write_behind
        self.mesh_commands = mesh_commands
        self.needs_verdict: Callable[[FileKey], bool] = lambda _key: False  # see `PolicyCheck.is_due`

    async def wait_written(self, timeout: float = math.inf) -> None:
        """Wait up to `timeout` seconds until all served files are in the store, where commands look for them."""
        with trio.move_on_after(timeout):
            await self._write_behind.wait_empty()

    def disk_trouble(self) -> str | None:
        """Return the reason why new files cannot be cached, if there is one. Blocks."""
        return self.store.check_disk()

    def status(self) -> dict[str, Any]:
        """Return `status --json` for the running node."""
        report = super().status()
        upstream = self._upstream.statistics()
        sumdb = self._sumdb.statistics()
        report["upstream"] = {
            "state": upstream.state,
            "asked": upstream.is_tried,
            "steps": list(upstream.steps),
            "last_success": upstream.last_success,
        }
        report["sumdb"] = {
            "name": sumdb.name,
            "state": sumdb.state,
            "tree": sumdb.tree_size,
            "records": sumdb.records,
            "problem": sumdb.problem,
        }
        report["failures"] = [failure.to_json() for failure in self._failures.recent(self._is_now_cached)]
        return {**report, **self.mesh_commands.status()}

    def outage(self) -> str:
        """Return a line that describes an upstream outage and the peers available, or "" if there is no outage."""
        if not self._upstream.is_unreachable:
            return ""
        if self._upstream.statistics().is_captive:
            return "upstream unreachable: this network requires a browser login (captive portal)"
        count = self.mesh_commands.count_team_or_lan_peers()
        if not count:
            return "upstream unreachable, and no peers are online"
        return f"upstream unreachable; trying {count} peer{'s' * (count != 1)}"

    def live(self) -> dict[str, Any]:
        """Return the fast-changing state for the dashboard. Nothing has to be counted, so it is cheap to poll."""
        upstream = self._upstream.statistics()
        fetching = sorted(upstream.fetching, key=lambda key: key.kind is not FileKind.ZIP)
        return {
            **self.mesh_commands.in_all_swarms(),
            "hints": current_node_selector(),
            "traffic": {name: asdict(traffic) for name, traffic in self.store.traffic_since_start().items()},
            "upstream": {
                "state": upstream.state,
                "asked": upstream.is_tried,
                "received": sum(host.received for host in upstream.hosts),
                "fetching": list(map(str, fetching[:MAX_LISTED_DOWNLOADS])),
            },
        }

    def _is_now_cached(self, name: str) -> bool:
        """Report whether a file that failed has since been cached, for example from a peer or by `go` itself."""
        module, _, kind = name.rpartition(".")
        key = parse_file_key([*module.rsplit("@", 1), kind])
        try:
            return key is not None and (
                self.local_files.has_any(key.module) if key.kind is FileKind.INFO else self.local_files.is_held(key)
            )
        except StoreError:
            return False

    def frozen(self) -> str | None:
        return self._sumdb.name if self._sumdb.statistics().state == "frozen" else None

    async def prove(self, modules: Sequence[ModuleVersion], timeout: float) -> dict[str, Any]:
        """Wait up to `timeout` seconds for the versions to be verified, and report how many files are not.

        The count is None if the checksum database is disabled or the store cannot be read.
        """
        if self._sumdb.statistics().state == "off":
            return {"unproven": None}
        try:
            return {"unproven": await self._prover.prove_all(modules, timeout=timeout)}
        except StoreError:
            return {"unproven": None}

    async def wait_proven(self, keys: Sequence[FileKey], timeout: float) -> set[FileKey]:
        """Wait up to `timeout` seconds for the files to be verified, and return those that are."""
        modules = list(dict.fromkeys(key.module for key in keys))
        try:
            await self._prover.prove_all(modules, timeout=timeout)
            return await trio.to_thread.run_sync(self._which_proven, keys)
        except StoreError:
            return set()

    async def published_paths(self, is_private: Callable[[str], bool]) -> list[str]:
        """Return the private module paths with a version published on this node, which may exist nowhere else."""
        try:
            return list(filter(is_private, await trio.to_thread.run_sync(self.store.published)))
        except StoreError:
            return []

    def _which_proven(self, keys: Iterable[FileKey]) -> set[FileKey]:
        return {key for key in keys if any(file.proven for file in self.store.indexed_copies(key))}

    async def serve_cached(
        self, files: Sequence[Any], accept: Callable[[FetchResult], bool]
    ) -> tuple[list[FileKey], list[tuple[Any, FileKey | None]]]:
        """Count the cached and verified `files` as served, which saves the client a request for each.

        Return their keys, and the remaining files, including those that `accept` rejects. Each remaining file is
        paired with its key, or with None if its name is invalid.
        """
        remaining, cached = await trio.to_thread.run_sync(self._serve_cached, files, accept)
        for stored in cached:
            await trio.lowlevel.checkpoint()
            self._failures.record_success(str(stored.key))
            if stored.source.kind is SourceKind.PEER:
                self._prover.store_record(stored.key)
        return [stored.key for stored in cached], remaining

    def _serve_cached(
        self, files: Sequence[Any], accept: Callable[[FetchResult], bool]
    ) -> tuple[list[tuple[Any, FileKey | None]], list[StoredFile]]:
        remaining: list[tuple[Any, FileKey | None]] = []
        cached: list[StoredFile] = []
        for item in files:
            key = parse_file_key(item)
            stored = None if key is None else final_file(self.store, key)
            if stored is not None and not self.needs_verdict(stored.key) and accept(_fetch_result(stored)):
                self.store.count(SourceKind.STORE, stored.size)
                cached.append(stored)
            else:
                remaining.append((item, key))
        return remaining, cached

    async def check(
        self, keys: Sequence[Any], toolchain: str | None, listed_h1: Callable[[FileKey], str | None]
    ) -> dict[str, Any]:
        """Sort the files in `keys` by who has them: this node (`here`), a `peer`, or nobody (`nowhere`).

        Each element of `peer` has the IDs of the nodes that have the file appended to its name. `listed_h1` returns a
        file's hash in the client's go.sum.
        """
        here, missing = await trio.to_thread.run_sync(split_by_cached, self.local_files, keys)
        wanted = [key for _, key in missing if key is not None]
        found = await self.mesh_commands.locate(wanted)
        hashes = {key: h1 for key in wanted if key not in found and (h1 := listed_h1(key)) is not None}
        found |= await self.mesh_commands.locate_by_hash(hashes)
        peer, nowhere = await trio.to_thread.run_sync(_split_by_holders, missing, found)
        return {"here": here, "peer": peer, "nowhere": nowhere, "toolchain": toolchain}


def _fetch_result(stored: StoredFile) -> FetchResult:
    """Return a fetch result that describes the stored file, without its contents."""
    source = SourceKind.STORE
    return FetchResult(stored.key, source, stored.size, stored.sha256, stored.h1, stored.proven, True, None, None)


def split_by_cached(
    local_files: LocalFiles, items: Sequence[Any]
) -> tuple[list[Any], list[tuple[Any, FileKey | None]]]:
    """Split `items` into the cached files and the others, each paired with its key or None if it is invalid.

    Blocks for a time proportional to the number of items.
    """
    named = [(item, parse_file_key(item)) for item in items]
    held = local_files.which_held([key for _, key in named if key is not None])
    return [item for item, key in named if key in held], [pair for pair in named if pair[1] not in held]


def _split_by_holders(
    missing: list[tuple[Any, FileKey | None]], found: dict[FileKey, list[str]]
) -> tuple[list[Any], list[Any]]:
    """Split `missing` into the files that peers have, each with those peers' IDs, and the files that nobody has."""
    peer, nowhere = [], []
    for item, key in missing:
        if key is not None and key in found:
            peer.append([*item, found[key]])
        else:
            nowhere.append(item)
    return peer, nowhere


def parse_file_key(item: object) -> FileKey | None:
    """Parse `[path, version, kind]`. Return None if `item` is not a valid file name."""
    match item:
        case [str(path), str(version), str(kind)]:
            try:
                return FileKey(ModuleVersion(path, version), FileKind(kind))
            except (P2pmodsError, ValueError):
                return None
    return None

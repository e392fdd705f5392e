"""The commands that need a running node, apart from those in `mesh_commands.py`.

A file is named in a request as `[path, version, kind]`.
"""

from __future__ import annotations

import math
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.control.store_commands import StoreState
from p2pmods.errors import P2pmodsError, StoreError
from p2pmods.fetch.local_files import settled_file
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.hints import selected
from p2pmods.ingest.outcome import Served
from p2pmods.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from p2pmods.control.mesh_commands import MeshCommands
    from p2pmods.fetch.local_files import HeldVersions
    from p2pmods.fetch.recent_failures import Failures
    from p2pmods.ingest.prover import Proofs
    from p2pmods.ingest.write_behind import WriteBehind
    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredFile
    from p2pmods.sumdb_client.interface import Checksums
    from p2pmods.upstream.goproxy_list import Upstream

MAX_FETCHING: Final = 10  # downloads in progress that `live` lists, zips first


class ControlCommands(StoreState):
    """The commands of a running node: those of `StoreCommands`, and those that use the network."""

    def __init__(
        self,
        store: Store,
        holdings: HeldVersions,
        *,
        proofs: Proofs,
        checksums: Checksums,
        upstream: Upstream,
        failures: Failures,
        write_behind: WriteBehind,
        neighbours: MeshCommands,
        about: Callable[[], dict[str, Any]],
        is_scanned: Callable[[], bool],
        limit: Callable[[], int | None],
    ) -> None:
        super().__init__(
            store,
            holdings,
            is_public=proofs.is_public,
            has_database=checksums.statistics().state != "off",
            in_module_cache=holdings.in_module_cache,
            is_scanned=is_scanned,
            limit=limit,
            about=about,
        )
        self._proofs = proofs
        self._checksums = checksums
        self._upstream = upstream
        self._failures = failures
        self._write_behind = write_behind
        self.neighbours = neighbours
        self.needs_verdict: Callable[[FileKey], bool] = lambda _key: False  # see `PolicyCheck.is_due`

    async def wait_written(self, within: float = math.inf) -> None:
        """Wait up to `timeout` seconds until all served files are in the store, where commands look for them."""
        with trio.move_on_after(within):
            await self._write_behind.wait_empty()

    def disk_trouble(self) -> str | None:
        """Return the reason why new files cannot be cached, if there is one. Blocks."""
        return self.store.look_at_disk()

    def status(self) -> dict[str, Any]:
        """Return `status --json` for the running node."""
        report = super().status()
        upstream = self._upstream.statistics()
        sumdb = self._checksums.statistics()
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
        report["failures"] = [failure.to_json() for failure in self._failures.recent(self._is_here)]
        return {**report, **self.neighbours.status()}

    def outage(self) -> str:
        """Return a line that describes an upstream outage and the peers available, or "" if there is no outage."""
        if not self._upstream.is_lost:
            return ""
        if self._upstream.statistics().is_captive:
            return "upstream unreachable: this network requires a browser login (captive portal)"
        count = self.neighbours.count_colleagues()
        if not count:
            return "upstream unreachable, and no peers are online"
        return f"upstream unreachable; trying {count} peer{'s' * (count != 1)}"

    def live(self) -> dict[str, Any]:
        """Return the fast-changing state for the dashboard. Nothing has to be counted, so it is cheap to poll."""
        upstream = self._upstream.statistics()
        fetching = sorted(upstream.fetching, key=lambda key: key.kind is not FileKind.ZIP)
        return {
            **self.neighbours.in_all_swarms(),
            "hints": selected(),
            "traffic": {name: asdict(traffic) for name, traffic in self.store.traffic_now().items()},
            "upstream": {
                "state": upstream.state,
                "asked": upstream.is_tried,
                "received": sum(host.received for host in upstream.hosts),
                "fetching": list(map(str, fetching[:MAX_FETCHING])),
            },
        }

    def _is_here(self, name: str) -> bool:
        """Report whether a file that failed has since been cached, for example from a peer or by `go` itself."""
        module, _, kind = name.rpartition(".")
        key = key_of([*module.rsplit("@", 1), kind])
        try:
            return key is not None and (
                self.holdings.has_any(key.module) if key.kind is FileKind.INFO else self.holdings.is_held(key)
            )
        except StoreError:
            return False

    def frozen(self) -> str | None:
        return self._checksums.name if self._checksums.statistics().state == "frozen" else None

    async def prove(self, modules: Sequence[ModuleVersion], within: float) -> dict[str, Any]:
        """Wait up to `timeout` seconds for the versions to be verified, and report how many files are not.

        The count is None if the checksum database is disabled or the store cannot be read.
        """
        if self._checksums.statistics().state == "off":
            return {"unproven": None}
        try:
            return {"unproven": await self._proofs.prove_all(modules, within=within)}
        except StoreError:
            return {"unproven": None}

    async def proven(self, keys: Sequence[FileKey], within: float) -> set[FileKey]:
        """Wait up to `timeout` seconds for the files to be verified, and return those that are."""
        modules = list(dict.fromkeys(key.module for key in keys))
        try:
            await self._proofs.prove_all(modules, within=within)
            return await trio.to_thread.run_sync(self._which_proven, keys)
        except StoreError:
            return set()

    async def published(self, is_private: Callable[[str], bool]) -> list[str]:
        """Return the private module paths with a version published on this node, which may exist nowhere else."""
        try:
            return list(filter(is_private, await trio.to_thread.run_sync(self.store.published)))
        except StoreError:
            return []

    def _which_proven(self, keys: Iterable[FileKey]) -> set[FileKey]:
        return {key for key in keys if any(file.proven for file in self.store.held(key))}

    async def take(
        self, files: Sequence[Any], accept: Callable[[Served], bool]
    ) -> tuple[list[FileKey], list[tuple[Any, FileKey | None]]]:
        """Count the cached and verified `files` as served, which saves the client a request for each.

        Return their keys, and the remaining files, including those that `accept` rejects. Each remaining file is
        paired with its key, or with None if its name is invalid.
        """
        remaining, cached = await trio.to_thread.run_sync(self._take, files, accept)
        for stored in cached:
            await trio.lowlevel.checkpoint()
            self._failures.note_success(str(stored.key))
            if stored.source.kind is SourceKind.PEER:
                self._proofs.keep_record(stored.key)
        return [stored.key for stored in cached], remaining

    def _take(
        self, files: Sequence[Any], accept: Callable[[Served], bool]
    ) -> tuple[list[tuple[Any, FileKey | None]], list[StoredFile]]:
        remaining: list[tuple[Any, FileKey | None]] = []
        cached: list[StoredFile] = []
        for item in files:
            key = key_of(item)
            stored = None if key is None else settled_file(self.store, key)
            if stored is not None and not self.needs_verdict(stored.key) and accept(_served(stored)):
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
        here, missing = await trio.to_thread.run_sync(look_for, self.holdings, keys)
        wanted = [key for _, key in missing if key is not None]
        found = await self.neighbours.locate(wanted)
        hashes = {key: h1 for key in wanted if key not in found and (h1 := listed_h1(key)) is not None}
        found |= await self.neighbours.locate_by_hash(hashes)
        peer, nowhere = await trio.to_thread.run_sync(_by_holders, missing, found)
        return {"here": here, "peer": peer, "nowhere": nowhere, "toolchain": toolchain}


def _served(stored: StoredFile) -> Served:
    """Return a fetch result that describes the stored file, without its contents."""
    source = SourceKind.STORE
    return Served(stored.key, source, stored.size, stored.sha256, stored.h1, stored.proven, True, None, None)


def look_for(holdings: HeldVersions, items: Sequence[Any]) -> tuple[list[Any], list[tuple[Any, FileKey | None]]]:
    """Split `items` into the cached files and the others, each paired with its key or None if it is invalid.

    Blocks for a time proportional to the number of items.
    """
    named = [(item, key_of(item)) for item in items]
    held = holdings.which_held([key for _, key in named if key is not None])
    return [item for item, key in named if key in held], [pair for pair in named if pair[1] not in held]


def _by_holders(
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


def key_of(item: object) -> FileKey | None:
    """Parse `[path, version, kind]`. Return None if `item` is not a valid file name."""
    match item:
        case [str(path), str(version), str(kind)]:
            try:
                return FileKey(ModuleVersion(path, version), FileKind(kind))
            except (P2pmodsError, ValueError):
                return None
    return None

"""Applies the deletion rule: lists the files, has their other copies confirmed, and deletes them.

A confirmation costs a request. So the rule is first told the best that each file can hope for, and only the files
that it chooses are confirmed. It chooses again until all of those are.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.supervision import stop_if_cancelled
from p2pmods.base.errors import StoreError
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.store.deletion_rule import Backup, Candidate, Demand, Worth, choose_deletions
from p2pmods.store.evictable import EvictableFile, evictable_files
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence

    from p2pmods.store.deletion_rule import Interest, Shortage
    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredFile

    # Returns those of some files, each with its hash, that one kind of backup has now.
    Confirm = Callable[[Sequence[tuple[FileKey, str]]], Awaitable[Collection[tuple[FileKey, str]]]]

_REASONS: Final = {
    Backup.BUCKET: "the bucket has it",
    Backup.UPSTREAM: "the upstream serves it",
    Backup.UPSTREAM_CONTENT: "the upstream serves the same content",
    Backup.TEAM: "teammates keep it",
    Backup.NONE: "no other copy is known, and no project needs it",
}

log = structlog.get_logger()


class Eviction:
    """One round of deletions. Creating it blocks, and all methods raise StoreError.

    `files` has the `evictable_files`, each with its row. The caller may adjust or remove some before it calls
    `choose`. `interest` blocks.
    """

    def __init__(
        self, store: Store, interest: Callable[[], Interest], backups: Mapping[Backup, Confirm], *, has_bucket: bool
    ) -> None:
        self.files: dict[Candidate, StoredFile] = {}
        self._store = store
        self._interest = interest
        self._backups = backups
        self._listed: dict[Candidate, EvictableFile] = {}
        self._confirmed = set[Candidate]()
        self._uploads = store.bucket_queue.upload_states() if has_bucket else {}
        listed = evictable_files(store)
        current = interest()  # It is read last, so that it covers every listed file.
        for entry in listed:
            stop_if_cancelled()
            self._listed[self._add(entry, current)] = entry

    def _add(self, entry: EvictableFile, interest: Interest) -> Candidate:
        row = entry.row
        name, h1 = str(row.key), row.h1 or ""
        file = Candidate(
            key=row.key,
            h1=h1,
            size=row.size,
            last_used=entry.last_used,
            worth=interest.worth(name),
            has_stray_copy=entry.has_stray_copy,
        )
        is_copy = row.source.kind in (SourceKind.PEER, SourceKind.MODULE_CACHE)
        if not row.proven and (is_copy or entry.has_unknown_source):
            file.worth = max(file.worth, Worth.MOVED_ON)  # It may be older than the record of last needs.
        file.demand = interest.demand.get(name, Demand.NONE)
        file.is_queued = self._uploads.get((name, h1)) is False
        file.is_from_vcs = row.source.kind is SourceKind.VCS
        file.is_public = row.proven and name not in self._store.vanished.names()
        self.files[file] = row
        file.backup = self._best_backup(file, Backup)
        return file

    def _best_backup(self, file: Candidate, backups: Iterable[Backup]) -> Backup:
        """Return the first of `backups` that may have the file."""
        row, name = self.files[file], str(file.key)
        if file.key.kind is not FileKind.ZIP:
            return Backup.NONE  # A needed go.mod is small, and stays.
        # Without a proof, a zip from elsewhere may differ from the one that the upstream has under its name.
        is_upstreams = row.proven or row.source.kind is SourceKind.UPSTREAM
        is_upstreams &= name not in self._store.vanished.names()
        needs_comparison = file.worth is Worth.NEEDED and not row.proven
        is_possible = {
            Backup.BUCKET: self._uploads.get((name, file.h1), False),
            Backup.UPSTREAM: is_upstreams and not needs_comparison,
            Backup.UPSTREAM_CONTENT: is_upstreams and needs_comparison,
            Backup.TEAM: file.worth is Worth.NEEDED,
        }
        return next((backup for backup in backups if backup in self._backups and is_possible[backup]), Backup.NONE)

    async def choose(self, shortage: Shortage) -> list[Candidate]:
        """Return the files to delete. The backup of each has been confirmed."""
        extra = 0
        while True:
            chosen = await trio.to_thread.run_sync(choose_deletions, list(self.files), shortage)
            if not (doubtful := self._unconfirmed(chosen)):
                return chosen
            # Each round also checks more of the other files, so that many failures take few rounds.
            others = sorted(self._unconfirmed(self.files.keys() - doubtful), key=lambda file: file.last_used)
            await self._confirm(doubtful + others[:extra])
            extra = 2 * extra + 1

    async def choose_without_requests(self, shortage: Shortage) -> list[Candidate]:
        """Like `choose`, but only among the files that nobody wants and that a proxy probably still has.

        The rest leave `files`, because it is unknown which of them are last copies.
        """
        for file, row in list(self.files.items()):
            is_from_proxy = file.is_public or row.source.kind is SourceKind.UPSTREAM
            max_worth = Worth.MOVED_ON if file.is_public else Worth.NEVER_NEEDED
            if is_from_proxy and file.worth <= max_worth and not file.demand and not file.is_queued:
                file.backup = Backup.NONE
            else:
                del self.files[file]
        return await self.choose(shortage)

    def _unconfirmed(self, files: Iterable[Candidate]) -> list[Candidate]:
        return [file for file in files if file.backup is not Backup.NONE and file not in self._confirmed]

    async def _confirm(self, files: Sequence[Candidate]) -> None:
        for backup in sorted(self._backups):
            asked = [file for file in files if file.backup is backup]
            found = await self._backups[backup]([(file.key, file.h1) for file in asked]) if asked else ()
            for file in asked:
                if (file.key, file.h1) in found:
                    self._confirmed.add(file)
                else:
                    file.is_queued |= backup is Backup.BUCKET
                    file.backup = self._best_backup(file, (other for other in Backup if other > backup))

    def delete(self, chosen: Sequence[Candidate], reason: str) -> list[int]:
        """Delete chosen files, unless a build or a project needs them by now, and return their sizes. Blocks."""
        needed = self._interest().needed if any(file.backup is Backup.NONE for file in chosen) else ()
        sizes = []
        for file in chosen:
            stop_if_cancelled()
            is_last = file.backup is Backup.NONE
            if is_last and str(file.key) in needed:
                continue
            try:
                size = self._delete(file, f"{reason}; {_REASONS[file.backup]}")
            except StoreError as error:
                log.warning("failed to evict a file", file=str(file.key), error=str(error))
                continue
            if size:
                sizes.append(size)
            if size and is_last and file.key.kind is FileKind.ZIP:
                log.info("deleted a version that may exist nowhere else", module=str(file.key.module), reason=reason)
        return sizes

    def _delete(self, file: Candidate, reason: str) -> int:
        if self._store.linked.includes(self.files[file]):  # It was linked after it was chosen.
            return 0
        return self._listed[file].evict(reason)

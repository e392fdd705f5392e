"""Deletes the private copies that this machine has kept only for a team, as it leaves that team.

A copy goes only if a teammate has just read back the same content. The node holds `evicting` until it has left, and
so confirms nothing in the meantime. Two members that leave at once therefore cannot rely on each other.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.errors import StoreError
from p2pmods.builds.replication.confirmations import find_one_copy
from p2pmods.go.gomod.module import FileKind
from p2pmods.protocol.replication.needs import Need
from p2pmods.store.evictable import evictable_files

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable

    from p2pmods.base.reports.last_copies import LeaveReport, LeftCopiesReport
    from p2pmods.builds.projects.reports import ProjectReports
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.store.types import StoredFile

_REASON: Final = "this machine has left the team; a teammate has it"

log = structlog.get_logger()


@dataclass(eq=False, kw_only=True)
class Departure:
    """One departure from `team`. `is_shared` says which paths it shared before, and `leave` leaves it."""

    team: str
    mesh: Mesh | None
    is_shared: Callable[[str], bool]
    leave: Callable[[], Awaitable[bool]]
    projects: ProjectReports
    evicting: trio.Lock

    async def run(self) -> LeaveReport:
        """Leave the team, even if the cache cannot be read. Raises UserError, and then deletes nothing."""
        async with self.evicting:
            try:
                needed = await trio.to_thread.run_sync(self._needed_by_team)
                confirmed = await self._confirm(needed)
            except StoreError as error:
                log.warning("failed to list the copies for a team", error=str(error))
                return {"left": await self.leave()}
            if not await self.leave():
                return {"left": False}
            await self.projects.used_files.update()
            try:
                return {"left": True, "copies": await trio.to_thread.run_sync(self._delete, needed, confirmed)}
            except StoreError as error:
                log.warning("failed to delete the copies for a team", error=str(error))
                return {"left": True}

    def _needed_by_team(self) -> set[str]:
        last_copies = self.projects.last_copies
        record = last_copies.record()
        return {need.name for team in last_copies.teams() if team.name == self.team for need in team.needs_in(record)}

    async def _confirm(self, needed: Collection[str]) -> set[Need]:
        if (mesh := self.mesh) is None:
            return set()
        await self.projects.used_files.update()
        copies = await trio.to_thread.run_sync(lambda: self._only_for_others(self._private_files(needed)))
        needs = [_need(file) for file in copies if mesh.policy.is_team_module(file.key.module.path)]
        return await find_one_copy(mesh, needs, needed)

    def _private_files(self, needed: Collection[str]) -> list[StoredFile]:
        """Return the team's files, including copies from a time when it shared more paths."""
        return [
            file
            for file in self.projects.store.kept.all()
            if file.h1 and not file.proven
            if self.is_shared(file.key.module.path) or (file.is_pinned and str(file.key) in needed)
        ]

    def _only_for_others(self, files: Iterable[StoredFile]) -> list[StoredFile]:
        """Return the copies that no local client has requested, and that nothing but the team needs."""
        wanted = {Need(need.name, need.h1) for need in self._other_needs()}
        unused = filter(self.projects.store.kept.is_unrequested, files)
        unwanted = (file for file in unused if wanted.isdisjoint([_need(file), Need(str(file.key))]))
        return [file for file in unwanted if not self._is_in_module_cache(file)]

    def _other_needs(self) -> set[Need]:
        """Return the needs of this machine's projects and commands, and those of its other teams."""
        self.projects.follower.check_trees()  # A go.sum may have changed a moment ago.
        record = self.projects.last_copies.record()
        needs = {need for owner, entry in record.entries.items() if not owner.team for need in entry.needs}
        needs.update(self.projects.last_copies.needs_of_deleted())
        needs.update(need for _, need in self.projects.used_files.recent())
        for team in self.projects.last_copies.teams():
            if team.name != self.team:
                needs.update(team.needs_in(record), map(Need, team.announced()))
        return needs

    def _is_in_module_cache(self, file: StoredFile) -> bool:
        """A file gets into Go's cache only for a local command or project, even if the node puts it there."""
        cache = self.projects.local_files.module_cache
        return cache is not None and cache.find(file.key) is not None and cache.read_h1(file.key) == file.h1

    def _delete(self, needed: Collection[str], confirmed: Collection[Need]) -> LeftCopiesReport:
        """List the files again, because some may have arrived or been used since, and delete the confirmed ones."""
        evictable = evictable_files(self.projects.store)  # A file that is requested after this stays.
        files = self._private_files(needed)
        for_others = set(map(_need, self._only_for_others(files)))
        spare = for_others.intersection(confirmed)
        staying = {file.key.module for file in files if file.key.kind is FileKind.ZIP and _need(file) not in spare}
        for entry in evictable:
            file = entry.row
            serves_zip = file.key.kind is FileKind.MOD and file.key.module in staying
            if file.is_pinned and _need(file) in spare and not serves_zip:
                entry.evict(_REASON)
        remaining = set(map(_need, self._private_files(needed)))
        own = _versions(remaining - for_others)
        return {
            "deleted": sorted(_versions(for_others - remaining)),
            "unconfirmed": sorted({str(need.key.module) for need in for_others & remaining} - own),
            "own": sorted(own),
        }


def _need(file: StoredFile) -> Need:
    return Need(str(file.key), file.h1 or "")


def _versions(needs: Iterable[Need]) -> set[str]:
    return {str(need.key.module) for need in needs if need.is_zip}

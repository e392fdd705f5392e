"""Knows which files this machine must not lose, and who else has them.

Most files can be downloaded again, but this machine may have the last copy of a private version, or of one that has
vanished from the upstream. Before such a file is deleted, the node must know whether a project needs it and whether a
teammate has it. The record in `needs_record.py` answers the first question, and the teammates' announcements answer
the second.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Final, Protocol

import trio

from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import StoreError
from p2pmods.base.system.state_files import DamagedFile
from p2pmods.builds.projects.known.known_project import NeedList, Whereabouts, distinct
from p2pmods.builds.projects.retention.checkouts import CheckoutWatch
from p2pmods.builds.projects.retention.missing_projects import missing_project_reports, needed_only_by
from p2pmods.builds.projects.retention.needs_record import MERGED, PUBLISHED, Entry, NeedsRecord, Owner, State
from p2pmods.builds.projects.retention.observation import Observation
from p2pmods.builds.projects.retention.protections import find_protections
from p2pmods.builds.projects.retention.record_file import decode_record, encode_record
from p2pmods.builds.projects.retention.record_update import update_record
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.state_file import StateFile
from p2pmods.protocol.replication.needs import MAX_NAME, Need
from p2pmods.store.deletion_rule import Demand, Interest

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from p2pmods.base.concurrency.foreground import Foreground
    from p2pmods.base.reports.projects import MissingProject, ProtectionReport
    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.builds.projects.retention.inventory import Inventory, KeptFile
    from p2pmods.store.store import Store

OWN_PUBLISHED: Final = Owner("", "", PUBLISHED)
_POLLS_PER_CHECK: Final = 3  # of the projects' directories
_POLLS_PER_SAVE: Final = 12  # while only the listed projects change, which are saved elsewhere too


class KnownTeam(Protocol):
    """What the catalogs of a team say. See `TeamNeeds`."""

    name: str

    def add_to(self, seen: Observation) -> None: ...

    def holders(self, needs: Collection[Need], *, only_online: bool) -> Mapping[Need, set[str]]: ...

    def needs_in(self, record: NeedsRecord) -> set[Need]: ...

    def announced(self) -> set[str]: ...

    def dropped_in(self, record: NeedsRecord) -> set[str]: ...

    def copied_for_teammates(self) -> set[str]: ...

    def claimed_vanished(self, *, only_reported: bool) -> set[str]: ...


class LastCopies:
    """Keeps the `NeedsRecord` up to date. Only a running node `saves` them, by flushing `file`.

    The methods are thread-safe. They block, and raise StoreError if the record or the index cannot be read.
    """

    def __init__(
        self,
        store: Store,
        projects: Projects,
        inventory: Inventory,
        teams: Callable[[], Sequence[KnownTeam]],
        *,
        saves: bool,
    ) -> None:
        self.teams = teams
        self._store = store
        self._projects = projects
        self._inventory = inventory
        self._saves = saves
        self._watch = CheckoutWatch(projects)
        self.file = StateFile(store.data, DeclaredFile.LAST_NEEDS)
        self._record: NeedsRecord | None = None
        self._saved: NeedsRecord | None = None
        self._saved_at = -math.inf
        self._save_interval = 0.0

    async def run(self, foreground: Foreground, interval: float) -> None:
        """Record each change of this machine's projects, before they can be forgotten. Runs until canceled."""
        recorded = None
        self._save_interval = _POLLS_PER_SAVE * interval
        try:
            for poll in count():
                await trio.sleep_until(next_tick(interval))
                if poll % _POLLS_PER_CHECK == 0:
                    await trio.to_thread.run_sync(self.check_directories)
                if recorded != self.version or self._is_save_due():
                    await foreground.wait_idle()
                    recorded = self.version
                    with suppress(StoreError):  # Eviction reports it.
                        await trio.to_thread.run_sync(self.record)
                    await trio.to_thread.run_sync(self.file.flush)
                    await trio.to_thread.run_sync(self._projects.end_batch)  # It has the days of disappearance.
        finally:
            with self.file.lock:
                self._save_interval = 0.0
                if self._record is not None and self._is_save_due():
                    self._save_later(self._record)

    @property
    def version(self) -> object:
        """A value that changes whenever the needs of this machine may have. Never blocks."""
        return self._projects.version, self._watch.changes

    def check_directories(self) -> None:
        """Find out which projects' directories are missing. This works even without the record."""
        self._watch.check(self.forgotten())

    def forgotten(self) -> dict[str, Whereabouts]:
        """Return the projects that only the record still has, by directory, or none if it cannot be read."""
        with suppress(StoreError):
            checkouts = (self._record or self.record()).checkouts
            known = {project.directory for project in self._projects.known()}
            return {name: item for name, item in checkouts.items() if name not in known}
        return {}

    def _is_save_due(self) -> bool:
        record, saved = self._record, self._saved
        if not self._saves or record is None or record is saved:
            return False
        if saved is None or time.monotonic() >= self._saved_at + self._save_interval:
            return True
        return record.irrecoverable_entries != saved.irrecoverable_entries

    def record(self) -> NeedsRecord:
        """Return the record, including all that the node can see now. This writes nothing."""
        with self.file.lock:
            before = self._record or self._read()
            self._record = update_record(before, self._look(before), self._inventory.find)
            if self._is_save_due():
                self._save_later(self._record)
            return self._record

    def needed(self) -> frozenset[Need]:
        """Return the published files, and those that a project needed when it was last seen."""
        return self.record().needs

    def needed_until_removed(self) -> frozenset[Need]:
        """Return the `needed` files, and those of the projects that have been missing for over a month.

        Eviction may delete the latter when it needs space. But such a project may only have been moved, so nothing
        else deletes them without a warning.
        """
        return self.needed() | self.needs_of_deleted()

    def needs_of_deleted(self) -> set[Need]:
        """Return the needs of the projects that have moved on. A removed one has none."""
        projects = [project for project in self._projects.moved_on() if not project.is_tool_clone]
        lists = {needs for item in projects for needs in (item.listed, item.fetched, item.rest)}
        return set[Need]().union(*lists)

    def missing_projects(self) -> list[MissingProject]:
        """Return the missing projects that alone protect an irreplaceable version. Call `check_directories` first."""
        record = self.record()
        missing = {name: item for name, item in record.checkouts.items() if item.missing_since and not item.is_added}
        if not missing:
            return []
        zips = needed_only_by(record, missing)
        at_risk = {need.name for need in self.irreplaceable(zips) if not self._inventory.is_refused(need.name)}
        return missing_project_reports(record, missing, at_risk, self._projects.project_ttl)

    def protections(self, zips: Collection[str]) -> list[ProtectionReport]:
        """Return everything that protects some of the zips with these names."""
        if not zips:
            return []
        self.check_directories()
        record = self.record()
        return find_protections(record, self._look(record), self._projects, self._watch, zips)

    def claimed_vanished(self, *, only_reported: bool = False) -> frozenset[str]:
        """Return the names of the public zips that teammates pass on, or only those that they report too."""
        return frozenset[str]().union(*(team.claimed_vanished(only_reported=only_reported) for team in self.teams()))

    def interest(self, team_demand: Mapping[str, Demand]) -> Interest:
        """Return what the deletion rule must know about the projects. `team_demand` is `Plan.demand`."""
        self.check_directories()
        projects, record = self._projects.all(), self.record()
        own = {
            need.name: Demand.OWN
            for project in distinct(projects)
            for need in project.needs(self._projects.platforms)
        }
        rests = {project.rest for project in projects}
        rest = {need.name: Demand.REPOSITORY for needs in rests for need in needs}
        return Interest({**rest, **team_demand, **own}, record.names, frozenset(record.released))

    def irreplaceable(self, needs: Iterable[Need]) -> dict[Need, KeptFile]:
        """Return those private or vanished files that are in the data directory."""
        vanished = self._store.vanished.names()
        found = self._inventory.find([need for need in needs if need.h1 or need.name in vanished])
        return {need: file for need, file in found.items() if need.name in vanished or not file.is_verified}

    def other_holders(self, needs: Collection[Need], *, only_online: bool = False) -> dict[Need, set[str]]:
        """Return the other members whose catalogs say that they have each file."""
        found = {need: set[str]() for need in needs}
        for team in self.teams() if needs else ():
            for need, members in team.holders(needs, only_online=only_online).items():
                found[need] |= members
        return found

    def only_here(
        self, team: str | None = None, is_shared: Callable[[str], bool] = lambda _path: False
    ) -> list[Need]:
        """Return the needed zips that may be lost with this machine, or only those that a `team` knows of.

        The paths for which `is_shared` is true count for that team even if nothing was announced. So do the
        files that the team heard of before their project went missing for a month.

        A running node counts only the members that are online, because the others may have gone for good.
        """
        record = self.record()
        needs = self.needed_until_removed()
        if team is not None:
            teams = [known for known in self.teams() if known.name == team]
            dropped = {name for known in teams for name in known.dropped_in(record)}
            own = frozenset(need for need in needs if is_shared(need.path) or need.name in dropped)
            needs = own.union(*(known.needs_in(record) for known in teams))
        zips = self.irreplaceable(need for need in needs if need.is_zip)
        holders = self.other_holders(zips, only_online=True)
        alone = {need._replace(size=file.size) for need, file in zips.items() if not holders[need]}
        return sorted(alone)

    def _look(self, before: NeedsRecord) -> Observation:
        seen = Observation()
        for project in self._projects.known():
            seen.checkouts[project.directory] = project.checkout
            if self._projects.has_moved_on(project):
                seen.ended.add(project.directory)
                continue
            for part, needs in (("listed", project.listed), ("fetched", project.fetched), ("rest", project.rest)):
                owner = Owner("", "", f"{part} {project.directory}")
                seen.needs[owner] = needs
                if project.problem:
                    seen.incomplete.add(owner)
        may_be_added = self._projects.exclusions.confirmed is not None  # The list was lost.
        for name in {owner.directory for owner in before.entries} - {"", *seen.checkouts}:
            checkout = before.checkouts.get(name) or Whereabouts(name, self._projects.clock(), may_be_added)
            checkout = self._watch.changes.get(checkout, checkout)
            seen.checkouts[name] = checkout
            if self._projects.has_moved_on(checkout) or self._projects.exclusions.removes_checkout(checkout):
                seen.ended.add(name)
        seen.needs[OWN_PUBLISHED] = _encodable(map(Need._make, self._store.file_rows.published_files()))
        seen.incomplete.add(OWN_PUBLISHED)  # The index does not list a file that was damaged.
        for team in self.teams():
            team.add_to(seen)
        return seen

    def _read(self) -> NeedsRecord:
        saved = self.file.load(partial(decode_record, share=self._projects.share), encode_record)
        if isinstance(self.file.damage, DamagedFile):
            self.file.log_damage()
            return self._everything()
        if self.file.damage is not None:
            raise StoreError(str(self.file.damage))
        self._saved = self._respelled(saved or NeedsRecord())
        return self._saved

    def _respelled(self, record: NeedsRecord) -> NeedsRecord:
        paths = (path for item in record.checkouts.values() for path in (item.real_path, item.mount, item.repository))
        if not (spellings := self._projects.spellings(paths)):
            return record
        checkouts = {name: spellings.of_checkout(item) for name, item in record.checkouts.items()}
        return replace(record, checkouts=checkouts)

    def _everything(self) -> NeedsRecord:
        """Return the record to assume if the real one is lost."""
        needs = (Need(str(file.key), file.h1) for file in self._store.kept.all() if file.h1)
        return NeedsRecord({Owner("", "", MERGED): Entry(NeedList(_encodable(needs)), State.DELISTED)})

    def _save_later(self, record: NeedsRecord) -> None:
        self.file.save_later(partial(encode_record, record))
        self._saved = record
        self._saved_at = time.monotonic()


def _encodable(needs: Iterable[Need]) -> tuple[Need, ...]:
    return tuple(need for need in needs if len(need.name) < MAX_NAME)

"""Updates the record of needs: gathers the facts about each project's files, and applies the verdicts of `decide`.

Thousands of projects may share a few lists, and few of them change. So an entry is reviewed only if there is news
about it, and the entries that are in the same situation are reviewed together.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.builds.projects.known.known_project import NeedList
from p2pmods.builds.projects.retention.announced_files import AnnouncedFiles
from p2pmods.builds.projects.retention.last_needs import FileFacts, ProjectState, Verdict, decide
from p2pmods.builds.projects.retention.needs_record import (
    ANY_MEMBER,
    INHERITED,
    MERGED,
    PUBLISHED,
    Entry,
    Member,
    NeedsRecord,
    Owner,
    State,
)
from p2pmods.protocol.replication.dropped import Dropped, file_id

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from p2pmods.builds.projects.retention.observation import Observation
    from p2pmods.protocol.replication.needs import Need

    FindCached = Callable[[Collection[Need]], Iterable[Need]]

MAX_SILENT_ENTRIES: Final = 500  # Older ones are merged, and then stay for good.
MAX_DROPPED_LISTS: Final = 1000  # members whose dropped files are remembered
MAX_RELEASED: Final = 50_000  # zips that are remembered as needed earlier


def update_record(before: NeedsRecord, seen: Observation, find_cached: FindCached) -> NeedsRecord:
    """Return the updated record, or `before` itself. `find_cached` returns those of some files that are cached."""
    entries = dict(before.entries)
    for owner in seen.needs:
        entries.setdefault(owner, Entry())
    _add_passed_on(entries, seen, find_cached)

    dropped = _latest_dropped(before.dropped, seen)
    review = _Review(before, seen, dropped, find_cached)
    entries = {owner: review.updated(owner, entry) for owner, entry in entries.items()}

    _add_lost_published(entries, seen, find_cached)
    _merge_oldest(entries)
    entries = {owner: entry for owner, entry in entries.items() if entry.needs}
    directories = {owner.directory for owner in entries}
    checkouts = {name: item for name, item in seen.checkouts.items() if name in directories}

    record = before
    if (entries, checkouts, dropped) != (before.entries, before.checkouts, before.dropped):
        released = tuple(dict.fromkeys((*before.released, *review.released)))
        record = NeedsRecord(entries, released[-MAX_RELEASED:], checkouts, before.announced, dropped)
    return _with_announced(record, before, seen)


class _Situation(NamedTuple):
    """Everything about an entry on which the facts about its files depend."""

    project: ProjectState
    recorded: tuple[Need, ...]
    listed: tuple[Need, ...]
    is_own: bool
    is_published: bool
    dropped_by: Member | None  # the member whose list of dropped files applies to the entry
    taken_back_by: Member | None  # the member for which the entry stands in, if that is back


class _Review:
    """One review of all entries. `released` collects the names of the cached zips that projects release."""

    def __init__(
        self, before: NeedsRecord, seen: Observation, dropped: Mapping[Member, Dropped], find_cached: FindCached
    ) -> None:
        self.released: list[str] = []
        self._before = before
        self._seen = seen
        self._dropped = dropped
        self._find_cached = find_cached
        self._results: dict[_Situation, tuple[Need, ...]] = {}

    def updated(self, owner: Owner, entry: Entry) -> Entry:
        situation = self._situation(owner, entry)
        state = self._next_state(owner, entry.state)
        if self._has_no_news(owner, entry, situation):
            return entry if state is entry.state else Entry(entry.needs, state)
        if (needs := self._results.get(situation)) is None:
            needs = self._results[situation] = self._protected_files(situation)
        return Entry(needs, state)

    def _situation(self, owner: Owner, entry: Entry) -> _Situation:
        is_back = owner.project == INHERITED and self._seen.is_present(owner)
        return _Situation(
            project=self._project_state(owner, entry),
            recorded=entry.needs,
            listed=self._seen.needs.get(owner, ()),
            is_own=not owner.team,
            is_published=owner.project == PUBLISHED,
            dropped_by=owner.teammate if self._applies_dropped_list(owner) else None,
            taken_back_by=owner.teammate if is_back else None,
        )

    def _project_state(self, owner: Owner, entry: Entry) -> ProjectState:
        seen = self._seen
        if owner.directory in seen.ended:
            return ProjectState.ENDED
        if owner in seen.needs:
            return ProjectState.PARTLY_READ if owner in seen.incomplete else ProjectState.READ
        if entry.state is State.SEEN and owner.team in seen.teams:
            return ProjectState.JUST_SILENT
        return ProjectState.SILENT

    def _applies_dropped_list(self, owner: Owner) -> bool:
        """Return whether the member's list is about this entry, and is newer than the entry's own list."""
        if (dropped := self._dropped.get(owner.teammate)) is None:
            return False
        if owner in self._seen.needs and self._seen.dropped.get(owner.teammate) == dropped:
            return False  # Both are from one catalog.
        return owner.project in (INHERITED, MERGED) or owner.project in self._named_sets[owner.teammate]

    def _next_state(self, owner: Owner, state: State) -> State:
        seen = self._seen
        if owner in seen.needs:
            return State.SEEN
        if owner.team not in seen.teams or state is State.DELISTED:
            return state
        if owner.project == PUBLISHED:  # It cannot be hidden.
            return State.ABSENT
        last_catalog_lacks_it = owner.teammate in seen.expired and owner.project != INHERITED
        return State.DELISTED if seen.is_present(owner) or last_catalog_lacks_it else State.ABSENT

    def _has_no_news(self, owner: Owner, entry: Entry, situation: _Situation) -> bool:
        """Return whether the entry certainly keeps its files. This only saves time."""
        if situation.project in (ProjectState.READ, ProjectState.PARTLY_READ):
            is_same_list = situation.listed is situation.recorded or situation.listed == situation.recorded
            return is_same_list and situation.dropped_by is None
        if situation.project is not ProjectState.SILENT or situation.taken_back_by is not None:
            return False
        if situation.dropped_by is None:
            return True
        is_already_applied = self._dropped[owner.teammate] == self._before.dropped.get(owner.teammate)
        return is_already_applied and entry is self._before.entries.get(owner)

    def _protected_files(self, situation: _Situation) -> tuple[Need, ...]:
        protected = []
        for need, facts in self._facts(situation):
            verdict = decide(facts)
            if verdict is Verdict.LOST_BY_PUBLISHER:
                protected.append(need._replace(size=0))  # The publisher no longer offers it.
            elif verdict.is_protected:
                protected.append(need)
            elif need.is_zip and facts.is_cached and verdict is not Verdict.TAKEN_BACK:
                self.released.append(need.name)
        needs = NeedList(protected)
        return situation.listed if needs == situation.listed else needs  # The former shares its memory.

    def _facts(self, situation: _Situation) -> Iterable[tuple[Need, FileFacts]]:
        """Yield the listed files, and then the other recorded ones."""
        listed = {need.name for need in situation.listed}
        unlisted = [need for need in situation.recorded if need.name not in listed]
        files = [*situation.listed, *unlisted]
        dropped = self._dropped[situation.dropped_by].among(files) if situation.dropped_by else set()
        taken_back = self._listed_by(situation.taken_back_by) if situation.taken_back_by else set()
        cached = set(self._find_cached([*unlisted, *dropped]))  # It makes no difference for the others.
        is_silent_here = situation.is_own and situation.project is ProjectState.JUST_SILENT
        announced = self._announced_names if is_silent_here else set()
        for need in files:
            facts = FileFacts(
                project=situation.project,
                is_listed=need.name in listed,
                is_cached=need in cached,
                is_published=situation.is_published,
                is_announced=need.name in announced,
                is_dropped=need in dropped,
                is_taken_back=need.name in taken_back,
            )
            yield need, facts

    def _listed_by(self, member: Member) -> set[str]:
        lists = [needs for owner, needs in self._seen.needs.items() if owner.teammate == member]
        return {need.name for needs in lists for need in needs}

    @cached_property
    def _named_sets(self) -> dict[Member, set[str]]:
        return {member: {name.hex() for name in dropped.ids} for member, dropped in self._dropped.items()}

    @cached_property
    def _announced_names(self) -> set[str]:
        earlier = {need.name for files in self._before.announced.values() for need in files.needed}
        lists = [needs for catalog in self._seen.announced.values() for needs in catalog.values()]
        return earlier | {need.name for needs in lists for need in needs}


def _latest_dropped(known: Mapping[Member, Dropped], seen: Observation) -> dict[Member, Dropped]:
    """Return each member's latest list of dropped files. A member that is present speaks for itself."""
    latest = dict(known)
    for member, item in (*seen.dropped.items(), *seen.dropped_secondhand):
        if member[1] != ANY_MEMBER and item.serial > latest.get(member, Dropped()).serial:
            latest[member] = item
    for owner, serials in seen.passed_on.items():
        item = latest.get(owner.teammate, Dropped())
        if item.ids:  # A teammate with later news may have seen the member need a file again.
            needed = {file_id(need) for need, serial in serials.items() if serial >= item.serial}
            latest[owner.teammate] = item._replace(ids=tuple(name for name in item.ids if name not in needed))
    latest |= {member: item for member, item in seen.dropped.items() if member in seen.present}
    newest_first = sorted(latest.items(), key=lambda pair: -pair[1].serial)
    return dict(newest_first[:MAX_DROPPED_LISTS])


def _add_passed_on(entries: dict[Owner, Entry], seen: Observation, find_cached: FindCached) -> None:
    """Add the cached files that teammates pass on for an absent member, to the entry that stands in for it."""
    for owner, needs in seen.passed_on.items():
        if seen.is_present(owner):
            continue
        if entries.get(owner, Entry()).state is State.DELISTED:  # The member has gone for a second time.
            _add(entries, owner._replace(project=MERGED), entries.pop(owner).needs, State.DELISTED)
        recorded = entries.get(owner, Entry()).needs
        _add(entries, owner, find_cached(needs.keys() - recorded), State.ABSENT)


def _add_lost_published(entries: dict[Owner, Entry], seen: Observation, find_cached: FindCached) -> None:
    """Add the passed-on files of a member's published versions. An older node stops listing a zip that it loses."""
    for stand_in, needs in seen.passed_on.items():
        owner = stand_in._replace(project=PUBLISHED)
        if not seen.is_present(owner) or owner not in entries:
            continue
        names = {need.name for need in entries[owner].needs}
        versions = {name.rpartition(".")[0] for name in names}
        lost = [need for need in needs if need.name not in names and need.name.rpartition(".")[0] in versions]
        _add(entries, owner, (need._replace(size=0) for need in find_cached(lost)), entries[owner].state)


def _merge_oldest(entries: dict[Owner, Entry]) -> None:
    """Bound the number of entries, without releasing any file."""
    silent = [owner for owner, entry in entries.items() if entry.state is not State.SEEN and entry.needs]
    separate = [owner for owner in silent if owner.member != ANY_MEMBER]
    oldest = [(owner.team, entries.pop(owner)) for owner in separate[:-MAX_SILENT_ENTRIES]]
    for team, (needs, state) in dict.fromkeys(oldest):
        _add(entries, Owner(team, ANY_MEMBER, f"{MERGED} {state}"), needs, state)


def _add(entries: dict[Owner, Entry], owner: Owner, needs: Iterable[Need], state: State) -> None:
    """Add files to an entry. Sizes differ between announcers, and do not make a file new."""
    offered = {(need.name, need.h1): need for need in needs}
    if not offered:
        return
    old = entries.get(owner, Entry()).needs
    known = {(need.name, need.h1) for need in old}
    new = [need for file, need in offered.items() if file not in known]
    entries[owner] = Entry(NeedList((*old, *new)), state)


def _with_announced(record: NeedsRecord, before: NeedsRecord, seen: Observation) -> NeedsRecord:
    """Add what this machine's catalogs say now, and note which announced files its projects have released."""
    announced = dict(before.announced)
    for team, catalog in seen.announced.items():
        recorded = before.own_names.union(record.own_names, record.released)
        earlier = announced.get(team, AnnouncedFiles())
        announced[team] = earlier.updated(catalog, protected=record.own_names, recorded=recorded)
    return record if announced == before.announced else replace(record, announced=announced)

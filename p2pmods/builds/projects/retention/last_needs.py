"""The record of what each project needed when it was last seen, which is saved in DATA/last-needs.json.

The node forgets old projects, and the announcements of absent teammates expire. If their files lost protection at
that point, eviction could delete the last copy of a module that an old project still needs.

So nothing in this record expires, and silence ends nothing. A file leaves it when the same project is seen again
without that file, when this machine's project has moved on, or when its member says that it has dropped the file.
Once a project is *out of sight*, which means that neither this machine nor a teammate lists it, its entry shrinks to
the files that this machine has.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cache, cached_property
from itertools import chain, zip_longest
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from p2pmods.builds.projects.known.known_project import Whereabouts
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.protocol.replication.dropped import MAX_DROPPED, Dropped, file_id, split_ids
from p2pmods.protocol.replication.needs import Need, decode_numbers, encode_needs, encode_numbers, parse_need

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Container, Iterable, Mapping

    FindKept = Callable[[Collection[Need]], Iterable[Need]]
    Member = tuple[str, str]  # a team, and a member's name in it

MAX_RETIRED: Final = 500  # entries that are out of sight; older ones are merged, and then stay for good
MAX_WITNESSED: Final = 1000  # members whose dropped files are remembered
MAX_FORMER: Final = 50_000  # zips that are remembered as needed earlier
# These are the values of `Owner.project` that name no project.
PUBLISHED: Final = "published"  # the versions that the member has published
INHERITED: Final = "inherited"  # the member's files that other members have passed on
MERGED: Final = "merged"  # the files of entries that have lost their own
ANY_MEMBER: Final = "00000000"  # the `Owner.member` of merged entries


class Owner(NamedTuple):
    """Whose needs an entry lists. For this machine, `team` and `member` are empty."""

    team: str
    member: str
    project: str

    @property
    def directory(self) -> str:
        """The directory of this machine's project, or "" for any other entry."""
        return "" if self.team or self.member else self.project.partition(" ")[2]


class State(StrEnum):
    """How an entry's project was last seen."""

    SEEN = "seen"
    ABSENT = "absent"  # Its member has gone.
    DELISTED = "withdrawn"  # Its member has stopped listing it. It may be hidden now, so it is not passed on.


class Entry(NamedTuple):
    """The last needs of one project."""

    needs: tuple[Need, ...]
    state: State = State.SEEN


class Told(NamedTuple):
    """The files that this machine has announced to one team. It may reveal that it has dropped only these."""

    needed: frozenset[Need] = frozenset()
    dropped: tuple[Need, ...] = ()  # private files, then zips; of each kind the latest first
    sets: tuple[bytes, ...] = ()  # the IDs of the sets whose projects the record has had, the latest first

    def to_announce(self, needed_again: Container[str]) -> Dropped:
        files = [file_id(need) for need in self.dropped if need.name not in needed_again]
        in_turns = chain.from_iterable(zip_longest(self.sets, files))  # The list may be cut short.
        return Dropped(ids=tuple(filter(None, in_turns)) if files else ())


@dataclass(slots=True)
class Sighting:
    """Everything that the node can see at one moment.

    `teams` are those whose catalogs it has read, and `present` has the team and the name of each member that takes
    part in them. `expired` has those whose last catalog is known, but too old. `incomplete` are the projects that may
    need more than `needs` shows. `passed_on` has the files that teammates announce in the name of other members,
    each with the serial of the latest catalog of that member that its announcer may have seen.

    `signed` has the dropped files in each member's own catalog, and `repeated` those in other members' catalogs.
    `announced` has the sets in this machine's catalog by team. `checkouts` and `moved_on` go by its directories.
    """

    needs: dict[Owner, tuple[Need, ...]] = field(default_factory=dict)
    incomplete: set[Owner] = field(default_factory=set)
    passed_on: dict[Owner, dict[Need, int]] = field(default_factory=dict)
    teams: set[str] = field(default_factory=lambda: {""})
    present: set[tuple[str, str]] = field(default_factory=lambda: {("", "")})
    expired: set[tuple[str, str]] = field(default_factory=set)
    signed: dict[Member, Dropped] = field(default_factory=dict)
    repeated: list[tuple[Member, Dropped]] = field(default_factory=list)
    announced: dict[str, dict[bytes, tuple[Need, ...]]] = field(default_factory=dict)
    checkouts: dict[str, Whereabouts] = field(default_factory=dict)
    moved_on: set[str] = field(default_factory=set)

    def is_present(self, owner: Owner) -> bool:
        return (owner.team, owner.member) in self.present


@dataclass(frozen=True)
class LastNeeds:
    """The record, oldest entry first. `former` has the names of zips that a project has moved on from."""

    entries: Mapping[Owner, Entry] = field(default_factory=dict)
    former: tuple[str, ...] = ()
    checkouts: Mapping[str, Whereabouts] = field(default_factory=dict)  # by directory
    told: Mapping[str, Told] = field(default_factory=dict)  # by team
    dropped: Mapping[Member, Dropped] = field(default_factory=dict)  # the latest known list of each member

    @cached_property
    def own_names(self) -> frozenset[str]:
        distinct = {id(entry.needs): entry.needs for owner, entry in self.entries.items() if not owner.team}
        return frozenset(need.name for needs in distinct.values() for need in needs)

    @cached_property
    def needs(self) -> frozenset[Need]:
        distinct = {id(entry.needs): entry.needs for entry in self.entries.values()}
        return frozenset[Need]().union(*distinct.values())

    @cached_property
    def names(self) -> frozenset[str]:
        return frozenset(need.name for need in self.needs)

    def after(self, sighting: Sighting, find_kept: FindKept) -> LastNeeds:
        """Return the record after a sighting. `find_kept` returns those of some files that this machine has."""
        entries = dict(self.entries)
        dropped = _latest_dropped(self.dropped, sighting)
        ended = _replace_seen(entries, sighting, find_kept)
        moved_on = [entries.pop(owner).needs for owner in list(entries) if owner.directory in sighting.moved_on]
        if moved_on:
            ended += find_kept(set[Need]().union(*moved_on))
        _retire_missing(entries, sighting, find_kept, lambda: self._told_names(sighting))
        _inherit(entries, sighting, find_kept)
        ended += self._remove_dropped(entries, dropped, sighting, find_kept)
        _merge_oldest(entries)
        entries = {owner: entry for owner, entry in entries.items() if entry.needs}
        directories = {owner.directory for owner in entries}
        checkouts = {name: item for name, item in sighting.checkouts.items() if name in directories}
        record = self
        if (entries, checkouts, dropped) != (self.entries, self.checkouts, self.dropped):
            former = dict.fromkeys((*self.former, *(need.name for need in ended if need.is_zip)))
            record = LastNeeds(entries, tuple(former)[-MAX_FORMER:], checkouts, self.told, dropped)
        told = {**self.told, **{team: self._told(team, sets, record) for team, sets in sighting.announced.items()}}
        return record if told == self.told else replace(record, told=told)

    def _told_names(self, sighting: Sighting) -> set[str]:
        lists: list[Iterable[Need]] = [told.needed for told in self.told.values()]
        lists += [needs for sets in sighting.announced.values() for needs in sets.values()]
        return {need.name for needs in lists for need in needs}

    def _told(self, team: str, sets: Mapping[bytes, tuple[Need, ...]], new: LastNeeds) -> Told:
        """Return what a team has been told, given the `sets` in this machine's catalog and the `new` record."""
        old = self.told.get(team, Told())
        # A catalog can outlive the record, so a file that the record has never had is not dropped.
        recorded = self.own_names.union(new.own_names, new.former)
        announced = set[Need]().union(*{id(needs): needs for needs in sets.values()}.values())
        unknown = {need for need in announced if need.name not in recorded}
        files = {need.name: need for need in sorted(announced - unknown - old.needed)}
        files |= {need.name: need for need in old.needed}
        unknown_zips = {need for need in unknown if need.is_zip and not is_toolchain(need.path)}
        covered = [name for name, needs in sets.items() if not unknown_zips or unknown_zips.isdisjoint(needs)]
        ids = tuple(dict.fromkeys((*covered, *old.sets)))[: MAX_DROPPED // 2]
        needed = {name: need for name, need in files.items() if name in new.own_names}
        latest = sorted(files.keys() - needed.keys() - {need.name for need in old.dropped})
        dropped = [*(files[name] for name in latest), *(need for need in old.dropped if need.name not in needed)]
        dropped.sort(key=lambda need: (not need.h1, not (need.h1 or need.is_zip)))
        return Told(frozenset(needed.values()), tuple(dropped[:MAX_DROPPED]), ids)

    def _remove_dropped(
        self, entries: dict[Owner, Entry], dropped: Mapping[Member, Dropped], sighting: Sighting, find_kept: FindKept
    ) -> list[Need]:
        """Remove the files that their members have dropped, and return the kept ones."""
        ended: list[Need] = []
        spoken_for = cache(lambda member: {INHERITED, MERGED, *(name.hex() for name in dropped[member].ids)})
        for owner, entry in entries.items():
            member = owner[:2]
            if member not in dropped:
                continue
            is_latest = owner in sighting.needs and sighting.signed.get(member) == dropped[member]
            is_done = entry is self.entries.get(owner) and dropped[member] == self.dropped.get(member)
            if is_latest or is_done or owner.project not in spoken_for(member):
                continue
            if files := dropped[member].among(entry.needs):
                entries[owner] = entry._replace(needs=tuple(need for need in entry.needs if need not in files))
                ended += find_kept(files)
        return ended

    @property
    def out_of_sight(self) -> dict[Owner, Entry]:
        """The entries that another sighting might not bring back."""
        entries = self.entries.items()
        return {
            owner: entry for owner, entry in entries if entry.state is not State.SEEN or owner.project == PUBLISHED
        }

    def to_json(self) -> dict[str, Any]:
        lists: dict[tuple[Need, ...], int] = {}  # Many projects have the same needs.
        distinct = {id(entry.needs): entry.needs for entry in self.entries.values()}
        indexes = {key: lists.setdefault(needs, len(lists)) for key, needs in distinct.items()}
        entries = [[*owner, entry.state, indexes[id(entry.needs)]] for owner, entry in self.entries.items()]
        numbers: dict[Need, int] = {}
        encoded = [encode_numbers(needs, numbers) for needs in lists]
        told = {
            team: [
                encode_numbers(item.needed, numbers),
                encode_numbers(item.dropped, numbers),
                b"".join(item.sets).hex(),
            ]
            for team, item in self.told.items()
        }
        return {
            "entries": entries,
            "lists": encoded,
            "needs": encode_needs(numbers),
            "former": self.former,
            "checkouts": {name: item[:5] for name, item in self.checkouts.items()},  # Earlier releases expect five.
            "missing_since": {
                name: item.missing_since for name, item in self.checkouts.items() if item.missing_since
            },
            "told": told,
            "dropped": [[*member, item.serial, b"".join(item.ids).hex()] for member, item in self.dropped.items()],
        }

    @classmethod
    def from_json(cls, saved: Any, share: Callable[[tuple[Need, ...]], tuple[Need, ...]] = tuple) -> LastNeeds:
        """Decode a result of `to_json`. Other input raises one of the errors that `read_json` expects."""
        table = list(map(parse_need, saved["needs"]))
        lists = [share(decode_numbers(numbers, table)) for numbers in saved["lists"]]
        entries = {}
        for team, member, project, state, number in saved["entries"]:
            entries[Owner(*_parse_member(team, member), str(project))] = Entry(lists[number], State(state))
        since = saved.get("missing_since", {})
        checkouts = {
            name: Whereabouts(
                str(path), float(at), bool(is_added), str(mount), str(repository), float(since.get(name, 0))
            )
            for name, (path, at, is_added, mount, repository) in saved.get("checkouts", {}).items()
        }
        told = {
            team: Told(frozenset(decode_numbers(needed, table)), decode_numbers(ended, table), _parse_ids(sets))
            for team, (needed, ended, sets) in saved.get("told", {}).items()
        }
        dropped = {
            _parse_member(team, member): Dropped(int(serial), _parse_ids(ids))
            for team, member, serial, ids in saved.get("dropped", ())
        }
        return cls(entries, tuple(map(str, saved["former"])), checkouts, told, dropped)


def _parse_ids(text: str) -> tuple[bytes, ...]:
    return split_ids(bytes.fromhex(text))


def _parse_member(team: Any, member: Any) -> Member:
    if team and len(bytes.fromhex(member).hex()) != len(ANY_MEMBER):
        raise ValueError("invalid member")
    return str(team), str(member)


def _latest_dropped(known: Mapping[Member, Dropped], sighting: Sighting) -> dict[Member, Dropped]:
    """Return each member's latest list. A member that is present speaks for itself."""
    latest = dict(known)
    for member, item in (*sighting.signed.items(), *sighting.repeated):
        if member[1] != ANY_MEMBER and item.serial > latest.get(member, Dropped()).serial:
            latest[member] = item
    for owner, serials in sighting.passed_on.items():
        item = latest.get(owner[:2], Dropped())
        if item.ids:  # A teammate with later news may have seen the member need a file again.
            needed = {file_id(need) for need, serial in serials.items() if serial >= item.serial}
            latest[owner[:2]] = item._replace(ids=tuple(name for name in item.ids if name not in needed))
    latest |= {member: item for member, item in sighting.signed.items() if member in sighting.present}
    return dict(sorted(latest.items(), key=lambda pair: -pair[1].serial)[:MAX_WITNESSED])


def _replace_seen(entries: dict[Owner, Entry], sighting: Sighting, find_kept: FindKept) -> list[Need]:
    """Record the projects that are in sight, and return the kept files that they have moved on from."""
    dropped: list[Need] = []

    def replacement(old: tuple[Need, ...], needs: tuple[Need, ...], owner: Owner) -> Entry:
        names = {need.name for need in needs}
        if not (unlisted := [need for need in old if need.name not in names]):
            return Entry(needs)
        if owner in sighting.incomplete:
            return Entry((*needs, *unlisted))
        if owner.project == PUBLISHED:  # Nobody moves on from a published version, so its member has lost it.
            return Entry((*needs, *(need._replace(size=0) for need in find_kept(unlisted))))
        dropped.extend(find_kept(unlisted))
        return Entry(needs)

    replacements: dict[object, Entry] = {}  # The projects of a repository change alike.
    for owner, needs in sighting.needs.items():
        old = entries.get(owner)
        if old is None or old.needs is needs:
            entries[owner] = Entry(needs)
            continue
        key = id(old.needs), id(needs), owner in sighting.incomplete, owner.project == PUBLISHED
        if key not in replacements:
            replacements[key] = Entry(needs) if old.needs == needs else replacement(old.needs, needs, owner)
        entries[owner] = replacements[key]
    return dropped


def _retire_missing(
    entries: dict[Owner, Entry], sighting: Sighting, find_kept: FindKept, told_names: Callable[[], set[str]]
) -> None:
    """Shrink the entries that are out of sight. This machine's announced files stay, or they would be dropped."""
    told = cache(told_names)

    @cache
    def kept_of(needs: tuple[Need, ...], team: str) -> tuple[Need, ...]:
        kept = set(find_kept(needs))
        return tuple(need for need in needs if need in kept or (not team and need.name in told()))

    for owner, (needs, state) in entries.items():
        if owner.team not in sighting.teams or owner in sighting.needs or state is State.DELISTED:
            continue
        kept = kept_of(needs, owner.team) if state is State.SEEN else needs
        was_unlisted = (owner.team, owner.member) in sighting.expired and owner.project != INHERITED
        is_delisted = (sighting.is_present(owner) or was_unlisted) and owner.project != PUBLISHED
        entries[owner] = Entry(kept, State.DELISTED if is_delisted else State.ABSENT)


def _inherit(entries: dict[Owner, Entry], sighting: Sighting, find_kept: FindKept) -> None:
    """Add the files of absent members. A member that has returned takes back those that its projects list."""
    for owner, needs in sighting.passed_on.items():
        if sighting.is_present(owner):
            _complete_published(entries, owner._replace(project=PUBLISHED), needs, find_kept)
            continue
        old = entries.get(owner)
        if old is not None and old.state is State.DELISTED:  # The member has gone for a second time.
            _add(entries, owner._replace(project=MERGED), entries.pop(owner).needs, State.DELISTED)
        known = entries.get(owner, Entry(())).needs
        _add(entries, owner, find_kept(needs.keys() - known), State.ABSENT)
    for owner, entry in entries.items():
        if owner.project == INHERITED and sighting.is_present(owner):
            projects = (needs for other, needs in sighting.needs.items() if other[:2] == owner[:2])
            listed = {need.name for needs in projects for need in needs}
            entries[owner] = entry._replace(needs=tuple(need for need in entry.needs if need.name not in listed))


def _complete_published(
    entries: dict[Owner, Entry], owner: Owner, needs: Iterable[Need], find_kept: FindKept
) -> None:
    """Add the passed-on files of a member's published versions. An older node stops listing a zip that it loses."""
    if (entry := entries.get(owner)) is None:
        return
    names = {need.name for need in entry.needs}
    versions = {name.rpartition(".")[0] for name in names}
    lost = [need for need in needs if need.name not in names and need.name.rpartition(".")[0] in versions]
    _add(entries, owner, (need._replace(size=0) for need in find_kept(lost)), entry.state)


def _merge_oldest(entries: dict[Owner, Entry]) -> None:
    retired = [owner for owner, entry in entries.items() if entry.state is not State.SEEN and entry.needs]
    separate = [owner for owner in retired if owner.member != ANY_MEMBER]
    oldest = [(owner.team, entries.pop(owner)) for owner in separate[:-MAX_RETIRED]]
    for team, (needs, state) in dict.fromkeys(oldest):
        _add(entries, Owner(team, ANY_MEMBER, f"{MERGED} {state}"), needs, state)


def _add(entries: dict[Owner, Entry], owner: Owner, needs: Iterable[Need], state: State) -> None:
    """Add files to an entry. Sizes differ between announcers, and do not make a file new."""
    old = entries.get(owner, Entry(())).needs
    if new := {(need.name, need.h1): need for need in needs}:
        known = {(need.name, need.h1) for need in old}
        entries[owner] = Entry((*old, *(need for file, need in new.items() if file not in known)), state)

"""The record of what each project needed when it was last seen, which is saved in DATA/last-needs.json.

The node forgets old projects, and the announcements of absent teammates expire. If their files lost protection at
that point, eviction could delete the last copy of a module that an old project still needs.

So nothing in this record expires. A file leaves it only when the same project is seen again without that file. Once a
project is *out of sight*, which means that neither this machine nor a teammate lists it, its entry shrinks to the
files that this machine has.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache, cached_property
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from p2pmods.protocol.replication.needs import Need, decode_numbers, encode_needs, encode_numbers, parse_need

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    FindKept = Callable[[Collection[Need]], Iterable[Need]]

MAX_RETIRED: Final = 500  # entries that are out of sight; older ones are merged, and then stay for good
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


class State(StrEnum):
    """How an entry's project was last seen."""

    SEEN = "seen"
    ABSENT = "absent"  # Its member has gone.
    DELISTED = "withdrawn"  # Its member has stopped listing it. It may be hidden now, so it is not passed on.


class Entry(NamedTuple):
    """The last needs of one project."""

    needs: tuple[Need, ...]
    state: State = State.SEEN


@dataclass(slots=True)
class Sighting:
    """Everything that the node can see at one moment.

    `teams` are those whose catalogs it has read, and `present` has the team and the name of each member that takes
    part in them. `expired` has those whose last catalog is known, but too old. `incomplete` are the projects that may
    need more than `needs` shows. `passed_on` has the files that teammates announce in the name of other members.
    """

    needs: dict[Owner, tuple[Need, ...]] = field(default_factory=dict)
    incomplete: set[Owner] = field(default_factory=set)
    passed_on: dict[Owner, set[Need]] = field(default_factory=dict)
    teams: set[str] = field(default_factory=lambda: {""})
    present: set[tuple[str, str]] = field(default_factory=lambda: {("", "")})
    expired: set[tuple[str, str]] = field(default_factory=set)

    def is_present(self, owner: Owner) -> bool:
        return (owner.team, owner.member) in self.present


@dataclass(frozen=True)
class LastNeeds:
    """The record, oldest entry first. `former` has the names of zips that a project has moved on from."""

    entries: Mapping[Owner, Entry] = field(default_factory=dict)
    former: tuple[str, ...] = ()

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
        dropped = _replace_seen(entries, sighting, find_kept)
        _retire_missing(entries, sighting, find_kept)
        _inherit(entries, sighting, find_kept)
        _merge_oldest(entries)
        entries = {owner: entry for owner, entry in entries.items() if entry.needs}
        if entries == self.entries:
            return self
        former = dict.fromkeys((*self.former, *(need.name for need in dropped if need.is_zip)))
        return LastNeeds(entries, tuple(former)[-MAX_FORMER:])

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
        return {"entries": entries, "lists": encoded, "needs": encode_needs(numbers), "former": self.former}

    @classmethod
    def from_json(cls, saved: Any, share: Callable[[tuple[Need, ...]], tuple[Need, ...]] = tuple) -> LastNeeds:
        """Decode a result of `to_json`. Other input raises one of the errors that `read_json` expects."""
        table = list(map(parse_need, saved["needs"]))
        lists = [share(decode_numbers(numbers, table)) for numbers in saved["lists"]]
        entries = {}
        for team, member, project, state, number in saved["entries"]:
            if team and len(bytes.fromhex(member).hex()) != len(ANY_MEMBER):
                raise ValueError("invalid member")
            entries[Owner(str(team), str(member), str(project))] = Entry(lists[number], State(state))
        return cls(entries, tuple(map(str, saved["former"])))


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


def _retire_missing(entries: dict[Owner, Entry], sighting: Sighting, find_kept: FindKept) -> None:
    kept_of = cache(lambda needs: tuple(find_kept(needs)))
    for owner, (needs, state) in entries.items():
        if owner.team not in sighting.teams or owner in sighting.needs or state is State.DELISTED:
            continue
        kept = kept_of(needs) if state is State.SEEN else needs
        was_unlisted = (owner.team, owner.member) in sighting.expired and owner.project != INHERITED
        is_delisted = (sighting.is_present(owner) or was_unlisted) and owner.project != PUBLISHED
        entries[owner] = Entry(kept, State.DELISTED if is_delisted else State.ABSENT)


def _inherit(entries: dict[Owner, Entry], sighting: Sighting, find_kept: FindKept) -> None:
    """Add the files of absent members. A member that has returned takes back those that its projects list."""
    for owner, needs in sighting.passed_on.items():
        if sighting.is_present(owner):
            continue
        old = entries.get(owner)
        if old is not None and old.state is State.DELISTED:  # The member has gone for a second time.
            _add(entries, owner._replace(project=MERGED), entries.pop(owner).needs, State.DELISTED)
        known = entries.get(owner, Entry(())).needs
        _add(entries, owner, find_kept(needs.difference(known)), State.ABSENT)
    for owner, entry in entries.items():
        if owner.project == INHERITED and sighting.is_present(owner):
            projects = (needs for other, needs in sighting.needs.items() if other[:2] == owner[:2])
            listed = {need.name for needs in projects for need in needs}
            entries[owner] = entry._replace(needs=tuple(need for need in entry.needs if need.name not in listed))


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

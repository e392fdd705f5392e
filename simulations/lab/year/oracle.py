"""Decides from the history, and from the hashes of the files on the disks, whether the nodes kept their promises.

It uses no code of p2pmods, and no output except the warnings that it judges. A project *ends* when its owner removes
it, or when the owner is online, its directory is gone and it has rested for 30 days, unless it was added by hand. A
version is *protected* if it was published, or if a project that has not ended needed it when it was last seen and it
is private or the proxy has dropped it. It is *released* if no such project needs it, and the whole team has had the
chance to hear that from the owners. The promises are:

1. No node deletes the last copy of a protected file.
2. A node with room deletes no protected file at all, unless the user runs `p2pmods clean` or leaves the team.
3. A member with room gets each protected file that another online member has, and each file of a new build.
4. No member, new or old, is sent a released file.
5. A node exceeds its disk limit only with zips that are neither released nor on the proxy.
6. No node warns that a released version has vanished.

A file is *excused* if the history destroyed its last copy. The third promise keeps that from hiding a node's failure.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

NOTICE_DAYS: Final = 21  # For what a node checks about once in two weeks: damaged files and dropped versions.
REST_DAYS: Final = 30

Checkout = tuple[str, str]  # The names of a project and of its laptop.


class Origin(StrEnum):
    PUBLIC = "public"
    PRIVATE = "private"
    PUBLISHED = "published"


@dataclass(frozen=True, slots=True, order=True)
class File:
    name: str
    h1: str


@dataclass(frozen=True, slots=True, order=True)
class Version:
    path: str
    version: str
    origin: Origin
    zip_h1: str
    mod_h1: str

    def __str__(self) -> str:
        return f"{self.path}@{self.version}"

    @property
    def files(self) -> set[File]:
        return {File(f"{self}.zip", self.zip_h1), File(f"{self}.mod", self.mod_h1)}


@dataclass(slots=True)
class Member:
    """What is known about one laptop. `damaged` has the day on which each file was damaged, until it is repaired.

    An older version of p2pmods makes only the first three promises. The oldest is a 30-day cache that only copies the
    files of a new build, so what it deletes is part of the history. After its clock has jumped, it `ignores_news`,
    because it prefers the announcements with the wrong date.
    """

    is_older: bool = False
    is_oldest: bool = False
    ignores_news: bool = False
    is_online: bool = True
    has_room: bool = True
    days_ahead: int = 0
    limit: int | None = None  # in bytes, while it is small
    copies: set[File] = field(default_factory=set)
    damaged: dict[File, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _Change:
    """Versions that a project has stopped needing. Its `owner` can tell the team from that `day` on."""

    owner: str | None  # None if its node has forgotten the project
    versions: frozenset[Version]
    day: int


def files_of(versions: Iterable[Version]) -> set[File]:
    return {file for version in versions for file in version.files}


class Oracle:
    """The history updates the attributes, and `observe`, `owed`, `excess` and `stale_warnings` apply the promises.

    `needs` has what each project needed when it was last seen on each laptop, by project and laptop. `gone` has the
    day on which each version's origin stopped serving it. `evicted` has the files that nodes have deleted. `added`,
    `deleted` and `ended` have the projects that were added by hand, that have no directory, and that have ended.
    """

    def __init__(self) -> None:
        self.day = 0
        self.members: dict[str, Member] = {}
        self.versions: list[Version] = []
        self.needs: dict[Checkout, list[Version]] = {}
        self.added: set[Checkout] = set()
        self.deleted: set[Checkout] = set()
        self.ended: set[Checkout] = set()
        self.gone: dict[Version, int] = {}
        self.evicted: list[File] = []
        self.repairs = 0
        self.warned: set[str] = set()  # the versions that any node has ever called vanished
        self._ever_stored: set[File] = set()
        self._blamed: set[File] = set()
        self._used: dict[Checkout, dict[Version, int]] = {}  # The dates are those of the laptop's clock.
        self._unheard: list[_Change] = []
        self._was_unsendable: set[Version] = set()  # A copy that began before the laptops slept may end afterward.
        self._unlisted: set[Checkout] = set()

    def use(self, checkout: Checkout, needs: list[Version]) -> None:
        """Record that a project was built with these versions."""
        _, owner = checkout
        if former := frozenset(self.needs.get(checkout, ())).difference(needs):
            self._unheard.append(_Change(owner, former, self.day))
        self.needs[checkout] = needs
        self._unlisted.discard(checkout)
        self._used.setdefault(checkout, {}).update(dict.fromkeys(needs, self.day + self.members[owner].days_ahead))

    def download(self, name: str, version: Version) -> None:
        """Record that a member has downloaded a version outside any project."""
        self._used.setdefault(("", name), {})[version] = self.day + self.members[name].days_ahead

    def end(self, checkout: Checkout, day: int) -> None:
        """End a project's protection now. The nodes must let go of it from `day` on."""
        if checkout not in self.ended:
            self.ended.add(checkout)
            owner = None if checkout in self._unlisted else checkout[1]
            self._unheard.append(_Change(owner, frozenset(self.needs.pop(checkout)), day))
            del self._used[checkout]

    def end_rested(self) -> None:
        """End the deleted projects that have rested. A node cannot know that its clock is ahead.

        The oldest version stops listing every rested project, which ends nothing.
        """
        for checkout in self.needs.keys() - self.added:
            owner = self.members.get(checkout[1])
            last_day = max(self._used[checkout].values()) + REST_DAYS
            if owner is None or not owner.is_online or self.day + owner.days_ahead < last_day:
                continue
            if owner.is_oldest:
                self._unlisted.add(checkout)
            if checkout in self.deleted:
                self.end(checkout, last_day)

    def has_news(self) -> bool:
        """Return whether the whole team can now hear of a project that needs less."""
        return any(map(self._can_be_heard, self._unheard))

    def spread_news(self) -> None:
        """Record that the nodes have had the time to tell each other."""
        self._unheard = [change for change in self._unheard if not self._can_be_heard(change)]
        self._was_unsendable = self.unsendable()

    def _can_be_heard(self, change: _Change) -> bool:
        """To a member that has missed the change, the project may still be that of an absent owner."""
        is_together = all(it.is_online and not it.is_older and not it.days_ahead for it in self.members.values())
        return is_together and change.owner in self.members and self.day >= change.day

    def released(self) -> set[Version]:
        return set(self.versions).difference(self.wanted(), *(change.versions for change in self._unheard))

    def unsendable(self) -> set[Version]:
        """Return the released versions, except those that a team shares because a command has used them lately.

        A use is announced for 30 days, and the announcement of a member that then leaves lasts as long again.
        """
        uses = (use for dates in self._used.values() for use in dates.items())
        return self.released() - {version for version, date in uses if self.day <= date + 2 * REST_DAYS}

    def wanted(self) -> set[Version]:
        """Return the versions that a newcomer must get."""
        published = {version for version in self.versions if version.origin is Origin.PUBLISHED}
        return published.union(*self.needs.values())

    def protected(self) -> set[Version]:
        return {version for version in self.wanted() if version.origin is not Origin.PUBLIC or version in self.gone}

    def is_served(self, version: Version) -> bool:
        return version.origin is not Origin.PUBLISHED and version not in self.gone

    def is_available(self, version: Version) -> bool:
        """Return whether the version's origin or an online member has it."""
        online = (member for member in self.members.values() if member.is_online)
        return self.is_served(version) or any(version.files <= member.copies for member in online)

    def is_excused(self, version: Version) -> bool:
        """Return whether the version exists nowhere, through no fault of a node."""
        lost = version.files - self.stored()
        return bool(lost) and not self.is_served(version) and lost <= self._ever_stored - self._blamed

    def damage(self, name: str, file: File) -> None:
        self.members[name].copies.remove(file)
        self.members[name].damaged[file] = self.day

    def blame(self, files: Iterable[File]) -> None:
        """Record that a node broke a promise about these files, so that their loss is never excused."""
        self._blamed.update(files)

    def observe(self, hashes: Mapping[str, Collection[str]], cleaned: Collection[str] = ()) -> list[str]:
        """Record the hashes on each member's disk, and return the forbidden changes since the last call."""
        known, protected = files_of(self.versions), files_of(self.protected())
        unsendable = files_of(self.unsendable() & self._was_unsendable)
        deleted = []
        faults = []
        for name, member in self.members.items():
            copies = {file for file in known if file.h1 in hashes[name]}
            deleted += [(name, file) for file in sorted(member.copies - copies)]
            received = copies.difference(member.copies, member.damaged)
            faults += [f"{name} received {file.name}, which nobody needs" for file in sorted(received & unsendable)]
            member.copies = copies
            for file in copies.intersection(member.damaged):
                del member.damaged[file]
                self.repairs += 1
        stored = self.stored()
        self._ever_stored |= stored
        for name, file in deleted:
            self.evicted.append(file)
            if file not in protected or self.members[name].is_oldest:
                continue
            if file not in stored:
                faults.append(f"{name} deleted the last copy of {file.name}")
                self.blame([file])
            elif self.members[name].has_room and name not in cleaned:
                faults.append(f"{name} had room, but deleted {file.name}")
                self.blame([file])
        return faults

    def owed(self, built: Mapping[str, Collection[Version]]) -> set[tuple[str, File]]:
        """Return each member and file that it lacks but must get. `built` has what members have just built with.

        Members whose clocks disagree owe each other nothing until they agree again.
        """
        online = {name: member for name, member in self.members.items() if member.is_online}
        due = files_of(filter(self._must_be_passed_on, self.protected()))
        owed = set()
        for name, member in online.items():
            offered: set[File] = set()
            for other, holder in online.items():
                if holder.days_ahead == member.days_ahead:
                    offered |= files_of(built.get(other, ())).difference(holder.damaged)
                    if not holder.is_oldest and not member.is_oldest:
                        offered |= due & holder.copies
            if member.has_room and not member.ignores_news:
                owed |= {(name, file) for file in offered - member.copies - self._unnoticed_damage(member)}
        return owed

    def excess(self, name: str, sizes: Mapping[str, int]) -> set[str]:
        """Return a fault for each zip that keeps a member above its limit. `sizes` has its bytes for each hash."""
        limit = self.members[name].limit
        if limit is None or sum(sizes.values()) <= limit:
            return set()
        on_proxy = {it for it in self.versions if it.origin is Origin.PUBLIC and self.is_served(it)}
        return {
            f"{name} exceeds its limit, but keeps {it}" for it in self.released() | on_proxy if it.zip_h1 in sizes
        }

    def stale_warnings(self, name: str, warnings: Collection[str]) -> set[str]:
        """Record the versions that a member calls vanished, and return a fault for each that is released."""
        self.warned.update(warnings)
        return {f"{name} still warns about {version}" for version in self.released() if str(version) in warnings}

    def _must_be_passed_on(self, version: Version) -> bool:
        """A dropped version counts once nodes can have noticed, and its go.mod only while its zip exists.

        A project that the oldest version has stopped listing looks like a hidden one, so its files are only kept.
        """
        is_listed = any(version in self.needs[checkout] for checkout in self.needs.keys() - self._unlisted)
        if not is_listed and version.origin is not Origin.PUBLISHED:
            return False
        if version.origin is not Origin.PUBLIC:
            return True
        return self._is_noticed(self.gone[version]) and any(file.h1 == version.zip_h1 for file in self.stored())

    def _unnoticed_damage(self, member: Member) -> set[File]:
        return {file for file, day in member.damaged.items() if member.is_oldest or not self._is_noticed(day)}

    def _is_noticed(self, day: int) -> bool:
        return self.day >= day + NOTICE_DAYS

    def stored(self) -> set[File]:
        return {file for member in self.members.values() for file in member.copies}

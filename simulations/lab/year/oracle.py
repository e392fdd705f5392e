"""Decides from the history, and from the hashes of the files on the disks, whether the nodes kept their promises.

It uses no code or output of p2pmods. A version is *protected* if it was published, or if a project needed it when it
was last seen and it is private or the proxy has dropped it. The promises are:

1. No node deletes the last copy of a protected file.
2. A node with room deletes no protected file at all, unless the user runs `p2pmods clean`.
3. A member with room gets each protected file that another online member has, and each file of a new build.

A file is *excused* if the history destroyed its last copy. The third promise keeps that from hiding a node's failure.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

NOTICE_DAYS: Final = 21  # For what a node checks about once in two weeks: damaged files and dropped versions.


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

    An older version of p2pmods promises only to copy the files of a new build, so what it deletes is part of the
    history.
    """

    is_older: bool = False
    is_online: bool = True
    has_room: bool = True
    days_ahead: int = 0
    copies: set[File] = field(default_factory=set)
    damaged: dict[File, int] = field(default_factory=dict)


def files_of(versions: Iterable[Version]) -> set[File]:
    return {file for version in versions for file in version.files}


class Oracle:
    """The history updates the attributes, and `observe` and `owed` apply the promises.

    `needs` has what each project needed when it was last seen on each laptop, by project and laptop. `gone` has the
    day on which each version's origin stopped serving it. `evicted` has the files that nodes have deleted.
    """

    def __init__(self) -> None:
        self.day = 0
        self.members: dict[str, Member] = {}
        self.versions: list[Version] = []
        self.needs: dict[tuple[str, str], list[Version]] = {}
        self.gone: dict[Version, int] = {}
        self.evicted: list[File] = []
        self.repairs = 0
        self._ever_stored: set[File] = set()
        self._blamed: set[File] = set()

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
        lost = version.files - self._stored()
        return bool(lost) and not self.is_served(version) and lost <= self._ever_stored - self._blamed

    def damage(self, name: str, file: File) -> None:
        self.members[name].copies.remove(file)
        self.members[name].damaged[file] = self.day

    def blame(self, files: Iterable[File]) -> None:
        """Record that a node broke a promise about these files, so that their loss is never excused."""
        self._blamed.update(files)

    def observe(self, hashes: Mapping[str, Collection[str]], cleaned: Collection[str] = ()) -> list[str]:
        """Record the hashes on each member's disk, and return the forbidden deletions since the last call."""
        known, protected = files_of(self.versions), files_of(self.protected())
        deleted = []
        for name, member in self.members.items():
            copies = {file for file in known if file.h1 in hashes[name]}
            deleted += [(name, file) for file in sorted(member.copies - copies)]
            member.copies = copies
            for file in copies.intersection(member.damaged):
                del member.damaged[file]
                self.repairs += 1
        stored = self._stored()
        self._ever_stored |= stored
        faults = []
        for name, file in deleted:
            self.evicted.append(file)
            if file not in protected or self.members[name].is_older:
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
                    if not holder.is_older and not member.is_older:
                        offered |= due & holder.copies
            if member.has_room:
                owed |= {(name, file) for file in offered - member.copies - self._unnoticed_damage(member)}
        return owed

    def _must_be_passed_on(self, version: Version) -> bool:
        """A dropped version counts once nodes can have noticed, and its go.mod only while its zip exists."""
        if version.origin is not Origin.PUBLIC:
            return True
        return self._is_noticed(self.gone[version]) and any(file.h1 == version.zip_h1 for file in self._stored())

    def _unnoticed_damage(self, member: Member) -> set[File]:
        return {file for file, day in member.damaged.items() if member.is_older or not self._is_noticed(day)}

    def _is_noticed(self, day: int) -> bool:
        return self.day >= day + NOTICE_DAYS

    def _stored(self) -> set[File]:
        return {file for member in self.members.values() for file in member.copies}

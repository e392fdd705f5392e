"""The one rule that decides which files may be deleted to free space. It does no I/O and has no clock.

A file is *replaceable* if the bucket, the upstream or enough teammates have confirmed a copy. Go's module cache is
not such a copy. A file that is needed and not replaceable is never chosen.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from enum import IntEnum
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Mapping, Sequence

    from p2pmods.go.gomod.module import FileKey

# These are fractions of the disk limit.
HIGH_WATER: Final = 0.8  # Eviction starts above it.
LOW_WATER: Final = 0.6  # Eviction stops here if it deletes only replaceable files that nobody wants.
TEAM_WATER: Final = 0.75  # It stops here for other files. A seed fills this much in the background.
LAPTOP_SHARE: Final = 0.5  # Any other node fills this much in the background.


class Demand(IntEnum):
    """Who wants a file to be on this machine now. Files with a lower demand are evicted first."""

    NONE = 0
    REPOSITORY = 1  # another branch, release or module of a project's repository
    USED = 2  # a member's recent `go` command
    ANNOUNCED = 3  # a teammate's project for which this node has no room
    PASSED_ON = 4  # an irreplaceable file that its member no longer offers
    KEPT_FOR_TEAM = 5
    OWN = 6  # one of this machine's projects


class Worth(IntEnum):
    """What the loss of a file's last copy would mean."""

    NEVER_NEEDED = 0
    MOVED_ON = 1  # A project or a command has needed it earlier.
    NEEDED = 2  # It is published, or a project needed it when it was last seen.


class Backup(IntEnum):
    """Where a file could be downloaded again."""

    BUCKET = 0
    UPSTREAM = 1
    UPSTREAM_CONTENT = 2  # for an unverified file, whose name may have other content by now
    TEAM = 3
    NONE = 4


class Interest(NamedTuple):
    """The names of the files that are wanted now, that projects protect, and that they have released."""

    demand: Mapping[str, Demand]
    needed: Container[str]
    released: Container[str]

    def worth(self, name: str) -> Worth:
        if name in self.needed:
            return Worth.NEEDED
        return Worth.MOVED_ON if name in self.released or name in self.demand else Worth.NEVER_NEEDED


@dataclass(eq=False, slots=True, kw_only=True)
class Candidate:
    """What the rule knows about a file."""

    key: FileKey
    h1: str
    size: int
    last_used: float
    worth: Worth
    demand: Demand = Demand.NONE
    backup: Backup = Backup.NONE
    is_in_use: bool = False  # A build may be about to read it.
    is_queued: bool = False  # for an upload to the bucket
    is_from_vcs: bool = False
    is_public: bool = False  # It is verified and has not vanished, so the upstream may only be out of reach.
    has_stray_copy: bool = False  # Go's module cache or some peer has it too, but may delete it at any time.


class Shortage(NamedTuple):
    """How many bytes to free. Each amount includes the next, and a later one justifies a greater loss.

    `budget` is what the node would fill again in the background, so deleting wanted files within it gains nothing.
    """

    wished: float  # with replaceable files that nobody wants
    ample: float = 0  # if other files must go, so that the next download does not cause another shortage
    needed: float = 0  # for the node to go on copying
    overflow: float = 0  # to get back under the disk limit
    budget: float = math.inf

    @classmethod
    def within(cls, used_bytes: int, limit: int, share: float) -> Shortage:
        """Return the shortage of a store above the high-water mark, whose node fills a `share` of the limit."""
        return cls(
            wished=used_bytes - limit * LOW_WATER,
            ample=used_bytes - limit * TEAM_WATER,
            needed=used_bytes - limit * HIGH_WATER,
            overflow=used_bytes - limit,
            budget=limit * share,
        )


def background_share(*, is_seed: bool) -> float:
    """Return the part of the disk limit that a node fills in the background."""
    return TEAM_WATER if is_seed else LAPTOP_SHARE


def is_above_high_water(used_bytes: int, limit: int) -> bool:
    """Return whether a store of `used_bytes` is above the high-water mark for `limit`."""
    return used_bytes > limit * HIGH_WATER


def choose_deletions(files: Sequence[Candidate], shortage: Shortage) -> list[Candidate]:
    """Return the files to delete, in order."""
    idle = [file for file in files if not file.is_in_use]
    replaceable = sorted((file for file in idle if file.backup is not Backup.NONE), key=_cost_of_replacing)
    expendable = sorted((file for file in idle if _is_expendable(file)), key=_cost_of_losing)
    unwanted = [file for file in replaceable if not file.demand]
    chosen = _Selection()

    chosen.fill(shortage.wished, (file for file in unwanted if not file.is_queued))
    if chosen.size < shortage.needed:
        surplus = _beyond_budget(files, [file for file in replaceable if not file.is_queued], shortage.budget)
        chosen.fill(shortage.ample, (file for file in replaceable if file in surplus))

    # Nothing is lost for the sake of replaceable files that can go soon, or without ending the shortage.
    in_use = _size(file for file in files if file.is_in_use and file.backup is not Backup.NONE)
    soon = in_use + _size(file for file in unwanted if file.is_queued)
    soon += _size(file for file in idle if is_last_copy(file) and file.is_public and not file.demand)
    unqueued = [file for file in expendable if not file.is_queued]
    if chosen.can_complete(shortage.needed - soon, unqueued):
        chosen.fill(shortage.ample - soon, unqueued)

    # The limit itself is worth any file but a needed last copy.
    chosen.fill(shortage.overflow, unwanted)
    chosen.fill(shortage.overflow - in_use, replaceable + expendable)
    never_needed = [file for file in expendable if file.worth is Worth.NEVER_NEEDED]
    if chosen.can_complete(shortage.overflow, never_needed):  # A busy server always has files in use.
        chosen.fill(shortage.overflow, never_needed)
    return list(chosen.files)


def _beyond_budget(files: Sequence[Candidate], replaceable: Sequence[Candidate], budget: float) -> set[Candidate]:
    """Return the files that the node would not copy again, since it spends its budget on the highest demand first."""
    surplus = _Selection()
    for demand in sorted(set(Demand) - {Demand.NONE, Demand.OWN}, reverse=True):
        funded = _size(file for file in files if _funding_level(file) >= demand)
        surplus.fill(funded - budget, (file for file in replaceable if file.demand is demand))
    return set(surplus.files)


def _funding_level(file: Candidate) -> Demand:
    return max(file.demand, Demand.PASSED_ON) if is_last_copy(file) and not file.is_public else file.demand


class _Selection:
    """The files that have been chosen so far, and their size."""

    def __init__(self) -> None:
        self.files: dict[Candidate, None] = {}
        self.size = 0

    def can_complete(self, size: float, files: Iterable[Candidate]) -> bool:
        """Return whether the selection is short of `size` bytes, and `files` would make up for that."""
        return self.size < size <= self.size + _size(file for file in files if file not in self.files)

    def fill(self, size: float, ordered: Iterable[Candidate]) -> None:
        """Add files until the selection has `size` bytes."""
        for file in ordered:
            if self.size >= size:
                return
            if file not in self.files:
                self.files[file] = None
                self.size += file.size


def _is_expendable(file: Candidate) -> bool:
    return file.backup is Backup.NONE and file.worth is not Worth.NEEDED


def is_last_copy(file: Candidate) -> bool:
    """Return whether the rule protects the file at any cost."""
    return file.backup is Backup.NONE and file.worth is Worth.NEEDED


def _cost_of_replacing(file: Candidate) -> tuple[float, ...]:
    # A teammate must not be able to push out this machine's own files by announcing others.
    is_own = file.demand is Demand.OWN
    return is_own, file.backup, file.demand, file.worth is Worth.NEEDED, not file.has_stray_copy, file.last_used


def _cost_of_losing(file: Candidate) -> tuple[float, ...]:
    if file.worth is Worth.MOVED_ON:
        return file.is_queued, file.worth, bool(file.demand), not file.is_public, file.last_used
    return file.is_queued, file.worth, not file.has_stray_copy, not file.is_public, file.is_from_vcs, file.last_used


def _size(files: Iterable[Candidate]) -> int:
    return sum(file.size for file in files)

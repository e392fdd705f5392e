"""Generates the events of a year. Every seed has every kind of event, and their order and overlap are random."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

FOUNDERS: Final = ("ada", "bob", "cy")
SUCCESSORS: Final = ("dan", "eve", "fay")
NEWCOMER: Final = "newcomer"
OLDER: Final = ("ada", "cy")  # The laptops that begin with an older version in a mixed team.
YEAR: Final = 365


class Kind(StrEnum):
    """What happens to the laptops of an event."""

    START_PROJECT = "starts a project"
    UPGRADE_PROJECT = "upgrades a project"
    ADD_WORKTREE = "tries new dependencies in a worktree"
    CLONE = "tries new dependencies in a clone"
    DELETE_CHECKOUT = "deletes a checkout"
    RENAME_CHECKOUT = "renames a checkout"
    MOVE_PROJECTS = "moves the directory of all projects"
    MIGRATE = "is migrated to a laptop with another home directory"
    RESUME = "builds the moved projects again"
    CONSIDER_LEAVING = "reads the warnings of `uninstall` and `team leave` while offline"
    ADD_PROJECT = "runs `p2pmods projects add`"
    REMOVE_PROJECT = "runs `p2pmods projects remove`"
    REPLACE_VANISHED = "replaces the vanished dependencies"
    PUBLISH = "publishes"
    LEAVE = "goes away"
    RETURN = "returns"
    JOIN = "joins"
    RETIRE = "is gone for good"
    QUIT = "runs `p2pmods team leave`"
    REMOVE = "is removed from the team"
    DELETE_TAG = "a tag is deleted"
    DELETE_REPOSITORY = "a repository is deleted"
    DROP_PUBLIC = "the proxy drops a version"
    CLEAN_GO = "runs `go clean -modcache`"
    CLEAN_NODE = "runs `p2pmods clean`"
    LIMIT_DISK = "reaches the disk limit"
    FILL_DISK = "has a full disk"
    FREE_DISK = "has room again"
    DAMAGE = "has damaged files"
    JUMP_AHEAD = "the clock jumps ahead"
    JUMP_BACK = "the clock jumps back"
    UPGRADE_NODE = "upgrades p2pmods"


@dataclass(frozen=True, slots=True)
class Event:
    """One event. If it is part of an experiment, `project` names that experiment's checkout."""

    day: int
    kind: Kind
    laptops: tuple[str, ...] = ()
    project: str = ""

    def __str__(self) -> str:
        place = f" in {self.project}" if self.project else ""
        return f"day {self.day}: {', '.join(self.laptops) or 'upstream'}{place}: {self.kind}"


@dataclass(frozen=True, slots=True)
class _Card:
    """An event that is still to come, on one laptop or on all that it can happen to, which must be at least two."""

    kind: Kind
    is_for_all: bool = False


@dataclass(frozen=True, slots=True)
class _Experiment:
    """The life of an additional checkout: the events of its first day, and those that follow some `days` later.

    The events of the `epilogue` come up to 60 days after those.
    """

    start: tuple[Kind, ...]
    end: tuple[Kind, ...]
    days: range = range(45)
    epilogue: tuple[Kind, ...] = ()


_EXPERIMENTS: Final = (
    _Experiment((Kind.ADD_WORKTREE,), (Kind.DELETE_CHECKOUT,)),
    _Experiment((Kind.ADD_WORKTREE,), (Kind.DELETE_CHECKOUT, Kind.REMOVE_PROJECT), range(10)),
    _Experiment((Kind.CLONE, Kind.DROP_PUBLIC), (Kind.DELETE_CHECKOUT,)),
    _Experiment((Kind.CLONE,), (Kind.REMOVE_PROJECT,)),
    _Experiment((Kind.CLONE, Kind.ADD_PROJECT), (Kind.DELETE_CHECKOUT,)),
    _Experiment((Kind.CLONE, Kind.DROP_PUBLIC), (Kind.REPLACE_VANISHED,), range(21, 45)),
    _Experiment(
        (Kind.CLONE, Kind.DROP_PUBLIC),
        (Kind.RENAME_CHECKOUT, Kind.CONSIDER_LEAVING),
        range(31, 70),
        (Kind.CONSIDER_LEAVING, Kind.REMOVE_PROJECT, Kind.CONSIDER_LEAVING),
    ),
)
_LATER_DAYS: Final = range(1, 61)  # Half of them are within the 30 days that a missing directory gets.
_MOVES: Final = (Kind.MOVE_PROJECTS, Kind.MIGRATE)
# An older version removes a deleted worktree's repository too, and gives a missing directory no time.
_ONLY_UPGRADED: Final = (Kind.REMOVE_PROJECT, Kind.RENAME_CHECKOUT, Kind.CONSIDER_LEAVING, *_MOVES)
_LAST_EXPERIMENT_DAY: Final = 150  # Full disks and new members should still follow.
_WORK: Final = (Kind.START_PROJECT, Kind.UPGRADE_PROJECT, Kind.PUBLISH)
_AT_ORIGINS: Final = (Kind.DELETE_TAG, Kind.DELETE_REPOSITORY, Kind.DROP_PUBLIC)
SHORTAGES: Final = (Kind.LIMIT_DISK, Kind.FILL_DISK)
_ON_ONE_OR_ALL: Final = (Kind.CLEAN_GO, Kind.CLEAN_NODE, Kind.LIMIT_DISK, Kind.DAMAGE, Kind.JUMP_AHEAD)
_DECK: Final = (
    *map(_Card, (*_WORK, *_WORK, *_AT_ORIGINS, *_ON_ONE_OR_ALL, *_MOVES)),
    *map(_Card, (Kind.LEAVE, Kind.LEAVE, Kind.FILL_DISK, Kind.DROP_PUBLIC)),
    *(_Card(kind, is_for_all=True) for kind in _ON_ONE_OR_ALL),
    *(_Card(Kind.RETIRE) for _ in FOUNDERS),
)


def random_history(seed: int, *, is_mixed: bool = False) -> list[Event]:
    """Return the events that follow the founding of the team. At the end, every laptop is online and has room."""
    return _Generator(random.Random(seed), is_mixed=is_mixed).generate()


class _Generator:
    """Plays a shuffled deck. A card that is impossible now, such as work while every disk is full, comes later."""

    def __init__(self, rng: random.Random, *, is_mixed: bool) -> None:
        self._rng = rng
        self._day = 0
        self._events: list[Event] = []
        self._endings: list[Event] = []
        self._members: list[str] = list(FOUNDERS)
        self._successors = iter(SUCCESSORS)
        self._older = set(OLDER if is_mixed else ())
        self._removed, self._quitter = rng.sample(FOUNDERS, 2)
        self._unstarted = {experiment: rng.randrange(_LAST_EXPERIMENT_DAY) for experiment in _EXPERIMENTS}
        self._unfinished: list[Event] = []  # Each has its earliest day.

    def generate(self) -> list[Event]:
        for name in FOUNDERS:
            self._add(Kind.START_PROJECT, name)
        self._add(Kind.PUBLISH, self._rng.choice(FOUNDERS))
        self._add(Kind.DROP_PUBLIC)
        deck = [*_DECK, *(_Card(Kind.UPGRADE_NODE) for _ in self._older)]
        self._rng.shuffle(deck)
        for day in sorted(self._rng.sample(range(1, YEAR), len(deck))):
            self._advance(day)
            while (card := next(filter(self._is_possible, deck), None)) is None:
                self._advance(self._day + 1)
            deck.remove(card)
            self._play(card)
        while self._endings or self._unstarted or self._unfinished:
            self._advance(self._day + 1)
        return self._events

    def _advance(self, day: int) -> None:
        self._day = max(self._day, day)
        for ending in sorted(self._endings, key=lambda event: event.day):
            if ending.day <= self._day:
                self._endings.remove(ending)
                self._events.append(ending)
        self._start_experiments()
        self._finish_experiments()

    def _start_experiments(self) -> None:
        for experiment, day in list(self._unstarted.items()):
            candidates = self._candidates(experiment.end[-1])
            if day > self._day or not candidates:
                continue
            del self._unstarted[experiment]
            laptops = (self._rng.choice(candidates),)
            project = f"try{_EXPERIMENTS.index(experiment)}"
            for kind in experiment.start:
                self._events.append(Event(self._day, kind, () if kind in _AT_ORIGINS else laptops, project))
            last_day = self._day + self._rng.choice(experiment.days)
            self._unfinished += [Event(last_day, kind, laptops, project) for kind in experiment.end]
            last_day += self._rng.choice(_LATER_DAYS)
            self._unfinished += [Event(last_day, kind, laptops, project) for kind in experiment.epilogue]

    def _finish_experiments(self) -> None:
        for event in list(self._unfinished):
            if event.day <= self._day and event.laptops[0] in self._candidates(event.kind):
                self._unfinished.remove(event)
                self._events.append(replace(event, day=self._day))

    def _is_possible(self, card: _Card) -> bool:
        return len(self._candidates(card.kind)) >= (2 if card.is_for_all else 1)

    def _candidates(self, kind: Kind) -> list[str]:
        """Return the laptops to which this can happen now."""
        awaited = {name: ending.kind for ending in self._endings for name in ending.laptops}
        online = [name for name in self._members if awaited.get(name) is not Kind.RETURN]
        with_room = [name for name in online if name not in awaited]
        if kind in (*_WORK, *SHORTAGES, Kind.LEAVE, Kind.DELETE_CHECKOUT, Kind.REPLACE_VANISHED, Kind.RESUME):
            return with_room
        if kind in _ONLY_UPGRADED:
            return [name for name in with_room if name not in self._older]
        if kind is Kind.UPGRADE_NODE:
            return [name for name in with_room if name in self._older]
        if kind is Kind.RETIRE:
            staying = self._older.union(*(event.laptops for event in self._unfinished))
            return [name for name in with_room if name in FOUNDERS and name not in staying]
        return online

    def _play(self, card: _Card) -> None:
        candidates = self._candidates(card.kind)
        laptops = tuple(candidates) if card.is_for_all else (self._rng.choice(candidates),)
        if card.kind is Kind.RETIRE:
            self._replace(laptops[0])
            return
        if card.kind in _MOVES:
            self._move(card.kind, candidates)
            return
        self._add(card.kind, *(() if card.kind in _AT_ORIGINS else laptops))
        if card.kind is Kind.LEAVE:
            self._endings.append(Event(self._day + self._rng.randint(31, 80), Kind.RETURN, laptops))
        elif card.kind in SHORTAGES:
            self._endings.append(Event(self._day + self._rng.randint(5, 40), Kind.FREE_DISK, laptops))
        elif card.kind is Kind.UPGRADE_NODE:
            self._older.difference_update(laptops)
        elif card.kind is Kind.JUMP_AHEAD:
            meanwhile = self._rng.choice([*_WORK, Kind.CLEAN_NODE])
            if self._candidates(meanwhile):
                self._play(_Card(meanwhile))
            self._add(Kind.JUMP_BACK, *laptops)

    def _move(self, kind: Kind, candidates: list[str]) -> None:
        """Move the projects of a laptop, preferably one that has had some for a while."""
        authors = {event.laptops[0] for event in self._events if event.kind is Kind.START_PROJECT}
        name = self._rng.choice([name for name in candidates if name in authors] or candidates)
        if name not in authors:
            self._add(Kind.START_PROJECT, name)
        self._add(kind, name)
        self._add(Kind.CONSIDER_LEAVING, name)
        self._unfinished.append(Event(self._day + self._rng.choice(_LATER_DAYS), Kind.RESUME, (name,)))

    def _replace(self, old: str) -> None:
        """Replace a laptop. It may be gone before the new one arrives, if another member can invite that."""
        new = next(self._successors)
        self._members.remove(old)
        steps = [(Kind.QUIT if old == self._quitter else Kind.RETIRE, old)]
        if old == self._removed:
            steps.append((Kind.REMOVE, old))
        position = self._rng.randint(0, len(steps)) if self._candidates(Kind.PUBLISH) else 0
        steps.insert(position, (Kind.JOIN, new))
        for kind, name in steps:
            self._add(kind, name)
        self._members.append(new)

    def _add(self, kind: Kind, *laptops: str) -> None:
        self._events.append(Event(self._day, kind, laptops))

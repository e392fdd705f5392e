"""The `workshop` scenario: every kind of laptop works through the handout in every kind of room."""

from __future__ import annotations

import shutil
import sys
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from simulations.lab.day.trouble import Kind
from simulations.lab.workshop.instructor import drive_line, run_in_course, sharing
from simulations.lab.workshop.student import Laptop, bring_laptop, check_private_work, saved_settings
from simulations.lab.workshop.terminal import open_terminal
from simulations.lab.workshop.venue import RECORDS_PER_WEEK

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from simulations.lab.workshop.course import Step
    from simulations.lab.workshop.terminal import Outcome
    from simulations.lab.workshop.venue import Venue
    from simulations.lab.workstation import Workstation


class Room(StrEnum):
    """The rooms run in this order, so that those without internet gain nothing from an earlier one."""

    NO_UPLINK = "no-uplink"
    DROPS = "drops"
    DRIVE = "drive"
    ONLINE = "online"
    STOPPED = "stopped"
    CLOSED = "closed"


_OUTAGES: Final = {Room.NO_UPLINK: Kind.REFUSES, Room.DROPS: Kind.DROPS, Room.DRIVE: Kind.REFUSES}
_SHARED: Final = (Room.NO_UPLINK, Room.DROPS, Room.ONLINE)


@dataclass(frozen=True, slots=True)
class Cell:
    """The results of one laptop in one room. `seconds` has the time of each command."""

    room: str
    laptop: str
    seconds: dict[str, float]
    failures: list[str]

    def describe(self) -> str:
        verdict = "FAILED" if self.failures else "ok"
        heading = f"{self.room}, {self.laptop}: {verdict} in {sum(self.seconds.values()):.1f} s"
        return "\n".join([heading, *self.failures]).replace("\n", "\n    ")


class Workshop:
    def __init__(self, venue: Venue) -> None:
        self._venue = venue
        self._course = venue.course
        self._author = venue.laptop("author", venue.seats[0])
        self._instructor = venue.laptop("instructor", venue.lab.hosts[0])
        self._drive = venue.base / "usb drive"
        self._laptops: dict[tuple[Room, Laptop], Workstation] = {}
        self._expected: dict[Step, Outcome] = {}
        self._cells: list[Cell] = []

    def run(self, rooms: Sequence[Room], kinds: Sequence[Laptop]) -> list[Cell]:
        """Return a cell for each room and kind of laptop, and for each step of the preparation."""
        if Laptop.LAST_WEEK in kinds:
            for room in rooms:
                self._bring(room, Laptop.LAST_WEEK)
        self._venue.grow_database(RECORDS_PER_WEEK)
        self._prepare()
        for room in sorted(rooms, key=list(Room).index):
            if room is Room.DRIVE:
                self._drive.mkdir()
                self._instruct("export", str(self._drive), ".", *self._course.targets)
            if room not in _OUTAGES and self._course.detour() not in self._expected:
                self._release()
            self._teach(room, kinds)
        return self._cells

    def _prepare(self) -> None:
        with open_terminal(self._author) as terminal:
            terminal.complete(self._course.authoring())
        self._with_go_alone("rehearsal", self._instructor, self._course.handout())
        self._instructor.shell("git checkout -q main", self._instructor.directory / "course")
        self._instruct("get", ".")

    def _release(self) -> None:
        """Publish the newer version, and repeat the steps that it affects with `go` alone."""
        self._venue.upstream.query("release")
        twin = self._venue.laptop("twin", self._venue.seats[0])
        self._with_go_alone("after the release", twin, [*self._course.new_project(), self._course.detour()])

    def _with_go_alone(self, name: str, laptop: Workstation, steps: Sequence[Step]) -> None:
        """Run the steps with internet and without a node. Students must get the same results from now on."""
        self._clone(laptop)
        with open_terminal(laptop, self._venue.grow_database) as terminal:
            outcomes = terminal.complete(steps)
        self._expected |= {outcome.step: outcome for outcome in outcomes}
        self._add(Cell(name, "`go` alone", _times(outcomes), []))

    def _instruct(self, command: str, *arguments: str) -> None:
        self._venue.grow_database()
        start = time.monotonic()
        error = run_in_course(self._instructor, command, *arguments)
        self._add(Cell(command, "instructor", {command: time.monotonic() - start}, [error] if error else []))

    def _bring(self, room: Room, kind: Laptop) -> None:
        if (room, kind) not in self._laptops:
            self._laptops[room, kind] = bring_laptop(self._venue, f"{room} {kind}", kind)

    def _clone(self, laptop: Workstation) -> None:
        laptop.shell(f"git clone -q '../{self._author.name}/course'", laptop.directory)

    def _teach(self, room: Room, kinds: Sequence[Laptop]) -> None:
        for kind in kinds:
            self._bring(room, kind)
        self._venue.grow_database()
        with self._venue.uplink(_OUTAGES.get(room, Kind.NONE)), self._open(room) as line:
            for cell in self._venue.all_at_once(lambda kind: self._attend(room, kind, line), kinds):
                self._add(cell)

    @contextmanager
    def _open(self, room: Room) -> Iterator[Step]:
        """Yield the line that students type first."""
        if room is Room.DRIVE:
            yield drive_line(self._drive)
            return
        with ExitStack() as share:
            line = share.enter_context(sharing(self._instructor, self._venue.base / f"share-{room}.txt"))
            if room is Room.STOPPED:
                share.close()
            elif room is Room.CLOSED:
                self._venue.lab.isolate(self._instructor.host)
            yield line

    def _attend(self, room: Room, kind: Laptop, line: Step) -> Cell:
        laptop = self._laptops[room, kind]
        self._clone(laptop)
        before = saved_settings(laptop)
        with open_terminal(laptop, self._venue.grow_database) as terminal:
            terminal.complete([line])
            outcomes = [terminal.run(step) for step in self._steps(room)]
            failures = [failure for it in outcomes if (failure := it.failure(self._expected[it.step]))]
            if kind is Laptop.MEMBER:
                is_online = room not in _OUTAGES
                failures += check_private_work(self._venue, terminal, is_online=is_online, is_shared=room in _SHARED)
        changed = {name for name, _ in before.items() ^ saved_settings(laptop).items()}
        failures += [f"~/{name} has changed" for name in sorted(changed)]
        for gopath in laptop.directory.glob("go*"):  # With real modules, each has about 1 GB.
            shutil.rmtree(gopath, ignore_errors=True)
        return Cell(room, kind, _times(outcomes), failures)

    def _steps(self, room: Room) -> list[Step]:
        if room in _OUTAGES:
            return self._course.handout()
        if room is Room.CLOSED:  # Every request waits for the missing laptop, so one command shows the cost.
            return [self._course.detour()]
        return [*self._course.handout(), self._course.detour()]

    def _add(self, cell: Cell) -> None:
        print(f"lab: {cell.describe()}", file=sys.stderr, flush=True)
        self._cells.append(cell)


def _times(outcomes: Sequence[Outcome]) -> dict[str, float]:
    return {str(outcome.step): outcome.seconds for outcome in outcomes}


def table(cells: Sequence[Cell]) -> list[tuple[str, ...]]:
    """Return the table's rows, starting with the header."""
    rows: list[tuple[str, ...]] = [("case", "laptop", "commands", "failures", "time", "slowest command")]
    for cell in cells:
        times = cell.seconds.values()
        counts = str(len(times)), str(len(cell.failures))
        rows.append((cell.room, cell.laptop, *counts, f"{sum(times):.1f} s", f"{max(times):.1f} s"))
    return rows

"""The `crowd` scenario: a whole class starts a project at once, through an instructor who has prepared nothing."""

from __future__ import annotations

import json
import os
import time
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.bench.process_usage import read_usage
from simulations.lab.checks import Check
from simulations.lab.workshop.instructor import sharing
from simulations.lab.workshop.terminal import failed_commands, open_terminal

if TYPE_CHECKING:
    from simulations.lab.workshop.course import Step
    from simulations.lab.workshop.terminal import Outcome
    from simulations.lab.workshop.venue import Venue
    from simulations.lab.workstation import Workstation

UPLINK_MBIT: Final = 5.0
MAX_COPIES: Final = 1.1
MAX_MEMORY_MB: Final = 200


def measure(venue: Venue) -> list[Check]:
    """Compare the class with one student who uses `go` alone on the same uplink."""
    steps = venue.course.new_project()
    with open_terminal(venue.laptop("author", venue.lab.upstream)) as terminal:
        terminal.complete(steps)  # The database now has every record, so both measurements start alike.
    before = venue.uplink_bytes()
    with open_terminal(venue.laptop("alone", venue.seats[0]), venue.grow_database) as terminal:
        expected = terminal.complete(steps)
    one_copy = venue.uplink_bytes() - before
    alone = sum(outcome.seconds for outcome in expected)

    instructor = venue.laptop("instructor", venue.lab.hosts[0])
    laptops = [venue.laptop(f"student{number}", seat) for number, seat in enumerate(venue.seats, start=1)]
    before = venue.uplink_bytes()
    with sharing(instructor, venue.base / "share.txt") as line:
        cpu_before = _children_cpu()
        start = time.monotonic()
        students = venue.all_at_once(lambda laptop: _attend(venue, laptop, line), laptops)
        together = time.monotonic() - start
        students_cpu = _children_cpu() - cpu_before
        downloaded = venue.uplink_bytes_when_quiet() - before
        usage = read_usage(json.loads((instructor.data / "node.json").read_text())["pid"])
    if usage is None:
        raise BenchFailed("the instructor's node has exited")

    copies = downloaded / one_copy
    peak = usage.peak / 1e6
    figures = {
        "time, one student with `go` alone": f"{alone:.1f} s",
        f"time, {len(laptops)} students": f"{together:.1f} s",
        "uplink traffic, one student with `go` alone": f"{one_copy / 1e6:.2f} MB",
        f"uplink traffic, {len(laptops)} students": f"{downloaded / 1e6:.2f} MB",
        f"CPU time of the students, who share {os.cpu_count()} cores": f"{students_cpu:.1f} s",
        "CPU time of the node": f"{usage.cpu:.1f} s",
    }
    return [
        failed_commands(students, expected),
        Check.of("copies from the upstream", f"{copies:.3f}", f"at most {MAX_COPIES}", passed=copies <= MAX_COPIES),
        Check.of(
            "peak memory of the node", f"{peak:.0f} MB", f"under {MAX_MEMORY_MB} MB", passed=peak < MAX_MEMORY_MB
        ),
        *(Check.figure(name, figure) for name, figure in figures.items()),
    ]


def _attend(venue: Venue, laptop: Workstation, line: Step) -> list[Outcome]:
    """Run one student's steps. The database grows with those of the first, as often as for a student alone."""
    between_steps = venue.grow_database if laptop.host == venue.seats[0] else lambda: None
    with open_terminal(laptop, between_steps) as terminal:
        terminal.complete([line])
        return [terminal.run(step) for step in venue.course.new_project()]


def _children_cpu() -> float:
    times = os.times()
    return times.children_user + times.children_system

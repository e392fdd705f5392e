"""The kinds of laptop that students bring, and the checks of their settings and private paths."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Final

from simulations.lab.day.company import SELF_HOSTED
from simulations.lab.leak_search import count, text_needles
from simulations.lab.machines import capturing
from simulations.lab.workshop.course import Step, first_get
from simulations.lab.workshop.terminal import open_terminal
from simulations.lab.workstation import TEAM

if TYPE_CHECKING:
    from simulations.lab.workshop.terminal import Terminal
    from simulations.lab.workshop.venue import Venue
    from simulations.lab.workstation import Workstation

_PRIVATE_MODULE: Final = f"{SELF_HOSTED}/widget"
_OFFLINE_PATIENCE: Final = 8  # Seconds before a student interrupts a command that needs the company's Git host.


class Laptop(StrEnum):
    NEW = "new"
    LAST_WEEK = "last-week"
    THIS_MORNING = "this-morning"
    MEMBER = "member"


def bring_laptop(venue: Venue, name: str, kind: Laptop) -> Workstation:
    """Create a laptop. Unless it is new, it uses Go now, and so remembers the current size of the database."""
    laptop = venue.laptop(name, venue.seats[list(Laptop).index(kind)])
    if kind is Laptop.MEMBER:
        laptop.run_go("env", "-w", f"GOPRIVATE={SELF_HOSTED}")
        laptop.p2pmods("team", "create", TEAM, "--private", SELF_HOSTED, "--yes")
    if kind is not Laptop.NEW:
        with open_terminal(laptop, venue.grow_database) as terminal:
            terminal.complete([first_get("earlier", venue.course.unrelated)])
    return laptop


def saved_settings(laptop: Workstation) -> dict[str, bytes]:
    """Return the dotfiles in the home directory, and everything in `.config`, which includes Go's settings."""
    files = [*laptop.directory.glob(".*"), *laptop.directory.glob(".config/**/*")]
    return {str(file.relative_to(laptop.directory)): file.read_bytes() for file in files if file.is_file()}


def check_private_work(venue: Venue, terminal: Terminal, *, is_online: bool, is_shared: bool) -> list[str]:
    """Request a private module in the class's terminal, search the instructor's packets, and return the failures.

    As a control, the same search must find a public module while the instructor is sharing.
    """
    packets = venue.base / "packets"
    packets.unlink(missing_ok=True)
    limit = "" if is_online else f"timeout {_OFFLINE_PATIENCE} "
    with capturing(venue.lab.hosts[0], packets, venue.environ):
        if is_shared:
            terminal.run(Step(".", f"go list -m -versions {venue.course.added}"))
        outcome = terminal.run(Step(".", f"{limit}go mod download {_PRIVATE_MODULE}@latest"))
    found = count(packets, {"private": text_needles(SELF_HOSTED), "public": text_needles(venue.course.added)})
    problems = {
        "a private path reached the instructor": found["private"],
        "a private path reached the upstream": any(SELF_HOSTED in path for path in venue.upstream.tally()),
        "the search of the instructor's packets missed a public path": is_shared and not found["public"],
        f"{outcome.step}: {outcome.error}": is_online and outcome.error,
    }
    return [problem for problem, has_occurred in problems.items() if has_occurred]

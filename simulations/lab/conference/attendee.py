"""The laptops that attendees bring, and what they all do: join, clone, and close the lid."""

from __future__ import annotations

from contextlib import contextmanager
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from simulations.lab.conference.program import CLONE, copy_source
from simulations.lab.day.company import SELF_HOSTED
from simulations.lab.external_services import CODE_HOST
from simulations.lab.machines import PORT, control
from simulations.lab.netns import INTERNAL_UPSTREAM
from simulations.lab.workshop.course import Step, first_get
from simulations.lab.workshop.terminal import open_terminal
from simulations.lab.workstation import TEAM

if TYPE_CHECKING:
    from collections.abc import Iterator

    from simulations.lab.conference.program import Program
    from simulations.lab.netns import Host
    from simulations.lab.workshop.venue import Hall
    from simulations.lab.workstation import Workstation

JOIN_TIMEOUT: Final = 120.0  # Seconds in which the nodes must find each other.
_REPOSITORY: Final = f"{CODE_HOST}/gophers/{CLONE}"
GIT_CLONE: Final = Step(".", f"git clone -q https://{_REPOSITORY}.git")


class History(StrEnum):
    NEW = "new"  # It has used neither `go` nor p2pmods.
    ALONE = "alone"  # It has worked alone after `p2pmods on`.
    TEAM = "team"  # It is in a company's team.
    WARM = "warm"  # It has used only `go`, and has the library in Go's module cache.
    CORPORATE = "corporate"  # Like ALONE, through a corporate proxy that it cannot reach from the venue.


def bring_laptop(hall: Hall, program: Program, history: History, host: Host) -> Workstation:
    laptop = hall.laptop(f"{history}-{host.address}", host)
    if history is History.NEW:
        return laptop
    if history is History.CORPORATE:
        laptop.run_go("env", "-w", f"GOPROXY=http://{INTERNAL_UPSTREAM}:{PORT}")
    if history is History.TEAM:
        laptop.run_go("env", "-w", f"GOPRIVATE={SELF_HOSTED}")
        laptop.p2pmods("team", "create", TEAM, "--private", SELF_HOSTED, "--yes")
    elif history is not History.WARM:
        laptop.p2pmods("on", "--yes")
    work = first_get("earlier", program.library) if history is History.WARM else program.earlier_work()
    with open_terminal(laptop, hall.grow_database) as terminal:
        terminal.complete([work])
    return laptop


def join(laptop: Workstation, *arguments: str) -> None:
    laptop.p2pmods("nearby", *arguments, "--yes")


def public_peers(laptop: Workstation) -> int:
    """Return the number of other nodes that the laptop sees in the public swarm."""
    swarms = control(laptop, "swarms")["swarms"]
    return sum(len(swarm.get("nodes", ())) for swarm in swarms if not swarm["team"])


def publish_repository(hall: Hall, module: str) -> Workstation:
    """Put the source of MODULE@VERSION on the code host. Return its author, who is beyond the uplink."""
    author = hall.laptop("author", hall.lab.upstream)
    commit = Step(CLONE, "git init -q -b main && git add . && git commit -qm Import")
    push = Step(CLONE, f"git clone -q . '{hall.repositories.resolve() / _REPOSITORY}'")
    with open_terminal(author) as terminal:
        terminal.complete([copy_source(module, CLONE), commit, push])
    return author


@contextmanager
def lid_closed(hall: Hall, host: Host) -> Iterator[None]:
    """Stop a laptop's processes and its network for the duration of the block. Its clocks keep running."""
    with host.paused():
        hall.lab.isolate(host)
        try:
            yield
        finally:
            host.plug_in()

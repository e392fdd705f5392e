"""An attendee builds and tidies a large project, whose modules only one other laptop has."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from simulations.lab.checks import Check
from simulations.lab.conference.attendee import GIT_CLONE, JOIN_TIMEOUT, join, public_peers, publish_repository
from simulations.lab.conference.program import BUILD, TIDY
from simulations.lab.day.trouble import Kind
from simulations.lab.machines import wait_until
from simulations.lab.projects import VERIFICATION_TIMEOUT
from simulations.lab.workshop.terminal import failed_commands, open_terminal

if TYPE_CHECKING:
    from simulations.lab.conference.program import Program
    from simulations.lab.workshop.venue import Hall

_PATIENCE: Final = 90  # Seconds. Each file that no peer has would cost 30 s.


def measure(hall: Hall, program: Program) -> list[Check]:
    """Let the source work alone, and then join with the attendee after the uplink has begun to drop every packet."""
    steps = [replace(step, command=f"timeout {_PATIENCE} {step.command}") for step in (BUILD, TIDY)]
    with open_terminal(publish_repository(hall, program.large_project)) as terminal:
        expected = terminal.complete(steps)

    source = hall.laptop("source", hall.lab.hosts[0])
    source.p2pmods("on", "--yes")
    with open_terminal(source, hall.grow_database) as terminal:
        terminal.complete([GIT_CLONE, *steps])
    hall.uplink_bytes_when_quiet()
    verification = wait_until(lambda: source.status()["held"]["unproven"] == 0, VERIFICATION_TIMEOUT, interval=1)
    hall.uplink_bytes_when_quiet()

    attendee = hall.laptop("attendee", hall.seats[0])
    with open_terminal(attendee) as terminal:
        terminal.complete([GIT_CLONE])
        with hall.uplink(Kind.DROPS):
            join(source)
            join(attendee)
            wait_until(lambda: public_peers(attendee) > 0, JOIN_TIMEOUT)
            outcomes = [terminal.run(step) for step in steps]
    zips = list((attendee.directory / "go/pkg/mod/cache/download").rglob("*.zip"))
    return [
        failed_commands([outcomes], expected),
        Check.figure("time until the other laptop had verified its modules", f"{verification:.0f} s"),
        Check.figure("zips from the other laptop", str(len(zips))),
        Check.figure("their size", f"{sum(file.stat().st_size for file in zips) / 1e6:.1f} MB"),
        *(
            Check.figure(f"time of `{step.command}`", f"{outcome.seconds:.1f} s")
            for step, outcome in zip((BUILD, TIDY), outcomes, strict=True)
        ),
    ]

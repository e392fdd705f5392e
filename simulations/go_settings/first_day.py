"""A company's first day: closed source, warm caches, a saved GOPRIVATE and a private Git dependency.

Ada and Bo set up a team, and then use only `go` and Git. Bo builds a private upgrade, and Ada fetches it along with
public ones. During an outage, both build that commit, and so does Cy, who joins with an empty cache.
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from simulations.go_settings.comparison import Verdict
from simulations.go_settings.laptop import CommandFailed
from simulations.go_settings.office import open_office
from simulations.go_settings.project import OWNERS, REMOTES, Layout

if TYPE_CHECKING:
    from simulations.go_settings.laptop import Laptop
    from simulations.go_settings.office import Office

_PREPARATION_DURATION: Final = 120  # seconds between the fetch and the outage


@dataclass(frozen=True, slots=True)
class Day:
    layout: Layout
    pattern: str
    private_via: str
    starts_alone: bool  # Ada runs `on` and builds before she creates the team.
    private_changes: str
    public_changes: str


def generate_day(seed: int) -> Day:
    rng = random.Random(seed)
    return Day(
        Layout(rng.choice(list(OWNERS)), rng.choice(list(REMOTES)), owned_path=rng.random() < 0.8),
        pattern=rng.choice(["OWNER", "OWNER/*", "other.example,OWNER/"]),
        private_via=("git", "node")[seed % 2],
        starts_alone=rng.random() < 0.5,
        private_changes=rng.choice(["+private", "private", "+private private"]),
        public_changes="+public" + " public" * rng.randint(1, 3),
    )


async def play_day(day: Day) -> Verdict:
    verdict = Verdict()
    async with open_office(day.layout) as office:
        office.project.push(["public", "public", "private"])
        ada, bo, cy = [await _clone(office, name, day) for name in ("ada", "bo", "cy")]
        invite = await _set_up_team(office, ada, bo, day)
        await bo.play(f"pull {day.private_changes}")
        await bo.play("build")
        earlier = set(office.project.required)
        await ada.play(f"fetch {day.public_changes}")
        await office.pause(_PREPARATION_DURATION)
        for module in set(office.project.required) - earlier:
            if office.servers.has_served(module):
                verdict.prefetched.add(str(module))
            else:
                verdict.faults["not prefetched"] = str(module)

        office.servers.begin_outage()
        for module in office.project.required:  # Without p2pmods, no module is available anymore.
            await cy.shell(f"cd && ! GOPATH=~/empty go mod download {module}")
        await _build(verdict, "Ada", ada, "git merge -q && go build")
        await _build(verdict, "Bo", bo, "git pull -q && go build")
        await cy.join(invite, day.private_via)
        prefix = "p2pmods run -- " if day.private_via == "git" else ""  # His `go` would ask only the Git host.
        await _build(verdict, "the newcomer", cy, f"git pull -q && {prefix}go build")
        await office.pause()
        for (server, _), request in office.servers.take_private_paths().items():
            if server != "GIT":
                verdict.faults[f"leak to {server}"] = request
    return verdict


async def _clone(office: Office, name: str, day: Day) -> Laptop:
    laptop = office.add_laptop(name)
    await laptop.play(f"save GOPRIVATE={day.pattern}")
    await laptop.play("clone")
    return laptop


async def _set_up_team(office: Office, ada: Laptop, bo: Laptop, day: Day) -> str:
    """Return the invite. Each node learns of the project from a build that downloads nothing."""
    for laptop in ada, bo:
        await laptop.shell("go build && test ! -e ~/go/pkg/mod/cache/download/sumdb")
    if day.starts_alone:
        await ada.play("on")
        await ada.play("build")
        await office.pause()
    invite = await ada.create_team(day.private_via)
    if not day.starts_alone:
        await ada.play("build")
    await bo.join(invite, day.private_via)
    await bo.play("build")
    await office.pause()
    return invite


async def _build(verdict: Verdict, name: str, laptop: Laptop, line: str) -> None:
    try:
        await laptop.shell(line)
    except CommandFailed as error:
        verdict.faults[f"{name} cannot build"] = str(error)

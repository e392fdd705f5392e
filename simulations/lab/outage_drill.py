"""A team works normally for two minutes. Then one laptop goes offline, the uplink fails, and everyone builds.

ada is the author whose laptop goes offline. bob is on her LAN, and cy is on another subnet. dan joins just before the
outage. eve is the seed, if the team has one. They run only `init`, `join`, `git` and `go`, except that the nodes of
ada and bob are restarted with a tap on their messages.
"""

from __future__ import annotations

import shutil
import time
from functools import partial
from typing import TYPE_CHECKING, Final

from simulations.lab.leak_search import count, text_needles
from simulations.lab.office import ORGANIZATION, PRIVATE_PATTERN
from simulations.lab.privacy_canary import frames
from simulations.lab.team_setup import find_invite, start_in_foreground
from simulations.lab.workstation import TEAM

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from simulations.lab.office import Office, Program
    from simulations.lab.workstation import Workstation

WORK_DURATION: Final = 120.0  # Seconds from the first build with p2pmods to the outage.
PROJECT_NAME: Final = "nightingale"  # Part of every project's directory and module path.
_BUILD: Final = "go build -o /dev/null ."
_PUSH: Final = "git add -A && git commit -qm change && git push -q origin HEAD"


def drill(office: Office, *, has_seed: bool) -> None:
    ada, bob, cy, dan, eve = office.machines.values()
    old, new, shared, addition = office.public
    programs = {"old": old, "new": new, "private": office.private[0], "shared": shared}
    repositories = {name: _publish(ada, f"{PROJECT_NAME}-{name}", program) for name, program in programs.items()}
    ada.shell(_BUILD, _clone(ada, repositories["old"]))

    invite = find_invite(ada.p2pmods("init", TEAM, "--private", PRIVATE_PATTERN, "--yes"))
    for machine in (bob, cy):
        machine.p2pmods("join", invite, "--yes")
    if has_seed:
        eve.p2pmods("join", invite, "--yes", "--seed")
    for machine in (ada, bob):
        machine.p2pmods("stop")
        start_in_foreground(office, machine, is_recorded=True)

    start = time.monotonic()
    for repository in repositories.values():
        ada.shell(_BUILD, _clone(ada, repository))
    bob.shell(_BUILD, _clone(bob, repositories["shared"]))
    _add_dependencies(_clone(ada, repositories["shared"]), addition)
    ada.shell(f"{_BUILD} && {_PUSH}", _clone(ada, repositories["shared"]))
    bob.shell("git fetch -q", _clone(bob, repositories["shared"]))
    remaining = start + WORK_DURATION - time.monotonic()
    office.record("the work fits into two minutes", remaining > 0, True)
    time.sleep(max(remaining, 0))
    for command in ("status", "projects"):
        ada.p2pmods(command)
    dan.p2pmods("join", invite, "--yes")

    office.lab.isolate(ada.host)
    office.lab.cut_uplink()
    check = partial(_check_builds, office)
    check("a dependency that ada added today", cy, [repositories["new"]])
    check("one that ada has used since before p2pmods", cy, [repositories["old"]])
    check("a private module", cy, [repositories["private"]])
    check("a commit that was fetched before the outage", bob, [repositories["shared"]], "git merge -q --ff-only")
    check("ada's own projects after `go clean -modcache`", ada, [*repositories.values()], "go clean -modcache")
    for machine in (bob, cy) if has_seed else ():
        office.lab.isolate(machine.host)
    check(f"a machine that has just joined{', with only the seed online' * has_seed}", dan, [*repositories.values()])
    _check_privacy(office, [ada, bob])


CASES: Final = {"laptops": partial(drill, has_seed=False), "seed": partial(drill, has_seed=True)}


def _publish(author: Workstation, name: str, program: Program) -> Path:
    """Create a bare repository with `program` that every machine can reach, even during the outage."""
    repository = author.directory.parent / "git" / name
    author.shell(f"git init -q --bare -b main {repository}", author.directory)
    work = _clone(author, repository)
    shutil.copytree(program.directory, work, dirs_exist_ok=True)
    author.shell(f"go mod edit -module example.com/{name} && {_PUSH}", work)
    return repository


def _clone(machine: Workstation, repository: Path) -> Path:
    """Return the machine's clone of `repository`, creating it if necessary."""
    work = machine.directory / "src" / repository.name
    if not work.exists():
        machine.shell(f"git clone -q {repository} {work}", machine.directory)
    return work


def _add_dependencies(work: Path, program: Program) -> None:
    """Make the project in `work` also import everything that `program` imports."""
    source = (program.directory / "main.go").read_text()
    (work / "more.go").write_text(source.replace("func main() {}", ""))
    with (work / "go.mod").open("a") as go_mod, (work / "go.sum").open("a") as go_sum:
        go_mod.writelines(f"require {module.path} {module.version}\n" for module in program.modules)
        go_sum.write((program.directory / "go.sum").read_text())


def _check_builds(
    office: Office, name: str, machine: Workstation, repositories: Sequence[Path], before: str = "true"
) -> None:
    builds = [machine.shell(f"{before} && {_BUILD}", _clone(machine, item), check=False) for item in repositories]
    failures = [done.stdout.strip()[-300:] for done in builds if done.returncode]
    expected = f"{len(builds)} of {len(builds)} on {machine.name}"
    office.record(name, "; ".join(failures) or expected, expected)


def _check_privacy(office: Office, recorded: Sequence[Workstation]) -> None:
    texts = {"name": PROJECT_NAME, "directory": str(recorded[0].directory.parent), "module": "goldmark"}
    forms = {kind: text_needles(text) for kind, text in texts.items()}
    found = [count(file, forms) for machine in recorded for file in frames(machine).iterdir()]
    totals = {kind: sum(counts[kind] for counts in found) for kind in texts}
    office.record("project names and directories in messages", totals["name"] + totals["directory"], 0)
    office.record("control: a dependency's name in messages", totals["module"], "some", passed=totals["module"] > 0)
    office.record("private paths sent upstream", sum(ORGANIZATION in path for path in office.upstream.tally()), 0)

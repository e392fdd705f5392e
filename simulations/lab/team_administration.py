"""Run a team that has an administrator, using only `p2pmods team`, `p2pmods join` and `go`.

ada creates the team, and cy is on another subnet. eve is the machine that is removed.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, Final

from p2pmods.config.state.team_document import document_path
from simulations.bench.workspace import ROOT, python
from simulations.lab.machines import wait_until
from simulations.lab.office import PRIVATE_PATTERN
from simulations.lab.team_setup import CONVERGENCE_TIMEOUT, check_builds, check_connected, check_soon, find_invite
from simulations.lab.workstation import TEAM

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.lab.office import Office, Program
    from simulations.lab.workstation import Workstation

POLICY_TARGET: Final = 5.0  # Seconds until the last online member has a new policy.
CI_JOBS: Final = 20
_PARALLEL_JOBS: Final = 2
_CODE: Final = re.compile(r"\b(?:[A-Z2-7]{4}-){7}[A-Z2-7]{4}\b")
_P2PMODS: Final = shlex.join(python("-m", "p2pmods"))
# Run on the removed machine: sign entries that it has no authority for, and add them to its saved document.
_FORGERY: Final = """
import sys, time
from dataclasses import replace
from pathlib import Path
from p2pmods.config.state.joined_swarms import read_joined_swarms
from p2pmods.config.state.team_document import read_document
from p2pmods.protocol.identity.key import id_from_public_key, node_id
from p2pmods.protocol.team import document, edits, entries
from p2pmods.store.datadir.identity_file import load_or_create
from p2pmods.cli.main import main

document.Document.has_authority = lambda self, signed: True
data = Path(sys.argv[1])
team, key = read_joined_swarms(data)["office"], load_or_create(data, b"")
saved, team_id = read_document(data, team), id_from_public_key(team.team_id)
own = document.Document(team_id, entries.decode_entries(team_id, saved.entries))
own = edits.Editor(own, key, int(time.time())).remove(own.admins, (), team.secret)
own = edits.Editor(own, key, int(time.time())).set_policy("cooldown = '99d'", "eve")
replace(saved, entries=entries.encode_entries(own.entries.values())).write(data)
sys.argv[1:] = ["up"]
main()
"""


def policy(office: Office) -> None:
    """Let members join while the administrator is offline, and deny a version for all of them."""
    ada, bob, cy, dan, eve = team = list(office.machines.values())
    _create(office, [ada, bob])
    invite = find_invite(ada.p2pmods("team", "invite", "--expires", "1h"))
    ada.p2pmods("stop")
    for machine in (cy, dan, eve):
        machine.p2pmods("join", invite, "--yes")
    check_connected(office, "joined while ada is offline", team[1:])
    ada.p2pmods("restart")
    check_connected(office, "ada is back", team)

    program = office.public[0]
    denied, file = program.modules[0], ada.directory / "policy.toml"
    check_builds(office, "before the rule", team, program)
    time.sleep(30)  # The members announce their projects.
    file.write_text(f'private = "{PRIVATE_PATTERN}"\n[[deny]]\nmodule = "{denied.path}"\nreason = "SEC-42"\n')
    preview = ada.p2pmods("team", "policy", "set", str(file), check=False)
    office.record("members whose projects the preview names", preview.count(str(denied)), len(team))
    started = time.time()
    ada.p2pmods("team", "policy", "set", str(file), "--yes")
    wait_until(lambda: all("SEC-42" in _saved(machine)["policy"] for machine in team), CONVERGENCE_TIMEOUT)
    seconds = max(document_path(machine.data, TEAM).stat().st_mtime for machine in team) - started
    name = "from the start of `policy set` until the last member has saved the policy"
    office.record(name, f"{seconds:.2f} s", f"at most {POLICY_TARGET:g} s", passed=seconds <= POLICY_TARGET)

    def refuse(name: str, outputs: Sequence[str]) -> None:
        parts = "SEC-42", f"team {TEAM}", "ada-laptop"
        office.record(name, sum(all(part in output for part in parts) for output in outputs), len(outputs))

    refuse("warm cache: `status` reports it", [machine.p2pmods("status", check=False) for machine in team])
    refuse("warm cache: `check` reports it", [_check(machine, program) for machine in team])
    for machine in team:
        machine.run_go("clean", "-modcache")
    builds = [machine.build(program.directory) for machine in team]
    refuse("cold cache: `go build` is refused", [done.stdout if done.returncode else "" for done in builds])
    with ada.transcript.open("a") as transcript:
        transcript.write(f"cy$ go build\n{builds[2].stdout}\n")
    cy.p2pmods("stop")
    refuse("stopped node: `check` reports it", [_check(cy, program)])
    for arguments in (("team", "list"), ("team", "policy"), ("config",)):
        bob.p2pmods(*arguments)


def removal(office: Office) -> None:
    """Remove eve while dan is offline. She meets dan first, and tries everything."""
    ada, bob, cy, dan, eve = office.machines.values()
    team, invite = [ada, bob, cy, dan], _create(office, list(office.machines.values()))[0]
    old, first_id = eve.secret(), eve.node_id
    dan.p2pmods("stop")
    ada.p2pmods("team", "remove", "eve-laptop", "--yes")
    check_connected(office, "after the removal", team[:3])
    for machine in team[:3]:
        machine.p2pmods("stop")
    dan.p2pmods("restart")
    check_connected(office, "eve reaches dan first", [dan, eve])

    eve.p2pmods("join", invite, "--yes", check=False)
    office.record(
        "eve's rotation", "only an administrator" in eve.p2pmods("swarm", "rotate", TEAM, check=False), True
    )
    eve.p2pmods("stop")
    with eve.start("-c", _FORGERY, str(eve.data)) as forger:
        forger.read_line("ready ")
        check_connected(office, "eve offers a forged document", [dan, eve])
        time.sleep(3)
        office.record("dan's members after the forgery", len(_members(dan)), 5)
        office.record("dan's policy after the forgery", "99d" in _saved(dan)["policy"], False)
    shutil.rmtree(eve.data / "rosters")
    for name in ("identity.key", "swarms.json"):
        (eve.data / name).unlink()
    eve.p2pmods("join", invite, "--yes")
    office.record(
        "dan, who has not heard, admits eve's new key", eve.node_id in _members(dan).keys() - {first_id}, True
    )

    cy.p2pmods("restart")
    check_soon(office, "dan meets cy, on the other subnet, and has the secret", lambda: dan.secret() == cy.secret())
    for machine in (ada, bob):
        machine.p2pmods("restart")
    check_connected(office, "the team is whole", team)
    office.record("machines that list exactly the four members", sum(len(_members(m)) == len(team) for m in team), 4)
    ada.run_go("mod", "download", *map(str, office.private[0].modules))
    office.services.host.stop()
    check_builds(office, "private modules with the Git host down", team, office.private[0])
    is_out = eve.secret() == old and not eve.teammates() and eve.build(office.private[0].directory).returncode != 0
    office.record("eve has no new secret, teammate or module", is_out, True)
    office.record("eve's `status` says why", "does not accept" in eve.p2pmods("status", check=False), True)
    office.record("the old invite is refused", "void" in eve.p2pmods("join", invite, "--yes", check=False), True)


def ci_jobs(office: Office) -> None:
    """Run CI jobs on the other subnet with one value, before and after a removal. The Git host is down."""
    ada, bob, cy, _, eve = office.machines.values()
    _create(office, [ada, bob, eve])
    value, program = find_invite(ada.p2pmods("team", "invite", "--ci", "github")), office.private[0]
    bob.build(program.directory)
    office.services.host.stop()

    def job(name: str, command: str = "run -- go mod download") -> str:
        directory = cy.directory / name
        shutil.copytree(program.directory, directory / "src")
        variables = f"CI=true P2PMODS_SWARM={value} P2PMODS_DATA={directory}/data GOMODCACHE={directory}/mod"
        done = cy.shell(f"{variables} {_P2PMODS} {command}", directory / "src", check=False)
        return done.stdout[-300:] if done.returncode else ""

    for stage in ("before", "after"):
        listed = _members(ada)
        with ThreadPoolExecutor(_PARALLEL_JOBS) as pool:
            failures = list(filter(None, pool.map(job, [f"{stage}{number}" for number in range(CI_JOBS)])))
        office.record(f"{stage} the removal: failures of {CI_JOBS} jobs", failures, [])
        office.record(
            f"{stage} the removal: the members are the same", _members(ada) == _members(bob) == listed, True
        )
        if stage == "before":
            ada.p2pmods("team", "remove", "eve-laptop", "--yes")
    ada.p2pmods("team", "list")
    for machine in (ada, bob):
        machine.p2pmods("stop")
    office.record("`check` fails without the policy", "cannot get the policy" in job("alone", "check"), True)


def recovery(office: Office) -> None:
    """Delete the only administrator's data directory, and replace it with the recovery code."""
    ada, bob, cy, *_ = office.machines.values()
    code, lost = _create(office, [ada, bob, cy])[1], ada.node_id
    ada.p2pmods("stop")
    shutil.rmtree(ada.data)
    office.record("bob is told whom to ask", "ask ada-laptop" in bob.p2pmods("team", "invite", check=False), True)
    for change in ("add bob-laptop", "remove ada-laptop"):
        output = bob.shell(f"echo {code} | {_P2PMODS} team admin {change}", bob.directory).stdout
        with bob.transcript.open("a") as transcript:
            transcript.write(f"bob$ p2pmods team admin {change}\n{output}\n")
    bob.p2pmods("team", "remove", lost[:8], "--yes")
    ada.p2pmods("join", find_invite(bob.p2pmods("team", "invite")), "--yes")
    check_connected(office, "recovered", [ada, bob, cy])
    roles = {"ada-laptop": "member", "bob-laptop": "administrator", "cy-laptop": "member"}
    office.record("cy's list", dict(_members(cy).values()), roles)
    check_builds(office, "private modules", [ada, bob, cy], office.private[0])
    cy.p2pmods("team", "leave", "--yes")
    office.record(
        "cy has left", (len(_members(bob)), "127.0.0.1" in cy.shell("go env", cy.directory).stdout), (2, False)
    )


def migration(office: Office) -> None:
    """Upgrade a team of the older version one machine at a time, and move it to a team with an administrator.

    After each step, every machine builds with an empty module cache while the Git host is down.
    """
    ada, bob, cy, *_ = office.machines.values()
    team, published = [ada, bob, cy], f"{PRIVATE_PATTERN}/published"
    ada.checkout = cy.checkout = bob.checkout
    invite = find_invite(ada.p2pmods("init", TEAM, "--private", PRIVATE_PATTERN, "--yes"))
    for machine in team[1:]:
        machine.p2pmods("join", invite, "--yes")
    (source := ada.directory / "published").mkdir()
    (source / "go.mod").write_text(f"module {published}\n")
    ada.shell(f"{_P2PMODS} publish v1.0.0", source)
    ada.build(office.private[0].directory)
    office.services.host.stop()

    def check(stage: str) -> None:
        for machine in team:
            machine.run_go("clean", "-modcache")
        check_builds(office, stage, team, office.private[0])

    check("all on the older version")
    for machine in team:
        machine.checkout = ROOT
        machine.p2pmods("restart")
        check(f"{machine.name} is upgraded")
        if machine is ada:
            invite = find_invite(ada.p2pmods("team", "create", "new", "--yes"))
            refusal = bob.p2pmods("join", invite, "--yes", check=False)
            office.record("the older version asks for an upgrade", "upgrade p2pmods" in refusal, True)
    for machine in team[1:]:
        machine.p2pmods("join", invite, "--yes")
        check(f"{machine.name} has joined the new team")
    for machine in team:
        machine.p2pmods("team", "leave", "--team", TEAM, "--yes")
        check(f"{machine.name} has left the old team")
    done = cy.shell(f"go mod download {published}@v1.0.0", cy.directory, check=False)
    office.record("cy gets the module that ada published in the old team", done.stdout[-300:], "")


CASES: Final = {"policy": policy, "removal": removal, "ci": ci_jobs, "recovery": recovery}
MIXED_CASES: Final = {"migration": migration}


def _create(office: Office, team: Sequence[Workstation]) -> tuple[str, str]:
    """Run one command on each machine, and return the invite and the recovery code."""
    output = team[0].p2pmods("team", "create", TEAM, "--private", PRIVATE_PATTERN, "--yes")
    for machine in team[1:]:
        machine.p2pmods("join", find_invite(output), "--yes")
    check_connected(office, "fresh", team)
    return find_invite(output), find_recovery_code(output)


def find_recovery_code(output: str) -> str:
    return str(_CODE.findall(output)[0])


def _saved(machine: Workstation) -> Any:
    return json.loads(document_path(machine.data, TEAM).read_text())


def _members(machine: Workstation) -> dict[str, tuple[str, str]]:
    listed = json.loads(machine.shell(f"{_P2PMODS} team list --json", machine.directory).stdout)["members"]
    return {member["node_id"]: (member["name"], member["role"]) for member in listed}


def _check(machine: Workstation, program: Program) -> str:
    return machine.p2pmods("check", check=False, program=program.directory)

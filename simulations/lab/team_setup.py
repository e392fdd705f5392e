"""Set up a team with one command per machine, and check what an ordinary `go build` gets from it.

ada creates the team. bob is on her LAN, and cy is on another subnet. dan runs a default node on the LAN and never
joins. eve is the laptop that is stolen.
"""

from __future__ import annotations

import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.lab.leak_search import count, text_needles
from simulations.lab.machines import capturing, wait_until
from simulations.lab.office import ORGANIZATION, PRIVATE_PATTERN
from simulations.lab.privacy_canary import frames
from simulations.lab.recording_node import TAP_VARIABLE
from simulations.lab.workstation import TEAM

if TYPE_CHECKING:
    import subprocess
    from collections.abc import Callable, Iterable, Sequence
    from pathlib import Path

    from simulations.lab.office import Check, Office, Program
    from simulations.lab.workstation import Workstation

MAX_COPIES: Final = 1.05
CONVERGENCE_TIMEOUT: Final = 60.0  # Seconds for members to connect, or to receive a new secret.
RETURN_PERIOD: Final = 10.0  # Seconds for which the revoked machine runs before it is checked.
_CONSENT: Final = ("--yes", "--build-cache")
_INVITE: Final = re.compile(r"\b[a-z]+:[a-z2-7]{40,}")


def share(office: Office) -> None:
    """Check what the members share and what the outsider gets, before and after all nodes are killed."""
    ada, bob, cy, dan, _ = office.machines.values()
    team, packets = [ada, bob, cy], dan.directory.with_name("packets")
    office.stack.enter_context(capturing(dan.host, packets, dan.settings()))
    start_in_foreground(office, dan, is_recorded=True)
    _set_up(office, team)
    _download_libraries(office, team, office.private[:2])
    _check_sharing(office, "fresh", team, office.public[:2], office.private[0])
    _check_outsider(office, "fresh", team, office.public[0], packets)
    for machine in team:
        machine.p2pmods("status")

    _must_build(ada, office.public[2])  # The restarted nodes must find modules that were cached before.
    for machine in (*team, dan):
        machine.kill_node()
    start_in_foreground(office, dan, is_recorded=True)
    for machine in reversed(team):  # cy starts while nobody that it knows is online.
        machine.p2pmods("restart")
    check_connected(office, "restarted", team)
    for machine in (bob, cy):
        machine.run_go("clean", "-cache")
    _check_sharing(office, "restarted", team, office.public[2:], office.private[1])
    _check_outsider(office, "restarted", team, office.public[2], packets)

    leaked = [path for path in office.upstream.tally() if ORGANIZATION in path]
    office.record("private paths sent to the public proxy", len(leaked), 0)
    ada.p2pmods("swarm", "join", "public")
    check_soon(
        office, "control: the search finds ada's name once she is public", lambda: bool(_seen([ada], dan, packets))
    )


def revoke(office: Office) -> None:
    """Revoke eve while cy is offline, and then rotate the secret again while bob is offline."""
    ada, bob, cy, dan, eve = office.machines.values()
    team = [ada, bob, cy]
    old_invite = _set_up(office, [*team, eve])
    _download_libraries(office, team, office.private)
    secrets, revoked_id = {ada.secret()}, eve.node_id

    cy.kill_node()
    ada.p2pmods("swarm", "rotate", TEAM, "--without", revoked_id[:8])
    office.record("bob, who was online, has the new secret", bob.secret() == ada.secret() not in secrets, True)
    ada.kill_node()  # cy must get the secret from a member whose address was not in the invite.
    cy.p2pmods("restart")
    check_soon(office, "cy returns on the other subnet, and bob updates it", lambda: cy.secret() == ada.secret())
    ada.p2pmods("restart")
    check_connected(office, "after the revocation", team)
    check_builds(office, "after the revocation: private modules", team, office.private[0])
    _check_revoked(office, "eve stays online", team, secrets, office.private[0])

    eve.kill_node()
    eve.p2pmods("restart")
    _check_revoked(office, "eve returns with her old key", team, secrets, office.private[1])
    eve.kill_node()
    (eve.data / "identity.key").unlink()
    eve.p2pmods("restart")
    office.record("eve has a new node ID", eve.node_id != revoked_id, True)
    _check_revoked(office, "eve returns with a new key", team, secrets, office.private[2])

    bob.kill_node()
    cy.p2pmods("swarm", "rotate", TEAM)
    bob.p2pmods("restart")
    check_soon(office, "bob returns on the LAN after a second rotation", lambda: bob.secret() == cy.secret())
    check_connected(office, "after the second rotation", team)
    check_builds(office, "after the second rotation: private modules", team, office.private[3])
    _check_revoked(office, "eve after the second rotation", team, secrets, office.private[3])
    refusal = dan.p2pmods("join", old_invite, *_CONSENT, check=False)
    office.record("the first invite is refused as outdated", "outdated" in refusal and dan.secret() is None, True)
    for machine in (ada, eve):
        machine.p2pmods("status", check=False)


def older_joins(office: Office) -> None:
    """Check a team that this version created and the older version joined."""
    ada, bob, cy, *_ = office.machines.values()
    invite = _set_up(office, [ada, cy])
    _start_older(office, bob, "join", invite)
    _check_mixed(office)


def older_creates(office: Office) -> None:
    """Check a team that the older version created and this version joined."""
    ada, bob, cy, *_ = office.machines.values()
    invite = find_invite(_start_older(office, bob, "create", TEAM, "--private", PRIVATE_PATTERN))
    for machine in (ada, cy):
        machine.p2pmods("join", invite, *_CONSENT)
    _check_mixed(office)


CASES: Final = {"share": share, "revoke": revoke}
MIXED_CASES: Final = {"older-joins": older_joins, "older-creates": older_creates}


def _set_up(office: Office, team: Sequence[Workstation]) -> str:
    """Run one command on each machine, and return the invite."""
    invite = find_invite(team[0].p2pmods("init", TEAM, "--private", PRIVATE_PATTERN, *_CONSENT))
    for machine in team[1:]:
        machine.p2pmods("join", invite, *_CONSENT)
    check_connected(office, "fresh", team)
    return invite


def find_invite(output: str) -> str:
    found = _INVITE.search(output)
    if found is None:
        raise BenchFailed(f"no invite in the output: {output[-600:]}")
    return found[0]


def start_in_foreground(office: Office, machine: Workstation, *, is_recorded: bool = False) -> None:
    """Run `p2pmods up` with the default settings until the scenario ends."""
    module = "simulations.lab.recording_node" if is_recorded else "p2pmods"
    node = machine.start("-m", module, "up", environ={TAP_VARIABLE: str(frames(machine))})
    office.stack.enter_context(node).read_line("ready ")


def _start_older(office: Office, machine: Workstation, *swarm_arguments: str) -> str:
    """Set up a machine with the commands that preceded `init`, and return the output of `swarm`."""
    start_in_foreground(office, machine)
    output = machine.p2pmods("swarm", *swarm_arguments)
    machine.p2pmods("setup", "--strict")
    machine.p2pmods("build-cache", "on", "--trimpath")
    return output


def _download_libraries(office: Office, team: Sequence[Workstation], programs: Sequence[Program]) -> None:
    """Download each library of each program on a different machine, and then stop the Git host.

    A machine that builds one of the programs therefore needs a module from each of its teammates.
    """
    for number, machine in enumerate(team):
        machine.run_go("mod", "download", *(str(program.modules[number]) for program in programs))
    office.services.host.stop()


def _check_sharing(
    office: Office, stage: str, team: Sequence[Workstation], public: Sequence[Program], private: Program
) -> None:
    """Build one public program on one machine after another, the other on all at once, and then the private one."""
    first, second = public
    _must_build(team[0], first)
    _wait_for_packages(team[0])
    for machine in team[1:]:
        _check_packages_reused(office, stage, machine, first)
    _check_copies(office, f"{stage}: copies of public modules, one after another", first)
    with ThreadPoolExecutor(len(team)) as pool:
        list(pool.map(lambda machine: _must_build(machine, second), team))
    _check_copies(office, f"{stage}: copies of public modules, all at once", second)
    check_builds(office, f"{stage}: private modules with the Git host down", team, private)


def _wait_for_packages(machine: Workstation) -> None:
    """Wait until the node offers the packages of the last build, which it indexes after `go` has exited."""
    with suppress(BenchFailed):  # The teammates' checks fail then.
        wait_until(lambda: machine.status()["build_cache"]["own"]["packages"] > 0, CONVERGENCE_TIMEOUT, interval=1)


def _check_packages_reused(office: Office, stage: str, machine: Workstation, program: Program) -> None:
    """Build with an empty build cache, and check that `go` compiles fewer packages than the program has."""
    output = _must_build(machine, program).stdout
    compiled = sum(not line.startswith("go: ") for line in output.splitlines())
    total = machine.count_packages(program.directory)
    office.record(
        f"{stage}: packages that {machine.name} did not have to compile",
        f"{total - compiled} of {total}",
        "more than half",
        passed=compiled < total / 2,
    )


def _check_copies(office: Office, name: str, program: Program) -> None:
    copies = office.zip_copies(program)
    office.record(name, f"{copies:.3f}", f"at most {MAX_COPIES}", passed=copies <= MAX_COPIES)


def check_builds(office: Office, name: str, team: Sequence[Workstation], program: Program) -> None:
    builds = {machine.name: machine.build(program.directory) for machine in team}
    failures = [f"{who}: {done.stdout.strip()[-300:]}" for who, done in builds.items() if done.returncode]
    office.record(name, "; ".join(failures) or "all build", "all build")


def check_connected(office: Office, stage: str, team: Sequence[Workstation]) -> None:
    """Check that each member is connected to all the others, and to nobody else."""
    ids = {machine.name: machine.node_id for machine in team}
    check_soon(
        office,
        f"{stage}: all {len(team)} members are connected",
        lambda: all(machine.teammates() == {*ids.values()} - {ids[machine.name]} for machine in team),
    )


def check_soon(office: Office, name: str, condition: Callable[[], bool]) -> None:
    try:
        result = f"after {wait_until(condition, CONVERGENCE_TIMEOUT, interval=0.5):.1f} s"
    except BenchFailed as error:
        office.record(name, str(error), f"within {CONVERGENCE_TIMEOUT:.0f} s")
    else:
        office.record(name, result, f"within {CONVERGENCE_TIMEOUT:.0f} s", passed=True)


def _check_outsider(office: Office, stage: str, team: Sequence[Workstation], program: Program, packets: Path) -> None:
    """Check that dan, without an upstream, gets none of the modules that the team has cached."""
    dan = office.machines["dan"]
    dan.run_go("env", "-w", f"GOPRIVATE={PRIVATE_PATTERN}")
    office.lab.cut_uplink()
    for wanted in (program, office.private[0]):
        dan.p2pmods("run", "--", "go", "mod", "download", check=False, program=wanted.directory)
    office.lab.restore_uplink()
    status = dan.status()
    office.record(f"{stage}: the outsider's peers", len(status["peers"]), 0)
    office.record(f"{stage}: files that the outsider got", sum(row["files"] for row in status["traffic"].values()), 0)
    office.record(f"{stage}: names that the outsider saw", ", ".join(_seen(team, dan, packets)) or "none", "none")


def _seen(team: Iterable[Workstation], outsider: Workstation, packets: Path) -> list[str]:
    """Return the team's names that occur in the outsider's packets, decrypted frames or data directory."""
    hostnames = {machine.host.hostname: text_needles(machine.host.hostname) for machine in team}
    traffic = [packets, *frames(outsider).iterdir()]
    saved = [file for file in outsider.data.iterdir() if file.is_file()]
    # The outsider's own files name the private module that it tried to download.
    searches = [(file, hostnames | {name: text_needles(name) for name in (TEAM, ORGANIZATION)}) for file in traffic]
    searches += [(file, hostnames) for file in saved]
    return sorted({name for file, forms in searches for name, found in count(file, forms).items() if found})


def _check_revoked(
    office: Office, stage: str, team: Sequence[Workstation], known: set[bytes | None], program: Program
) -> None:
    """Check that eve has no secret beyond the `known` ones, no teammate, and none of the program's modules."""
    eve = office.machines["eve"]
    time.sleep(RETURN_PERIOD)
    eve.build(program.directory)
    gains = {
        "the new secret": eve.secret() not in {*known, None},
        "a teammate": bool(eve.teammates()) or any(eve.node_id in machine.teammates() for machine in team),
        "a private module": any((eve.directory / "go/pkg/mod" / str(module)).exists() for module in program.modules),
    }
    office.record(f"{stage} and gets", ", ".join(name for name, has in gains.items() if has) or "nothing", "nothing")


def _check_mixed(office: Office) -> None:
    """Check every kind of sharing between bob, who runs the older version, and the others. Then each side rotates."""
    ada, bob, cy, *_ = office.machines.values()
    team = [ada, bob, cy]
    check_connected(office, "mixed", team)
    _download_libraries(office, team, office.private[:3])
    _must_build(ada, office.public[0])
    _wait_for_packages(ada)
    _check_packages_reused(office, "new to new", cy, office.public[0])
    _check_copies(office, "copies of public modules for the two new machines", office.public[0])

    # The older version asks its team for public modules only while the upstream is unreachable.
    _must_build(bob, office.public[1])
    _wait_for_packages(bob)
    office.lab.cut_uplink()
    check_builds(office, "offline: public modules, new to old", [bob], office.public[0])
    check_builds(office, "offline: public modules, old to new", [ada, cy], office.public[1])
    office.lab.restore_uplink()
    bob.run_go("clean", "-cache")
    _check_packages_reused(office, "new to old", bob, office.public[0])
    check_builds(office, "private modules in both directions", team, office.private[0])

    for machine, version, program in ((ada, "new", office.private[1]), (bob, "old", office.private[2])):
        _check_rotation(office, f"the {version} version rotates", machine, team, program)


def _check_rotation(
    office: Office, stage: str, rotator: Workstation, team: Sequence[Workstation], program: Program
) -> None:
    old = rotator.secret()
    rotator.p2pmods("swarm", "rotate", TEAM)
    check_soon(
        office,
        f"{stage}: all members have the new secret",
        lambda: all(machine.secret() == rotator.secret() != old for machine in team),
    )
    check_connected(office, stage, team)
    check_builds(office, f"{stage}: private modules in both directions", team, program)


def _must_build(machine: Workstation, program: Program) -> subprocess.CompletedProcess[str]:
    done = machine.build(program.directory)
    if done.returncode:
        raise BenchFailed(f"{machine.name}: go build: {done.stdout.strip()[-600:]}")
    return done


def table(checks: Sequence[Check]) -> list[tuple[str, ...]]:
    """Return the table's rows, starting with the header."""
    rows = [("ok" if check.passed else "FAILED", check.name, check.target, check.result) for check in checks]
    return [("", "check", "target", "result"), *rows]

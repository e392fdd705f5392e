"""Check that the names of the private modules that a team shares never appear outside the team's own traffic.

All machines are also in the lab's public swarm, which includes a peer that is not a teammate. A proxy and a checksum
database record the requests that they receive.
"""

from __future__ import annotations

import hashlib
import json
from base64 import b64decode
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from p2pmods.config.state.joined_swarms import read_joined_swarms
from p2pmods.go.gomod.module import ModuleVersion, escape_path
from p2pmods.protocol.identity.swarm import PUBLIC, Swarm
from simulations.bench.children import BenchFailed
from simulations.lab import sumdb
from simulations.lab.external_services import CODE_HOST, code_host_names, running_external_services
from simulations.lab.flash_crowd import LOCAL_URL
from simulations.lab.machines import UPSTREAM_URL, Machine, capturing, control, running_upstream, wait_until
from simulations.lab.netns import UPSTREAM
from simulations.lab.origin_failures import write_project
from simulations.lab.privacy_canary import (
    CONTROL,
    DEFAULT_GOENV,
    DISCOVERY_TIMEOUT,
    Shell,
    frames,
    go_env_w,
    has_peers,
    needles_for_versions,
    request_in_every_way,
    running_node,
    search,
    wait_proven,
)
from simulations.lab.public_sumdb_node import PUBLIC_VARIABLE
from simulations.virtual.git_repos import git

if TYPE_CHECKING:
    import subprocess
    from collections.abc import Mapping, Sequence
    from contextlib import AbstractContextManager
    from pathlib import Path

    from simulations.lab.external_services import ExternalServices
    from simulations.lab.netns import Lab
    from simulations.lab.privacy_canary import SearchResult

MACHINES: Final = 5
ALL_IS_WELL: Final = "the private modules appeared only in the team's traffic, and the control module everywhere else"
TEAM: Final = "team"
PATTERN: Final = f"{CODE_HOST}/Drosselbart5e21"
BUILT: Final = ModuleVersion(f"{PATTERN}/Zeisig8d42", "v1.4.0")
PUBLISHED: Final = ModuleVersion(f"{PATTERN}/Kleiber6a17", "v1.4.0")
MOVED: Final = ModuleVersion(f"{PATTERN}/Gimpel3f90", "v1.4.0")
PLAIN: Final = ModuleVersion(f"{PATTERN}/Stieglitz2c84", "v1.4.0")
CANARIES: Final = {
    "the pattern": ModuleVersion(PATTERN, "v1.4.0"),
    "built from its repository": BUILT,
    "published": PUBLISHED,
    "with a moved tag": MOVED,
    "built by plain go": PLAIN,
}
_PROXY: Final = f"{UPSTREAM_URL},direct"
_DATABASE: Final = f"{sumdb.verifier_key()} http://{UPSTREAM}:{sumdb.PORT}"


def search_outside_team(lab: Lab, base: Path, go: Path, environ: Mapping[str, str]) -> list[SearchResult]:
    """Run the scenario and search its traffic. Raises BenchFailed if a build that must succeed fails."""
    machines = [Machine(host, base / f"h{i}", go, environ) for i, host in enumerate(lab.hosts, start=1)]
    packets, proxy_requests, empty_proxy = base / "packets", base / "asked", base / "nothing"
    empty_proxy.mkdir(parents=True)
    first, second, third, guest, outsider = machines
    with (
        code_host_names(lab),
        running_external_services(
            lab, base / "outside", machines[0], environ, recorded=[CONTROL], unrecorded=[BUILT, MOVED, PLAIN]
        ) as services,
        running_upstream(lab, empty_proxy, environ) as proxy,
        capturing(lab.router, packets, environ),
        _node(first, services),
        _node(outsider, services),
    ):
        with _node(second, services), _node(third, services), _node(guest, services):
            wait_until(lambda: all(has_peers(machine, 4) for machine in machines), DISCOVERY_TIMEOUT)
            secrets = _work_together([_shell(machine, services) for machine in machines], services)
            for machine in (second, guest):
                _must(_shell(machine, services).p2pmods("swarm", "leave", TEAM))
        # These machines still have the files, but no pattern marks them as private any more.
        with _node(second, services), _node(guest, services):
            for machine in (second, guest):
                with suppress(BenchFailed):  # A node that treats them as public never verifies them.
                    wait_proven(machine)
        proxy_requests.write_text("\n".join(proxy.tally()))
    swarms = [PUBLIC, *(Swarm(TEAM, secret) for secret in secrets)]
    forms = {
        name: needles_for_versions(module, swarms, _digests(machines, module)) for name, module in CANARIES.items()
    }
    places = {
        "packets": packets,
        "proxy requests": proxy_requests,
        "checksum database requests": base / "outside" / "asked",
        **{
            f"{file.name} frames of {machine.directory.name}": file
            for machine in machines
            for file in sorted(frames(machine).iterdir())
        },
    }
    return [search(place, file, forms, needles_for_versions(CONTROL, swarms)) for place, file in places.items()]


def _node(machine: Machine, services: ExternalServices) -> AbstractContextManager[None]:
    return running_node(machine, services, "--upstream", _PROXY, "--swarm", PUBLIC.name, **{PUBLIC_VARIABLE: "1"})


def _shell(machine: Machine, services: ExternalServices) -> Shell:
    """Return the shell of a user who has run `p2pmods setup` and keeps the private patterns in Go's env file."""
    go_settings = {"GOPROXY": f"{LOCAL_URL}|{_PROXY}", "GOSUMDB": sumdb.verifier_key()}
    return Shell(machine, {**services.environ, **DEFAULT_GOENV, **go_settings}, ".")


def _work_together(shells: Sequence[Shell], services: ExternalServices) -> list[bytes]:
    """Run everything that teammates do with private modules, and return every secret that the team has had."""
    first, second, third, guest, outsider = shells
    public = {**services.modules}
    _must(_project(outsider, "public", public).p2pmods("run", "--", "go", "build", "./..."))
    # Members ask their team first, so only a download before they join puts the control in their public frames.
    for shell in (first, second, third, guest):
        _must(shell.go("mod", "download", str(CONTROL)))
    go_env_w(first.machine, PATTERN)
    invite = _must(first.p2pmods("swarm", "create", TEAM)).splitlines()[-1].split()[-1]
    for shell in (second, third, guest):
        _must(shell.p2pmods("swarm", "join", invite))
    team = [shell.machine for shell in (first, second, third, guest)]
    wait_until(lambda: all(_members(machine) == 3 for machine in team), DISCOVERY_TIMEOUT)
    secrets = [_secret(first.machine)]

    from_origin = _project(first, "origin", {**public, BUILT.path: BUILT.version, MOVED.path: MOVED.version})
    _must(from_origin.p2pmods("run", "--", "go", "build", "./..."))
    _must(_library(first, PUBLISHED).p2pmods("publish", PUBLISHED.version))

    wanted = {**public, BUILT.path: BUILT.version, PUBLISHED.path: PUBLISHED.version}
    by_manifest = _project(second, "manifest", wanted)
    _must(by_manifest.p2pmods("run", "--", "go", "build", "./..."))
    by_sum = _project(third, "sum", wanted)
    for name in ("go.mod", "go.sum"):
        (_directory(by_sum) / name).write_bytes((_directory(by_manifest) / name).read_bytes())
    _must(by_sum.p2pmods("run", "--", "go", "build", "./..."))
    for shell in (by_manifest, by_sum):
        shell.p2pmods("run", "--", "go", "list", "-m", "-versions", BUILT.path, PUBLISHED.path)
        _must(shell.p2pmods("run", "--", "go", "get", f"{BUILT.path}@latest"))
        request_in_every_way(shell, BUILT)
        request_in_every_way(shell, PUBLISHED)

    _build_by_plain_go(guest, public)
    _sign_two_contents(second, third, team, services)
    services.host.stop()
    for module in (BUILT, PUBLISHED, PLAIN, MOVED):
        request_in_every_way(by_manifest, module)
    _must(by_sum.p2pmods("run", "--fresh", "--", "go", "build", "./..."))

    _must(first.p2pmods("swarm", "rotate", TEAM))
    secrets.append(_secret(first.machine))
    wait_until(
        lambda: all(_secret(machine) == secrets[-1] and _members(machine) == 3 for machine in team), DISCOVERY_TIMEOUT
    )
    _must(by_manifest.p2pmods("run", "--fresh", "--", "go", "build", "./..."))
    revoked_id = json.loads((third.machine.data / "node.json").read_text())["node_id"]
    _must(first.p2pmods("swarm", "rotate", TEAM, "--without", revoked_id))
    secrets.append(_secret(first.machine))
    for shell in (by_manifest, by_sum):
        request_in_every_way(shell, BUILT)
    return secrets


def _build_by_plain_go(shell: Shell, public: Mapping[str, str]) -> None:
    """Build with the node in GOPROXY, and then without the node and with an empty module cache."""
    project = _project(shell, "plain", {**public, PLAIN.path: PLAIN.version})
    _must(project.go("build", "./..."))
    without_node = {"GOPROXY": _PROXY, "GOSUMDB": _DATABASE, "GOMODCACHE": str(shell.machine.directory / "past")}
    (_directory(project) / "go.sum").unlink()
    _must(replace(project, variables={**project.variables, **without_node}).go("build", "./..."))


def _sign_two_contents(second: Shell, third: Shell, team: Sequence[Machine], services: ExternalServices) -> None:
    """Move a tag, so that two teammates sign different contents, and check that this raises an alarm.

    The first machine has the old contents, the third's node downloads the new ones while its teammates are asleep,
    and the second asks both.
    """
    repository = services.repositories / MOVED.path
    (repository / "library.go").write_text("package library\n\nconst Moved = true\n")
    git(repository, "commit", "-q", "-a", "-m", "change")
    git(repository, "tag", "-f", MOVED.version)
    with ExitStack() as asleep:
        for machine in team:
            if machine is not third.machine:
                asleep.enter_context(machine.host.paused())
        _must(third.p2pmods("run", "--", "go", "mod", "download", str(MOVED)))
    wait_until(lambda: all(_members(machine) == 3 for machine in team), DISCOVERY_TIMEOUT)
    refused = second.p2pmods("run", "--", "go", "mod", "download", str(MOVED))
    machines = [shell.machine for shell in (second, third)]
    with suppress(BenchFailed):
        wait_until(lambda: all(control(machine, "alarms")["alarms"] for machine in machines), DISCOVERY_TIMEOUT)
        return
    raise BenchFailed(f"conflicting manifests raised no alarm: {refused.stderr.strip()[-300:]}")


def _project(shell: Shell, name: str, modules: Mapping[str, str]) -> Shell:
    """Create a program that imports all of `modules`, and return the shell in its directory."""
    write_project(shell.machine.directory / name, modules)
    return replace(shell, place=name)


def _library(shell: Shell, module: ModuleVersion) -> Shell:
    """Create the source of `module`, and return the shell in its directory."""
    directory = shell.machine.directory / "library"
    directory.mkdir()
    (directory / "go.mod").write_text(f"module {module.path}\n\ngo 1.21\n")
    (directory / "library.go").write_text("package library\n")
    return replace(shell, place="library")


def _directory(shell: Shell) -> Path:
    return shell.machine.directory / shell.place


def _must(done: subprocess.CompletedProcess[str]) -> str:
    """Return a command's output. Raises BenchFailed if it failed."""
    if done.returncode:
        raise BenchFailed(f"{' '.join(done.args[4:])[:200]}: {done.stderr.strip()[-600:]}")
    return done.stdout


def _members(machine: Machine) -> int:
    return sum(swarm["members"] for swarm in control(machine, "swarms")["swarms"] if swarm["name"] == TEAM)


def _secret(machine: Machine) -> bytes:
    return read_joined_swarms(machine.data)[TEAM].secret


def _digests(machines: Sequence[Machine], module: ModuleVersion) -> list[bytes]:
    """Return the hashes of the module's files: those in every go.sum, and the SHA-256 of every zip."""
    found = set()
    for machine in machines:
        for sums in machine.directory.glob("*/go.sum"):
            lines = [line.split() for line in sums.read_text().splitlines()]
            found |= {b64decode(h1.removeprefix("h1:")) for path, _, h1 in lines if path == module.path}
        for place in ("modcache/cache/download", "node/modules"):
            zips = (machine.directory / place / escape_path(module.path) / "@v").glob("*.zip")
            found |= {hashlib.sha256(file.read_bytes()).digest() for file in zips}
    return sorted(found)


def problem(rows: Sequence[SearchResult]) -> str:
    """Describe a leak outside the team, or a name that the search missed. Return "" if there is neither."""
    team_rows = [row for row in rows if row.place.startswith(f"{TEAM} ")]
    for row in rows:
        if not row.control["raw"] and not row.control["escaped"] and row not in team_rows:
            return f"the search is broken: it missed the public control module in {row.place}"
        leaks = {name: dict(counts) for name, counts in row.private.items() if any(counts.values())}
        if leaks and row not in team_rows:
            return f"leak in {row.place}: {leaks}"
    for name in CANARIES:
        if not any(row.private[name]["raw"] for row in team_rows):
            return f"the search is broken: it missed {name!r} in the team's own traffic"
    return ""

"""Check that a private module's name never appears on the network, however a machine learns that it is private.

Each private module is a canary: it has a unique name, which is searched for in all captured traffic. A public control
module shows that the search works.
"""

from __future__ import annotations

import subprocess
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.protocol.identity.swarm import PUBLIC, Swarm
from simulations.bench.children import BenchFailed
from simulations.bench.workspace import python
from simulations.lab import sumdb
from simulations.lab.external_services import CODE_HOST, code_host_names, running_external_services
from simulations.lab.flash_crowd import LOCAL_URL
from simulations.lab.leak_search import count, needles
from simulations.lab.machines import (
    API_PORT,
    SECRET,
    UPSTREAM_URL,
    Machine,
    capturing,
    control,
    running_upstream,
    wait_until,
)
from simulations.lab.origin_failures import write_project
from simulations.lab.recording_node import NO_GO_VARIABLE, TAP_VARIABLE

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from simulations.lab.external_services import ExternalServices
    from simulations.lab.netns import Lab

MACHINES: Final = 6
ALL_IS_WELL: Final = "no private module leaked, and the public control module was seen everywhere it should be"
PRIVATE: Final = ModuleVersion(f"{CODE_HOST}/secret/Nachtigall7c1e", "v1.4.0")
SERVICE: Final = ModuleVersion(f"{CODE_HOST}/service/Rotkehlchen9a31", "v1.4.0")
TYPED: Final = ModuleVersion(f"{CODE_HOST}/typed/Zaunkoenig4b72", "v1.4.0")
SHELL: Final = ModuleVersion(f"{CODE_HOST}/shell/Goldammer8c53", "v1.4.0")
CANARIES: Final = {  # Keyed by how the node learns that each is private.
    "a setting": PRIVATE,
    "go's file, no go": SERVICE,
    "go env -w, later": TYPED,
    "a shell": SHELL,
}
_LABELS: Final = {  # For the table. The names themselves are JSON keys.
    "a setting": "private by --private",
    "go's file, no go": "private by go env -w, before startup",
    "go env -w, later": "private by go env -w, while running",
    "a shell": "private by GOPRIVATE in a shell",
    "the pattern": "the team's private pattern",
    "built by plain go": "built by go, without `run`",
}
CONTROL: Final = ModuleVersion(f"{CODE_HOST}/acme/Kanarienvogel5d0b", "v1.4.0")
SWARM: Final = Swarm("lab", bytes.fromhex(SECRET))
GO_TIMEOUT: Final = 300.0
DISCOVERY_TIMEOUT: Final = 30.0
VERIFICATION_TIMEOUT: Final = 60.0
DEFAULT_GOENV: Final = {"GOENV": "", "XDG_CONFIG_HOME": ""}  # Use the env file in the machine's home directory.
_PATH_WITHOUT_GO: Final = "/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True, slots=True)
class SearchResult:
    """How often each form of each name was seen in one place. `private` is keyed by canary."""

    place: str
    size: int  # Bytes that were searched.
    private: Mapping[str, Mapping[str, int]]
    control: Mapping[str, int]


@dataclass(frozen=True, slots=True)
class Shell:
    """A user's shell in the subdirectory `place` of one machine, with `variables` added to its environment."""

    machine: Machine
    variables: Mapping[str, str]
    place: str = "work"

    def go(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self._run(self.machine.go(*arguments))

    def p2pmods(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self._run(self.machine.host.command(*python("-m", "p2pmods", *arguments)))

    def _run(self, command: list[str]) -> subprocess.CompletedProcess[str]:
        node = {"P2PMODS_DATA": str(self.machine.data), "GOPROXY": LOCAL_URL}
        environ = {**self.machine.settings(), "GOFLAGS": "-modcacherw -mod=mod", **node}
        return subprocess.run(
            command,
            cwd=self.machine.directory / self.place,
            env={**environ, **self.variables},
            capture_output=True,
            text=True,
            timeout=GO_TIMEOUT,
            check=False,
        )


def search_for_canaries(lab: Lab, base: Path, go: Path, environ: Mapping[str, str]) -> list[SearchResult]:
    """Run the scenario and search its traffic.

    The private names must appear nowhere. The public one must appear in several forms, or the search proves nothing.
    """
    machines = [Machine(host, base / f"h{i}", go, environ) for i, host in enumerate(lab.hosts, start=1)]
    packets, empty_proxy = base / "packets", base / "nothing"
    empty_proxy.mkdir(parents=True)
    private = list(CANARIES.values())
    with (
        code_host_names(lab),
        running_external_services(
            lab, base / "outside", machines[0], environ, recorded=[CONTROL], unrecorded=private
        ) as services,
        running_upstream(lab, empty_proxy, environ),
        capturing(lab.router, packets, environ),
        ExitStack() as stack,
    ):
        variables = {**services.environ, **_THROUGH_NODE, "GONOSUMDB": _pattern(PRIVATE)}
        shells = [Shell(machine, variables) for machine in machines[:3]]
        for machine in machines[:3]:
            stack.enter_context(
                running_node(machine, services, "--private", _pattern(PRIVATE) * (machine is machines[0]))
            )
        wait_until(lambda: all(has_peers(machine, 2) for machine in machines[:3]), DISCOVERY_TIMEOUT)
        _build(shells[0], {**services.modules, PRIVATE.path: PRIVATE.version})
        wait_proven(machines[0])
        for shell in shells[1:]:
            _build(shell, services.modules)
        _private_by_env_file(machines[3], services, stack)
        _private_while_running(machines[4], services, stack)
        _private_by_shell(machines[5], services, stack)
        services.host.stop()
        request_in_every_way(shells[0], PRIVATE)
    nodes = {f"frames of {machine.directory.name}": frames(machine) / SWARM.name for machine in machines}
    places = {"packets": packets, **nodes}
    return [_search(place, file) for place, file in places.items()]


# Make `go` request everything from the node, including private modules, without marking any as private.
_THROUGH_NODE: Final = {"GONOPROXY": "none", "GOSUMDB": sumdb.verifier_key()}


def _private_by_env_file(machine: Machine, services: ExternalServices, stack: ExitStack) -> None:
    """Test a node that runs without a `go` command, and must read what `go env -w` wrote before it started."""
    shell = _shell_without_patterns(machine, services, SERVICE)
    go_env_w(machine, _pattern(SERVICE))
    no_go = {"PATH": _PATH_WITHOUT_GO, NO_GO_VARIABLE: "1"}
    stack.enter_context(running_node(machine, services, "--upstream", f"{UPSTREAM_URL},direct", **no_go))
    wait_until(lambda: has_peers(machine, 1), DISCOVERY_TIMEOUT)
    shell.go("mod", "download", str(CONTROL))
    request_in_every_way(shell, SERVICE)


def _private_while_running(machine: Machine, services: ExternalServices, stack: ExitStack) -> None:
    """Test a request that arrives as soon as `go env -w` has returned."""
    shell = _shell_without_patterns(machine, services, TYPED)
    stack.enter_context(running_node(machine, services, "--upstream", f"{UPSTREAM_URL},direct"))
    wait_until(lambda: has_peers(machine, 1), DISCOVERY_TIMEOUT)
    shell.go("mod", "download", str(CONTROL))
    go_env_w(machine, _pattern(TYPED))
    request_in_every_way(shell, TYPED)


def _private_by_shell(machine: Machine, services: ExternalServices, stack: ExitStack) -> None:
    """Test a pattern that is set only in the shell. The files that it matches must stay private after a restart."""
    _shell_without_patterns(machine, services, SHELL)
    upstream = ("--upstream", f"{UPSTREAM_URL},direct")
    variables = {**services.environ, "GOPRIVATE": _pattern(SHELL), "GOSUMDB": sumdb.verifier_key()}
    with running_node(machine, services, *upstream):
        wait_until(lambda: has_peers(machine, 1), DISCOVERY_TIMEOUT)
        bypassing_node = Shell(machine, variables)
        done = bypassing_node.p2pmods("run", "--", "go", "mod", "download", str(SHELL))
        if done.returncode:
            raise BenchFailed(f"failed to download {SHELL}: {done.stderr.strip()[-600:]}")
        through_the_node = Shell(machine, variables | {"GONOPROXY": "none"})
        for shell in (bypassing_node, through_the_node):
            _request_through_p2pmods(shell, SHELL)
    stack.enter_context(running_node(machine, services, *upstream))
    wait_until(lambda: has_peers(machine, 1), DISCOVERY_TIMEOUT)
    Shell(machine, _THROUGH_NODE).go("mod", "download", str(CONTROL))
    with suppress(BenchFailed):  # A node that treats the module as public never verifies it.
        wait_proven(machine)


def _shell_without_patterns(machine: Machine, services: ExternalServices, module: ModuleVersion) -> Shell:
    """Return a shell in a project that requires `module`. Its lookups go through the node too."""
    write_project(machine.directory / "work", {module.path: module.version})
    return Shell(machine, {**services.environ, **_THROUGH_NODE})


def go_env_w(machine: Machine, patterns: str) -> None:
    """Set GOPRIVATE in Go's env file, as users do."""
    command = machine.go("env", "-w", f"GOPRIVATE={patterns}")
    subprocess.run(command, env={**machine.settings(), **DEFAULT_GOENV}, check=True, timeout=GO_TIMEOUT)


def _pattern(module: ModuleVersion) -> str:
    return module.path.rpartition("/")[0]


def frames(machine: Machine) -> Path:
    """Return the directory with the node's recorded frames, in one file for each swarm."""
    return machine.directory / "frames"


@contextmanager
def running_node(machine: Machine, services: ExternalServices, *settings: str, **variables: str) -> Iterator[None]:
    """Run a node that records its peer traffic, and follows Go's settings unless `settings` override them."""
    place = ("--data", str(machine.data), "--listen", f"127.0.0.1:{API_PORT}", "--swarm", f"lab:{SECRET}")
    environ = {**services.environ, **DEFAULT_GOENV, TAP_VARIABLE: str(frames(machine)), **variables}
    arguments = ("-m", "simulations.lab.recording_node", "up", *place, *services.node_settings, *settings)
    with machine.start(*arguments, environ=environ) as child:
        child.read_line("ready ")
        yield


def has_peers(machine: Machine, min_peers: int) -> bool:
    return [str(peer["state"]) for peer in control(machine, "status")["peers"]].count("alive") >= min_peers


def wait_proven(machine: Machine) -> None:
    wait_until(lambda: control(machine, "status")["held"]["unproven"] == 0, VERIFICATION_TIMEOUT)


def _build(shell: Shell, modules: Mapping[str, str]) -> None:
    """Build as a user whose company shares private modules through the node. Raises BenchFailed."""
    write_project(shell.machine.directory / "work", modules)
    for arguments in (("mod", "download"), ("build", "-o", "app", "./...")):
        done = shell.go(*arguments)
        if done.returncode:
            where = shell.machine.host.namespace
            raise BenchFailed(f"{where}: go {' '.join(arguments)}: {done.stderr.strip()[-600:]}")


def request_in_every_way(shell: Shell, module: ModuleVersion) -> None:
    """Request `module` with every command that could leak its name. The results do not matter."""
    shell.go("list", "-m", "-versions", module.path)
    shell.go("list", "-m", f"{module.path}@latest")
    shell.go("mod", "download", str(module))
    shell.go("mod", "download", str(absent_version(module)))
    shell.go("list", "-m", "-u", "all")
    _request_through_p2pmods(shell, module)


def _request_through_p2pmods(shell: Shell, module: ModuleVersion) -> None:
    shell.p2pmods("run", "--fresh", "--", "go", "build", "./...")
    shell.p2pmods("run", "--fresh", "--", "go", "mod", "download", str(absent_version(module)))
    shell.p2pmods("check", ".")
    shell.p2pmods("get", str(module))
    shell.p2pmods("get", str(absent_version(module)))
    shell.p2pmods("why", str(module))


def absent_version(module: ModuleVersion) -> ModuleVersion:
    """Return a version that does not exist, which makes the node try every permitted source."""
    return ModuleVersion(module.path, "v1.9.0")


def _search(place: str, file: Path) -> SearchResult:
    swarms = (SWARM, PUBLIC)
    forms = {canary: needles_for_versions(module, swarms) for canary, module in CANARIES.items()}
    return search(place, file, forms, needles(CONTROL, swarms))


def needles_for_versions(
    module: ModuleVersion, swarms: Sequence[Swarm], digests: Sequence[bytes] = ()
) -> dict[str, list[bytes]]:
    """Return the search strings for this version and for the absent one."""
    present, absent = needles(module, swarms, digests), needles(absent_version(module), swarms)
    return {form: list(dict.fromkeys([*present[form], *absent[form]])) for form in present}


def search(
    place: str, file: Path, private: Mapping[str, dict[str, list[bytes]]], control: dict[str, list[bytes]]
) -> SearchResult:
    """Count the occurrences of the search strings in the file."""
    size = file.stat().st_size if file.exists() else 0
    found = {name: count(file, forms) for name, forms in private.items()}
    return SearchResult(place, size, found, count(file, control))


def table(rows: Sequence[SearchResult]) -> list[tuple[str, ...]]:
    """Return the table's rows, starting with the header."""
    forms = list(rows[0].control)
    cells: list[tuple[str, ...]] = [("searched", "KiB", "module", *forms)]
    for row in rows:
        for name, counts in (*row.private.items(), ("(public)", row.control)):
            label = _LABELS.get(name, name)
            cells.append((row.place, f"{row.size >> 10}", label, *(str(counts[form]) for form in forms)))
    return cells


def problem(rows: Sequence[SearchResult]) -> str:
    """Describe a leak, or a control that the search missed. Return "" if there is neither."""
    for row in rows:
        for canary, counts in row.private.items():
            if any(counts.values()):
                return f"leak in {row.place} ({_LABELS.get(canary, canary)}): {dict(counts)}"
        if not row.control["raw"]:
            return f"the search is broken: it missed the public control module in {row.place}"
    if not any(row.control[f"hashed in {SWARM.name}"] for row in rows):
        return "the search is broken: it never found the public control module's directory key"
    return ""

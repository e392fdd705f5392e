"""Machines that learn in different ways that a module is private: what of its name is on the network, in any form."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.gomod.module import ModuleVersion
from p2pmods.protocol.identity.swarm import PUBLIC, Swarm
from simulations.bench.children import BenchFailed
from simulations.bench.workspace import python
from simulations.lab import sumdb
from simulations.lab.external_services import CODE_HOST, names_outside, running_outside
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

    from simulations.lab.external_services import Outside
    from simulations.lab.netns import Lab

MACHINES: Final = 6
ALL_IS_WELL: Final = "no private module leaked, and the public control module was seen everywhere it should be"
PRIVATE: Final = ModuleVersion(f"{CODE_HOST}/secret/Nachtigall7c1e", "v1.4.0")
SERVICE: Final = ModuleVersion(f"{CODE_HOST}/service/Rotkehlchen9a31", "v1.4.0")
TYPED: Final = ModuleVersion(f"{CODE_HOST}/typed/Zaunkoenig4b72", "v1.4.0")
SHELL: Final = ModuleVersion(f"{CODE_HOST}/shell/Goldammer8c53", "v1.4.0")
CANARIES: Final = {  # by who says that they are private
    "a setting": PRIVATE,
    "go's file, no go": SERVICE,
    "go env -w, later": TYPED,
    "a shell": SHELL,
}
_LABELS: Final = {  # for the table; the names themselves are JSON keys
    "a setting": "private by --private",
    "go's file, no go": "private by go env -w, before startup",
    "go env -w, later": "private by go env -w, while running",
    "a shell": "private by GOPRIVATE in a shell",
    "the pattern": "the team's private pattern",
    "built by plain go": "built by go, without `run`",
}
CONTROL: Final = ModuleVersion(f"{CODE_HOST}/acme/Kanarienvogel5d0b", "v1.4.0")
SWARM: Final = Swarm("lab", bytes.fromhex(SECRET))
GO_TIME: Final = 300.0
MET: Final = 30.0
PROVEN: Final = 60.0
GOS_OWN_FILE: Final = {"GOENV": "", "XDG_CONFIG_HOME": ""}  # the one in the machine's home directory
_PATH_WITHOUT_GO: Final = "/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True, slots=True)
class Sighted:
    """How often each form of a name was seen in one place; of the private ones by who says that they are."""

    place: str
    size: int  # bytes that were searched
    private: Mapping[str, Mapping[str, int]]
    control: Mapping[str, int]


@dataclass(frozen=True, slots=True)
class Shell:
    """Where commands are typed: in a directory of one machine, with these variables beside the machine's own."""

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
            timeout=GO_TIME,
            check=False,
        )


def look_for_canaries(lab: Lab, base: Path, go: Path, environ: Mapping[str, str]) -> list[Sighted]:
    """The private ones may be nowhere; the public one is there in several forms, or the search is worth nothing."""
    machines = [Machine(host, base / f"h{i}", go, environ) for i, host in enumerate(lab.hosts, start=1)]
    packets, nothing = base / "packets", base / "nothing"
    nothing.mkdir(parents=True)
    private = list(CANARIES.values())
    with (
        names_outside(lab),
        running_outside(
            lab, base / "outside", machines[0], environ, recorded=[CONTROL], unrecorded=private
        ) as outside,
        running_upstream(lab, nothing, environ),
        capturing(lab.router, packets, environ),
        ExitStack() as stack,
    ):
        shells = [Shell(machine, _ASKS_THE_NODE | {"GONOSUMDB": _pattern(PRIVATE)}) for machine in machines[:3]]
        for machine in machines[:3]:
            stack.enter_context(
                running_node(machine, outside, "--private", _pattern(PRIVATE) * (machine is machines[0]))
            )
        wait_until(lambda: all(knows(machine, 2) for machine in machines[:3]), MET)
        _build(shells[0], {**outside.modules, PRIVATE.path: PRIVATE.version})
        wait_proven(machines[0])
        for shell in shells[1:]:
            _build(shell, outside.modules)
        _told_by_a_file(machines[3], outside, stack)
        _told_while_it_runs(machines[4], outside, stack)
        _told_by_a_shell(machines[5], outside, stack)
        outside.host.stop()
        ask_in_every_way(shells[0], PRIVATE)
    nodes = {f"frames of {machine.directory.name}": frames(machine) / SWARM.name for machine in machines}
    places = {"packets": packets, **nodes}
    return [_search(place, file) for place, file in places.items()]


# go asks the node for everything, the private modules among it, and says nothing of them.
_ASKS_THE_NODE: Final = {"GONOPROXY": "none", "GOSUMDB": sumdb.verifier_key()}


def _told_by_a_file(machine: Machine, outside: Outside, stack: ExitStack) -> None:
    """A service that has no go command finds what `go env -w` wrote before it started."""
    shell = _shell_that_says_nothing(machine, SERVICE)
    go_env_w(machine, _pattern(SERVICE))
    no_go = {"PATH": _PATH_WITHOUT_GO, NO_GO_VARIABLE: "1"}
    stack.enter_context(running_node(machine, outside, "--upstream", f"{UPSTREAM_URL},direct", **no_go))
    wait_until(lambda: knows(machine, 1), MET)
    shell.go("mod", "download", str(CONTROL))
    ask_in_every_way(shell, SERVICE)


def _told_while_it_runs(machine: Machine, outside: Outside, stack: ExitStack) -> None:
    """The name is asked for as soon as `go env -w` has returned."""
    shell = _shell_that_says_nothing(machine, TYPED)
    stack.enter_context(running_node(machine, outside, "--upstream", f"{UPSTREAM_URL},direct"))
    wait_until(lambda: knows(machine, 1), MET)
    shell.go("mod", "download", str(CONTROL))
    go_env_w(machine, _pattern(TYPED))
    ask_in_every_way(shell, TYPED)


def _told_by_a_shell(machine: Machine, outside: Outside, stack: ExitStack) -> None:
    """Only the commands know it. What they brought is still there when the node starts anew and has all proven."""
    _shell_that_says_nothing(machine, SHELL)
    upstream = ("--upstream", f"{UPSTREAM_URL},direct")
    variables = {**outside.environ, "GOPRIVATE": _pattern(SHELL), "GOSUMDB": sumdb.verifier_key()}
    with running_node(machine, outside, *upstream):
        wait_until(lambda: knows(machine, 1), MET)
        past_the_node = Shell(machine, variables)
        done = past_the_node.p2pmods("run", "--", "go", "mod", "download", str(SHELL))
        if done.returncode:
            raise BenchFailed(f"failed to download {SHELL}: {done.stderr.strip()[-600:]}")
        through_the_node = Shell(machine, variables | {"GONOPROXY": "none"})
        for shell in (past_the_node, through_the_node):
            _ask_through_p2pmods(shell, SHELL)
    stack.enter_context(running_node(machine, outside, *upstream))
    wait_until(lambda: knows(machine, 1), MET)
    Shell(machine, _ASKS_THE_NODE).go("mod", "download", str(CONTROL))
    with suppress(BenchFailed):  # a node that takes the module for public waits for its proof in vain
        wait_proven(machine)


def _shell_that_says_nothing(machine: Machine, module: ModuleVersion) -> Shell:
    """In a project that needs the module; the client's own look into the database is off, the node's is not."""
    write_project(machine.directory / "work", {module.path: module.version})
    return Shell(machine, _ASKS_THE_NODE | {"GOSUMDB": "off"})


def go_env_w(machine: Machine, patterns: str) -> None:
    """Into go's own file, as users do."""
    command = machine.go("env", "-w", f"GOPRIVATE={patterns}")
    subprocess.run(command, env={**machine.settings(), **GOS_OWN_FILE}, check=True, timeout=GO_TIME)


def _pattern(module: ModuleVersion) -> str:
    return module.path.rpartition("/")[0]


def frames(machine: Machine) -> Path:
    """A directory with a file for each swarm that the machine's node is in."""
    return machine.directory / "frames"


@contextmanager
def running_node(machine: Machine, outside: Outside, *settings: str, **variables: str) -> Iterator[None]:
    """`p2pmods up` that writes down what it says to others, and follows go's settings unless told otherwise."""
    place = ("--data", str(machine.data), "--listen", f"127.0.0.1:{API_PORT}", "--swarm", f"lab:{SECRET}")
    environ = {**outside.environ, **GOS_OWN_FILE, TAP_VARIABLE: str(frames(machine)), **variables}
    arguments = ("-m", "simulations.lab.recording_node", "up", *place, *outside.node_settings, *settings)
    with machine.start(*arguments, environ=environ) as child:
        child.read_line("ready ")
        yield


def knows(machine: Machine, others: int) -> bool:
    return [str(peer["state"]) for peer in control(machine, "status")["peers"]].count("alive") >= others


def wait_proven(machine: Machine) -> None:
    wait_until(lambda: control(machine, "status")["held"]["unproven"] == 0, PROVEN)


def _build(shell: Shell, modules: Mapping[str, str]) -> None:
    """As a user whose company shares private modules through the node. Raises BenchFailed."""
    write_project(shell.machine.directory / "work", modules)
    for arguments in (("mod", "download"), ("build", "-o", "app", "./...")):
        done = shell.go(*arguments)
        if done.returncode:
            where = shell.machine.host.namespace
            raise BenchFailed(f"{where}: go {' '.join(arguments)}: {done.stderr.strip()[-600:]}")


def ask_in_every_way(shell: Shell, module: ModuleVersion) -> None:
    """Whoever may be asked for the module is; what comes of it does not matter here."""
    shell.go("list", "-m", "-versions", module.path)
    shell.go("list", "-m", f"{module.path}@latest")
    shell.go("mod", "download", str(module))
    shell.go("mod", "download", str(absent_version(module)))
    shell.go("list", "-m", "-u", "all")
    _ask_through_p2pmods(shell, module)


def _ask_through_p2pmods(shell: Shell, module: ModuleVersion) -> None:
    shell.p2pmods("run", "--fresh", "--", "go", "build", "./...")
    shell.p2pmods("run", "--fresh", "--", "go", "mod", "download", str(absent_version(module)))
    shell.p2pmods("check", ".")
    shell.p2pmods("get", str(module))
    shell.p2pmods("get", str(absent_version(module)))
    shell.p2pmods("why", str(module))


def absent_version(module: ModuleVersion) -> ModuleVersion:
    """A version that there is not: everyone who may be is asked for it."""
    return ModuleVersion(module.path, "v1.9.0")


def _search(place: str, file: Path) -> Sighted:
    swarms = (SWARM, PUBLIC)
    forms = {teller: needles_of(module, swarms) for teller, module in CANARIES.items()}
    return search(place, file, forms, needles(CONTROL, swarms))


def needles_of(
    module: ModuleVersion, swarms: Sequence[Swarm], digests: Sequence[bytes] = ()
) -> dict[str, list[bytes]]:
    """Those of this version, and of the one that there is not."""
    there, absent = needles(module, swarms, digests), needles(absent_version(module), swarms)
    return {form: list(dict.fromkeys([*there[form], *absent[form]])) for form in there}


def search(
    place: str, file: Path, private: Mapping[str, dict[str, list[bytes]]], control: dict[str, list[bytes]]
) -> Sighted:
    """Count the needles in the file."""
    size = file.stat().st_size if file.exists() else 0
    found = {name: count(file, forms) for name, forms in private.items()}
    return Sighted(place, size, found, count(file, control))


def table(rows: Sequence[Sighted]) -> list[tuple[str, ...]]:
    """Cells, a head first."""
    forms = list(rows[0].control)
    cells: list[tuple[str, ...]] = [("searched", "KiB", "module", *forms)]
    for row in rows:
        for name, counts in (*row.private.items(), ("(public)", row.control)):
            label = _LABELS.get(name, name)
            cells.append((row.place, f"{row.size >> 10}", label, *(str(counts[form]) for form in forms)))
    return cells


def problem(rows: Sequence[Sighted]) -> str:
    """What the search found that may not be, or did not find that must be there; empty when all is well."""
    for row in rows:
        for teller, counts in row.private.items():
            if any(counts.values()):
                return f"leak in {row.place} ({_LABELS.get(teller, teller)}): {dict(counts)}"
        if not row.control["raw"]:
            return f"the search is broken: it missed the public control module in {row.place}"
    if not any(row.control[f"hashed in {SWARM.name}"] for row in rows):
        return "the search is broken: it never found the public control module's directory key"
    return ""

"""The setting of the `team` scenario: five workstations, their programs, and the servers behind the uplink.

The public modules are real ones, taken from Caddy's dependencies with their records in the real checksum database, so
the nodes run unmodified and with their default settings.
"""

from __future__ import annotations

import sys
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from simulations.bench.children import BenchFailed
from simulations.bench.workspace import ROOT
from simulations.lab.external_services import CODE_HOST, code_host_names, download_directly, running_external_services
from simulations.lab.machines import Machine, base_environ, running_upstream
from simulations.lab.origin_failures import write_project
from simulations.lab.workstation import Workstation

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from simulations.lab.external_services import ExternalServices
    from simulations.lab.machines import Project, RunningUpstream
    from simulations.lab.netns import Lab

NAMES: Final = ("ada", "bob", "cy", "dan", "eve")
OFFICE_MACHINES: Final = len(NAMES)
REMOTE: Final = "cy"  # The machine on the other subnet.
ORGANIZATION: Final = "kontor7e1d"
PRIVATE_PATTERN: Final = f"{CODE_HOST}/{ORGANIZATION}"
# The packages that each public program imports, by module. Each program has one zip that peers transfer in pieces.
_PUBLIC_PROGRAMS: Final = (
    {"github.com/BurntSushi/toml": "", "github.com/yuin/goldmark": "", "golang.org/x/sys": "/cpu"},
    {"github.com/dlclark/regexp2": "", "github.com/shopspring/decimal": "", "golang.org/x/crypto": "/blowfish"},
    {"github.com/huandu/xstrings": "", "google.golang.org/protobuf": "/encoding/protowire"},
    {"github.com/golang/snappy": "", "golang.org/x/exp": "/constraints", "golang.org/x/net": "/html/atom"},
)
_PRIVATE_PROGRAMS: Final = 4
_LIBRARIES_PER_PROGRAM: Final = 3


@dataclass(frozen=True, slots=True)
class Check:
    """One result, and the target that it must meet."""

    name: str
    result: str
    target: str
    passed: bool

    @classmethod
    def of(cls, name: str, result: object, target: object, *, passed: bool | None = None) -> Check:
        """Judge a result and print it. Unless `passed` is given, it must equal the target."""
        check = cls(name, str(result), str(target), result == target if passed is None else passed)
        print(f"lab: {'ok' if check.passed else 'FAILED'}: {name}: {result}", file=sys.stderr, flush=True)
        return check


@dataclass(frozen=True, slots=True)
class Program:
    """A main module in `directory` that imports `modules`. No two programs have a module in common."""

    directory: Path
    modules: Sequence[ModuleVersion]


@dataclass(frozen=True, slots=True)
class Office:
    """The machines by name, the programs that they build, and the results so far.

    `stack` is closed at the end of the run.
    """

    lab: Lab
    machines: dict[str, Workstation]
    public: Sequence[Program]
    private: Sequence[Program]
    project: Project
    upstream: RunningUpstream
    services: ExternalServices
    stack: ExitStack
    checks: list[Check] = field(default_factory=list)

    def record(self, name: str, result: object, target: object, *, passed: bool | None = None) -> None:
        """Add a result. Unless `passed` is given, it must equal the target."""
        self.checks.append(Check.of(name, result, target, passed=passed))

    def zip_copies(self, program: Program) -> float:
        """Return the bytes of the program's zips that the upstream has sent, divided by their size."""
        paths = [FileKey(module, FileKind.ZIP).url_path for module in program.modules]
        tally = self.upstream.tally()
        sent = sum(tally.get(f"/{path}", {}).get("bytes", 0) for path in paths)
        return sent / sum((self.project.modules / path).stat().st_size for path in paths)


@contextmanager
def open_office(lab: Lab, base: Path, project: Project, go: Path, older: Path | None) -> Iterator[Office]:
    """Start the servers and create the machines. If `older` is given, bob runs the p2pmods in that checkout.

    A BenchFailed in the block ends it and is recorded as a failed check. Every process on the machines is killed
    afterward.
    """
    environ = base_environ(go)
    libraries = [
        [ModuleVersion(f"{PRIVATE_PATTERN}/lib{i}{j}", "v1.0.0") for j in range(_LIBRARIES_PER_PROGRAM)]
        for i in range(_PRIVATE_PROGRAMS)
    ]
    author = Machine(lab.router, base / "author", go, environ)
    with (
        code_host_names(lab),
        running_external_services(
            lab, base / "outside", author, environ, unrecorded=[module for some in libraries for module in some]
        ) as services,
        running_upstream(lab, project.modules, environ) as upstream,
        ExitStack() as stack,
    ):
        machines = {}
        for name, host in zip(NAMES, lab.hosts, strict=True):
            stack.callback(host.kill_processes)
            placed = lab.move_to_other_subnet(host) if name == REMOTE else host
            checkout = older if older and name == "bob" else ROOT
            machines[name] = Workstation(
                replace(placed, hostname=f"{name}-laptop"), base / name, go, {**environ, **services.environ}, checkout
            )
        public = [_public_program(base / f"public{i}", project, some) for i, some in enumerate(_PUBLIC_PROGRAMS)]
        private = [_private_program(base / f"private{i}", author, services, some) for i, some in enumerate(libraries)]
        office = Office(lab, machines, public, private, project, upstream, services, stack)
        try:
            yield office
        except BenchFailed as error:
            office.record("the scenario runs to the end", str(error), "no error")


def _public_program(directory: Path, project: Project, packages: dict[str, str]) -> Program:
    lines = [line for line in (project.source / "go.sum").read_text().splitlines() if line.split()[0] in packages]
    versions = {path: version for path, version, _ in map(str.split, lines) if not version.endswith("/go.mod")}
    write_project(directory, versions)
    imports = "".join(f'import _ "{module}{package}"\n' for module, package in packages.items())
    (directory / "main.go").write_text(f"package main\n\n{imports}\nfunc main() {{}}\n")
    (directory / "go.mod").write_text((directory / "go.mod").read_text().replace("go 1.21", "go 1.25"))
    (directory / "go.sum").write_text("\n".join([*lines, ""]))
    return Program(directory, [ModuleVersion(*item) for item in versions.items()])


def _private_program(
    directory: Path, author: Machine, services: ExternalServices, modules: Sequence[ModuleVersion]
) -> Program:
    write_project(directory, {module.path: module.version for module in modules})
    hashes = [download_directly(author, str(module), services.environ) for module in modules]
    lines = [f"{path} {version} {h1}\n{path} {version}/go.mod {mod_h1}\n" for path, version, h1, mod_h1 in hashes]
    (directory / "go.sum").write_text("".join(lines))
    return Program(directory, modules)

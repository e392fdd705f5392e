"""Build from a peer after a module's origin has lost a tag, a repository or its name, or has gone down."""

from __future__ import annotations

import shutil
import subprocess
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.lab import sumdb
from simulations.lab.external_services import CODE_HOST, code_host_names, download_directly, running_external_services
from simulations.lab.flash_crowd import LOCAL_URL
from simulations.lab.machines import API_PORT, SECRET, Machine, control, wait_until
from simulations.virtual.git_repos import git

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path

    from simulations.lab.external_services import ExternalServices
    from simulations.lab.netns import Lab

WIDGET: Final = f"{CODE_HOST}/acme/widget"
BUILD_TIMEOUT: Final = 300.0
VERIFICATION_TIMEOUT: Final = 60.0
DISCOVERY_TIMEOUT: Final = 30.0


def delete_tag(services: ExternalServices) -> None:
    git(services.repositories / WIDGET, "tag", "-d", "v1.1.0")


def delete_repository(services: ExternalServices) -> None:
    shutil.rmtree(services.repositories / WIDGET)


def rename_repository(services: ExternalServices) -> None:
    directory = services.repositories / WIDGET
    directory.rename(directory.with_name("gizmo"))


def stop_host(services: ExternalServices) -> None:
    services.host.stop()


BREAKAGES: Final[Mapping[str, Callable[[ExternalServices], None]]] = {
    "tag deleted": delete_tag,
    "repository deleted": delete_repository,
    "repository renamed": rename_repository,
    "code host down": stop_host,
}


@dataclass(frozen=True, slots=True)
class BuildResult:
    """The result of a build: the two exit statuses, the duration, and the number of files from each source."""

    download: int
    build: int
    seconds: float
    sources: Mapping[str, int]
    complaint: str  # The error output, or "" if both commands succeeded.


@dataclass(frozen=True, slots=True)
class BrokenRun:
    """The builds around one failure: `before` on a machine with access to the code host, `after` on an empty one."""

    breakage: str
    directly: str  # The error of a `go` command that contacts the code host directly after the failure.
    met: float  # Seconds until the second machine found the first.
    before: BuildResult
    after: BuildResult


def build_after_each(lab: Lab, base: Path, go: Path, environ: Mapping[str, str]) -> list[BrokenRun]:
    """Run each failure with its own code host. Raises BenchFailed if a failure has no effect."""
    with code_host_names(lab):
        return [
            _build_after(lab, base / name.replace(" ", "-"), go, environ, name, breakage)
            for name, breakage in BREAKAGES.items()
        ]


def _build_after(
    lab: Lab,
    base: Path,
    go: Path,
    environ: Mapping[str, str],
    name: str,
    breakage: Callable[[ExternalServices], None],
) -> BrokenRun:
    provider, receiver = (Machine(host, base / f"h{i}", go, environ) for i, host in enumerate(lab.hosts[:2], start=1))
    with running_external_services(lab, base / "outside", provider, environ) as services:
        settings = ["--listen", f"127.0.0.1:{API_PORT}", *services.node_settings, "--swarm", f"lab:{SECRET}"]
        with provider.node(*settings, "--module-cache", "off", environ=services.environ):
            first = build(provider, services.modules)
            if first.complaint:
                raise BenchFailed(f"the build on the first machine failed: {first.complaint}")
            wait_until(lambda: control(provider, "status")["held"]["unproven"] == 0, VERIFICATION_TIMEOUT)
            breakage(services)
            directly = _direct_download_error(provider, services)
            receiver.host.run("ip", "route", "del", "default")
            with receiver.node(*settings, environ=services.environ):
                met = wait_until(
                    lambda: any(p["state"] == "alive" for p in control(receiver, "status")["peers"]),
                    DISCOVERY_TIMEOUT,
                )
                built = build(receiver, services.modules)
    receiver.host.run("ip", "route", "add", "default", "via", lab.router.address)
    return BrokenRun(name, directly, met, first, built)


def _direct_download_error(machine: Machine, services: ExternalServices) -> str:
    """Return the error of a `go` command that contacts the code host directly. Raises BenchFailed if it succeeds."""
    try:
        download_directly(machine, f"{WIDGET}@v1.1.0", services.environ)
    except BenchFailed as error:
        return str(error)
    raise BenchFailed("the code host still serves a module that was removed")


def build(machine: Machine, modules: Mapping[str, str]) -> BuildResult:
    """Run `go mod download` and `go build ./...` on a small project without a go.sum, with the sumdb enabled."""
    work = write_project(machine.directory / "work", modules)
    start = time.monotonic()
    download = _go(machine, work, "mod", "download")
    build = _go(machine, work, "build", "-o", "app", "./...")
    seconds = time.monotonic() - start
    traffic = control(machine, "status")["traffic"]
    sources = {source: row["files"] for source, row in traffic.items() if row["files"]}
    failed = [done.stderr.strip() or "failed" for done in (download, build) if done.returncode]
    return BuildResult(download.returncode, build.returncode, seconds, sources, "; ".join(failed)[-600:])


def write_project(work: Path, modules: Mapping[str, str]) -> Path:
    """Create a program that imports all of `modules` in the new directory `work`."""
    work.mkdir()
    requirements = "".join(f"require {path} {version}\n" for path, version in modules.items())
    (work / "go.mod").write_text(f"module example.com/app\n\ngo 1.21\n\n{requirements}")
    imports = "".join(f'import _ "{path}"\n' for path in modules)
    (work / "main.go").write_text(f"package main\n\n{imports}\nfunc main() {{}}\n")
    return work


def _go(machine: Machine, work: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environ = {
        **machine.settings(),
        "GOPROXY": LOCAL_URL,
        "GOSUMDB": sumdb.verifier_key(),
        "GOFLAGS": "-modcacherw -mod=mod",
    }
    command = machine.go(*arguments)
    return subprocess.run(
        command, cwd=work, env=environ, capture_output=True, text=True, timeout=BUILD_TIMEOUT, check=False
    )


def table(rows: Sequence[BrokenRun]) -> list[tuple[str, ...]]:
    """Return the table's rows, starting with the header."""
    cells: list[tuple[str, ...]] = [
        ("failure", "go mod download", "go build ./...", "seconds", "peer found after", "sources", "sources before")
    ]
    for row in rows:
        after = row.after
        statuses = (f"exit {after.download}", f"exit {after.build}")
        times = (f"{after.seconds:.1f}", f"{row.met:.1f} s")
        cells.append((row.breakage, *statuses, *times, _shown(after.sources), _shown(row.before.sources)))
    return cells


def _shown(sources: Mapping[str, int]) -> str:
    return ", ".join(f"{source} {count}" for source, count in sources.items())

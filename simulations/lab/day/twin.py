"""Runs a member's `go` commands on its twin too, a laptop that has only `go`, and records what happened on both."""

from __future__ import annotations

import shlex
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from simulations.lab.day.trouble import NO_TROUBLE, Kind

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from simulations.lab.day.site import Site
    from simulations.lab.day.trouble import Trouble
    from simulations.lab.workstation import Workstation

_COMMAND_TIMEOUT: Final = 240
_INTERRUPT_TIMEOUT: Final = 20  # Seconds after which a user gives up on a host that keeps dropping packets.
_MODULE_FILES: Final = (".mod", ".sum", ".work")


@dataclass(frozen=True, slots=True)
class Job:
    """A `go` command in a directory of the member's. `prelude` is shell code that coordinates it with another one.

    `targets` says what its queries mean at that moment: a version or a commit hash for each module.
    """

    directory: Path
    line: str
    targets: Mapping[str, str] = field(default_factory=dict)
    prelude: str = ""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a command on one machine. `files` has the text of go.mod, go.sum and their like afterward."""

    status: int
    output: str
    files: Mapping[str, str]
    seconds: float


@dataclass(frozen=True, slots=True)
class Pair:
    """One command on both machines. `before` has the files with which both began."""

    line: str
    targets: Mapping[str, str]
    before: Mapping[str, str]
    member: Outcome
    twin: Outcome


@dataclass(frozen=True, slots=True)
class Comparison:
    """The commands that ran at one time, at line `step` of the history.

    The bytes are those that the Git host sent meanwhile, and `leaks` are the upstream's requests for private paths.
    """

    step: int
    trouble: Trouble
    pairs: Sequence[Pair]
    member_bytes: int
    twin_bytes: int
    leaks: Sequence[str]


def compare(site: Site, step: int, jobs: Sequence[Job], trouble: Trouble = NO_TROUBLE) -> Comparison:
    """Start all jobs at once on both machines. The twin gets a new copy of each directory."""
    member, twin = site.twinned, site.twin
    copies = [twin.directory / job.directory.relative_to(member.directory) for job in jobs]
    for job, copy in zip(jobs, copies, strict=True):
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(job.directory, copy)
    files = [_module_files(copy) for copy in copies]
    timeout = _INTERRUPT_TIMEOUT if trouble.kind is Kind.DROPS else _COMMAND_TIMEOUT
    earlier_bytes = site.servers.git_bytes()
    earlier_leaks = site.leaks()
    with site.servers.having(trouble), ThreadPoolExecutor(2 * len(jobs)) as pool:
        on_member = [pool.submit(_run, member, job.directory, job, timeout) for job in jobs]
        on_twin = [pool.submit(_run, twin, copy, job, timeout) for job, copy in zip(jobs, copies, strict=True)]
    sent = {name: count - earlier_bytes[name] for name, count in site.servers.git_bytes().items()}
    pairs = [
        Pair(job.line, job.targets, before, first.result(), second.result())
        for job, before, first, second in zip(jobs, files, on_member, on_twin, strict=True)
    ]
    return Comparison(step, trouble, pairs, sent[member.name], sent[twin.name], list(site.leaks() - earlier_leaks))


def _run(machine: Workstation, directory: Path, job: Job, timeout: int) -> Outcome:
    start = time.monotonic()
    line = f"{job.prelude}\ntimeout {timeout} sh -c {shlex.quote(job.line + '; exit')}"
    done = machine.shell(line, directory, check=False)
    return Outcome(done.returncode, done.stdout, _module_files(directory), time.monotonic() - start)


def _module_files(directory: Path) -> dict[str, str]:
    files = [file for file in sorted(directory.rglob("*")) if file.suffix in _MODULE_FILES]
    return {str(file.relative_to(directory)): file.read_text() for file in files}

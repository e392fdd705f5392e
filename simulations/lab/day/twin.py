"""Runs a member's `go` commands on its twin too, a laptop that has only `go`, and records what happened on both."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from simulations.lab.day.company import Via
from simulations.lab.day.laptop import MODULE_CACHE, under_run
from simulations.lab.day.login_use import LoginUse
from simulations.lab.day.trouble import Kind

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from concurrent.futures import Future
    from pathlib import Path

    from simulations.lab.day.site import Site
    from simulations.lab.day.trouble import Trouble
    from simulations.lab.workstation import Workstation

KEPT_CACHE: Final = "kept-modules"  # In the twin's home directory. It is a module cache that is never cleaned.
_COMMAND_TIMEOUT: Final = 240
_INTERRUPT_TIMEOUT: Final = 20  # Seconds after which a user gives up on a host that keeps dropping packets.
_REACTION_TIME: Final = 2  # Seconds for which a user watches a stalled download.
_POLL_INTERVAL: Final = 0.3
_GROUP_FILE: Final = "tmp/foreground"  # In the home directory. It has the process group of the latest command.
_MODULE_FILES: Final = (".mod", ".sum", ".work")


class Case(StrEnum):
    """A kind of command whose result depends on the route to private modules. A full day has each of them."""

    SLASH = "a branch name with a slash"
    REPLACED = "`@latest` of a replaced module"
    TAGGED_TOGETHER = "modules that are tagged together"
    PATCH = "`-u=patch`"
    STOPPED_NODE = "a stopped node"
    OTHER_PROXY = "an overridden GOPROXY"


class Detour(StrEnum):
    """A prefix with which a member takes the other route for one command."""

    TO_NODE = "p2pmods run --"
    TO_GIT = "GONOPROXY=$(go env GOPRIVATE)"

    def apply(self, line: str) -> str:
        return under_run(line) if self is Detour.TO_NODE else f"{self} {line}"


@dataclass(frozen=True, slots=True)
class Promise:
    """What the member must do if a host refuses the twin, according to the scenario's record.

    With `copies`, it succeeds and selects these versions of these modules. With `newest`, its error names that one.
    """

    copies: Mapping[str, str] = field(default_factory=dict)
    newest: str = ""


@dataclass(frozen=True, slots=True)
class Job:
    """A `go` command in a directory of the member's. `prelude` is shell code that coordinates it with another one.

    `targets` says what its queries mean at that moment: a version or a commit hash for each module.
    """

    directory: Path
    line: str
    targets: Mapping[str, str] = field(default_factory=dict)
    prelude: str = ""
    promise: Promise = field(default_factory=Promise)
    timeout: int = _COMMAND_TIMEOUT
    case: Case | None = None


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
    promise: Promise = field(default_factory=Promise)
    case: Case | None = None


@dataclass(frozen=True, slots=True)
class Comparison:
    """The commands that ran at one time, at line `step` of the history.

    The bytes are those that the Git host sent meanwhile, and `leaks` are the upstream's requests for private paths.
    The logins are those that each machine used meanwhile. `via` is the member's usual route.
    """

    step: int
    trouble: Trouble
    pairs: Sequence[Pair]
    member_bytes: int
    twin_bytes: int
    leaks: Sequence[str]
    member_logins: LoginUse = field(default_factory=LoginUse)
    twin_logins: LoginUse = field(default_factory=LoginUse)
    via: Via = Via.NODE
    detour: Detour | None = None

    @property
    def asks_node(self) -> bool:
        """Whether the member's `go` requested private modules from the node."""
        return self.detour is Detour.TO_NODE if self.detour else self.via is Via.NODE


def compare(site: Site, step: int, jobs: Sequence[Job], trouble: Trouble, detour: Detour | None) -> Comparison:
    """Start all jobs at once on both machines. The twin gets a new copy of each directory, and takes no detour."""
    member, twin = site.twinned, site.twin
    if any("clean -modcache" in job.line for job in jobs):
        keep_downloads(twin)
    copies = [twin.directory / job.directory.relative_to(member.directory) for job in jobs]
    for job, copy in zip(jobs, copies, strict=True):
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(job.directory, copy)
    files = [_module_files(copy) for copy in copies]
    member_jobs = [replace(job, line=detour.apply(job.line)) for job in jobs] if detour else jobs
    earlier_logins = {machine: site.login_use(machine) for machine in (member, twin)}
    earlier_bytes = site.servers.git_bytes()
    earlier_leaks = site.leaks()
    with site.servers.having(trouble), ThreadPoolExecutor(2 * len(jobs)) as pool:
        on_member = [pool.submit(_run, member, job.directory, job, trouble) for job in member_jobs]
        on_twin = [pool.submit(_run, twin, copy, job, trouble) for job, copy in zip(jobs, copies, strict=True)]
        if trouble.kind is Kind.STALL:
            _interrupt_when_stalled(site, {member: on_member[0], twin: on_twin[0]})
    logins = {machine: site.login_use(machine) - earlier for machine, earlier in earlier_logins.items()}
    sent = {name: count - earlier_bytes[name] for name, count in site.servers.git_bytes().items()}
    pairs = [
        Pair(job.line, job.targets, before, first.result(), second.result(), job.promise, job.case)
        for job, before, first, second in zip(jobs, files, on_member, on_twin, strict=True)
    ]
    leaks = list(site.leaks() - earlier_leaks)
    return Comparison(
        step,
        trouble,
        pairs,
        sent[member.name],
        sent[twin.name],
        leaks,
        logins[member],
        logins[twin],
        site.via[member],
        detour,
    )


def keep_downloads(twin: Workstation) -> None:
    """Add the downloads in the twin's module cache to KEPT_CACHE."""
    downloads = twin.directory / MODULE_CACHE / "cache/download"
    if downloads.exists():
        shutil.copytree(downloads, twin.directory / KEPT_CACHE / "cache/download", dirs_exist_ok=True)


def restore_module_files(directory: Path, files: Mapping[str, str]) -> None:
    """Undo a command's changes to go.mod, go.sum and their like."""
    current = _module_files(directory)
    for name in current.keys() - files.keys():
        (directory / name).unlink()
    for name, text in files.items() - current.items():
        (directory / name).write_text(text)


def _interrupt_when_stalled(site: Site, commands: Mapping[Workstation, Future[Outcome]]) -> None:
    """Press Ctrl-C on each machine, which sends SIGINT to the command's process group."""
    while not all(command.done() or site.servers.has_stalled(machine.name) for machine, command in commands.items()):
        time.sleep(_POLL_INTERVAL)
    time.sleep(_REACTION_TIME)
    for machine, command in commands.items():
        if not command.done():
            with suppress(ProcessLookupError):
                os.killpg(int((machine.directory / _GROUP_FILE).read_text()), signal.SIGINT)


def _run(machine: Workstation, directory: Path, job: Job, trouble: Trouble) -> Outcome:
    start = time.monotonic()
    timeout = _INTERRUPT_TIMEOUT if trouble.kind is Kind.DROPS else job.timeout
    script = f"echo $PPID >~/{_GROUP_FILE}; {job.line}; exit"  # `timeout` leads a new process group.
    line = f"{job.prelude}\ntimeout {timeout} sh -c {shlex.quote(script)}"
    done = machine.shell(line, directory, check=False)
    return Outcome(done.returncode, done.stdout, _module_files(directory), time.monotonic() - start)


def _module_files(directory: Path) -> dict[str, str]:
    files = [file for file in sorted(directory.rglob("*")) if file.suffix in _MODULE_FILES]
    texts = {str(file.relative_to(directory)): file.read_text() for file in files}
    return {name: text for name, text in texts.items() if not name.startswith(".")}  # `go` ignores those too.

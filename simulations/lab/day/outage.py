"""The checks during the outage. Every command gets one attempt.

Most run in a new directory and with an empty module cache. On the git route, those that need a private module
run under `p2pmods run`. Fetched commits and ready projects must work there without it, from the member's own cache.
After a clean, that takes `p2pmods get .`.
"""

from __future__ import annotations

import json
import re
import resource
import shlex
import shutil
import subprocess
import tempfile
import time
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.lab.day.benefit import BASELINE, NEW, OWN, Benefit, reported_counts
from simulations.lab.day.company import Via, is_for_other_proxy, mentions_private
from simulations.lab.day.laptop import MODULE_CACHE, P2PMODS, under_run
from simulations.lab.day.results import PRIVACY, Result
from simulations.lab.day.site import Place
from simulations.lab.day.twin import KEPT_CACHE, keep_downloads
from simulations.lab.day.work import Command

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from simulations.lab.day.fetched_commits import FetchedCommit
    from simulations.lab.day.site import Site
    from simulations.lab.day.work import Run, Workday
    from simulations.lab.workstation import Workstation

COMMAND_TIMEOUT: Final = 45  # Seconds after which a command counts as failed.
ON_MEMBER: Final = "node route, plain `go`"
PUBLIC_ON_GIT: Final = "git route, plain `go`"
WITH_RUN: Final = "git route, `p2pmods run`"
FETCHED: Final = {via: f"{via} route, fetched commit, plain `go`" for via in Via}
AFTER_GET: Final = "git route, clean, `p2pmods get .`, plain `go`"
MEMBER_CHECKS: Final = (*FETCHED.values(), AFTER_GET, PUBLIC_ON_GIT, WITH_RUN, ON_MEMBER)
IN_CI: Final = "in a CI job"
READY: Final = "reported as ready"
COPIES: Final = "reported copies"
MIXED: Final = "copied between versions"
ADVICE: Final = "reports of the Git host"
_REPORTED_CACHE: Final = "reported-modules"  # A copy of Go's module cache from the moment of the reports.
_COMMANDS_PER_JOB: Final = 10  # Starting a job costs as much CPU time as this many commands.
_COUNTING_DELAY: Final = 2.0  # Seconds within which a node counts a command that has exited.
_TIMED_OUT: Final = 124  # The exit status of `timeout`.
_HOST_DOWN: Final = re.compile(r"Git host \S+ is down")
_ADVICE: Final = re.compile(rf"{_HOST_DOWN.pattern}.*`p2pmods run --`", re.DOTALL)
_PROJECT_ROW: Final = re.compile(r"^(/\S+) {2,}(\S.*?) {2,}([0-9]*)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Claim:
    """What a member's node reported about a project that was last built with `command`."""

    member: Workstation
    directory: Path
    command: Command
    is_ready: bool
    copies: int


class Outage:
    """Runs the checks, and collects their `results`."""

    def __init__(self, site: Site, day: Workday) -> None:
        self.results: list[Result] = []
        self.benefit = Benefit()
        self._site = site
        self._day = day
        self._claims: list[Claim] = []
        self._alone: dict[tuple[Workstation, Command], str] = {}

    def check_advice(self, *, is_host_down: bool) -> None:
        """Check that `status` and `check` report a Git host and name `run` only if it is down, on the git route."""
        for member in self._site.online():
            via = self._site.via[member]
            is_due = is_host_down and via is Via.GIT
            kind = f"{via} route, host {'down' if is_host_down else 'up'}"
            for project in self._private_projects(member)[:1]:
                for command in ("status", "check"):
                    output = member.shell(f"{P2PMODS} {command}", project, check=False).stdout
                    is_correct = _ADVICE.search(output) if is_due else output and not _HOST_DOWN.search(output)
                    failure = "" if is_correct else output or "no output"
                    self.results.append(Result(ADVICE, kind, member.name, f"p2pmods {command}", failure))

    def _private_projects(self, member: Workstation) -> list[Path]:
        """Return the clones that a member has built and that require a private module."""
        clones = [directory for directory in self._day.builds[member] if (directory / ".git").exists()]
        return [clone for clone in clones if any(mentions_private(it.read_text()) for it in clone.glob("go.sum"))]

    def build_fetched(self, commit: FetchedCommit) -> None:
        """Merge a commit in the member's own clone, and at once use it with plain `go` and the usual module cache."""
        commit.consumer.shell("git merge -q --ff-only", commit.clone)
        self._use_commit(FETCHED[self._site.via[commit.consumer]], commit, commit.lines)

    def build_after_clean(self, commit: FetchedCommit) -> None:
        """Clean Go's module cache, and use a merged commit with plain `go` again after `p2pmods get .`."""
        self._day.shell(commit.consumer, commit.clone, "go clean -modcache")
        self._use_commit(AFTER_GET, commit, [f"{P2PMODS} get .", *commit.lines])

    def _use_commit(self, check: str, commit: FetchedCommit, lines: Sequence[str]) -> None:
        kind = f"author on the {self._site.via[commit.author]} route"
        for line in lines:
            subject = f"`{line}` ({commit.author.name}'s commit in {commit.clone.name})"
            attempt = partial(_attempt_in_clone, commit.consumer, commit.clone, line)
            self._measure(check, kind, commit.consumer, subject, attempt)

    def save_claims(self) -> None:
        """Note what `projects` and `status` report, and save every machine's disk as it is at that moment.

        Later commands give the nodes more files, so only the saved disks can show whether the reports were true.
        """
        for member in self._site.members:
            rows = _PROJECT_ROW.findall(member.p2pmods("projects", check=False))
            summary = json.loads(member.p2pmods("status", "--json", check=False))["projects"]
            for name, state, copies in rows:
                directory = Path(name)
                line = self._day.builds[member].get(directory, self._day.build_line)
                command = Command("project", line, self._day.snapshot(directory))
                is_ready = state == "ready" or summary["ready"] == summary["count"]
                self._claims.append(Claim(member, directory, command, is_ready, int(copies or 0)))
        for member in self._site.members:
            with member.host.paused():
                subprocess.run(["cp", "-a", member.directory, _saved_disk(member)], check=True)

    def repeat_on_members(self, attempts: Sequence[tuple[Workstation, Run]]) -> None:
        before = reported_counts(self._site.online())
        for member, run in attempts:
            check = self._check_of(member, run.command)
            attempt = partial(self._attempt_without_cache, member, run.command, self.benefit)
            self._measure(check, run.command.kind, member, _describe(run), attempt)
        time.sleep(_COUNTING_DELAY)
        self.benefit.reported.update(reported_counts(self._site.online()) - before)

    def repeat_on_twin(self, runs: Sequence[Run]) -> None:
        """Run the commands with `go` alone, which has every file that the twin has downloaded in the day.

        Published modules are left out, because a team without p2pmods has none.
        """
        twin = self._site.twin
        twin.host.run("ip", "link", "set", "eth0", "down")  # It then fails at once instead of waiting.
        keep_downloads(twin)
        own = {(pair.line, pair.before.get("go.mod")) for it in self._day.comparisons for pair in it.pairs}
        for run in runs:
            command = run.command
            if not self._day.needs_published(command):
                go_mod = command.source / "go.mod"
                is_own = (command.line, go_mod.read_text() if go_mod.exists() else None) in own
                failure = _attempt(twin, command, twin.directory / KEPT_CACHE)
                self.benefit.baseline.append(
                    Result(BASELINE, OWN if is_own else NEW, twin.name, _describe(run), failure)
                )

    def repeat_in_ci(self, runs: Sequence[Run]) -> None:
        """Run the commands in new jobs, each of which starts with an empty data directory."""
        runner = self._site.runner
        for first in range(0, len(runs), _COMMANDS_PER_JOB):
            batch = runs[first : first + _COMMANDS_PER_JOB]
            prepared = [_prepare(runner, run.command) for run in batch]
            data = tempfile.mkdtemp(dir=runner.directory)
            environ = {"CI": "true", "P2PMODS_SWARM": self._day.ci_value, "P2PMODS_DATA": data}
            script = "\n".join(line for line, _ in prepared)
            output = runner.p2pmods("run", "--", "sh", "-c", script, check=False, environ=environ)
            for run, (_, directory) in zip(batch, prepared, strict=True):
                failure = (
                    _failure(directory) if (directory / "status").exists() else output.strip()[-300:] or "no job"
                )
                self.results.append(Result(IN_CI, run.command.kind, runner.name, _describe(run), failure))

    def isolate_saved_disks(self) -> None:
        """Take every member offline, and restart it from the disk that `save_claims` saved."""
        for member in self._site.members:
            self._site.move(member, Place.OFFLINE)
            member.host.kill_processes()
            member.directory.rename(member.directory.with_name(f"{member.name}-during-outage"))
            _saved_disk(member).rename(member.directory)
            cache = member.directory / MODULE_CACHE
            if self._site.via[member] is Via.GIT and cache.exists():
                shutil.copytree(cache, member.directory / _REPORTED_CACHE)
            member.p2pmods("start")

    def check_claims(self) -> None:
        """Check that a ready project builds offline, and that as many machines can build it as it has copies."""
        for member, builds in self._day.builds.items():
            for directory, line in builds.items():
                if line == self._day.build_line and member.succeeds("check", directory=directory):
                    command = Command("project", line, self._day.snapshot(directory))
                    failure = self._build_ready(member, command, MODULE_CACHE)
                    self.results.append(Result(READY, "check", member.name, directory.name, failure))
        for claim in self._claims:
            name, subject = claim.member.name, f"{claim.directory.name}$ {claim.command.line}"
            if claim.is_ready:
                failure = self._build_ready(claim.member, claim.command, _REPORTED_CACHE)
                self.results.append(Result(READY, "projects", name, subject, failure))
            if claim.copies:
                failures = {member.name: self._build_alone(member, claim.command) for member in self._site.members}
                reasons = [f"{machine}: {failure}" for machine, failure in failures.items() if failure]
                is_true = len(failures) - len(reasons) >= claim.copies
                failure = "" if is_true else "\n".join([f"{claim.copies} copies, but it fails on", *reasons])
                self.results.append(Result(COPIES, "projects", name, subject, failure))

    def check_copies_between_versions(self) -> None:
        """Check that every project builds offline on each member that runs another version than its author."""
        for author, builds in self._day.builds.items():
            for directory in (directory for directory, line in builds.items() if line == self._day.build_line):
                command = Command("project", self._day.build_line, self._day.snapshot(directory))
                for member in (member for member in self._site.members if member.checkout != author.checkout):
                    kind = f"{author.checkout.name} to {member.checkout.name}"
                    subject = f"{author.name}'s {directory.name}"
                    self.results.append(Result(MIXED, kind, member.name, subject, self._build_alone(member, command)))

    def check_privacy(self) -> None:
        leaks = list(self._site.leaks())
        if self._site.via[self._site.twinned] is Via.NODE:  # The twin's rules have counted these as exceptions.
            leaks = [request for request in leaks if not is_for_other_proxy(request)]
        self.results.append(Result(PRIVACY, "requests", "the upstream", "its log", " ".join(leaks)))

    def _build_ready(self, member: Workstation, command: Command, cache: str) -> str:
        """Build with plain `go`, which on the git route needs a module cache in the member's home directory."""
        if self._site.via[member] is Via.GIT:
            return _attempt(member, command, member.directory / cache)
        return self._build_alone(member, command)

    def _build_alone(self, member: Workstation, command: Command) -> str:
        if (member, command) not in self._alone:
            self._alone[member, command] = self._attempt_without_cache(member, command)
        return self._alone[member, command]

    def _check_of(self, member: Workstation, command: Command) -> str:
        if self._site.via[member] is Via.NODE:
            return ON_MEMBER
        return WITH_RUN if _needs_private_modules(command) else PUBLIC_ON_GIT

    def _attempt_without_cache(self, member: Workstation, command: Command, benefit: Benefit | None = None) -> str:
        if self._check_of(member, command) == WITH_RUN:
            command = replace(command, line=under_run(command.line))
        return _attempt(member, command, benefit=benefit)

    def _measure(self, check: str, kind: str, member: Workstation, subject: str, attempt: Callable[[], str]) -> None:
        start, cpu = time.monotonic(), self._cpu()
        failure = attempt()
        seconds = time.monotonic() - start
        waited = max(seconds - (self._cpu() - cpu), 0)
        self.results.append(Result(check, kind, member.name, subject, failure, seconds, waited))

    def _cpu(self) -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return commands.ru_utime + commands.ru_stime + self._site.node_cpu()


def _needs_private_modules(command: Command) -> bool:
    files = [file for file in command.source.rglob("*") if file.suffix in (".go", ".sum")]
    return mentions_private(command.line) or any(mentions_private(file.read_text()) for file in files)


def _attempt_in_clone(member: Workstation, clone: Path, line: str) -> str:
    """Return the error of a command that must succeed and change no file, or an empty string."""
    done = member.shell(f"timeout {COMMAND_TIMEOUT} {line} && git diff --exit-code", clone, check=False)
    return f"exit status {done.returncode}\n{done.stdout.strip()[-600:]}" if done.returncode else ""


def _attempt(member: Workstation, command: Command, cache: Path | None = None, benefit: Benefit | None = None) -> str:
    line, directory = _prepare(member, command, cache)
    member.shell(line, directory)
    if benefit is not None:
        benefit.observe(directory / "modules")
    return _failure(directory)


def _prepare(machine: Workstation, command: Command, cache: Path | None = None) -> tuple[str, Path]:
    """Return a shell line that runs `command`, and the directory in which it leaves its output and exit status."""
    directory = Path(tempfile.mkdtemp(prefix="attempt-", dir=machine.directory))
    shutil.copytree(command.source, directory / "source")
    cache = cache or directory / "modules"
    run = f"GOMODCACHE={cache} timeout {COMMAND_TIMEOUT} sh -c {shlex.quote(command.line + '; exit')}"
    return f"cd {directory}/source; {run} >/dev/null 2>../errors; echo $? >../status", directory


def _failure(directory: Path) -> str:
    """Return the error of the command that `_prepare` set up, or an empty string if it succeeded."""
    shutil.rmtree(directory / "modules", ignore_errors=True)
    status = int((directory / "status").read_text())
    if status == _TIMED_OUT:
        return f"no result within {COMMAND_TIMEOUT} s"
    lines = [line for line in (directory / "errors").read_text().splitlines() if "go: downloading" not in line]
    return "\n".join(lines)[-600:] or f"exit status {status}" if status else ""


def _describe(run: Run) -> str:
    return f"`{run.command.line}` (line {run.step}, {run.member.name}, tree {run.command.source.name})"


def _saved_disk(member: Workstation) -> Path:
    return member.directory.with_name(f"{member.name}-saved")

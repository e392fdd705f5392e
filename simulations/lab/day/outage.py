"""The checks during the outage. Every command gets one attempt, in a new directory and with an empty module cache."""

from __future__ import annotations

import json
import re
import resource
import shlex
import shutil
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.lab.day.site import Place
from simulations.lab.day.work import Command

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.lab.day.site import Site
    from simulations.lab.day.work import Run, Workday
    from simulations.lab.workstation import Workstation

COMMAND_TIMEOUT: Final = 45  # Seconds after which a command counts as failed.
ON_MEMBER: Final = "on a member"
IN_CI: Final = "in a CI job"
READY: Final = "reported as ready"
COPIES: Final = "reported copies"
MIXED: Final = "copied between versions"
PRIVACY: Final = "private paths stay private"
_COMMANDS_PER_JOB: Final = 10  # Starting a job costs as much CPU time as this many commands.
_TIMED_OUT: Final = 124  # The exit status of `timeout`.
_PROJECT_ROW: Final = re.compile(r"^(/\S+) {2,}(\S.*?) {2,}([0-9]*)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one check. `failure` is empty if it passed.

    `seconds` is the time that a member's command took, and `waited` the part of it in which neither the command nor
    a node was using a processor. `exception` names the exception to a rule without which the check would have failed.
    """

    check: str
    kind: str
    machine: str
    subject: str
    failure: str
    seconds: float = 0.0
    waited: float = 0.0
    exception: str = ""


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
        self._site = site
        self._day = day
        self._claims: list[Claim] = []
        self._alone: dict[tuple[Workstation, Command], str] = {}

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
        for member, run in attempts:
            start, cpu = time.monotonic(), self._cpu()
            failure = self._attempt(member, run.command)
            seconds = time.monotonic() - start
            waited = max(seconds - (self._cpu() - cpu), 0)
            self.results.append(
                Result(ON_MEMBER, run.command.kind, member.name, _describe(run), failure, seconds, waited)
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
            member.p2pmods("start")

    def check_claims(self) -> None:
        """Check that a ready project builds offline, and that as many machines can build it as it has copies."""
        for member, builds in self._day.builds.items():
            for directory, line in builds.items():
                if line == self._day.build_line and member.succeeds("check", directory=directory):
                    failure = self._build_alone(member, Command("project", line, self._day.snapshot(directory)))
                    self.results.append(Result(READY, "check", member.name, directory.name, failure))
        for claim in self._claims:
            name, subject = claim.member.name, f"{claim.directory.name}$ {claim.command.line}"
            if claim.is_ready:
                failure = self._build_alone(claim.member, claim.command)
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
        self.results.append(Result(PRIVACY, "requests", "the upstream", "its log", " ".join(self._site.leaks())))

    def _build_alone(self, member: Workstation, command: Command) -> str:
        if (member, command) not in self._alone:
            self._alone[member, command] = self._attempt(member, command)
        return self._alone[member, command]

    def _attempt(self, member: Workstation, command: Command) -> str:
        line, directory = _prepare(member, command)
        member.shell(line, directory)
        return _failure(directory)

    def _cpu(self) -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return commands.ru_utime + commands.ru_stime + self._site.node_cpu()


def _prepare(machine: Workstation, command: Command) -> tuple[str, Path]:
    """Return a shell line that runs `command`, and the directory in which it leaves its output and exit status."""
    directory = Path(tempfile.mkdtemp(prefix="attempt-", dir=machine.directory))
    shutil.copytree(command.source, directory / "source")
    run = f"GOMODCACHE={directory}/modules timeout {COMMAND_TIMEOUT} sh -c {shlex.quote(command.line + '; exit')}"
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

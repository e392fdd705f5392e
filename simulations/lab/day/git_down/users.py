"""The kinds of user, and one user's way through the day's actions."""

from __future__ import annotations

import shlex
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.lab.day.company import Via
from simulations.lab.day.git_down.actions import Actor
from simulations.lab.day.git_down.advice import PREFIX, Step, next_step
from simulations.lab.day.site import TWINNED

if TYPE_CHECKING:
    from collections.abc import Sequence
    from concurrent.futures import Future

    from simulations.lab.day.git_down.projects import Project
    from simulations.lab.day.site import Site
    from simulations.lab.workstation import Workstation

PAUSE: Final = 2.0  # Seconds between a Git command and `go`, and before the user follows a hint.
_SILENCE_TIMEOUT: Final = 20  # Seconds after which a user presses Ctrl-C, if the host is silent.
_JOB_SILENCE_TIMEOUT: Final = 45  # The same for a CI job, which must also start a node.
_COMMAND_TIMEOUT: Final = 120  # The same in all other cases, which leaves room for a busy machine.
_KILL_TIMEOUT: Final = 5  # Seconds that an interrupted command gets to exit.
_HANG_TIME: Final = 3.0  # Seconds after which a user who waits for a silent host begins the next action as well.
_MAX_STEPS: Final = 6
_TIMED_OUT: Final = (124, 137)  # The exit statuses of `timeout`.


class User(StrEnum):
    GO_ALONE = "go-alone"
    LONE = "lone"
    TEAM = "team"
    TEAM_NODE = "team-node"

    @property
    def via(self) -> Via | None:
        """The route of a team member."""
        return {User.TEAM: Via.GIT, User.TEAM_NODE: Via.NODE}.get(self)

    def machine_name(self, actor: Actor = Actor.USER) -> str:
        name = {User.GO_ALONE: "twin", User.LONE: "dan", User.TEAM: TWINNED, User.TEAM_NODE: "cy"}[self]
        return name if actor is Actor.USER else f"{name}-{actor}"


@dataclass(frozen=True, slots=True)
class Team:
    """The secrets with which a laptop and a CI job reach the team."""

    invite: str
    ci_value: str


@dataclass(frozen=True, slots=True)
class Attempt:
    """One run of a command. `failure` is empty if it selected the wanted version."""

    step: Step
    output: str
    failure: str


@dataclass(frozen=True, slots=True)
class Outcome:
    """All attempts at one action. `files` has the text of go.mod and go.sum afterward."""

    action: str
    attempts: Sequence[Attempt]
    files: str

    @property
    def works_at_once(self) -> bool:
        return not self.attempts[0].failure

    @property
    def works(self) -> bool:
        return not self.attempts[-1].failure


class Developer:
    """A user with a laptop, a new colleague and a CI runner. Only in a team do the last two have p2pmods."""

    def __init__(self, site: Site, user: User, team: Team, *, is_host_silent: bool) -> None:
        self.user = user
        self.laptop = site.machines[user.machine_name()]
        self._site = site
        self._team = team
        self._is_host_silent = is_host_silent

    def machine_for(self, project: Project) -> Workstation:
        return self._site.machines[self.user.machine_name(project.action.actor)]

    def set_up(self) -> None:
        if self.user.via:
            self._join(self.laptop)
        elif self.user is User.LONE:
            self.laptop.p2pmods("on", "--yes")

    def _join(self, machine: Workstation) -> str:
        return machine.p2pmods("join", self._team.invite, "--private-via", str(self.user.via), "--yes")

    def work(self, projects: Sequence[Project]) -> list[Outcome]:
        """Perform the actions one after another, except that one which hangs on a silent host is left running."""
        started: list[Future[Outcome]] = []
        with ThreadPoolExecutor(len(projects)) as pool:
            for project in projects:
                if project.action.is_last:
                    wait(started)
                may_go_on = threading.Event()
                started.append(pool.submit(self._perform, project, may_go_on))
                may_go_on.wait()
        return [future.result() for future in started]

    def _perform(self, project: Project, may_go_on: threading.Event) -> Outcome:
        try:
            return self._follow_output(project, may_go_on)
        finally:
            may_go_on.set()

    def _follow_output(self, project: Project, may_go_on: threading.Event) -> Outcome:
        action, machine = project.action, self.machine_for(project)
        directory = project.clone_of(machine)
        line, welcome = action.line, ""
        if action.actor is Actor.NEWCOMER and self.user.via:
            welcome = self._join(machine)
            time.sleep(PAUSE)
        if action.actor is Actor.CI and self.user.via:
            line = f"CI=true P2PMODS_SWARM={self._team.ci_value} {PREFIX} {line}"
        if action.before:
            done = machine.shell(project.script(machine, f"{action.before} && pwd"), directory)
            directory = Path(done.stdout.splitlines()[-1])
            time.sleep(PAUSE)

        attempts = [self._attempt(project, directory, Step(line), may_go_on)]
        is_attended = action.actor is not Actor.CI
        while attempts[-1].failure and is_attended and len(attempts) <= _MAX_STEPS:
            taken = [attempt.step for attempt in attempts[1:]]
            step = next_step(attempts[-1].step.line, attempts[-1].output, taken, welcome)
            if step is None:
                break
            time.sleep(PAUSE)
            attempts.append(self._attempt(project, directory, step, may_go_on))
        return Outcome(action.name, attempts, _module_files(project, machine, directory))

    def _timeout(self, actor: Actor) -> int:
        if not self._is_host_silent:
            return _COMMAND_TIMEOUT
        return _JOB_SILENCE_TIMEOUT if actor is Actor.CI else _SILENCE_TIMEOUT

    def _attempt(self, project: Project, directory: Path, step: Step, may_go_on: threading.Event) -> Attempt:
        machine = self.machine_for(project)
        timeout = self._timeout(project.action.actor)
        line = f"{step.preparation}; {step.line}" if step.preparation else step.line
        interruptible = f"timeout -s INT -k {_KILL_TIMEOUT} {timeout} sh -c {shlex.quote(f'{line}; exit')}"
        hang = threading.Timer(_HANG_TIME, may_go_on.set)
        if self._is_host_silent:
            hang.start()
        done = machine.shell(project.script(machine, interruptible), directory, check=False)
        hang.cancel()

        last_line = _last_line(done.stdout)
        if done.returncode in _TIMED_OUT:
            return Attempt(step, done.stdout, f"interrupted after {timeout} s: {last_line}")
        if done.returncode:
            return Attempt(step, done.stdout, last_line)
        proof = f"printf %s {shlex.quote(done.stdout)} | {{ {project.action.proof}; }}"
        is_right = machine.shell(project.script(machine, proof), directory, check=False).returncode == 0
        return Attempt(step, done.stdout, "" if is_right else f"exit status 0 without the right version: {last_line}")


def _last_line(output: str) -> str:
    lines = output.strip().splitlines()
    return lines[-1].strip() if lines else "no output"


def _module_files(project: Project, machine: Workstation, directory: Path) -> str:
    """Return go.mod and go.sum in a form that is the same for all users, although each has a commit of their own."""
    text = (directory / "go.mod").read_text() + (directory / "go.sum").read_text()
    if commit := project.own_commit(machine):
        return "\n".join(line for line in text.splitlines() if commit not in line)
    return text

"""Plays the actions once for each route to the Git host and each way in which it fails.

Such a *setting* has a site of its own, on which all users work at the same time. They share a teammate, who is on the
git route, has written every project and stays online. The module proxy never fails.
"""

from __future__ import annotations

import itertools
import os
import shutil
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

from p2pmods.go.gocmd.run_go import read_go_env
from simulations.lab.day.company import (
    GITHUB_HTTPS,
    GITHUB_SSH,
    OTHER_PROXY,
    SELF_HOSTED_HTTPS,
    SELF_HOSTED_SSH,
    Conventions,
    Via,
)
from simulations.lab.day.git_down.actions import Actor, everyday_actions
from simulations.lab.day.git_down.projects import Project
from simulations.lab.day.git_down.users import Developer, Team, User
from simulations.lab.day.laptop import P2PMODS
from simulations.lab.day.site import DESKTOP, TWINNED, Programs, copy_checkout, copy_go, open_site
from simulations.lab.day.trouble import Kind, Trouble
from simulations.lab.workstation import TEAM, find_invite

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from simulations.lab.day.catalog import Catalog
    from simulations.lab.day.git_down.actions import Action
    from simulations.lab.day.git_down.users import Outcome
    from simulations.lab.day.site import Site

T = TypeVar("T")
R = TypeVar("R")

HOST_UP: Final = "none"
FAILURES: Final = {
    "503": Kind.UNAVAILABLE,
    "503-after-login": Kind.UNAVAILABLE_AFTER_LOGIN,
    "refuses": Kind.REFUSES,
    "silent": Kind.DROPS,
    HOST_UP: Kind.NONE,
}
PATHS: Final = ("github", "go-get")
TRANSPORTS: Final = ("https", "ssh")
_ROUTES: Final = {
    ("github", "https"): GITHUB_HTTPS,
    ("github", "ssh"): GITHUB_SSH,
    ("go-get", "https"): SELF_HOSTED_HTTPS,
    ("go-get", "ssh"): SELF_HOSTED_SSH,
}
_COPY_TIME: Final = 30.0  # Seconds between the last `git fetch` and the outage.
_TEAMMATE_TERMINALS: Final = 2
_CONVENTIONS: Final = Conventions.of(0)


@dataclass(frozen=True, slots=True)
class Setting:
    failure: str
    paths: str
    transport: str

    def __str__(self) -> str:
        return f"{self.failure}-{self.paths}-{self.transport}"


@dataclass(frozen=True, slots=True)
class Plan:
    """What all settings have in common. The machines share `build_cache`, which has the standard library."""

    catalog: Catalog
    programs: Programs
    users: Sequence[User]
    actions: Sequence[Action]
    build_cache: Path
    has_gopls: bool


@dataclass(frozen=True, slots=True)
class Cell:
    """One user's day. `requests` counts those of the user's laptop to the Git host, also before the actions."""

    user: User
    outcomes: Sequence[Outcome]
    requests: int


@dataclass(frozen=True, slots=True)
class Day:
    """The results of one setting. `leaks` are the module proxy's requests for private paths."""

    setting: Setting
    cells: Sequence[Cell]
    leaks: Sequence[str]


def make_plan(directory: Path, catalog: Catalog, go: Path, checkout: Path, users: Sequence[User]) -> Plan:
    """Copy the programs to `directory`."""
    names = [TWINNED, DESKTOP, *(user.machine_name(actor) for user in users for actor in Actor)]
    checkouts = dict.fromkeys(names, copy_checkout(checkout, directory / "new", catalog.sumdb_key))
    programs = Programs(copy_go(go, directory / "go", catalog.sumdb_key), checkouts)
    command = programs.go.with_name("p2pmods")  # Hints must work as they are printed.
    command.write_text(f'#!/bin/sh\nexec {P2PMODS} "$@"\n')
    command.chmod(0o755)
    build_cache = Path(read_go_env(go, ["GOCACHE"], os.environ)["GOCACHE"])
    build_cache.mkdir(parents=True, exist_ok=True)
    has_gopls = shutil.which("gopls") is not None
    return Plan(catalog, programs, users, everyday_actions(has_gopls=has_gopls), build_cache, has_gopls)


def run_settings(plan: Plan, base: Path, settings: Sequence[Setting], jobs: int) -> Iterator[Day]:
    """Run `jobs` settings at a time, each in its own process and lab."""
    with ProcessPoolExecutor(jobs, mp_context=get_context("fork")) as pool:
        yield from pool.map(partial(run_setting, plan, base), settings)


def run_setting(plan: Plan, base: Path, setting: Setting) -> Day:
    kind = FAILURES[setting.failure]
    with open_site(base / str(setting), plan.catalog.modules, plan.programs, _CONVENTIONS, ()) as site:
        _equip(site, plan)
        team = _create_team(site)
        developers = [Developer(site, user, team, is_host_silent=kind is Kind.DROPS) for user in plan.users]
        _in_parallel(Developer.set_up, developers)
        earlier_requests = _git_requests(site, developers)
        projects = _prepare(site, plan, _ROUTES[setting.paths, setting.transport], developers)
        _await_outage(projects, developers)

        site.servers.start(Trouble(kind))
        outcomes = _in_parallel(lambda developer: developer.work(projects), developers)
        requests = _git_requests(site, developers) - earlier_requests
        cells = [Cell(user, it, requests[user]) for user, it in zip(plan.users, outcomes, strict=True)]
        return Day(setting, cells, list(site.leaks()))


def _equip(site: Site, plan: Plan) -> None:
    for machine in site.machines.values():
        (machine.directory / ".cache").mkdir(exist_ok=True)
        (machine.directory / ".cache/go-build").symlink_to(plan.build_cache)
        (site.modules / OTHER_PROXY / machine.name).symlink_to(".")


def _create_team(site: Site) -> Team:
    teammate = site.desktop
    flags = ["--private", site.conventions.patterns, "--private-via", Via.GIT, "--yes"]
    invite = find_invite(teammate.p2pmods("team", "create", TEAM, *flags))
    ci_value = teammate.p2pmods("team", "invite", "--ci", "ci", "--address", teammate.host.address).split()[-1]
    return Team(invite, ci_value)


def _prepare(site: Site, plan: Plan, route: str, developers: Sequence[Developer]) -> list[Project]:
    """Play the days before the outage."""
    projects = [Project(site, action, f"{route}{number}") for number, action in enumerate(plan.actions, start=1)]
    public = plan.catalog.libraries[-2]

    def take_up(developer: Developer) -> None:
        for project in projects:
            project.take_up(developer.machine_for(project))

    def fetch(developer: Developer) -> None:
        for project in projects:
            project.fetch(developer.machine_for(project))

    _in_parallel(lambda project: project.create(public), projects, _TEAMMATE_TERMINALS)
    _in_parallel(take_up, developers)
    _in_parallel(Project.push_news, projects, _TEAMMATE_TERMINALS)
    _in_parallel(fetch, developers)
    return projects


def _await_outage(projects: Sequence[Project], developers: Sequence[Developer]) -> None:
    """Let the time for copying pass, and spread the users' changes of branch evenly over it."""
    rounds = max(len(project.action.switches) for project in projects)
    pause = _COPY_TIME / (rounds + 1)
    for number in range(rounds):
        time.sleep(pause)
        for developer, project in itertools.product(developers, projects):
            project.switch(developer.machine_for(project), number)
    time.sleep(pause)


def _git_requests(site: Site, developers: Sequence[Developer]) -> Counter[User]:
    by_address = site.servers.git_requests()
    return Counter({developer.user: by_address[developer.laptop.host.address] for developer in developers})


def _in_parallel(function: Callable[[T], R], items: Sequence[T], threads: int = 0) -> list[R]:
    with ThreadPoolExecutor(threads or len(items)) as pool:
        return list(pool.map(function, items))

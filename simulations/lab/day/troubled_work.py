"""The extra work of the member that has a twin: it updates dependencies that keep changing, while servers misbehave.

An *episode* is one task with one kind of trouble. Its commands may fail, because only the twin says what is right.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from simulations.lab.day.catalog import list_versions
from simulations.lab.day.company import (
    GITHUB_HTTPS,
    GITHUB_SSH,
    LARGE_REPOSITORIES,
    OWNERS,
    SELF_HOSTED_HTTPS,
    SELF_HOSTED_SSH,
)
from simulations.lab.day.monorepo import Monorepo
from simulations.lab.day.trouble import NO_TROUBLE, OUTAGES, Kind, Server, Trouble
from simulations.lab.day.twin import Case, Job

if TYPE_CHECKING:
    import random
    from collections.abc import Callable
    from pathlib import Path

    from simulations.lab.day.catalog import Catalog
    from simulations.lab.day.site import Site
    from simulations.lab.day.work import Workday

_SECONDS: Final = {Kind.SLOW_LOOKUPS: (2, 4), Kind.SLOW_GIT: (1, 4), Kind.GAP: (5, 25)}  # The least and the most.
# With the last three, a command cannot reach the Git host in one way or another.
_SETTINGS: Final = (
    "GONOSUMDB='*'",
    "GOSUMDB=off",
    f"GONOPROXY={','.join(OWNERS)}",
    "GOVCS='*:off'",
    "GIT_SSH_COMMAND=false",
    "GIT_SSL_CAINFO=/dev/null",
)


@dataclass(frozen=True, slots=True)
class Dependency:
    """A tagged `module` in `repository`, and the member's `project` that imports all modules of that repository."""

    repository: Monorepo
    module: str
    project: Path

    def get(self, query: str, target: str) -> Job:
        return Job(self.project, f"go get {self.module}@{query}", {self.module: target})


@dataclass(frozen=True, slots=True)
class Episode:
    task: Callable[[TroubledWork, Dependency], list[Job]]
    trouble: Trouble = NO_TROUBLE
    route: str = GITHUB_HTTPS


class TroubledWork:
    """Plays episodes. The methods that take a Dependency are tasks, which return the jobs that get the trouble."""

    def __init__(self, site: Site, day: Workday, catalog: Catalog, rng: random.Random) -> None:
        self._site = site
        self._day = day
        self._catalog = catalog
        self._rng = rng
        self._member = site.twinned
        self._projects: dict[str, tuple[Monorepo, Path]] = {}
        self._libraries = itertools.cycle(rng.sample(catalog.libraries, len(catalog.libraries)))

    def play(self, episode: Episode) -> None:
        """Run the task's commands with the trouble. If that is an outage, run them again as soon as it has ended."""
        if episode.route not in self._projects:
            self._start_project(episode.route)
        repository, project = self._projects[episode.route]
        jobs = episode.task(self, Dependency(repository, self._rng.choice(repository.tagged), project))
        self._day.compare(jobs, episode.trouble)
        if episode.trouble.kind in OUTAGES:
            self._day.compare(jobs)

    def finish(self) -> None:
        """Build the projects, which must then build during the final outage too."""
        for _, project in self._projects.values():
            self._day.build(self._member, project)

    def get_latest(self, dependency: Dependency) -> list[Job]:
        return [dependency.get("latest", self._release(dependency))]

    def get_untagged(self, dependency: Dependency) -> list[Job]:
        untagged = replace(dependency, module=self._rng.choice(dependency.repository.untagged))
        return [untagged.get("latest", self._push(dependency, "main"))]

    def get_version(self, dependency: Dependency) -> list[Job]:
        version = self._release(dependency)
        return [dependency.get(version, version)]

    def get_main(self, dependency: Dependency) -> list[Job]:
        """Follow `main`, which has one more commit than when the member last did so."""
        self._day.compare([self._get_new_commit(dependency, "main")])
        return [self._get_new_commit(dependency, "main")]

    def get_branch(self, dependency: Dependency) -> list[Job]:
        return [self._get_new_commit(dependency, self._day.name("fix"))]

    def get_branch_with_slash(self, dependency: Dependency) -> list[Job]:
        return [replace(self._get_new_commit(dependency, self._day.name("feature/login")), case=Case.SLASH)]

    def get_main_after_pull(self, dependency: Dependency) -> list[Job]:
        """Follow `main` after someone else has moved go.mod past the commit that the member last resolved."""
        (job,) = self.get_main(dependency)
        author = self._rng.choice([self._site.contributor, self._site.desktop])
        self._day.change_as(author, dependency.project, job.line)
        self._day.compare([Job(dependency.project, self._day.build_line)])
        return [job]

    def upgrade_all(self, dependency: Dependency) -> list[Job]:
        """Upgrade when one module has a new tag, and another is at a commit after its newest tag."""
        other = self._rng.choice([module for module in dependency.repository.tagged if module != dependency.module])
        self._day.compare([self._get_new_commit(replace(dependency, module=other), "main")])
        self._release(dependency)
        return [Job(dependency.project, "go get -u ./...")]

    def list_updates(self, dependency: Dependency) -> list[Job]:
        self._release(dependency)
        return [Job(dependency.project, "go list -m -u all")]

    def leave_retracted(self, dependency: Dependency) -> list[Job]:
        """Upgrade to a version that is then retracted, so that `@latest` is a downgrade."""
        good = dependency.repository.latest[dependency.module]
        self._day.compare(self.get_latest(dependency))
        dependency.repository.retract_after(dependency.module, good)
        self._day.note("the Git host", f"has a release of {dependency.module} that retracts all after {good}")
        if self._rng.choice([True, False]):
            self._day.compare([Job(dependency.project, f"go list -m -u {dependency.module}")])
        return [dependency.get("latest", good)]

    def replace_locally(self, dependency: Dependency) -> list[Job]:
        """Replace a module with a directory, and also one that is on no Git host. A third stays as it is."""
        owner = next(owner for owner in OWNERS if dependency.module.startswith(owner))
        modules = {"fork": dependency.module, "draft": f"{owner}/draft"}
        project = self._day.project("replace", *modules.values(), dependency.repository.untagged[0])
        for name, module in modules.items():
            self._day.replace_locally(project, module, name)
        self._day.compare([Job(project, "go mod tidy")])
        self._release(dependency)
        return [Job(project, self._rng.choice(["go get -u ./...", "go list -m -u all"]))]

    def build_after_clean(self, dependency: Dependency) -> list[Job]:
        self._day.clean_module_cache(self._member)
        return [Job(dependency.project, self._day.build_line)]

    def add_public(self, _: Dependency) -> list[Job]:
        package = next(self._libraries)
        version = self._rng.choice(package.versions)
        return [Job(self._day.project("public"), f"go get {package.path}@{version}")]

    def get_public_release(self, _: Dependency) -> list[Job]:
        """Upgrade a public module that has had a release since the member last asked."""
        package = self._catalog.changing
        job = Job(self._day.project("public"), f"go get {package.path}@latest")
        list_versions(self._site.modules, package.path, package.versions[:-1])
        self._day.compare([job])
        list_versions(self._site.modules, package.path, package.versions)
        self._day.note("the module proxy", f"has {package.path}@{package.versions[-1]}")
        return [job]

    def get_twice_at_once(self, dependency: Dependency) -> list[Job]:
        """Request the same new version in two projects, with different settings."""
        (job,) = self.get_latest(dependency)
        line = f"{self._rng.choice(_SETTINGS)} {job.line}"
        return [replace(job, directory=self._day.project("other"), line=line), job]

    def add_during_long_command(self, dependency: Dependency) -> list[Job]:
        """Add a public module while a command that does not use the checksum database is still running."""
        project = self._day.project("server", next(self._libraries).path)
        started, done = (f"$TMPDIR/{project.name}.{event}" for event in ("started", "done"))
        (project / "serve.sh").write_text(f"touch {started}\n{_wait_for(done)}\n")
        (project / "generate.go").write_text("package app\n\n//go:generate sh serve.sh\n")
        first = Job(project, "GONOSUMDB='*' go generate -mod=mod all", prelude=f"trap 'touch {started}' EXIT")
        (second,) = self.add_public(dependency)
        return [first, replace(second, prelude=f"trap 'touch {done}' EXIT; {_wait_for(started)}")]

    def _start_project(self, route: str) -> None:
        repository = Monorepo(self._site.repositories, LARGE_REPOSITORIES[route])
        public = next(self._libraries)
        project = self._day.project("service", public.path, *repository.modules)
        private = " ".join(f"{module}@latest" for module in repository.modules)
        self._day.compare([Job(project, f"go get {public.path}@{public.versions[0]} {private}")])
        self._projects[route] = repository, project

    def _release(self, dependency: Dependency) -> str:
        version = dependency.repository.release(dependency.module)
        self._day.note("the Git host", f"has {dependency.module}@{version}")
        return version

    def _get_new_commit(self, dependency: Dependency, branch: str) -> Job:
        return dependency.get(branch, self._push(dependency, branch))

    def _push(self, dependency: Dependency, branch: str) -> str:
        commit = dependency.repository.push(branch)
        self._day.note("the Git host", f"has {commit} on {branch}")
        return commit


def random_episodes(rng: random.Random) -> list[Episode]:
    """Return every task once, in a random order. Every kind of trouble comes up, at a server that its task needs."""
    git, proxy, both = [Server.GIT], [Server.PROXY], list(Server)
    tasks: dict[Callable[[TroubledWork, Dependency], list[Job]], list[Server]] = {
        TroubledWork.get_latest: git,
        TroubledWork.get_untagged: git,
        TroubledWork.get_version: git,
        TroubledWork.get_main: git,
        TroubledWork.get_branch: git,
        TroubledWork.get_branch_with_slash: git,
        TroubledWork.upgrade_all: both,
        TroubledWork.list_updates: both,
        TroubledWork.leave_retracted: git,
        TroubledWork.replace_locally: git,
        TroubledWork.build_after_clean: both,
        TroubledWork.add_public: proxy,
        TroubledWork.get_public_release: proxy,
        TroubledWork.get_twice_at_once: git,
    }
    kinds = 2 * [Kind.NONE, Kind.SLOW_LOOKUPS, Kind.SLOW_GIT, Kind.GAP, Kind.GAP, *OUTAGES]
    rng.shuffle(kinds)
    while (proxy, Kind.SLOW_GIT) in zip(tasks.values(), kinds, strict=True):
        rng.shuffle(kinds)
    episodes = [
        Episode(TroubledWork.get_main_after_pull, Trouble(rng.choice(OUTAGES))),
        Episode(TroubledWork.add_during_long_command),
    ]
    for (task, servers), kind in zip(tasks.items(), kinds, strict=True):
        seconds = rng.randint(*_SECONDS.get(kind, (0, 0)))
        episodes.append(Episode(task, Trouble(kind, seconds, rng.choice(servers))))
    rng.shuffle(episodes)
    routes = itertools.cycle(rng.choice([(GITHUB_HTTPS, SELF_HOSTED_SSH), (SELF_HOSTED_HTTPS, GITHUB_SSH)]))
    return [replace(episode, route=next(routes)) for episode in episodes]


def _wait_for(file: str) -> str:
    return f"until test -e {file}; do sleep 0.2; done"

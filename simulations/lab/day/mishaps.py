"""More work for the member that has a twin: the things that go wrong, or need a detour, while every host is healthy.

Each task has new repositories, so the scenario knows which versions the team has copies of without asking a node.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from simulations.lab.day.catalog import LARGE_SIZE, VERSIONS, Package, go_mod, go_source
from simulations.lab.day.company import (
    GITHUB_HTTPS,
    OTHER_PROXY,
    PARTNER,
    ROUTES,
    SELF_HOSTED_HTTPS,
    SSH_ROUTES,
    UNLISTED,
    Via,
)
from simulations.lab.day.library import Library
from simulations.lab.day.toolchain import PROXY_URL
from simulations.lab.day.trouble import NO_TROUBLE, Kind, Server, Trouble
from simulations.lab.day.twin import Case, Job, Promise

if TYPE_CHECKING:
    import random
    from collections.abc import Callable
    from pathlib import Path

    from simulations.lab.day.catalog import Catalog
    from simulations.lab.day.site import Site
    from simulations.lab.day.work import Workday

_FIRST, _SECOND, _THIRD = VERSIONS
_EMPTY_CACHE: Final = "GOMODCACHE=$(mktemp -d)"  # Cleaning the usual one would discard the large clones too.
_RETRY_TIMEOUT: Final = 60  # Seconds after which the user gives up on the retry too.


@dataclass(frozen=True, slots=True)
class Mishap:
    """A task, and the route to the private repositories that it creates."""

    task: Callable[[Mishaps, str], None]
    route: str = GITHUB_HTTPS


class Mishaps:
    """The methods that take a route are the tasks."""

    def __init__(self, site: Site, day: Workday, catalog: Catalog, rng: random.Random) -> None:
        self._site = site
        self._day = day
        self._catalog = catalog
        self._rng = rng
        self._finished: list[Path] = []

    def finish(self) -> None:
        """Build the projects that must then build during the final outage too."""
        for project in self._finished:
            self._day.build(self._site.twinned, project)

    def mistype_private(self, route: str) -> None:
        self._mistype(self._library(route).path, _FIRST)

    def mistype_public(self, _: str) -> None:
        package = self._catalog.libraries[0]
        self._mistype(package.path, package.versions[0])

    def expire_login(self, route: str) -> None:
        """Work while the host rejects the login and has a new release, and again when it accepts the login."""
        library = self._library(route)
        path = library.path
        project = self._day.project("expired", path)
        queries = [f"go get {path}@latest", f"go get {path}@master"]
        for line in queries:
            self._run(Job(project, line))
        with self._site.logins.expired(self._site.twinned, self._site.twin):
            library.release(_SECOND)
            self._day.note("the Git host", f"rejects {self._site.twinned.name}'s login, and has {path}@{_SECOND}")
            jobs = [Job(project, line, promise=Promise(newest=_FIRST)) for line in (*queries, "go get -u ./...")]
            jobs += [Job(project, f"go get {path}@{_SECOND}"), _get_copy(project, library, _FIRST, _FIRST)]
            self._run_shuffled(jobs)
        self._day.note("the Git host", "accepts the login again")
        self._run(Job(project, queries[0]))

    def rename_branch(self, route: str) -> None:
        library = self._library(route)
        project = self._day.project("renamed", library.path)
        old, new = (Job(project, f"go get {library.path}@{branch}") for branch in ("master", "main"))
        self._run(old)
        library.git("branch", "-m", "main")
        library.release(_SECOND)
        self._day.note("the Git host", "has renamed master to main, and has a new commit there")
        self._run_shuffled([old, new])

    def delete_tag(self, route: str) -> None:
        """Use a release whose tag is then deleted. It stays available, but `@latest` never selects it again."""
        library = self._library(route)
        library.release(_SECOND)
        user, other = self._day.project("untagged", library.path), self._day.project("other")
        self._run(Job(user, f"go get {library.path}@latest"))
        library.git("tag", "-d", _SECOND)
        self._day.team_only.append(Package(library.path, [_SECOND]))
        self._day.note("the Git host", f"has lost the tag {_SECOND}")
        latest = _get_copy(other, library, "latest", _FIRST)
        self._run_shuffled([latest, _get_copy(user, library, _SECOND, _SECOND)])
        self._run(latest, Trouble(Kind.REFUSES))
        self._finished.append(user)

    def delete_repository(self, route: str) -> None:
        library = self._library(route)
        project = self._day.project("deleted", library.path)
        self._run(Job(project, f"go get {library.path}@latest"))
        library.delete()
        self._day.team_only.append(Package(library.path, [_FIRST]))
        self._day.note("the Git host", f"has lost {library.path}")
        jobs = [_get_copy(project, library, query, _FIRST) for query in ("latest", _FIRST)]
        self._run_shuffled([*jobs, Job(project, f"go get {library.path}@{_SECOND}")])
        self._finished.append(project)

    def interrupt_git(self, route: str) -> None:
        library = self._library(route)
        library.release(_SECOND, data=self._rng.randbytes(LARGE_SIZE))
        line = f"go get {library.path}@{self._rng.choice(['latest', _SECOND])}"
        self._interrupt(Server.GIT, line, self._rng.choice([line, line, f"GOPROXY=direct {line}"]))

    def interrupt_proxy(self, _: str) -> None:
        package = self._catalog.large
        line = f"go get {package.path}@{package.versions[0]}"
        self._interrupt(Server.PROXY, line, line)

    def switch_toolchain(self, route: str) -> None:
        """Work in a project that needs a newer Go, and upgrade another to a library that needs it.

        The first command contacts the node before it switches, to download the toolchain. The second does not.
        """
        newer = self._catalog.newer_go_line
        library = self._library(route)
        project = self._day.project("newer", go_line=newer)
        self._run(Job(project, f"go get {library.path}@latest"))
        library.release(_SECOND)
        self._run(Job(project, f"go get {library.path}@{_SECOND}"))
        upgraded = self._day.project("upgraded", library.path)
        self._run(Job(upgraded, "go mod tidy"))
        library.release(_THIRD, newer)
        self._day.note("the Git host", f"has {library.path}@{_THIRD}, which needs {newer}")
        self._run(Job(upgraded, f"go get {library.path}@latest"))  # With `-u`, Go 1.26 would not switch.
        self._finished.append(upgraded)

    def build_outside_goprivate(self, _: str) -> None:
        """Build with a private module that someone with another GOPRIVATE has added to go.sum."""
        library = self._library(f"{PARTNER}/")
        project = self._day.project("partner", library.path)
        self._day.change_as(self._site.contributor, project, f"GOPRIVATE={PARTNER} go get {library.path}@{_FIRST}")
        self._run(Job(project, self._day.build_line))

    def get_without_sumdb(self, _: str) -> None:
        library = self._library(f"{UNLISTED}-")
        self._run(Job(self._day.project("unlisted"), f"GOSUMDB=off go get {library.path}@{_FIRST}"))

    def get_slashed_branch(self, route: str) -> None:
        library = self._library(route)
        library.git("switch", "-qc", "feature/login")
        library.git("commit", "-qm", "change", "--allow-empty")
        project = self._day.project("slash", library.path)
        self._run(Job(project, f"go get {library.path}@feature/login", case=Case.SLASH))
        self._finished.append(project)

    def upgrade_replaced(self, route: str) -> None:
        """Upgrade a replaced library, which only the newer release of another dependency requires."""
        library, service = self._library(route), self._library(route)
        library.release(_SECOND)
        requirements = f"{go_mod(service.path)}require {library.path} {_FIRST}\n"
        service.commit({"go.mod": requirements.encode(), "lib.go": go_source("lib", library.path).encode()}, _SECOND)
        project = self._day.project("forked", library.path, service.path)
        self._run(Job(project, f"go get {service.path}@{_SECOND}"))
        self._day.replace_locally(project, library.path, "fork")
        self._run(Job(project, f"go get {library.path}@latest", case=Case.REPLACED))
        self._finished.append(project)

    def get_tagged_together(self, route: str) -> None:
        """Add a library, and then the module in its subdirectory, which has the same version."""
        library = self._library(route)
        nested = f"{library.path}/api"
        files = {"go.mod": go_mod(library.path), "api/go.mod": go_mod(nested)}
        files |= dict.fromkeys(("lib.go", "api/lib.go"), go_source("lib"))
        library.commit({name: text.encode() for name, text in files.items()}, _SECOND)
        library.git("tag", f"api/{_SECOND}")
        project = self._day.project("nested", library.path, nested)
        self._run(Job(project, f"go get {library.path}@{_SECOND}"))
        self._run(Job(project, f"go get {nested}@{_SECOND}", case=Case.TAGGED_TOGETHER))
        self._finished.append(project)

    def upgrade_to_patch(self, route: str) -> None:
        library = self._library(route)
        project = self._day.project("patched", library.path)
        self._run(Job(project, f"go get {library.path}@{_FIRST}"))
        library.release("v1.0.1")
        library.release(_SECOND)
        self._run(Job(project, f"go get -u=patch {library.path}", case=Case.PATCH))
        self._finished.append(project)

    def stop_node(self, route: str) -> None:
        """Add a private and a public module while the node is stopped, and nothing can start it on demand."""
        member = self._site.twinned
        paths = self._library(route).path, self._rng.choice(self._catalog.libraries).path
        project = self._day.project("stopped", *paths)
        jobs = [Job(project, f"go get {path}@latest", case=Case.STOPPED_NODE) for path in paths]
        self._day.note(member.name, "p2pmods stop")
        member.p2pmods("stop")
        self._run_shuffled(jobs)
        self._day.note(member.name, "p2pmods start")
        member.p2pmods("start")
        self._day.expect_reconnect()
        if self._site.via[member] is Via.NODE:  # The public module is still missing.
            self._run(Job(project, jobs[-1].line))
        self._finished.append(project)

    def override_goproxy(self, route: str) -> None:
        """Add a private and a public module with the GOPROXY of a Makefile."""
        private, public = self._library(route).path, self._rng.choice(self._catalog.libraries).path
        project = self._day.project("makefile", private, public)
        line = f"GOPROXY={PROXY_URL}/{OTHER_PROXY},direct go get {private}@latest {public}@latest"
        self._run(Job(project, line, case=Case.OTHER_PROXY))
        self._finished.append(project)

    def _mistype(self, path: str, version: str) -> None:
        """Misspell the repository, the tag, the branch and the package, before or after the correct command."""
        project = self._day.project("typo")
        query = self._rng.choice(["latest", version])
        arguments = [
            f"{path}x@{query}",
            f"{path}@v1.0.99",
            f"{path}@mastre",
            f"{path}/sbu@{query}",
            f"{path}@{version}",
        ]
        self._run_shuffled([Job(project, f"go get {argument}") for argument in arguments])

    def _interrupt(self, server: Server, line: str, retry: str) -> None:
        project = self._day.project("stalled")
        self._run(Job(project, line), Trouble(Kind.STALL, server=server))
        self._run(Job(project, retry, timeout=_RETRY_TIMEOUT))

    def _library(self, route: str) -> Library:
        library = Library(self._site.repositories, self._day.name(f"{route}lib"))
        library.release(_FIRST)
        return library

    def _run(self, job: Job, trouble: Trouble = NO_TROUBLE) -> None:
        self._day.compare([job], trouble)

    def _run_shuffled(self, jobs: list[Job]) -> None:
        for job in self._rng.sample(jobs, len(jobs)):
            self._run(job)


def _get_copy(project: Path, library: Library, query: str, version: str) -> Job:
    """Return a command that must select `version`, although Go's module cache does not have it."""
    return Job(project, f"{_EMPTY_CACHE} go get {library.path}@{query}", promise=Promise({library.path: version}))


def random_mishaps(rng: random.Random) -> list[Mishap]:
    """Return every task. Typos and expired logins come up on GitHub over HTTPS, and on one other route."""
    fixed = (
        Mishaps.mistype_private,
        Mishaps.mistype_public,
        Mishaps.expire_login,
        Mishaps.interrupt_proxy,
        Mishaps.build_outside_goprivate,
        Mishaps.get_without_sumdb,
    )
    routes = {
        Mishaps.mistype_private: (SELF_HOSTED_HTTPS, *SSH_ROUTES),
        Mishaps.expire_login: SSH_ROUTES,
        Mishaps.rename_branch: ROUTES,
        Mishaps.delete_tag: ROUTES,
        Mishaps.delete_repository: ROUTES,
        Mishaps.interrupt_git: ROUTES,
        Mishaps.switch_toolchain: ROUTES,
        Mishaps.get_slashed_branch: ROUTES,
        Mishaps.upgrade_replaced: ROUTES,
        Mishaps.get_tagged_together: ROUTES,
        Mishaps.upgrade_to_patch: ROUTES,
        Mishaps.stop_node: ROUTES,
        Mishaps.override_goproxy: ROUTES,
    }
    return [*map(Mishap, fixed), *(Mishap(task, rng.choice(choices)) for task, choices in routes.items())]

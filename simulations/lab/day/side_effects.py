"""More work for the member that has a twin: events in which p2pmods could do harm while the user is not looking.

Every task has new repositories, and puts the laptops' settings back at its end. The rules for logins also cover the
time between commands, so some tasks only cause an event and then wait.
"""

from __future__ import annotations

import os
import shutil
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import psutil

from p2pmods.go.gocmd.run_go import read_go_env
from p2pmods.go.gomod.module import escape_path
from simulations.bench.children import BenchFailed
from simulations.lab.day.catalog import VERSIONS, go_mod, go_source
from simulations.lab.day.company import GITHUB_HTTPS, ON_GITHUB, ROUTES, SELF_HOSTED_SSH
from simulations.lab.day.environments import BUILD_PROBE, PROBE_LINES, PROBE_SOURCE, observe_environment
from simulations.lab.day.laptop import MODULE_CACHE, P2PMODS
from simulations.lab.day.leftovers import traces, unexpected_files
from simulations.lab.day.library import Library
from simulations.lab.day.login_use import Gate
from simulations.lab.day.results import Result
from simulations.lab.day.side_effect_rules import (
    KEEPS_LOGIN,
    NO_LOGIN,
    NOTHING_LEFT,
    SAME_VARIABLES,
    SYSTEM_GO,
    any_login,
    changed_login,
    changed_variables,
    rejected_go,
)
from simulations.lab.day.toolchain import PROXY_URL
from simulations.lab.day.trouble import NO_TROUBLE, Kind, Trouble
from simulations.lab.day.twin import KEPT_CACHE, Job
from simulations.lab.day.work import repository_url
from simulations.lab.machines import control, wait_until
from simulations.lab.password_proxies import USER

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

    from simulations.lab.day.catalog import Catalog, Package
    from simulations.lab.day.login_use import LoginUse
    from simulations.lab.day.site import Site
    from simulations.lab.day.twin import Comparison
    from simulations.lab.day.work import Workday
    from simulations.lab.workstation import Workstation

_FIRST, _SECOND, _THIRD = VERSIONS
_HELPER_DELAY: Final = 6  # Seconds that a password manager waits for approval.
_NOTICE_TIME: Final = 5  # Seconds that the node gets to notice a project, or to copy a fetched branch.
_REACTION_TIMEOUT: Final = 20  # The most seconds that the node gets to react to a change.
_BUSY_HOST_TIMEOUT: Final = 120  # The same while `go` commands are running on the host.
_WATCH_TIME: Final = 10  # Seconds for which the lab watches a node that has a rejected password.
_VISIT_TIME: Final = 1  # Seconds on a branch.
_VISIT_TIMEOUT: Final = 4  # Seconds that a visit may last longer, because the host may be busy.
_POLL_INTERVAL: Final = 0.5
_DELETION_DELAYS: Final = (0, 0, 0.1)  # Seconds between a download and the deletion of the cache.
_MAX_SHOWN_TRACES: Final = 8
_SUCCESSOR: Final = "tmp/successor"  # The home directory of another account, inside the user's.
_EMPTY_CACHE: Final = "export GOMODCACHE=$(mktemp -d)"
# This works in the order of `rm -rf`. One process for each file of the ballast takes as long as a large dependency.
_DELETE_CACHE: Final = (
    f"cd ~/{MODULE_CACHE} && for it in $(ls -U); do"
    " case $it in ballast*) find $it -type f -exec rm {} ';' ;; esac; rm -rf $it; done && rmdir $PWD"
)
_BALLAST_DIRECTORIES: Final = 16
_BALLAST_FILES: Final = 200
_HOOKS: Final = """\
repos:
- repo: local
  hooks:
  - {id: build, name: build, language: golang, entry: go build ., pass_filenames: false, always_run: true}
"""


@dataclass(frozen=True, slots=True)
class SideEffect:
    """A task, and the route to the private repositories that it creates."""

    task: Callable[[SideEffects, str], None]
    route: str = GITHUB_HTTPS


class SideEffects:
    """The public methods are the tasks. Checks other than those of the twin's commands are appended to `results`."""

    def __init__(self, site: Site, day: Workday, catalog: Catalog, rng: random.Random, results: list[Result]) -> None:
        self._site = site
        self._day = day
        self._catalog = catalog
        self._rng = rng
        self._results = results
        self._member = site.twinned
        self._laptops = (site.twinned, site.twin)

    def change_proxy_password(self, _: str) -> None:
        """Use a module proxy whose password is in .netrc, and pull new dependencies after that has changed."""
        proxy = self._site.proxies[Gate.MODULE_PROXY]

        def save_password() -> str:
            for laptop in self._laptops:
                self._site.logins.save_token(laptop, has_netrc=self._site.conventions.has_netrc)
                with (laptop.directory / ".netrc").open("a") as netrc:
                    netrc.write(f"machine {proxy.authority} login {USER} password {proxy.password}\n")
            return ""

        save_password()
        self._save_goproxy(f"https://{proxy.authority},direct")
        self._change_password(Gate.MODULE_PROXY, self._catalog.spares[::2], save_password)
        self._save_goproxy(f"{PROXY_URL},direct")

    def change_web_proxy_password(self, _: str) -> None:
        """Do the same with a web proxy that the user's shell exports, and that is the only way to the upstream."""
        proxy = self._site.proxies[Gate.WEB_PROXY]
        packages = self._catalog.spares[1::2]
        self._repeat_setup(f"HTTP_PROXY={proxy.url_with_password}")
        with self._site.servers.only_through_web_proxy(self._site.twinned_addresses()):
            self._change_password(Gate.WEB_PROXY, packages, lambda: f"export HTTP_PROXY={proxy.url_with_password}")
        self._repeat_setup("HTTP_PROXY=")

    def report_during_401(self, route: str) -> None:
        """Look at the reports, and build under `run` with a warm cache, while the hosts reject every login."""
        project = self._known_project("reported", self._library(route).path, self._library(SELF_HOSTED_SSH).path)
        line = f"{P2PMODS} run -- sh -c '{self._day.build_line}'"
        build = partial(self._day.shell, self._member, project, line)
        self._day.note("the Git host", "rejects every login")
        with self._site.logins.expired(*self._laptops):
            for has_netrc in (False, True):
                with self._token_in(has_netrc=has_netrc):
                    self._look_at_reports(project)
            with self._token_in(has_netrc=False):
                self._report(KEEPS_LOGIN, "401", changed_login(self._logins_during(build)))
        self._day.note("the Git host", "accepts logins again")
        with self._token_in(has_netrc=False):
            self._report(KEEPS_LOGIN, "host up", changed_login(self._logins_during(build)))

    def log_in_slowly(self, route: str) -> None:
        """Upgrade under `run` with a slow credential helper, when the node has only an older release."""
        library = self._library(route)
        project = self._known_project("approved", library.path)
        self._release(library, _SECOND)
        self._run(project, f"go get {library.path}@{_SECOND}")
        self._pause(_NOTICE_TIME)
        self._release(library, _THIRD)
        self._day.note("the credential helper", f"takes {_HELPER_DELAY} s")
        with self._token_in(has_netrc=False, delay=_HELPER_DELAY):
            _require_twin_success(self._day.compare_under_run(Job(project, f"go get {library.path}@latest")))

    def visit_branch(self, route: str) -> None:
        """Spend a second on a branch without running `go`. Its new dependency's tag then moves, and main gets it."""
        library = self._library(route)
        author = self._site.contributor if self._day.is_alone else self._site.desktop
        work, clone = self._shared_project(author, library.path)
        self._run(clone, self._day.build_line)
        self._add_project(clone)
        upgrade = f"go get {library.path}@{_SECOND}"
        self._release(library, _SECOND, b"withdrawn")
        self._push(author, work, f"git switch -qc upgrade && {upgrade} && {self._day.build_line}")
        self._day.shell(self._member, clone, "git fetch -q")
        self._pause(_NOTICE_TIME)

        archive = (
            self._member.directory / MODULE_CACHE / f"cache/download/{escape_path(library.path)}/@v/{_SECOND}.zip"
        )
        self._day.shell(self._member, clone, "git switch -q upgrade")
        self._pause(_VISIT_TIME)
        _wait_at_most(archive.exists, _VISIT_TIMEOUT)
        self._day.shell(self._member, clone, "git switch -q main")
        _await_removal(archive)

        library.git("tag", "-d", _SECOND)
        self._release(library, _SECOND, b"fixed")
        fixer = self._site.contributor
        self._push(fixer, self._clone(fixer, work.name), f"{_EMPTY_CACHE} && {upgrade}")
        self._run(clone, upgrade)
        self._day.shell(self._member, clone, "git checkout -q . && git pull -q --ff-only")
        self._run(clone, self._day.build_line)

    def delete_cache_after_download(self, route: str) -> None:
        """Run a script that downloads a private module, and then deletes the whole module cache."""
        project = self._known_project("script", self._library(route).path)
        self._day.clean_module_cache(self._member)
        for delay in _DELETION_DELAYS:
            for laptop in self._laptops:
                _add_ballast(laptop.directory / MODULE_CACHE)
            self._run(project, f"go mod download -modcacherw && sleep {delay} && {_DELETE_CACHE}")

    def run_programs(self, route: str) -> None:
        """Start programs under `run`, with the Git host up and down. One is pre-commit, if it is installed."""
        project = self._known_project("hooked", self._library(route).path)
        (project / "probe").mkdir()
        (project / "probe/main.go").write_text(PROBE_SOURCE)
        (project / ".pre-commit-config.yaml").write_text(_HOOKS)
        self._day.shell(self._member, project, "git init -q && git add .")
        prelude = self._usual_directories()
        self._run(project, BUILD_PROBE, prelude)
        outage = Trouble(self._rng.choice([Kind.UNAVAILABLE, Kind.UNAVAILABLE_AFTER_LOGIN, Kind.REFUSES]))
        self._compare_environments(project, prelude, PROBE_LINES[:1], NO_TROUBLE)
        self._compare_environments(project, prelude, PROBE_LINES, outage)
        if shutil.which("pre-commit"):
            line = "pre-commit run --all-files"
            self._run(project, line, prelude)
            _require_twin_success(self._day.compare_under_run(Job(project, line, prelude=prelude), outage))

    def uninstall_and_hand_over(self, route: str) -> None:
        """Uninstall p2pmods, and let another account use the module cache. This must be the day's last task."""
        library = self._library(route)
        project = self._known_project("last", library.path)
        self._pause(_NOTICE_TIME)
        self._day.note(self._member.name, "p2pmods uninstall")
        self._member.p2pmods("uninstall", "--yes")
        _wait_at_most(lambda: not self._leftovers(), _NOTICE_TIME)
        self._report(NOTHING_LEFT, "files and processes", "\n".join(self._leftovers()[:_MAX_SHOWN_TRACES]))

        self._release(library, _SECOND)
        with _as_another_account(self._member), _as_another_account(self._site.twin):
            account = f"GOMODCACHE=~/{MODULE_CACHE} HOME=~/{_SUCCESSOR}"
            self._run(project, f"{account} go get {library.path}@{_SECOND}")

    def _look_at_reports(self, project: Path) -> None:
        reports: dict[str, Callable[[], object]] = {
            "status": partial(self._member.succeeds, "status", directory=project),
            "check": partial(self._member.succeeds, "check", directory=project),
            "the dashboard": partial(control, self._member, "git-hosts"),
        }
        for name in self._rng.sample(list(reports), len(reports)):
            self._day.note(self._member.name, f"looks at {name}")
            self._report(NO_LOGIN, name, any_login(self._logins_during(reports[name])))

    def _change_password(self, gate: Gate, packages: Sequence[Package], learn_password: Callable[[], str]) -> None:
        """Pull a commit after a password has changed, and run `go` only after the user has learned the new one.

        `learn_password` gives the laptops the current password, and returns the shell code that commands then need.
        """
        first, *others = packages
        contributor = self._site.contributor
        work, clone = self._shared_project(contributor, first.path)
        self._run(clone, self._day.build_line, learn_password())
        self._add_project(clone)
        (work / "feature.go").write_text(go_source("app", *(package.path for package in others)))
        self._push(contributor, work, "go mod tidy")

        self._site.proxies[gate].password = self._day.name("password")
        self._day.note(gate, "has a new password")
        self._day.shell(self._member, clone, "git pull -q --ff-only")
        _wait_at_most(lambda: bool(self._site.login_use(self._member).rejections.get(gate)), _REACTION_TIMEOUT)
        self._pause(_WATCH_TIME)
        if self._rng.choice([True, False]):
            self._day.shell(self._member, clone, f"{P2PMODS} stop && {P2PMODS} start")
            self._day.expect_reconnect()
            self._pause(_WATCH_TIME)
        self._day.note(self._member.name, "learns the new password")
        self._run(clone, self._day.build_line, learn_password())

    def _save_goproxy(self, value: str) -> None:
        for laptop in self._laptops:
            self._day.shell(laptop, laptop.directory, f"go env -w GOPROXY={value}")
        self._day.shell(self._member, self._member.directory, f"{P2PMODS} on --yes")
        self._day.expect_reconnect()

    def _repeat_setup(self, variable: str) -> None:
        """Set up the member's machine again in a shell with this variable, which the node saves."""
        self._day.shell(self._member, self._member.directory, f"{variable} {P2PMODS} team setup --yes")
        self._day.expect_reconnect()

    def _usual_directories(self) -> str:
        """Return the shell code that puts TMPDIR outside HOME, and selects a warm build cache."""
        for laptop in self._laptops:
            self._temporary_directory(laptop).mkdir(parents=True, exist_ok=True)
        build_cache = read_go_env(self._site.go, ["GOCACHE"], os.environ)["GOCACHE"]
        return f"export TMPDIR={self._temporary_directory(self._member).parent}/$USER GOCACHE={build_cache}"

    def _temporary_directory(self, laptop: Workstation) -> Path:
        return self._site.base / "tmp" / laptop.name

    def _compare_environments(self, project: Path, prelude: str, lines: Sequence[str], trouble: Trouble) -> None:
        copy = self._site.twin.directory / project.relative_to(self._member.directory)
        kind = "host up" if trouble is NO_TROUBLE else "host down"
        with self._site.servers.having(trouble):
            for line in lines:
                self._day.note(self._member.name, f"{project.name}$ p2pmods run -- {line} ({trouble})")
                seen = observe_environment(self._member, project, prelude, f"{P2PMODS} run -- {line}")
                expected = observe_environment(self._site.twin, copy, prelude, line)
                self._report(SAME_VARIABLES, kind, changed_variables(seen, expected))
                self._report(SYSTEM_GO, kind, rejected_go(seen, expected))

    def _leftovers(self) -> list[str]:
        """Return the member's traces that the twin lacks, and the twin's settings that the member has lost."""
        member, twin = traces(self._member), traces(self._site.twin)
        lost = {f"only on the twin: {trace}" for trace in twin - member if not trace.startswith(f"~/{KEPT_CACHE}/")}
        temporary = self._temporary_directory(self._member)
        in_temporary = {name.replace("~", "$TMPDIR", 1) for name in unexpected_files(temporary)}
        return sorted((member - twin) | lost | in_temporary)

    def _logins_during(self, action: Callable[[], object]) -> LoginUse:
        earlier = self._site.login_use(self._member)
        action()
        return self._site.login_use(self._member) - earlier

    @contextmanager
    def _token_in(self, *, has_netrc: bool, delay: int = 0) -> Iterator[None]:
        """Move the token of both laptops to .netrc or to the credential helper, for the duration of the block."""
        for laptop in self._laptops:
            self._site.logins.save_token(laptop, has_netrc=has_netrc, delay=delay)
        try:
            yield
        finally:
            for laptop in self._laptops:
                self._site.logins.save_token(laptop, has_netrc=self._site.conventions.has_netrc)

    def _known_project(self, prefix: str, *imports: str) -> Path:
        project = self._day.project(prefix, *imports)
        self._run(project, "go mod tidy")
        self._add_project(project)
        return project

    def _add_project(self, project: Path) -> None:
        """Show a project to the node, which can miss a short command."""
        self._day.shell(self._member, project, f"{P2PMODS} projects add .")

    def _shared_project(self, author: Workstation, *imports: str) -> tuple[Path, Path]:
        """Let `author` push a new project. Return the author's directory and the member's clone."""
        name = self._day.name("shared")
        self._day.host_repository(name)
        work = self._clone(author, name)
        (work / "go.mod").write_text(go_mod(f"{ON_GITHUB}/{name}"))
        (work / "app.go").write_text(go_source("app", *imports))
        self._push(author, work, "git symbolic-ref HEAD refs/heads/main && go mod tidy")
        return work, self._clone(self._member, name)

    def _clone(self, machine: Workstation, name: str) -> Path:
        """Return a new clone, in place of any that the machine has."""
        clone = machine.directory / "src" / name
        shutil.rmtree(clone, ignore_errors=True)
        self._day.shell(machine, machine.directory, f"git clone -q {repository_url(name)} src/{name}")
        return clone

    def _push(self, author: Workstation, work: Path, change: str) -> None:
        self._day.shell(author, work, change)
        self._day.push(author, work)

    def _library(self, route: str) -> Library:
        library = Library(self._site.repositories, self._day.name(f"{route}lib"))
        library.release(_FIRST)
        return library

    def _release(self, library: Library, version: str, data: bytes = b"") -> None:
        library.release(version, data=data)
        self._day.note("the Git host", f"has {library.path}@{version} {data.decode()}".rstrip())

    def _run(self, project: Path, line: str, prelude: str = "") -> None:
        _require_twin_success(self._day.compare([Job(project, line, prelude=prelude)]))

    def _pause(self, seconds: int) -> None:
        self._day.note(self._member.name, f"pauses for {seconds} s")
        time.sleep(seconds)

    def _report(self, check: str, kind: str, failure: str) -> None:
        subject = f"{kind} (line {len(self._day.history)})"
        self._results.append(Result(check, kind, self._member.name, subject, failure))


def _require_twin_success(comparison: Comparison) -> None:
    """Raise BenchFailed if the twin has failed, because the member would then pass with the same failure."""
    (pair,) = comparison.pairs
    if pair.twin.status:
        raise BenchFailed(f"twin: {pair.line}: {pair.twin.output.strip()[-600:]}")


def _wait_at_most(condition: Callable[[], bool], seconds: float) -> None:
    with suppress(BenchFailed):
        wait_until(condition, seconds, _POLL_INTERVAL)


def _await_removal(file: Path) -> None:
    """Give the node time to take back a file, which it may not do while a `go` command is running.

    All laptops and seeds share the host's process table, so only the time without any such command counts.
    """
    deadline = time.monotonic() + _BUSY_HOST_TIMEOUT
    quiet_time = 0.0
    while file.exists() and quiet_time < _REACTION_TIMEOUT and time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL)
        if not any(process.info["name"] == "go" for process in psutil.process_iter(["name"])):
            quiet_time += _POLL_INTERVAL


def _add_ballast(cache: Path) -> None:
    """Add a large dependency to a module cache, which a deletion reaches after Go's clones on most file systems."""
    for number in range(_BALLAST_DIRECTORIES):
        (cache / f"ballast{number}@{_FIRST}").mkdir(parents=True, exist_ok=True)
    *others, last = cache.glob("ballast*")
    for directory in others:
        shutil.rmtree(directory)
    for number in range(_BALLAST_FILES):
        (last / f"file{number}.go").touch()


@contextmanager
def _as_another_account(laptop: Workstation) -> Iterator[None]:
    """Copy the user's settings to another home directory, and deny access to the user's own.

    A laptop has only one user ID, so that is how another account sees it.
    """
    home = laptop.directory
    successor = home / _SUCCESSOR
    shutil.copytree(home / ".config/go", successor / ".config/go")
    for file in (home / ".gitconfig", *home.glob(".netrc")):
        shutil.copy(file, successor)
    closed = [home / ".local", home / ".config", home / ".cache"]
    for directory in closed:
        directory.mkdir(exist_ok=True)
        directory.chmod(0)
    try:
        yield
    finally:
        for directory in closed:
            directory.chmod(0o700)


def random_side_effects(rng: random.Random) -> list[SideEffect]:
    """Return every task but the last. Those that need GitHub's token or clones keep that route."""
    on_github = (
        SideEffects.change_proxy_password,
        SideEffects.change_web_proxy_password,
        SideEffects.report_during_401,
        SideEffects.log_in_slowly,
        SideEffects.delete_cache_after_download,
    )
    anywhere = (SideEffects.visit_branch, SideEffects.run_programs)
    return [*map(SideEffect, on_github), *(SideEffect(task, rng.choice(ROUTES)) for task in anywhere)]

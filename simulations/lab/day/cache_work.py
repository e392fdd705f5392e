"""More work for a member on the git route that has a twin: tasks whose result depends on Go's module cache.

The node may do to that cache only what `go mod download` would have done for a fetched commit. The twin therefore
runs that command for each commit that the member fetches here, and no rule has an exception for these tasks.

The member pauses after it has deleted something, because the node works in the background.
"""

from __future__ import annotations

import shutil
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import escape_path
from simulations.lab.day.catalog import GO_LINE, VERSIONS, go_source
from simulations.lab.day.company import GITHUB_HTTPS, OWNERS, ROUTES, Via
from simulations.lab.day.laptop import MODULE_CACHE
from simulations.lab.day.library import Library
from simulations.lab.day.results import Result
from simulations.lab.day.twin import Job, keep_downloads
from simulations.lab.day.work import COPY_TIME

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from simulations.lab.day.catalog import Catalog
    from simulations.lab.day.site import Site
    from simulations.lab.day.work import Workday
    from simulations.lab.workstation import Workstation

STAYS_DELETED: Final = "deleted files stay deleted"
ARRIVES: Final = "a fetched version arrives"
_BASE, _RELEASE = VERSIONS[:2]
_PAUSE_SECONDS: Final = (8, 20)  # The least and the most.
_RESTART_CHANCE: Final = 0.4
_POLL_INTERVAL: Final = 0.5
_MAX_SHOWN_FILES: Final = 4
_CHECKOUT_CACHE: Final = ".gomodcache"
_TIDY: Final = "go mod tidy"
_WITH_TIMES: Final = "go list -m -f '{{.Path}} {{.Version}} {{.Time}}'"


@dataclass(frozen=True, slots=True)
class CacheTask:
    """A task, and the route to the library that it gets."""

    task: Callable[[CacheWork, Library], None]
    route: str = GITHUB_HTTPS


class CacheWork:
    """The public methods that take a Library are the tasks. Checks that need no twin are appended to `results`."""

    def __init__(self, site: Site, day: Workday, catalog: Catalog, rng: random.Random, results: list[Result]) -> None:
        self._site = site
        self._day = day
        self._catalog = catalog
        self._rng = rng
        self._results = results
        self._member = site.twinned
        self._cache = site.twinned.directory / MODULE_CACHE

    def play(self, task: CacheTask) -> None:
        library = Library(self._site.repositories, self._day.name(f"{task.route}lib"))
        library.release(_BASE)
        library.release(_RELEASE)
        task.task(self, library)

    def move_tag_and_clean(self, library: Library) -> None:
        project = self._use_release(library)
        self._move_tag(library)
        self._recover(project, library, self._clean)

    def move_tag_and_delete_module(self, library: Library) -> None:
        project = self._use_release(library)
        self._move_tag(library)
        self._recover(project, library, lambda: self._delete_module(library))

    def move_fetched_tag(self, library: Library) -> None:
        """Move a tag that only a fetched commit requires. Another project keeps the old hash to the end."""
        clone = self._fetch_release(library, self._rng.choice(list(Via)))
        self._move_tag(library)
        unrelated = self._day.project("unrelated", library.path)
        self._run(unrelated, f"go get {library.path}@latest")
        self._day.build(self._member, unrelated)
        self._day.shell(self._member, clone, "git merge -q --ff-only")
        self._recover(clone, library, self._rng.choice([self._clean, lambda: self._delete_module(library)]))

    def upgrade_hotfix_after_clean(self, library: Library) -> None:
        self._use_release(library)
        self._clean()
        self._upgrade_hotfix(library)

    def upgrade_hotfix_after_fetch(self, library: Library) -> None:
        self._fetch_release(library, Via.GIT)
        self._upgrade_hotfix(library)

    def delete_checkout_cache(self, library: Library) -> None:
        """Build once with a module cache inside the project, as some Makefiles do, and delete that cache."""
        project = self._new_project(library)
        setting = f"GOMODCACHE=$PWD/{_CHECKOUT_CACHE}"
        self._run(project, f"{setting} {self._day.build_line}")
        self._pause()
        line = self._rng.choice([f"{setting} go clean -modcache", _remove_line(_CHECKOUT_CACHE)])
        self._day.shell(self._member, project, line)
        self._pause_after_deleting("a cache in the checkout", [project / _CHECKOUT_CACHE])
        self._day.build(self._member, project)

    def _new_project(self, library: Library) -> Path:
        """Create a project with the library, and a public dependency whose request shows the project to the node."""
        project = self._day.project("app", self._rng.choice(self._catalog.libraries).path)
        self._require_release(self._member, project, library)
        self._run(project, _TIDY)
        return project

    def _require_release(self, machine: Workstation, project: Path, library: Library) -> None:
        """Edit go.mod, because `go get` would also download the `.info` file with the release's time."""
        (project / "feature.go").write_text(go_source("app", library.path))
        self._day.shell(machine, project, f"go mod edit -require {library.path}@{_RELEASE}")

    def _use_release(self, library: Library) -> Path:
        project = self._new_project(library)
        self._pause()
        return project

    def _fetch_release(self, library: Library, via: Via) -> Path:
        """Fetch a commit that adds the library, and return the clone. Its author is on route `via` if possible."""
        teammates = [it for it in self._site.online() if it is not self._member and self._site.via[it] is via]
        author = self._rng.choice(teammates or [self._site.desktop])
        name = self._day.name("billing")
        self._day.create_repository(name)
        clone = self._day.pull(self._member, name)
        work = self._day.pull(author, name)
        self._require_release(author, work, library)
        self._day.shell(author, work, _TIDY)
        self._day.push(author, work)
        self._day.shell(self._member, clone, "git fetch -q")
        self._download_on_twin(work)
        self._await_release(library)
        return clone

    def _download_on_twin(self, tree: Path) -> None:
        """Run `go mod download`, but discard its clones, in which `go` would later find the old place of a tag."""
        twin = self._site.twin
        copy = shutil.copytree(tree, twin.directory / "src" / self._day.name("fetched"))
        clones = twin.directory / MODULE_CACHE / "cache/vcs"
        earlier = set(clones.glob("*/"))
        self._day.shell(twin, copy, "go mod download")
        for clone in set(clones.glob("*/")) - earlier:
            shutil.rmtree(clone)

    def _await_release(self, library: Library) -> None:
        archive = self._cache / "cache/download" / escape_path(library.path) / f"@v/{_RELEASE}.zip"
        deadline = time.monotonic() + COPY_TIME
        while not archive.exists() and time.monotonic() < deadline:
            time.sleep(_POLL_INTERVAL)
        failure = "" if archive.exists() else f"Go's cache lacks {library.path}@{_RELEASE} after {COPY_TIME:.0f} s"
        self._report(ARRIVES, "current branch", failure)

    def _move_tag(self, library: Library) -> None:
        """Release other code under the same tag, with or without a change to go.mod."""
        library.git("tag", "-d", _RELEASE)
        library.release(_RELEASE, self._rng.choice([GO_LINE, "go 1.24"]), data=b"fixed")
        self._day.note("the Git host", f"has moved the tag {_RELEASE} of {library.path}")

    def _recover(self, project: Path, library: Library, delete: Callable[[], None]) -> None:
        """Get rid of a moved tag's old code and old hashes, perhaps after attempts that do only half of that."""
        forget = self._rng.choice(["rm -f go.sum", f"sed -i '\\|^{library.path} |d' go.sum"])
        orders = [
            ([], [forget]),
            ([forget], []),
            ([forget, _TIDY], [forget]),
            ([], [self._day.build_line, forget]),
        ]
        before, after = self._rng.choice(orders)
        self._type(project, before)
        delete()
        self._type(project, [*after, _TIDY, f"{_WITH_TIMES} all"])
        self._day.build(self._member, project)

    def _upgrade_hotfix(self, library: Library) -> None:
        """Use a commit with a lower version than the release. `go get -u` keeps it only because it is newer."""
        library.git("switch", "-qc", "hotfix", _BASE)
        library.git("commit", "-qm", "hotfix", "--allow-empty")
        library.git("switch", "-q", "master")
        self._day.note("the Git host", f"has a hotfix for {library.path}@{_BASE}")
        project = self._day.project("hotfixed", library.path)
        lines = ["go get -u ./...", "go list -m -u all", f"{_WITH_TIMES} {library.path}@{_RELEASE}"]
        self._rng.shuffle(lines)
        self._type(project, [f"go get {library.path}@hotfix", *lines])
        self._day.build(self._member, project)

    def _clean(self) -> None:
        """Clean the cache. Other work usually creates it again before the pause."""
        deleted = self._downloads(OWNERS)
        self._day.clean_module_cache(self._member)
        if self._rng.choice([True, True, False]):
            self._run(self._day.project("public"), f"go get {self._rng.choice(self._catalog.libraries).path}@latest")
            self._pause_after_deleting("versions after a clean", deleted)
        else:
            self._pause_after_deleting("the whole cache", [self._cache])

    def _delete_module(self, library: Library) -> None:
        """Delete the library's directories on both machines. If its clone stays, `go` finds the old tag there."""
        deleted = self._downloads([library.path])
        path = escape_path(library.path)
        directories = f"{path}@* cache/download/{path}"
        if self._rng.choice([True, True, False]):
            directories += f" $(grep -lw {library.directory.name} cache/vcs/*.info | sed 's/.info$//')"
        keep_downloads(self._site.twin)
        for machine in (self._member, self._site.twin):
            self._day.shell(machine, machine.directory / MODULE_CACHE, _remove_line(directories))
        self._pause_after_deleting("one module", deleted)

    def _downloads(self, prefixes: Iterable[str]) -> list[Path]:
        directories = [self._cache / "cache/download" / escape_path(prefix) for prefix in prefixes]
        return sorted(file for directory in directories for file in directory.glob("**/@v/v*"))

    def _pause_after_deleting(self, kind: str, deleted: Iterable[Path]) -> None:
        if self._rng.random() < _RESTART_CHANCE:
            self._day.note(self._member.name, "p2pmods stop && p2pmods start")
            self._member.p2pmods("stop")
            self._member.p2pmods("start")
            self._day.expect_reconnect()
        self._pause()
        restored = [f"~/{path.relative_to(self._member.directory)} is back" for path in deleted if path.exists()]
        self._report(STAYS_DELETED, kind, "\n".join(restored[:_MAX_SHOWN_FILES]))

    def _pause(self) -> None:
        seconds = self._rng.randint(*_PAUSE_SECONDS)
        self._day.note(self._member.name, f"pauses for {seconds} s")
        time.sleep(seconds)

    def _report(self, check: str, kind: str, failure: str) -> None:
        subject = f"{kind} (line {len(self._day.history)})"
        self._results.append(Result(check, kind, self._member.name, subject, failure))

    def _type(self, project: Path, lines: Iterable[str]) -> None:
        """Run `go` commands beside the twin. It gets the effect of the other lines with its copy of the project."""
        for line in lines:
            if line.startswith("go "):
                self._run(project, line)
            else:
                self._day.shell(self._member, project, line)

    def _run(self, project: Path, line: str) -> None:
        self._day.compare([Job(project, line)])


def _remove_line(directories: str) -> str:
    return f"set -- {directories}; chmod -Rf u+w $@; rm -rf $@"


def random_cache_tasks(rng: random.Random, *, is_alone: bool) -> list[CacheTask]:
    """Return every task once, except those that need a teammate if the member `is_alone`."""
    tasks = (
        CacheWork.move_tag_and_clean,
        CacheWork.move_tag_and_delete_module,
        CacheWork.move_fetched_tag,
        CacheWork.upgrade_hotfix_after_clean,
        CacheWork.upgrade_hotfix_after_fetch,
        CacheWork.delete_checkout_cache,
    )
    team_tasks = (CacheWork.move_fetched_tag, CacheWork.upgrade_hotfix_after_fetch)
    return [CacheTask(task, rng.choice(ROUTES)) for task in tasks if not (is_alone and task in team_tasks)]

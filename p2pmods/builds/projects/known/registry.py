"""The list of this machine's projects and of the files that they need.

A project is a directory with a go.mod or a go.work. The node learns of one when a command uses it, and never scans
the disk. A project that has not been used for a month is *resting*: the node remembers what it needed, but neither
reads its directory nor downloads anything for it, until a command uses it again.

A project whose directory has been missing for a month has *moved on*, and protects nothing. It stays on the list,
because its private patterns still apply, and because the clock may be wrong or the directory may be restored. The
same holds for a tool's clone that an earlier release has recorded; see `tool_clones.py`.
"""

from __future__ import annotations

import os
import re
import threading
from bisect import bisect_right
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.base.system.paths import folded
from p2pmods.base.util.listeners import Listeners
from p2pmods.builds.projects.git.location import UNKNOWN, Location, locate, real_path, working_trees
from p2pmods.builds.projects.known.deletion import is_absent, listed_mounts, mount_point
from p2pmods.builds.projects.known.exclusions import Exclusion, Exclusions
from p2pmods.builds.projects.known.known_project import UNREAD, BuildSettings, Committed, KnownProject, NeedPool
from p2pmods.builds.projects.known.overflow import beyond_limits
from p2pmods.builds.projects.known.privacy_hints import Search
from p2pmods.builds.projects.known.projects_file import ProjectsFile, Saved
from p2pmods.builds.projects.known.spellings import Spellings, saved_paths
from p2pmods.builds.projects.known.tool_clones import ToolClones
from p2pmods.builds.projects.mentions.owners import NOT_SEARCHED
from p2pmods.builds.projects.requirements.needs import Needs
from p2pmods.config.values.private_lists import without_goproxy
from p2pmods.config.values.proxy_order import UPSTREAM, ProxyOrder
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.protocol.replication.needs import (
    MAX_NEEDS,
    Need,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

    from p2pmods.builds.projects.known.known_project import Whereabouts
    from p2pmods.builds.projects.known.privacy_hints import PrivacyHints
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.projects.mentions.owners import Mentions
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.go.gocmd.arguments import GoCommand
    from p2pmods.go.gomod.go_line import GoLine
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.go.gomod.patterns import Patterns

__all__ = ["BuildSettings", "Committed", "KnownProject", "Projects", "is_in_module_cache"]

MAX_MODES: Final = 16  # ways of building one project that are remembered
MAX_TEAMS: Final = 100  # whose private patterns are remembered
_SAVE_INTERVAL: Final = 3600.0  # seconds for which a newer time of use is no reason to write the file
_EXTRACTED_MODULE: Final = re.compile(r".+@v[0-9].*")


class Projects:
    """The known projects. All methods are thread-safe, and may block to read or write the file.

    `missing` has the directories that were not found when they were last checked. Once the list has been read,
    `exclusions` has the local and the removed repositories, and `stamps` identifies the files that each working
    tree's needs were read from.
    """

    def __init__(
        self, data: Path, clock: Callable[[], float], limits: ProjectLimits, *, is_followed: bool = False
    ) -> None:
        self.on_git_download: Listeners[[GoCommand]] = Listeners()  # called after a command has used Git
        self.missing: set[str] = set()
        self.exclusions = Exclusions()
        self.stamps: dict[str, str] = {}
        self.platforms: frozenset[str] = frozenset()  # those that teammates use, as GOOS-GOARCH
        self.is_followed = is_followed  # whether a Follower reads the projects' files
        # Called in a worker thread with a project's module versions whenever they have changed.
        self.on_changed: Listeners[[Iterable[ModuleVersion]]] = Listeners()
        self._limits = limits
        self._file = ProjectsFile(data)
        self.clock = clock
        self.project_ttl = limits.project_ttl
        self.file = self._file.state
        self._lock = self.file.lock
        self._loaded: dict[str, KnownProject] | None = None  # Oldest first. It is replaced, never changed.
        self._teams: Mapping[str, Patterns] = {}
        self._has_located_exclusions = False
        self._names: dict[str, str] = {}  # by real path, because a command may follow a symbolic link to a project
        self._sizes: Counter[str] = Counter()  # the number of projects in each repository
        self._pool: NeedPool | None = None
        self._batches = 0
        self._batches_lock = threading.Lock()  # The event loop takes it, so it is never held during I/O.
        self._is_unsaved = False
        self._saved_at = 0.0
        self._use_times: tuple[object, list[float]] = None, []  # sorted, for one value of `_loaded`
        self._version = 0
        self._resting_count = 0

    @property
    def version(self) -> int:
        """A number that grows whenever the files to keep may have changed, also through time alone. Never blocks."""
        projects, times = self._use_times
        if projects is not (loaded := self._loaded) and loaded is not None:
            times = sorted(project.at for project in loaded.values() if not project.is_added)
            self._use_times = loaded, times
        count = bisect_right(times, self.clock() - self._limits.project_ttl)
        if count != self._resting_count:
            self._resting_count = count
            self._version += 1
        return self._version

    def settled_version(self) -> int:
        """Return a `version` that counts every change that the caller has seen. Blocks.

        Another thread's change appears in the list a moment before `version` grows.
        """
        with self._lock:
            return self.version

    @property
    def _projects(self) -> dict[str, KnownProject]:
        return self._load()

    async def wait_loaded(self) -> None:
        """Read the file in a thread if necessary, so that the event loop can query the list from then on."""
        if self._loaded is None:
            import trio  # See `_locate_all`.

            await trio.to_thread.run_sync(self._load)

    def _load(self) -> dict[str, KnownProject]:
        while self._loaded is None:
            with self._lock:
                if self._loaded is None:
                    projects, self.exclusions, self._teams, stamps = self._file.read()
                    self.stamps = dict(stamps)
                    if spellings := self.spellings(saved_paths(projects, self.exclusions)):
                        self.exclusions = spellings.of_exclusions(self.exclusions)
                        projects = self._under_exclusions(map(spellings.of_project, projects))
                    self._set_all(_with_tool_clones_marked(projects))
        return self._loaded

    def spellings(self, paths: Iterable[str]) -> Spellings:
        """Return the corrections for saved real paths. Blocks, but not indefinitely."""
        return Spellings(paths, self._limits.directory_timeout)

    def _set_all(self, projects: Collection[KnownProject]) -> None:
        self._names = {project.real_path: project.directory for project in projects}
        self._sizes = Counter(project.repository for project in projects)
        self._loaded = {project.directory: project for project in projects}
        self.missing.intersection_update(self._loaded)
        self.stamps = {name: stamp for name, stamp in self.stamps.items() if name in self._loaded}

    def all(self) -> list[KnownProject]:
        """Return the projects that are not resting, newest first, except that the `missing` ones come last."""
        now = self.clock()
        active = [project for project in self.known() if not self._is_resting(project, now)]
        return sorted(active, key=lambda project: project.directory in self.missing)

    def resting(self) -> list[KnownProject]:
        """Return the resting projects that have not moved on, newest first."""
        now = self.clock()
        resting = [project for project in self.known() if self._is_resting(project, now)]
        return [project for project in resting if not self.has_moved_on(project)]

    def moved_on(self) -> list[KnownProject]:
        return [project for project in self.known() if self.has_moved_on(project)]

    def has_moved_on(self, project: KnownProject | Whereabouts) -> bool:
        if _is_tool_clone(project):
            return True
        if not project.is_deleted:
            return False
        is_removed = not project.at  # See `_remove_deleted`.
        return is_removed or self.is_overdue(project)

    def is_overdue(self, project: KnownProject | Whereabouts) -> bool:
        """Return whether a month has passed since the project's directory was found to be gone."""
        if not project.missing_since or not self.is_resting(project):
            return False
        return self.clock() - project.missing_since >= self._limits.project_ttl

    def replace_checked(self, results: Iterable[tuple[KnownProject, KnownProject]]) -> None:
        """Replace each project with the result of checking its directory, unless it has changed since."""
        with self._lock:
            changed = {
                old.directory: new for old, new in results if new != old and self._projects.get(old.directory) is old
            }
            if changed:
                self._loaded = self._projects | changed
                self._version += 1
                self._is_unsaved = True

    def known(self) -> list[KnownProject]:
        """Return all projects, including those that have moved on, newest first."""
        return list(reversed(self._projects.values()))

    def find(self, directory: str) -> KnownProject | None:
        """Return the project in `directory`, under any of its names."""
        return self._projects.get(self._names.get(real_path(directory), directory))

    def is_resting(self, project: KnownProject | Whereabouts) -> bool:
        return self._is_resting(project, self.clock())

    def _is_resting(self, project: KnownProject | Whereabouts, now: float) -> bool:
        return _is_tool_clone(project) or (not project.is_added and now - project.at >= self._limits.project_ttl)

    def is_tool_clone(self, directory: str, environ: Mapping[str, str]) -> bool:
        """Return whether a command with `environ` builds a tool in `directory`. This may block indefinitely."""
        if (known := self.find(directory)) is not None:
            return known.is_tool_clone
        repository = locate(directory).repository or real_path(directory)  # A project may have a worktree there.
        own = {project.repository for project in self.known() if not project.is_tool_clone}
        return repository not in own and ToolClones({**os.environ, **environ}, own).includes(repository)

    def unconfirmed(self) -> list[str] | None:
        """Return the directories that are hidden only because the file was damaged or deleted.

        The result is None if the user has nothing to do, and empty if no project has been seen since the damage.
        """
        projects = [project for project in self.all() if not (project.is_local or project.directory in self.missing)]
        exclusions = self.exclusions
        if exclusions.confirmed is None:
            return None
        waiting = [project.directory for project in projects if exclusions.needs_confirmation(project.whole_location)]
        has_responded = bool(exclusions.confirmed or exclusions.items)
        return None if has_responded and not waiting else waiting

    def use(
        self,
        directory: str,
        settings: BuildSettings,
        needs: Needs | None = None,
        mode: BuildMode | None = None,
        *,
        environ: Mapping[str, str] | None = None,
    ) -> None:
        """Record that a command with `environ` has used `directory`, unless that is removed or is no project.

        `needs` are what the command found there. A Follower knows better, so they then count only until it has read
        the project. Those of a vendored build never count, because its paths must not be reviewed without the
        privacy hints that a Follower records with them.
        """
        if is_in_module_cache(directory) or self.is_tool_clone(directory, environ or {}):
            return
        real = real_path(directory)
        self._load()
        directory = self._names.get(real, directory)
        location = _locate_build(directory, mode)
        self.extend_exclusions(real, location)
        if needs is not None and _may_be_vendored(directory, mode):
            needs = None
        mount = mount_point(real, listed_mounts())
        with self._lock:
            known = replace(self._located(directory, real, location), mount=mount)
            if known.is_added or not self.exclusions.removes(location):
                self._touch(known, settings, None if self.is_read(known) else needs, mode)

    def is_read(self, project: KnownProject | None) -> bool:
        """Return whether the project has its needs from a Follower, so that `use` ignores those of a command."""
        return self.is_followed and project is not None and bool(project.listed) and not project.problem

    def add(
        self, directory: str, settings: BuildSettings, needs: Needs, mode: BuildMode | None = None, *, is_local: bool
    ) -> None:
        """Add a project at the user's request, and undo the removal of its repository. Raises UserError.

        A local repository stays local until it is removed.
        """
        if is_in_module_cache(directory):
            raise UserError(f"cannot add {directory}: it is in Go's module cache")
        real = real_path(directory)
        self._load()
        directory = self._names.get(real, directory)
        location = _locate_build(directory, mode)
        self.extend_exclusions(real, location)
        exclusion = Exclusion(real, is_removed=False).located()
        mount = mount_point(real, listed_mounts())
        with self._lock:
            known = replace(self._located(directory, real, location), mount=mount)
            if not known.is_added:
                self._check_room_to_add(known)
            if is_local:
                exclusions = self.exclusions.adding(exclusion.at(known.location), self._limits.max_removed)
            else:
                exclusions = self.exclusions.restoring(exclusion).confirming(real, known.whole_location)
            if (set(exclusions.items), exclusions.confirmed) != (
                set(self.exclusions.items),
                self.exclusions.confirmed,
            ):
                self._set_exclusions(exclusions, must_save=True)
            added = replace(_confirmed(known, settings.private), is_added=True, is_tool_clone=False)
            self._touch(added, settings, needs, mode, must_save=True)

    def confirm(
        self, directory: str, private: Iterable[PrivateLists], paths: Iterable[str] = (), *, is_get: bool = False
    ) -> None:
        """Record the patterns with which a known project's modules are downloaded. Later uses only add to them.

        `paths` are the doubtful ones that the download has confirmed.
        """

        def change(old: KnownProject) -> KnownProject:
            confirmed_paths = old.confirmed_paths.union(paths)
            if len(confirmed_paths) > MAX_NEEDS:
                confirmed_paths &= {need.path for need in old.listed}
            new = _confirmed(old, private)
            return replace(new, confirmed_paths=confirmed_paths, has_run_get=old.has_run_get or is_get)

        self._change(directory, change)

    def _check_room_to_add(self, new: KnownProject) -> None:
        added = [new.repository, *(project.repository for project in self.known() if project.is_added)]
        if len(set(added)) > self._limits.max_projects:
            raise UserError(f"cannot add more than {self._limits.max_projects} repositories\nhint: remove one first")
        if len(added) > self._limits.max_directories:
            raise UserError(
                f"cannot add more than {self._limits.max_directories} directories\nhint: remove some first"
            )

    def _located(self, directory: str, real: str, location: Location) -> KnownProject:
        """Return the known or a new project, with the `location` of one more command."""
        if (known := self._projects.get(directory)) is None:
            return KnownProject(directory, real_path=real, location=location)
        if known.is_deleted:  # This may be another checkout under the same name.
            known = replace(known.needing_only(()), is_deleted=False, problem=UNREAD if self.is_followed else "")
        both = replace(location.after(known.location), is_known=location.is_known and known.location.is_known)
        return replace(known, real_path=real, location=both, missing_since=0.0)

    def remove(self, directory: str, forgotten: Mapping[str, Whereabouts] | None = None) -> bool:
        """Forget the projects of a repository, and do not learn of them again. Raises UserError.

        A deleted part of a repository that still exists, such as a worktree, is removed alone. Return whether there
        was a project in `directory`, either on the list or among the `forgotten` ones.
        """
        checkouts = {**(forgotten or {}), **{name: project.checkout for name, project in self._projects.items()}}
        known = checkouts.get(directory)  # Its disk may not respond.
        real = known.real_path if known else real_path(directory)
        inside = {name: item for name, item in checkouts.items() if Path(item.real_path).is_relative_to(real)}
        same = {name for name, item in inside.items() if item.real_path == real}
        repository = max((inside[name].repository for name in same), default="")
        absent = self._find_absent({real, repository or real})
        is_repository_left = bool(repository) and repository not in absent
        if real in absent and (is_repository_left or not same):
            self._remove_deleted(inside)
            return bool(inside)
        if not same and not os.path.lexists(real):
            return False  # A mistyped name must not remove the repository around it.
        self.locate_exclusions()
        exclusion = Exclusion(real, is_removed=True)
        if real not in absent:
            exclusion = self._locate_all([exclusion]).get(exclusion, exclusion)
        exclusion = exclusion.at(Location(repository))
        with self._lock:
            new = Exclusions([exclusion])
            others = (project for name, project in self._projects.items() if name not in same)
            self._set_all([project for project in others if not new.removes(project.location)])
            self._set_exclusions(self.exclusions.adding(exclusion, self._limits.max_removed), must_save=True)
        return bool(same)

    def _find_absent(self, directories: set[str]) -> set[str]:
        """Return the directories that are not found, even if only because their disk is unmounted."""
        from p2pmods.builds.projects.project_read_threads import read_all  # See `_locate_all`.

        results = read_all(directories, is_absent, self._limits.directory_timeout)
        return {name for name in results if results[name]}

    def _remove_deleted(self, checkouts: Mapping[str, Whereabouts]) -> None:
        """Let projects move on at once, as if they had never been used."""
        if not checkouts:
            return
        with self._lock:
            projects = self._projects.copy()
            for name, checkout in checkouts.items():
                old = projects.get(name) or KnownProject(name, real_path=checkout.real_path)
                projects[name] = replace(old.needing_only(()), at=0.0, is_added=False, is_deleted=True)
            self._set_all(projects.values())
            # A new object makes the catalog and the used files follow at once.
            self._set_exclusions(self.exclusions.with_items(self.exclusions.items), must_save=True)

    def locate_exclusions(self) -> Exclusions:
        """Return `exclusions`. The first call finds their repositories, which earlier releases did not save."""
        if not self._has_located_exclusions:
            self._load()
            self._replace_exclusions(self._locate_all(self.exclusions.without_repository))
            self._has_located_exclusions = True
        return self.exclusions

    def _locate_all(self, exclusions: Iterable[Exclusion]) -> dict[Exclusion, Exclusion]:
        """Return the result of `located` for the exclusions whose directories respond."""
        # This imports trio, which a command that only reads the list must not wait for.
        from p2pmods.builds.projects.project_read_threads import read_all

        items = {item.directory: item for item in exclusions}
        found = read_all(items, lambda name: items[name].located(), self._limits.directory_timeout)
        return {items[name]: located for name, located in found.items()}

    def extend_exclusions(self, real: str, location: Location) -> None:
        """Add the repositories of a project to the exclusions that belong to them. This may block indefinitely.

        An excluded directory may be older than its repository, or be a worktree that cannot be read.
        """
        self._respell_exclusions(location)
        exclusions = self.locate_exclusions()
        found = {item: item.located() for item in exclusions.items if item.directory == real}
        for repository in location.repositories if exclusions.without_repository else ():
            trees = tuple(f"{folded(tree)}{os.sep}" for tree in working_trees(repository))
            for item in exclusions.without_repository:
                if f"{folded(item.directory)}{os.sep}".startswith(trees):
                    found.setdefault(item, replace(item, repository=repository))
        self._replace_exclusions(found)

    def _respell_exclusions(self, location: Location) -> None:
        """Correct the exclusions that may mean `location`. Their disk may have been missing when they were loaded."""
        self._load()
        keys = set(map(folded, location.places))
        unmatched = [item for item in self.exclusions.items if item.places.isdisjoint(location.places)]
        similar = [item for item in unmatched if not keys.isdisjoint(map(folded, item.places))]
        if spellings := self.spellings(place for item in similar for place in item.places):
            with self._lock:
                self._set_exclusions(spellings.of_exclusions(self.exclusions))

    def _replace_exclusions(self, found: Mapping[Exclusion, Exclusion]) -> None:
        if any(old != new for old, new in found.items()):
            with self._lock:
                items = [found.get(item, item) for item in self.exclusions.items]
                self._set_exclusions(self.exclusions.with_items(items))

    def _set_exclusions(self, exclusions: Exclusions, *, must_save: bool = False) -> None:
        self.exclusions = exclusions
        self._set_all(self._under_exclusions(self._projects.values()))
        self._version += 1
        self._save(must_save=must_save)

    def _under_exclusions(self, projects: Iterable[KnownProject]) -> list[KnownProject]:
        return [self._marked(project) for project in projects if not self._is_removed(project)]

    def _is_removed(self, project: KnownProject) -> bool:
        return not project.is_added and self.exclusions.removes(project.location)

    def _marked(self, project: KnownProject) -> KnownProject:
        """Return the project with the right value of `is_local`."""
        is_local = project.real_path in self.exclusions.places or self.exclusions.covers(project.whole_location)
        return project if project.is_local == is_local else replace(project, is_local=is_local)

    def remember_teams(self, current: Mapping[str, Patterns]) -> Mapping[str, Patterns]:
        """Save the private patterns of the `current` teams. Return them, followed by those of the former teams."""
        with self._lock:
            self._load()
            former = [(name, patterns) for name, patterns in self._teams.items() if name not in current]
            before = self._teams
            self._teams = {name: patterns for name, patterns in (*current.items(), *former[:MAX_TEAMS]) if patterns}
            if self._teams != before:
                self._save()
            return self._teams

    def update(
        self,
        directory: str,
        needs: Needs | None,
        problem: str = "",
        location: Location | None = None,
        go_lines: Collection[GoLine] = (),
        *,
        stamp: str = "",
        detached_at: float = 0.0,
        hints: PrivacyHints | None = None,
        mentions: Mentions = NOT_SEARCHED,
    ) -> KnownProject | None:
        """Replace the needs of a known project's working tree, its `problem` and its `location`, and return it.

        None keeps the present value. With a problem, the needs and the location are added to instead.
        `go_lines` and `stamp` belong to `needs`, and the earlier lines stay if a problem has left none.
        `detached_at` is when a detached HEAD was last moved. Call `extend_exclusions` with the location first.
        `mentions` are from a quick search of the working tree, and belong to `hints`.
        """

        def change(old: KnownProject) -> KnownProject:
            new = _with_earlier(needs, old) if needs is not None and problem else needs
            changed = replace(self._with_needs(old, new), problem=problem)
            if needs is not None and (go_lines or not problem):
                changed = replace(changed, go_lines=frozenset(go_lines))
            if needs is not None:
                changed = replace(changed, checked_out_at=detached_at if detached_at > old.at else 0.0)
            if hints is not None:
                changed = replace(changed, hints=_with_search(hints, changed, mentions))
            if location is None:
                return changed
            is_complete = location.is_known and not problem
            return replace(changed, location=location if is_complete else location.after(old.location))

        with self._lock:
            self._change(directory, change)
            if self.stamps.get(directory, "") != stamp:
                self.stamps[directory] = stamp
                self._is_unsaved = True
            return self._projects.get(directory)

    def update_search(self, directory: str, listed: tuple[Need, ...], mentions: Mentions) -> None:
        """Record a full search of a project's working tree, unless its needs are no longer the `listed` ones."""

        def change(old: KnownProject) -> KnownProject:
            if old.listed != listed:
                return old
            return replace(old, hints=old.hints.after_search(mentions, (need.path for need in listed)))

        self._change(directory, change)

    def update_commits(
        self, directory: str, fetched: tuple[Need, ...], rest: tuple[Need, ...], committed: Committed
    ) -> None:
        """Replace the needs that a known project has because of its repository."""

        def change(old: KnownProject) -> KnownProject:
            shared = replace(committed, incoming=self.share(committed.incoming), old=self.share(committed.old))
            return replace(old, fetched=self.share(fetched), rest=self.share(rest), committed=shared)

        self._change(directory, change)

    def _change(self, directory: str, change: Callable[[KnownProject], KnownProject]) -> None:
        with self._lock:
            if (old := self._projects.get(directory)) is not None and (new := change(old)) != old:
                self._put(old, new, is_newest=False)
                self._commit(old, new)

    def _put(self, old: KnownProject | None, new: KnownProject, *, is_newest: bool) -> None:
        """Replace or add one project, and apply the exclusions and the limits."""
        projects = self._projects.copy()
        if is_newest:
            projects.pop(new.directory, None)
        projects[new.directory] = self._marked(new)
        if old is not None and (old.repository, old.real_path) != (new.repository, new.real_path):
            self._set_all(projects.values())
        else:
            self._loaded = projects
            self._names[new.real_path] = new.directory
            self._sizes[new.repository] += old is None
        if self._is_removed(new):
            self._forget({new.directory})
        elif (old is None or old.problem == UNREAD) and self._may_exceed_limits(new.repository):
            gone = self.missing.union(project.directory for project in self.moved_on())
            self._forget(beyond_limits(self.known(), gone, self._limits))

    def _may_exceed_limits(self, repository: str) -> bool:
        return (
            len(self._sizes) > self._limits.max_projects
            or self._sizes[repository] > self._limits.max_repository_directories
            or len(self._projects) > self._limits.max_directories
        )

    def _forget(self, directories: set[str]) -> None:
        self._set_all([project for name, project in self._projects.items() if name not in directories])

    def share(self, needs: tuple[Need, ...]) -> tuple[Need, ...]:
        """Return a tuple that equals `needs`, and that shares its memory with the needs of the known projects."""
        with self._lock:
            self._pool = self._pool or NeedPool(self._projects.values())
            return self._pool.share(needs)

    def set_platforms(self, platforms: frozenset[str]) -> None:
        if platforms != self.platforms:
            self.platforms = platforms
            self._version += 1

    def _touch(
        self,
        project: KnownProject,
        settings: BuildSettings,
        needs: Needs | None,
        mode: BuildMode | None,
        *,
        must_save: bool = False,
    ) -> None:
        settings = replace(settings, private=_lists_after_use(project, without_goproxy(settings.private)))
        old, now = self._projects.get(project.directory), self.clock()
        project = self._with_mode(project, replace(mode or BuildMode(toolchain=settings.toolchain), at=now))
        if needs is not None and len(project.modes) > 1:  # The command knows only its own.
            needs = _with_earlier(needs, project)
        problem = UNREAD if old is None and self.is_followed else project.problem
        new = replace(
            self._with_needs(project, needs), settings=settings, at=now, problem=problem, checked_out_at=0.0
        )
        new = self._marked(new)
        self.missing.discard(new.directory)
        self._put(old, new, is_newest=True)
        if old is None or must_save or replace(new, at=old.at) != old or self._is_resting(old, now):
            self.stamps.pop(new.directory, None)
            self._commit(old, new, is_use=True, must_save=must_save)
        elif abs(now - self._saved_at) > _SAVE_INTERVAL:
            self._save()

    def _with_mode(self, project: KnownProject, new: BuildMode) -> KnownProject:
        """Add a mode, and set the expired ones aside. Their order does not depend on their use, to save writes."""
        oldest = new.at - self._limits.project_ttl
        others = [mode for mode in (*project.modes, *project.expired_modes) if mode != new]
        # Editors and scripts pass a new temporary go.mod each time.
        others.sort(key=lambda mode: (mode.at <= oldest, Path(mode.modfile).is_absolute(), -mode.at))
        kept = sorted([new, *others[: MAX_MODES - 1]])
        modes = tuple(mode for mode in kept if mode.at > oldest)
        return replace(project, modes=modes, expired_modes=tuple(mode for mode in kept if mode not in modes))

    def restore_modes(self) -> None:
        """Bring back the modes that expired only because the clock was ahead."""
        oldest = self.clock() - self._limits.project_ttl

        def restore(old: KnownProject) -> KnownProject:
            expired = tuple(mode for mode in old.expired_modes if mode.at <= oldest)
            modes = sorted(mode for mode in (*old.modes, *old.expired_modes) if mode not in expired)
            return replace(old, modes=tuple(modes), expired_modes=expired)

        for project in self.known():
            if any(mode.at > oldest for mode in project.expired_modes):
                self._change(project.directory, restore)

    def _with_needs(self, project: KnownProject, needs: Needs | None) -> KnownProject:
        if needs is None or needs == (project.listed, project.build):
            return project
        hints = project.hints
        if not project.has_searched_for(need.path for need in needs.listed):
            hints = replace(hints, search=Search.PENDING)
        return replace(project, listed=self.share(needs.listed), build=self.share(needs.build), hints=hints)

    def _commit(
        self, old: KnownProject | None, new: KnownProject, *, is_use: bool = False, must_save: bool = False
    ) -> None:
        self._version += 1
        self._is_unsaved = True
        if not self._batches or (is_use and not self._file.append(new)):
            self._save(must_save=must_save)
        if old is None or old.build != new.build:
            self.on_changed.notify([need.key.module for need in new.build if need.is_zip])

    @contextmanager
    def batch(self) -> Iterator[None]:
        """Postpone saving the projects' needs until `flush`, or until the last batch ends."""
        try:
            with self.postponing():
                yield
        finally:
            self.end_batch()

    @contextmanager
    def postponing(self) -> Iterator[None]:
        """Like `batch`, but this never blocks, and the caller must call `end_batch` or `flush` afterward."""
        with self._batches_lock:
            self._batches += 1
        try:
            yield
        finally:
            with self._batches_lock:
                self._batches -= 1

    def end_batch(self) -> None:
        if not self._batches:
            self.flush()

    def flush(self) -> None:
        with self._lock:
            if self._is_unsaved:
                self._save()

    def _save(self, *, must_save: bool = False) -> None:
        self._pool = None  # This frees the needs that no project has any longer.
        self._is_unsaved = False
        self._saved_at = self.clock()
        saved = Saved(list(self._projects.values()), self.exclusions, self._teams, self.stamps.copy())
        problem = self._file.write(saved)
        if problem and must_save:
            raise UserError(problem)


def _is_tool_clone(project: KnownProject | Whereabouts) -> bool:
    return isinstance(project, KnownProject) and project.is_tool_clone


def _with_tool_clones_marked(projects: Collection[KnownProject]) -> list[KnownProject]:
    """Mark the saved projects that are clones of tools, unless the user has added their repository."""
    repositories = {project.repository for project in projects}
    added = {project.repository for project in projects if project.is_added}
    marked = set(filter(ToolClones(os.environ, repositories).includes, repositories - added))
    return [replace(item, is_tool_clone=True) if item.repository in marked else item for item in projects]


def has_proxy(order: ProxyOrder) -> bool:
    """Return false for a list such as `off` or `direct`, which is usually meant for one command."""
    return any(step == UPSTREAM or step.url for step in order.whole)


def _names_proxy(lists: PrivateLists) -> bool:
    return lists.order is not None and any(step != UPSTREAM and step.url for step in lists.order.whole)


def _lists_after_use(project: KnownProject, command: tuple[PrivateLists, ...]) -> tuple[PrivateLists, ...]:
    """Add to a command's lists the confirmed ones, and a Makefile's proxies unless it names its own."""
    if project.is_confirmed:
        command = tuple(lists for lists in command if lists.order is None or has_proxy(lists.order))
    earlier = () if any(map(_names_proxy, command)) else filter(_names_proxy, project.settings.private)
    return tuple(dict.fromkeys((*project.confirmed_private, *earlier, *command)))


def _confirmed(project: KnownProject, private: Iterable[PrivateLists]) -> KnownProject:
    settings = replace(project.settings, private=tuple(dict.fromkeys(without_goproxy(private))))
    return replace(project, settings=settings, is_confirmed=True, confirmed_private=settings.private)


def _with_search(hints: PrivacyHints, project: KnownProject, mentions: Mentions) -> PrivacyHints:
    """Add a quick search to new `hints`. If it was cut short, the project's last full search still counts."""
    searched = hints.after_search(mentions, (need.path for need in project.listed))
    if mentions.is_complete:
        return searched
    last = project.hints
    scripted, spelled = searched.scripted | last.scripted, searched.spelled | last.spelled
    return replace(searched, scripted=scripted, spelled=spelled, search=last.search)


def _with_earlier(needs: Needs, project: KnownProject) -> Needs:
    """Return incomplete `needs` together with the project's present ones, unless that makes too many."""
    both = needs.union(Needs(project.listed, project.build))
    return both if len(both.listed) < MAX_NEEDS else needs


def _locate_build(directory: str, mode: BuildMode | None) -> Location:
    try:
        return locate(directory, [(mode or BuildMode()).find_files(Path(directory))])
    except (UserError, OSError, ValueError):
        return locate(directory).including(UNKNOWN)


def _may_be_vendored(directory: str, mode: BuildMode | None) -> bool:
    if not os.path.lexists(Path(directory, "vendor")):
        return False
    try:
        files = (mode or BuildMode()).find_files(Path(directory))
    except (UserError, OSError, ValueError):
        return True
    return files is None or files.is_vendored


def is_in_module_cache(directory: str) -> bool:
    """Return whether `directory` is in a module that `go` has extracted into any module cache."""
    path = Path(real_path(directory))
    return any(map(_EXTRACTED_MODULE.fullmatch, path.parts)) and any(
        os.path.isdir(parent / "cache" / "download")  # noqa: PTH112  # Path.is_dir raises some errors.
        for parent in path.parents
    )

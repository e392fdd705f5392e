"""Works out which private versions belong in each of Go's module caches, because `go` gets them from Git."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING

from p2pmods.builds.projects.follower import NOT_RESPONDING
from p2pmods.builds.projects.requirements.module_graph import graph_of
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gocmd.download_settings import matchable
from p2pmods.go.gomod.semver import sort_key
from p2pmods.store.module_cache import ModuleCache

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

    from p2pmods.builds.projects.go_cache.direct_files import GoRoutes
    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.builds.projects.new_worktrees import NewWorktrees
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.go.gomod.patterns import Patterns
    from p2pmods.protocol.replication.needs import Need


@dataclass(slots=True)
class NeededVersion:
    """A version's go.sum lines, and the patterns of a command that needs it.

    `is_selected` means that a module graph may select it, and `is_checked_out` that a working tree lists it.
    """

    private: tuple[PrivateLists, ...]
    needs: set[Need] = field(default_factory=set)
    is_selected: bool = False
    is_checked_out: bool = False


@dataclass(slots=True)
class CacheNeeds:
    """The private `versions` that one cache should have, and all that is `listed` by the projects that use it.

    `patterns` are the values of GONOPROXY that it is used with. `in_trees` has the names of the private files in
    each working tree's go.sum, by the project's directory. `targets` are those of the commands that have just used
    Git, such as `PACKAGE@BRANCH`. `projects` are those that would get private modules from Git, the newest first.
    """

    cache: ModuleCache
    patterns: set[Patterns] = field(default_factory=set)
    versions: dict[ModuleVersion, NeededVersion] = field(default_factory=dict)
    listed: set[Need] = field(default_factory=set)
    in_trees: dict[str, set[str]] = field(default_factory=dict)
    targets: set[str] = field(default_factory=set)
    projects: list[KnownProject] = field(default_factory=list)
    _included: dict[object, set[str]] = field(default_factory=dict)

    def include(self, project: KnownProject, no_proxy: Patterns) -> None:
        """Add the project's working tree, and the fetched upstream of its current branch. Blocks."""
        key = project.needs_key, id(project.committed.incoming), bool(project.problem), no_proxy
        if key not in self._included:  # Worktrees have the same files.
            self._included[key] = self._include_lists(project, no_proxy)
        if no_proxy:
            self.in_trees.setdefault(project.directory, set()).update(self._included[key])
        if matchable(no_proxy):
            self.projects.append(project)

    def _include_lists(self, project: KnownProject, no_proxy: Patterns) -> set[str]:
        """Return the names of the private files in the working tree."""
        self.listed.update(project.listed, project.committed.incoming)
        if not no_proxy:
            return set()
        self.patterns.add(no_proxy)
        if not project.problem:  # With a problem, the needs include lines that go.sum no longer has.
            for needs in {project.listed, project.committed.incoming}:
                self.include_files(needs, no_proxy, project.settings.private, is_checked_out=needs == project.listed)
        return {need.name for need in project.listed if no_proxy.matches(need.path)}

    def include_files(
        self,
        needs: Sequence[Need],
        no_proxy: Patterns,
        private: tuple[PrivateLists, ...],
        *,
        is_checked_out: bool = False,
    ) -> None:
        """Add the `needs` of one go.sum or tool. Blocks."""
        direct = {need: need.key.module for need in needs if need.h1 and no_proxy.matches(need.path)}
        for need, module in direct.items():
            version = self.versions.setdefault(module, NeededVersion(private))
            version.needs.add(need)
            version.is_selected |= need.is_zip
            version.is_checked_out |= is_checked_out
        # The graph also has versions that go.sum omits, because no build reads them.
        for path, module in _highest(graph_of(self.cache, direct.values())).items():
            if no_proxy.matches(path):
                self.versions.setdefault(module, NeededVersion(private)).is_selected = True

    def uses_git(self) -> bool:
        """Return whether `go` would get any module in this cache from Git."""
        return any(map(matchable, self.patterns))

    def is_disputed_by_a_commit(self, needs: Iterable[Need]) -> bool:
        """Return whether another branch or a release lists one of these files with another hash."""
        hashes = {need.name: need.h1 for need in needs}
        lists = {id(items): items for project in self.projects for items in (project.fetched, project.rest)}
        return any(hashes.get(need.name, need.h1) != need.h1 for items in lists.values() for need in items)

    def disputed(self) -> set[ModuleVersion]:
        """Return the versions of which a file is listed with different hashes."""
        hashes: dict[str, str] = {}
        return {need.key.module for need in self.listed if hashes.setdefault(need.name, need.h1) != need.h1}


def find_cache_needs(
    projects: Projects, worktrees: NewWorktrees, routes: GoRoutes, default_cache: Path
) -> dict[Path, CacheNeeds]:
    """Return the needs for `default_cache`, and for the caches that the projects were built with. Blocks."""
    found = {default_cache: CacheNeeds(ModuleCache(default_cache), {routes.of(BuildMode()).no_proxy})}
    route_of = cache(lambda mode, _module_cache: routes.of(routes.repeated(mode)))  # Equal modes may differ in it.

    def include(project: KnownProject) -> None:
        taken = [route_of(mode, mode.module_cache) for mode in project.modes]
        targets = {(route.cache.directory, route.no_proxy) for route in taken}
        # A mode has only the cache of its last command, which may have been an exception.
        targets |= {(default_cache, route.no_proxy) for route in taken}
        for directory, no_proxy in targets:
            if directory.is_absolute():
                if directory not in found:
                    found[directory] = CacheNeeds(ModuleCache(directory))
                found[directory].include(project, no_proxy)

    for project in projects.all():
        if project.directory not in projects.missing and project.problem != NOT_RESPONDING:
            include(project)
    using_git = {project.directory: project for wanted in found.values() for project in wanted.projects}
    for project in worktrees.find(using_git.values()):
        include(project)
    return found


def _highest(modules: Iterable[ModuleVersion]) -> dict[str, ModuleVersion]:
    return {module.path: module for module in sorted(modules, key=lambda module: sort_key(module.version))}

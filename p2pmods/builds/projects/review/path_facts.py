"""Gathers the `PathFacts` for `path_review.py` from the projects, Go's module caches and the store. It all blocks."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TYPE_CHECKING

from p2pmods.builds.projects.known.known_project import UNREAD
from p2pmods.builds.projects.known.privacy_hints import Search
from p2pmods.builds.projects.mentions.owners import owner_of, owner_pattern
from p2pmods.builds.projects.review.path_review import PathFacts
from p2pmods.config.values.private_lists import has_sumdb_mark, narrow
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from collections.abc import Set as AbstractSet

    from p2pmods.builds.projects.known.known_project import KnownProject
    from p2pmods.builds.projects.review.cached_copies import CachedCopies
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.protocol.replication.needs import Need
    from p2pmods.store.store import Store


@dataclass(frozen=True, kw_only=True)
class Usage:
    """Some `paths` that a project or a command needs with the `private` lists, and what its repository shows.

    `named` are the repository's paths that a pattern matches. `owners` and `scripted` are as in `PrivacyHints`.
    """

    paths: AbstractSet[str]
    private: Sequence[PrivateLists]
    named: frozenset[str]
    owners: AbstractSet[str] = frozenset()
    scripted: AbstractSet[str] = frozenset()
    search: Search = Search.PENDING
    is_vendored: bool = False
    user_ran_add: bool = False
    user_ran_get: bool = False
    listed_during_download: AbstractSet[str] = frozenset()

    @cached_property
    def _scripted_patterns(self) -> Patterns:
        """An earlier release has saved the scripts' own patterns, which may be as broad as `*`."""
        return narrow(Patterns(",".join(sorted(self.scripted))))

    def mentions_owner_of(self, path: str) -> bool:
        return bool(self.scripted) and (owner_pattern(path) in self.scripted or self._scripted_patterns.matches(path))


def paths_of(projects: Iterable[KnownProject]) -> set[str]:
    return _paths_in(needs for project in projects for needs in project.lists.values())


def _paths_in(lists: Iterable[Sequence[Need]]) -> set[str]:
    return {need.path for needs in set(lists) for need in needs}  # Projects share their equal lists.


def usages_of(
    repository: Sequence[KnownProject], unknown: set[str], is_named: Callable[[str], bool], *, is_followed: bool
) -> Iterator[Usage]:
    """Yield how one repository's projects need the `unknown` paths. Unless it `is_followed`, no search will run."""
    needed = paths_of(repository)
    if needed.isdisjoint(unknown):
        return
    common = Usage(
        paths=frozenset(),
        private=(),
        named=frozenset(filter(is_named, needed)),
        owners=_owners_of(repository),
        scripted=set[str]().union(*(project.scripted for project in repository)),
    )
    has_vendored_module = any(project.hints.is_vendored for project in repository)
    groups: dict[tuple[tuple[PrivateLists, ...], bool, Search], list[KnownProject]] = defaultdict(list)
    for project in repository:
        search = project.hints.overall_search
        if search is Search.PENDING and not is_followed:
            search = Search.INCOMPLETE
        groups[project.settings.private, project.hints.is_vendored, search].append(project)
    for (private, is_vendored, search), members in groups.items():
        confirmed = _confirmed_projects(repository, private)
        usage = replace(
            common,
            private=private,
            search=search,
            user_ran_add=any(project.is_added for project in confirmed),
            user_ran_get=any(project.has_run_get for project in confirmed),
            listed_during_download=set[str]().union(*(project.confirmed_paths for project in confirmed)),
        )
        paths = {path for path in paths_of(members) & unknown if not any(lists.hides(path) for lists in private)}
        in_tree = _paths_in(needs for project in members for needs in (project.listed, project.build))
        own = in_tree | _paths_in(project.fetched for project in members)
        unsearched = set[str]().union(*{project.committed.unsearched for project in members}) - in_tree
        for part, may_be_vendored in (paths & own, is_vendored), (paths - own, has_vendored_module):
            yield replace(usage, paths=part - unsearched, is_vendored=may_be_vendored)
            worst = max(search, Search.INCOMPLETE)
            yield replace(usage, paths=part & unsearched, is_vendored=may_be_vendored, search=worst)


def _owners_of(repository: Sequence[KnownProject]) -> set[str]:
    """Return the owners of a repository's projects, and of its modules that nobody has built here."""
    modules = set[str]().union(*{paths for project in repository for paths in project.committed.modules.values()})
    modules.update(*(project.location.modules for project in repository))  # An earlier release saved no owners.
    return set(map(owner_of, modules)).union(*(project.hints.owners for project in repository))


def _confirmed_projects(repository: Sequence[KnownProject], private: Sequence[PrivateLists]) -> list[KnownProject]:
    """GOSUMDB=off names no path, so a confirmation with it says nothing about a build without it."""
    confirmed = (project for project in repository if project.is_confirmed and project.problem != UNREAD)
    return [item for item in confirmed if has_sumdb_mark(private) or not has_sumdb_mark(item.confirmed_private)]


class FactFinder:
    """Finds the facts for one review. Raises StoreError."""

    def __init__(self, usages: Iterable[Usage], copies: CachedCopies, privacy: Privacy, store: Store) -> None:
        self._copies = copies
        self._privacy = privacy
        self._store = store
        self._usages: dict[str, list[Usage]] = defaultdict(list)
        self._private_clone_owners: dict[frozenset[str], set[str]] = {}
        for usage in usages:
            for path in usage.paths:
                self._usages[path].append(usage)

    @property
    def paths(self) -> set[str]:
        return set(self._usages)

    def facts(
        self,
        paths: set[str],
        *,
        public: AbstractSet[str] = frozenset(),
        accounted_for: AbstractSet[str] = frozenset(),
    ) -> dict[str, PathFacts]:
        """`public` paths are known to be so. A command's settings would also download those `accounted_for`."""
        unknown = paths - public
        cloned = set(filter(self._is_cloned, unknown))
        cloned_owners = self._copies.cloned_owners | set(map(owner_of, cloned)) if unknown else set()
        facts = {path: self._facts_of(path, path in cloned, cloned_owners) for path in unknown}
        unsettled = (path for path in unknown if facts[path].owner_is_related or facts[path].is_search_incomplete)
        owners = set(map(owner_of, unsettled))  # For other owners, the costly fact below decides nothing.
        others = (path for path in unknown - accounted_for if not facts[path].is_from_public_proxy)
        suspects = (path for path in others if owner_of(path) in owners)
        bypassing_owners = {owner_of(path) for path in suspects if self.has_bypassed_node(path)}
        for path in unknown:
            facts[path] = replace(facts[path], owner_bypassed_node=owner_of(path) in bypassing_owners)
        return facts | dict.fromkeys(paths & public, PathFacts(is_known_public=True))

    def has_bypassed_node(self, path: str) -> bool:
        """Return whether a path has come to this machine without the node."""
        if any(version.zip for version in self._store.versions(path)):
            return not self._privacy.may_prefetch(path)  # Otherwise it has passed an earlier review.
        if self._privacy.evidence.is_confirmed(path):
            return False
        return self._copies.has(path) or any(usage.is_vendored for usage in self._usages[path])

    def _facts_of(self, path: str, is_cloned: bool, cloned_owners: set[str]) -> PathFacts:
        """A doubt about the path or its owner holds in all projects. Any other ends if one project is free of it."""
        usages = self._usages[path]
        owner = owner_of(path)
        searched = [usage for usage in usages if usage.search is not Search.PENDING]
        best = min(searched or usages, key=lambda usage: (usage.is_vendored, usage.search))
        private_clone_owners = set[str]().union(*map(self._owners_of_private_clones, usages))
        is_related = owner in cloned_owners or owner in private_clone_owners
        return PathFacts(
            is_cloned=is_cloned,
            is_from_public_proxy=bool(private_clone_owners) and self._is_cached_from_default_proxy(path),
            owner_has_private_clone=owner in private_clone_owners,
            owner_is_mentioned=self._is_mentioned(path),
            is_search_pending=best.search is Search.PENDING,
            is_search_incomplete=best.search is Search.INCOMPLETE,
            owner_is_related=is_related or any(owner in usage.owners for usage in usages),
            is_vendored=best.is_vendored,
            user_ran_add=any(usage.user_ran_add for usage in searched),
            was_confirmed=self._privacy.evidence.is_confirmed(path),
            user_ran_get=any(usage.user_ran_get for usage in searched),
            was_listed_during_download=any(path in usage.listed_during_download for usage in searched),
        )

    def _is_mentioned(self, path: str) -> bool:
        return any(usage.mentions_owner_of(path) for usage in self._usages[path])

    def _is_cloned(self, path: str) -> bool:
        """`Privacy` remembers the paths that were cloned, in one set with those whose owner was mentioned."""
        was_cloned = self._privacy.is_firmly_withheld(path) and not self._is_mentioned(path)
        return was_cloned or self._copies.is_cloned(path)

    def _owners_of_private_clones(self, usage: Usage) -> set[str]:
        named = usage.named
        if named not in self._private_clone_owners:
            self._private_clone_owners[named] = {owner_of(path) for path in named if self._copies.is_cloned(path)}
        return self._private_clone_owners[named]

    def _is_cached_from_default_proxy(self, path: str) -> bool:
        privacy = self._privacy
        if not privacy.has_default_upstream() or privacy.is_firmly_withheld(path):
            return False
        has_other_proxy = any(privacy.has_earlier_proxy(usage.private) for usage in self._usages[path])
        return not has_other_proxy and self._copies.has_mod(path)

"""Reviews the paths of projects and commands, and tells `Privacy` which of them `path_review.py` withholds."""

from __future__ import annotations

import threading
from collections import defaultdict
from contextlib import suppress
from dataclasses import replace
from itertools import filterfalse
from pathlib import Path
from typing import TYPE_CHECKING

from p2pmods.base.errors import StoreError, UserError
from p2pmods.builds.projects.git.location import locate
from p2pmods.builds.projects.go_cache.known_caches import caches_of
from p2pmods.builds.projects.known.privacy_hints import Search, read_hints
from p2pmods.builds.projects.known.registry import has_proxy
from p2pmods.builds.projects.mentions.owners import Owners, owner_of
from p2pmods.builds.projects.mentions.tree_search import FOR_COMMAND, FOR_POLL, FULL, search_trees, tops_of
from p2pmods.builds.projects.review.cached_copies import CachedCopies
from p2pmods.builds.projects.review.path_facts import FactFinder, Usage, paths_of, usages_of
from p2pmods.builds.projects.review.path_review import Reason, decide
from p2pmods.config.values.private_lists import PrivateLists, orders_of
from p2pmods.config.values.proxy_order import UPSTREAM, ProxyOrder
from p2pmods.config.values.team_patterns import split_patterns, subtract_patterns
from p2pmods.go.gocmd.project import find_go_files
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.builds.projects.mentions.owners import Mentions
    from p2pmods.builds.projects.review.path_review import PathFacts, Verdict
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gocmd.intent import Intent
    from p2pmods.go.gocmd.project import GoFiles, Project
    from p2pmods.proxy.ingest.public_paths import PublicPaths
    from p2pmods.store.store import Store


class PathReviewer:
    """Tells `Privacy` which paths of the projects are withheld. The methods block, and raise StoreError."""

    def __init__(
        self, projects: Projects, privacy: Privacy, public: PublicPaths, store: Store, default_cache: Path | None
    ) -> None:
        self._reasons: Mapping[str, Reason] = {}  # of the withheld paths, as of the last review
        self._cleared: set[str] = set()  # the other paths of that review
        self._usages: Sequence[Usage] = ()  # likewise
        self._without_proxy: frozenset[str] = frozenset()
        self._projects = projects
        self._privacy = privacy
        self._public = public
        self._store = store
        self._default_cache = default_cache
        self._lock = threading.Lock()
        self._searching = threading.Lock()  # Full searches must not occupy the threads that commands wait for.
        self._reviewed: object = None

    def update(self, others: Iterable[str] = ()) -> None:
        """Review the projects, and `others` that belong to no project. Call this before any work on their paths."""
        version = self._projects.settled_version()
        with self._lock:
            state = version, self._privacy.state
            if state != self._reviewed:
                self._review_projects()
                self._reviewed = state
            unconfirmed = {path for path in others if not self._privacy.evidence.is_confirmed(path)}
            self._privacy.withhold(self._unknown(unconfirmed - self._cleared))

    def _review_projects(self) -> None:
        active = self._projects.all()
        paths = paths_of(active)
        unknown = self._unknown(paths)
        self._keep_direct_unchecked(paths - unknown)
        repositories: dict[str, list[KnownProject]] = defaultdict(list)
        for project in self._projects.known() if unknown else ():  # A resting project's doubts still hold.
            repositories[project.repository].append(project)
        usages: list[Usage] = []
        for projects in repositories.values():
            usages += usages_of(projects, unknown, self._privacy.is_named, is_followed=self._projects.is_followed)
        finder = FactFinder(usages, self._copies(active), self._privacy, self._store)
        verdicts = _decide_all(self._suspect(finder.facts(finder.paths)))
        self._usages = usages
        self._reasons = {path: verdicts[path].reason for path in _withheld(verdicts)}
        self._privacy.withhold_firmly(_with_reason(Reason.CLONED, verdicts))
        self._privacy.withhold_from_older_releases(_with_reason(Reason.SCRIPT, verdicts))
        self._cleared = verdicts.keys() - self._reasons.keys()
        self._privacy.withheld.release(self._cleared)
        self._privacy.withhold(self._reasons)

    def review_routes(self, missing: Iterable[str]) -> None:
        """Withhold those `missing` paths that are private, and that would go to a proxy on a guess.

        GONOSUMDB alone leaves a path to GOPROXY, whose real value may be in a Makefile that the node has not seen.
        """
        privacy = self._privacy
        paths = {path for path in set(missing) if not privacy.counts_as_public(path) and privacy.may_ask_proxy(path)}
        paths = self._public.without_evidence(paths)
        repositories: dict[str, list[KnownProject]] = defaultdict(list)
        for project in self._projects.all() if paths else ():
            repositories[project.repository].append(project)
        without_proxy = set[str]()
        for projects in repositories.values():
            needed = paths_of(projects)
            if not paths.isdisjoint(needed) and not self._has_known_proxy(projects, needed):
                without_proxy |= paths & needed
        self._without_proxy = frozenset(without_proxy)

    def _has_known_proxy(self, projects: Sequence[KnownProject], paths: set[str]) -> bool:
        """Return whether the user, GOPROXY or a download has shown where a repository's private modules are."""
        if any(item.is_added and item.is_confirmed for item in projects):
            return True
        if any(self._privacy.has_earlier_proxy(item.settings.private) for item in projects):
            return True
        private = (path for path in paths if not self._privacy.counts_as_public(path))
        modules = (ModuleVersion(path, item.version) for path in private for item in self._store.versions(path))
        rows = (self._store.file_rows.get(FileKey(module, FileKind.ZIP), is_scan=True) for module in modules)
        return any(row is not None and row.source.kind is SourceKind.UPSTREAM for row in rows)

    def is_verified(self, path: str) -> bool:
        return self._store.file_rows.has_proven_mod(path)

    def known_public(self, paths: set[str]) -> set[str]:
        """Return those of `paths` that are known to be public, whatever a project says about their owners."""
        return paths - self._public.without_evidence(paths)

    def forbids_download(self, path: str) -> bool:
        """Return whether background work must not download `path`, because it is withheld or has no known proxy."""
        return path in self._without_proxy or self._privacy.is_withheld(path)

    def reason(self, path: str) -> Reason:
        """Return why a withheld path is withheld. Never blocks."""
        return Reason.NO_PROXY_KNOWN if path in self._without_proxy else self._reasons.get(path, Reason.UNREAD)

    def keep_private(
        self, directory: str, paths: Iterable[str], private: Sequence[PrivateLists], *, may_wait: bool = False
    ) -> Owners:
        """Hide from peers and lookups those `paths` of a command that only its project calls private.

        Its request would otherwise make them public, just because the user has once bypassed the Makefile. Unless the
        command `may_wait`, only the files nearest to `directory` add to what earlier searches have found.

        Return the owners of those paths and the related owners, since their new modules may be private too.
        """
        known = self._projects.find(directory)
        named, others = self._split(paths, private)
        patterns = [lists.narrowed().no_sumdb for lists in known.settings.private] if known else []
        hidden = {path for path in others if any(item.matches(path) for item in patterns)}
        usage = Usage(paths=others - hidden, private=private, named=named)
        hidden |= self._mentioned(Path(directory), known, usage, may_wait=may_wait)
        if hidden:
            self._privacy.withhold_firmly(hidden)
        return Owners(self.suspect_related(directory, others).union(map(owner_of, hidden)))

    def suspect_related(self, directory: str, paths: Iterable[str]) -> frozenset[str]:
        """Keep from the public swarm those `paths` of a command that have the owner of its project or of a clone.

        This is quick, and needs no known project, so it can come before the command's first request. Return
        those owners.
        """
        known = self._projects.find(directory)
        hints = read_hints(Path(directory), locate(directory, [_find_project(directory)]))
        owners = hints.owners.union(known.hints.owners if known else ())
        owners |= self._copies([known] if known else []).cloned_owners
        self._privacy.suspected.add({path for path in paths if owner_of(path) in owners})
        return owners

    def _suspect(self, facts: Mapping[str, PathFacts]) -> Mapping[str, PathFacts]:
        """Keep from the public swarm the paths that `facts` point to, and return `facts`."""
        self._privacy.suspected.add(path for path in facts if facts[path].is_suspected)
        return facts

    def _mentioned(self, directory: Path, known: KnownProject | None, usage: Usage, *, may_wait: bool) -> set[str]:
        """Return those paths of a command that are withheld because its project mentions their owner."""
        paths = set(usage.paths)
        with suppress(StoreError):  # Without the store, no path is known to be public.
            paths = {path for path in paths if not self._public.is_obvious(path)}
        if not paths:
            return paths
        tops = tops_of([directory])
        mentions = self._search(tops) if may_wait else None
        mentions = mentions or search_trees(tops, FOR_COMMAND, first=directory)
        usage = replace(usage, scripted=mentions.patterns_for(paths).union(known.scripted if known else ()))
        mentioned = set(filter(usage.mentions_owner_of, paths))
        with suppress(StoreError):
            finder = FactFinder([usage], self._copies([known] if known else []), self._privacy, self._store)
            return _withheld(_decide_all(finder.facts(mentioned)))
        return mentioned

    def record_command(
        self, project: Project, private: Sequence[PrivateLists], intent: Intent, *, has_downloaded: bool
    ) -> None:
        """Withhold the doubtful paths in the go.sum of a `go` command. If it `has_downloaded`, confirm the others.

        The command's prefetches wait for this, but its own requests do not.
        """
        known = self._projects.find(str(project.files.directory))
        named, others = self._split((module.path for module, _ in project.sums.modules), private)
        paths = {path for path in others if not self._public.is_obvious(path)}
        verdicts: Mapping[str, Verdict] = {}
        requested = set[str]()
        lacks_pattern = False
        if paths:
            usage = self._usage_of(project.files, known, Usage(paths=paths, private=private, named=named))
            copies = self._copies([known] if known else [])
            if usage.is_vendored and intent.reads_all:
                requested = _uncached_requirements(project, copies)
            verdicts, lacks_pattern = self._review_command(usage, requested, copies, has_downloaded=has_downloaded)
        self._privacy.withhold(self._unknown(_withheld(verdicts)))
        if not has_downloaded:
            return
        cleared = verdicts.keys() - _withheld(verdicts)
        self._privacy.withheld.release(cleared)
        self._privacy.evidence.record_confirmed(_with_reason(Reason.CONFIRMED, verdicts) | (cleared & requested))
        if known is not None and not lacks_pattern:
            self._confirm(known, private, private, paths=_with_reason(Reason.CONFIRMED, verdicts))

    def _usage_of(self, files: GoFiles, known: KnownProject | None, usage: Usage) -> Usage:
        """Add to a command's `usage` what its project shows. The node may not have read that project yet."""
        hints = read_hints(files.directory, locate(files.directory, [files]))
        if known is not None and known.has_searched_for(usage.paths):
            hints = replace(hints, search=known.hints.search)
        elif mentions := self._search(tops_of([files.directory, *(mod.parent for mod in files.mods)])):
            hints = hints.after_search(mentions, usage.paths)
        is_confirmed = known is not None and known.is_confirmed
        return replace(
            usage,
            owners=hints.owners,
            scripted=hints.scripted.union(known.scripted if known else ()),
            search=hints.overall_search,
            is_vendored=hints.is_vendored,
            user_ran_add=known is not None and is_confirmed and known.is_added,
            user_ran_get=known is not None and is_confirmed and known.has_run_get,
        )

    def _search(self, tops: Sequence[Path]) -> Mentions | None:
        """Search trees in full. Return None if they are large, and another such search is running."""
        mentions = search_trees(tops, FOR_POLL)
        if mentions.is_complete:
            return mentions
        if not self._searching.acquire(blocking=False):
            return None
        try:
            return search_trees(tops, FULL)
        finally:
            self._searching.release()

    def _review_command(
        self, usage: Usage, requested: set[str], copies: CachedCopies, *, has_downloaded: bool
    ) -> tuple[dict[str, Verdict], bool]:
        """Return the verdicts that hold once the command downloads, and whether it evidently lacks a pattern.

        The command is sure to request the `requested` paths itself, so `vendor/` is no reason to withhold them.
        """
        paths = set(usage.paths)
        without_vendor = replace(usage, paths=paths & requested, is_vendored=False)
        finder = FactFinder([*self._usages, usage, without_vendor], copies, self._privacy, self._store)
        verdicts = _decide_all(self._suspect(finder.facts(paths)))
        doubtful = _withheld(verdicts)
        public = doubtful - self._public.without_evidence(doubtful)  # This is too slow for all paths.
        bypassing = set(filter(finder.has_bypassed_node, doubtful - public))
        accounted_for = self._accounted_for(bypassing, usage.private, copies)
        facts = finder.facts(doubtful, public=public, accounted_for=accounted_for)
        is_cloned = any(item.is_cloned for item in facts.values())
        # A command that has patterns is unlikely to have bypassed the Makefile, which may also mention public owners.
        has_bypassed_script = any(item.owner_is_mentioned for item in facts.values()) and not usage.named
        lacks_pattern = is_cloned or has_bypassed_script
        if not lacks_pattern and usage.search is not Search.PENDING:
            facts = {path: replace(facts[path], was_listed_during_download=True) for path in facts}
        verdicts |= _decide_all(facts)
        if has_downloaded and self._privacy.has_earlier_proxy(usage.private):  # That proxy may have served them.
            self._privacy.remember_unchecked(bypassing - _withheld(verdicts))
        return verdicts, lacks_pattern

    def _accounted_for(self, paths: set[str], private: Sequence[PrivateLists], copies: CachedCopies) -> set[str]:
        """Return those `paths` that a command's settings would have downloaded from a proxy on purpose.

        That is so if the command has a proxy of its own, or takes other modules of their owner from Git. It is also
        so for any cached module if the command takes private modules from Git, and others from Go's public proxy.
        """
        if self._privacy.has_earlier_proxy(private):
            return paths
        from_git = [pattern for lists in private for pattern in split_patterns(lists.narrowed().no_proxy)]
        owners = set(map(owner_of, from_git))
        public = {path for path in paths if owner_of(path) in owners}
        if from_git and self._privacy.has_default_upstream():
            public.update(filter(copies.has_mod, paths))
        return public

    def with_known_settings(self, directory: str, private: tuple[PrivateLists, ...]) -> tuple[PrivateLists, ...]:
        """Add a project's known patterns and GOPROXY to those of `p2pmods get`, whose shell may lack the Makefile's.

        Unlike a build, that command also downloads for commits that nobody has built here.
        """
        known = self._projects.find(directory)
        settings = () if known is None else known.settings.private
        patterns = [lists.narrowed() for lists in settings if not lists.is_mark and lists.narrowed()]
        if not patterns or any(not order.is_saved for order in orders_of(private)):
            return private
        own = Patterns(",".join(str(lists.private) for lists in private))
        private += tuple(lists for lists in patterns if subtract_patterns(lists.private, own))
        if not any(map(has_proxy, orders_of(settings))):
            return private
        steps = self._privacy.project_proxies(settings)
        return (*(lists for lists in private if not lists.order), PrivateLists(order=ProxyOrder(steps, steps)))

    def record_get(self, directory: str, paths: Iterable[str], private: Sequence[PrivateLists], goproxy: str) -> None:
        """Confirm the settings with which `p2pmods get` has just used a project, whose go.sum has `paths`."""
        paths = set(paths)
        if (known := self._projects.find(directory)) is not None:
            in_commits = {need.path for need in (*known.fetched, *known.rest)}
            self.keep_private(directory, paths | in_commits, private, may_wait=True)
            copies = self._copies([known])
            unknown = self._unknown({path for path in paths if not any(lists.hides(path) for lists in private)})
            self._privacy.withhold_firmly(set(filter(copies.is_cloned, unknown)))
            self._privacy.evidence.record_confirmed(set(filterfalse(self._privacy.is_firmly_withheld, unknown)))
            extends_upstream = UPSTREAM in self._privacy.project_proxies(known.settings.private)
            if self._privacy.is_exported(goproxy) and not extends_upstream:  # It replaces its earlier value.
                private = self._privacy.with_lasting_order(private)
            self._confirm(known, known.settings.private, private, is_get=True)
        else:  # It is a tool's clone, or the user has removed it.
            self.keep_private(directory, paths, private, may_wait=True)

    def _confirm(
        self,
        known: KnownProject,
        patterns: Sequence[PrivateLists],
        command: Sequence[PrivateLists],
        *,
        paths: Iterable[str] = (),
        is_get: bool = False,
    ) -> None:
        """A `command` with the saved GOPROXY leaves the project its own list, which only a Makefile may set."""
        has_own_order = any(
            not order.is_saved and (has_proxy(order) or not known.is_confirmed) for order in orders_of(command)
        )
        marks = [lists for lists in (command if has_own_order else known.settings.private) if lists.order]
        private = [*(lists for lists in patterns if not lists.order), *marks]
        self._projects.confirm(known.directory, self._privacy.with_lasting_order(private), paths, is_get=is_get)

    def _keep_direct_unchecked(self, paths: set[str]) -> None:
        """Require evidence for the lookup of a path that only GONOPROXY matches. A Makefile may add GONOSUMDB."""
        privacy = self._privacy
        named = (path for path in paths if not privacy.is_known_public(path))
        direct = {path for path in named if privacy.may_ask_sumdb(path) and not privacy.may_ask_proxy(path)}
        privacy.remember_unchecked(self._public.without_evidence(direct))

    def _unknown(self, paths: set[str]) -> set[str]:
        return self._public.without_evidence(paths, unless=self._privacy.is_named)

    def _split(self, paths: Iterable[str], private: Sequence[PrivateLists]) -> tuple[frozenset[str], set[str]]:
        """Return the `paths` that are private for a command with these lists, and the others."""
        listed = set(paths)
        named = frozenset(filter(self._privacy.private_for_client(private).matches, listed))
        return named, listed - named

    def _copies(self, projects: Iterable[KnownProject]) -> CachedCopies:
        return CachedCopies(caches_of(projects, self._default_cache))


def _find_project(directory: str) -> GoFiles | None:
    """Return a project's files. A workspace often has no go.mod of its own, and its owners are its modules'."""
    with suppress(UserError):  # `go` cannot read that go.work either.
        return find_go_files(Path(directory), {"GOWORK": "auto"})
    return None


def _uncached_requirements(project: Project, copies: CachedCopies) -> set[str]:
    required = {module.path for module in project.required} - project.replaced
    return {path for path in required if not copies.has_mod(path)}


def _decide_all(facts: Mapping[str, PathFacts]) -> dict[str, Verdict]:
    return {path: decide(facts[path]) for path in facts}


def _withheld(verdicts: Mapping[str, Verdict]) -> set[str]:
    return {path for path in verdicts if not verdicts[path].may_send}


def _with_reason(reason: Reason, verdicts: Mapping[str, Verdict]) -> set[str]:
    return {path for path in verdicts if verdicts[path].reason is reason}

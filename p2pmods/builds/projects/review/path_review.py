"""Decides which module paths may be private although no pattern says so.

A background download sends the module's path to others, which must never happen to a private path. But a build with a
warm cache or with `vendor/` works without GOPRIVATE, so the node may never see a project's real patterns.

Background work therefore *withholds* a doubtful path: it does not request it. Withholding every path would leave the
project unprotected in an outage. So a path is withheld only for a `Reason`, such as having the same owner as the
project, and only while `PublicPaths` has no evidence that it is public.

A download, `p2pmods get` or `p2pmods projects add` *confirms* a repository's settings, which ends most reasons. Even
a download may lack the patterns, though, if another shell has already fetched the private modules. An owner's paths
therefore stay withheld while one of them is *unexplained*, which means that it came to this machine without the node.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from pathlib import Path
from typing import TYPE_CHECKING

from p2pmods.builds.projects.git.location import locate
from p2pmods.builds.projects.go_cache.known_caches import caches_of
from p2pmods.builds.projects.known.privacy_hints import owner_of, read_hints
from p2pmods.builds.projects.known.registry import has_proxy
from p2pmods.builds.projects.review.cached_copies import CachedCopies
from p2pmods.builds.projects.review.withheld_reasons import (
    Reason,
    deciding_reason,
    is_confirmed,
    owners_of,
    paths_of,
    project_reasons,
)
from p2pmods.config.values.private_lists import PrivateLists, narrow, orders_of
from p2pmods.config.values.proxy_order import UPSTREAM, ProxyOrder
from p2pmods.config.values.team_patterns import split_patterns, subtract_patterns
from p2pmods.go.gocmd.build_scripts import scripted_patterns
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gocmd.project import GoFiles, Project
    from p2pmods.proxy.ingest.public_paths import PublicPaths
    from p2pmods.store.store import Store


class PathReview:
    """Tells `Privacy` which paths of the projects are withheld. The methods block, and raise StoreError."""

    def __init__(
        self, projects: Projects, privacy: Privacy, public: PublicPaths, store: Store, default_cache: Path | None
    ) -> None:
        self._reasons: Mapping[str, Reason] = {}  # as of the last review
        self._without_proxy: frozenset[str] = frozenset()
        self._projects = projects
        self._privacy = privacy
        self._public = public
        self._store = store
        self._default_cache = default_cache
        self._lock = threading.Lock()
        self._reviewed: object = None

    def update(self, others: Iterable[str] = ()) -> None:
        """Review the projects, and `others` that belong to no project. Call this before any work on their paths."""
        version = self._projects.settled_version()
        with self._lock:
            state = version, self._privacy.state
            if state != self._reviewed:
                self._review_projects()
                self._reviewed = state
            self._privacy.withhold(self._unknown(set(others)))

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

    def forbids_download(self, path: str) -> bool:
        """Return whether background work must not download `path`, because it is withheld or has no known proxy."""
        return path in self._without_proxy or self._privacy.is_withheld(path)

    def reason(self, path: str) -> Reason:
        """Return why a withheld path is withheld. Never blocks."""
        return Reason.NO_PROXY_KNOWN if path in self._without_proxy else self._reasons.get(path, Reason.UNREAD)

    def keep_private(self, directory: str, paths: Iterable[str], private: Sequence[PrivateLists]) -> None:
        """Firmly withhold those `paths` of a command that its project calls private, although its patterns do not.

        Its request would otherwise make them public, just because the user has once bypassed the Makefile.
        """
        known = self._projects.find(directory)
        patterns = [lists.narrowed().no_sumdb for lists in known.settings.private] if known else []
        patterns.append(_narrowed(scripted_patterns(Path(directory)).patterns))
        if any(patterns):
            is_hidden = self._privacy.private_for_client(private).matches
            named = {path for path in set(paths) if any(item.matches(path) for item in patterns)}
            self._privacy.withhold_firmly({path for path in named if not is_hidden(path)})

    def record_command(self, project: Project, private: Sequence[PrivateLists], *, has_downloaded: bool) -> None:
        """Confirm the settings of a `go` command that `has_downloaded`, or withhold what they cannot account for."""
        files = project.files
        known = self._projects.find(str(files.directory))
        listed = {module.path for module, _ in project.sums.modules}
        named = set(filter(self._privacy.private_for_client(private).matches, listed))
        paths = listed - named
        copies = self._copies([known] if known else [])
        reasons = self._command_reasons(files, paths, named, copies)
        lacks_pattern = any(reason.is_firm for reason in reasons.values())
        owned = {path for path, reason in reasons.items() if reason is not Reason.VENDORED}
        unexplained = self._unexplained(owned, copies, vendored=paths if files.is_vendored else set())
        if lacks_pattern or not has_downloaded:
            is_vendored = files.is_vendored and not (known and known.is_confirmed)
            if lacks_pattern or unexplained or is_vendored:
                self._privacy.withhold(self._unknown(set(reasons) if is_vendored else owned))
            return
        if self._privacy.has_earlier_proxy(private):  # That proxy may have served them.
            self._privacy.remember_unchecked(unexplained)
        else:
            unexplained -= self._left_to_proxies(unexplained, private, copies)
            withheld = _with_owners_of(unexplained, owned)
            self._privacy.withhold(self._unknown(withheld))
            paths -= withheld
        self._privacy.assume_public(paths)
        if known is not None:
            self._confirm(known, private, private)

    def _left_to_proxies(self, paths: set[str], private: Sequence[PrivateLists], copies: CachedCopies) -> set[str]:
        """Return those uncloned `paths` that a command's patterns evidently omit because they are public.

        That is so if the command takes other modules of their owner from Git. It is also so for any cached module if
        the command takes its private modules from Git, and all others from Go's public proxy.
        """
        from_git = [pattern for lists in private for pattern in split_patterns(lists.narrowed().no_proxy)]
        public = _with_owners_of(from_git, paths)
        if from_git and self._privacy.has_default_upstream():
            public.update(filter(copies.has, paths))
        return public

    def _command_reasons(
        self, files: GoFiles, paths: set[str], named: set[str], copies: CachedCopies
    ) -> dict[str, Reason]:
        """Return the reasons against a command's `paths`. The node may not have read its project yet."""
        paths = {path for path in paths if not self._public.is_obvious(path)}
        if not paths:
            return {}
        hints = read_hints(files.directory, [mod.parent for mod in files.mods], locate(files.directory, [files]))
        reasons = dict.fromkeys(paths if files.is_vendored else (), Reason.VENDORED)
        reasons |= dict.fromkeys(() if hints.is_complete else paths, Reason.UNREAD)
        reasons |= {path: Reason.OWNER for path in paths if self.reason(path).concerns_path}
        reasons |= self._path_reasons(paths, named, hints.owners, hints.scripted, copies)
        return {path: reasons[path] for path in self._public.without_evidence(set(reasons))}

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
            self.keep_private(directory, paths.union(need.path for need in (*known.fetched, *known.rest)), private)
            copies = self._copies([known])
            unknown = self._unknown({path for path in paths if not any(lists.hides(path) for lists in private)})
            cloned = self._withhold_cloned(unknown, copies)
            self._privacy.assume_public(unknown - cloned)
            extends_upstream = UPSTREAM in self._privacy.project_proxies(known.settings.private)
            if self._privacy.is_exported(goproxy) and not extends_upstream:  # It replaces its earlier value.
                private = self._privacy.with_lasting_order(private)
            self._confirm(known, known.settings.private, private)

    def _confirm(
        self, known: KnownProject, patterns: Sequence[PrivateLists], command: Sequence[PrivateLists]
    ) -> None:
        """A `command` with the saved GOPROXY leaves the project its own list, which only a Makefile may set."""
        has_own_order = any(
            not order.is_saved and (has_proxy(order) or not known.is_confirmed) for order in orders_of(command)
        )
        marks = [lists for lists in (command if has_own_order else known.settings.private) if lists.order]
        private = [*(lists for lists in patterns if not lists.order), *marks]
        self._projects.confirm(known.directory, self._privacy.with_lasting_order(private))

    def _review_projects(self) -> None:
        active = self._projects.all()
        paths = paths_of(active)
        unknown = self._unknown(paths)
        self._keep_direct_unchecked(paths - unknown)
        repositories: dict[str, list[KnownProject]] = defaultdict(list)
        for project in self._projects.known() if unknown else ():  # A resting project's reasons still hold.
            repositories[project.repository].append(project)
        copies = self._copies(active)
        verdicts: dict[str, set[Reason | None]] = defaultdict(set)
        for repository in repositories.values():
            for path, reason in self._review_repository(repository, unknown, copies):
                verdicts[path].add(reason)
        self._reasons = {path: reason for path in verdicts if (reason := deciding_reason(verdicts[path]))}
        self._privacy.assume_public(verdicts.keys() - self._reasons.keys())
        self._privacy.withhold(self._reasons)

    def _review_repository(
        self, repository: Sequence[KnownProject], unknown: set[str], copies: CachedCopies
    ) -> Iterator[tuple[str, Reason | None]]:
        """Yield the `unknown` paths of one repository's projects, each with the reason to withhold it or None."""
        needed = paths_of(repository)
        if needed.isdisjoint(unknown):
            return
        named = set(filter(self._privacy.is_named, needed))
        scripted = {pattern for project in repository for pattern in project.hints.scripted}
        of_paths = self._path_reasons(needed & unknown, named, owners_of(repository), scripted, copies)
        self._withhold_cloned(set(of_paths), copies)
        reasons = project_reasons(repository) | of_paths
        groups: dict[tuple[PrivateLists, ...], list[KnownProject]] = defaultdict(list)
        for project in repository:
            groups[project.settings.private].append(project)
        for private, members in groups.items():
            pending = {path for path in paths_of(members) & unknown if not any(item.hides(path) for item in private)}
            remaining = {path: reasons[path] for path in pending if path in reasons}
            if is_confirmed(repository, private):
                remaining = self._despite_confirmation(members, remaining, copies)
            yield from ((path, remaining.get(path)) for path in pending)

    def _path_reasons(
        self, paths: set[str], named: set[str], owners: Iterable[str], scripted: Iterable[str], copies: CachedCopies
    ) -> dict[str, Reason]:
        """Return the reasons that concern `paths` themselves. Patterns have `named` other paths of their project."""
        in_scripts = set(filter(_narrowed(scripted).matches, paths))
        cloned = set(filter(copies.is_cloned, paths | named))
        cloned.update(filter(self._privacy.is_firmly_withheld, paths - in_scripts))  # Their clones may be gone.
        owners = {*owners, *copies.cloned_owners, *map(owner_of, cloned)}
        reasons = {path: Reason.OWNER for path in paths if owner_of(path) in owners}
        reasons |= dict.fromkeys(cloned & paths, Reason.CLONED)
        return reasons | dict.fromkeys(in_scripts, Reason.SCRIPT)

    def _despite_confirmation(
        self, projects: Sequence[KnownProject], reasons: Mapping[str, Reason], copies: CachedCopies
    ) -> dict[str, Reason]:
        """Return those `reasons` that remain although the settings of these projects are confirmed."""
        remaining = {path: reasons[path] for path in reasons if reasons[path] is not Reason.VENDORED}
        firm = {path: reason for path, reason in reasons.items() if reason.is_firm}
        if any(project.is_added and project.is_confirmed for project in projects):
            self._privacy.assume_public(remaining.keys() - firm.keys())  # The user overrules other projects too.
            return firm
        vendored = {need.path for project in projects if project.hints.is_vendored for need in project.listed}
        unexplained = self._unexplained(set(remaining), copies, vendored)
        return firm | {path: remaining[path] for path in _with_owners_of(unexplained, remaining)}

    def _keep_direct_unchecked(self, paths: set[str]) -> None:
        """Require evidence for the lookup of a path that only GONOPROXY matches. A Makefile may add GONOSUMDB."""
        privacy = self._privacy
        named = (path for path in paths if not privacy.is_assumed_public(path))
        direct = {path for path in named if privacy.may_ask_sumdb(path) and not privacy.may_ask_proxy(path)}
        privacy.remember_unchecked(self._public.without_evidence(direct))

    def _unknown(self, paths: set[str]) -> set[str]:
        return self._public.without_evidence(paths, unless=self._privacy.is_named)

    def _withhold_cloned(self, paths: set[str], copies: CachedCopies) -> set[str]:
        """Firmly withhold the paths that `go` has cloned. Return them, with those that were so already."""
        cloned = {path for path in paths if self._privacy.is_firmly_withheld(path) or copies.is_cloned(path)}
        self._privacy.withhold_firmly(cloned)
        return cloned

    def _unexplained(self, paths: set[str], copies: CachedCopies, vendored: set[str]) -> set[str]:
        """Return the paths that have come to this machine without the node."""

        def is_unexplained(path: str) -> bool:
            if any(version.zip for version in self._store.versions(path)):
                return not self._privacy.may_prefetch(path)  # Otherwise it has passed an earlier review.
            return path in vendored or copies.has(path)

        return set(filter(is_unexplained, paths))

    def _copies(self, projects: Iterable[KnownProject]) -> CachedCopies:
        return CachedCopies(caches_of(projects, self._default_cache))


def _with_owners_of(examples: Iterable[str], paths: Iterable[str]) -> set[str]:
    """Return the `paths` that have the same owner as one of the `examples`, which are paths or patterns."""
    owners = set(map(owner_of, examples))
    return {path for path in paths if owner_of(path) in owners}


def _narrowed(patterns: Iterable[str]) -> Patterns:
    return narrow(Patterns(",".join(sorted(patterns))))

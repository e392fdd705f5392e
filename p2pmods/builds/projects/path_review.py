"""Decides for which module paths a project's settings can be trusted. The others become *doubtful*; see `Privacy`.

A build with a warm cache or with `vendor/` works without GOPRIVATE, so its settings prove nothing. Until a download
or the user has *confirmed* the settings for a repository, each path needs the evidence of `PublicPaths`. An
open-source project needs no confirmation if all of its modules on this machine are open source too.

Even a download may lack the patterns, if a Makefile has already fetched the private modules. So a module without
evidence is a *suspect* if it got here without the node and has no open-source license, or if `go` has cloned it. A
suspect keeps a download from confirming, and stays doubtful. The user can confirm it, unless it was cloned. A
proxy before the node in GOPROXY explains a missing license, so such a module only stays unchecked.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from contextlib import suppress
from functools import cache, cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from p2pmods.base.errors import MalformedData
from p2pmods.base.system.files import read_regular
from p2pmods.builds.projects.known_caches import caches_of
from p2pmods.builds.projects.licenses import is_open_source, unlicensed_in_vendor
from p2pmods.builds.projects.registry import has_proxy
from p2pmods.config.values.private_lists import PrivateLists, has_sumdb_mark, narrow, orders_of
from p2pmods.config.values.proxy_order import UPSTREAM, ProxyOrder
from p2pmods.config.values.team_patterns import subtract_patterns
from p2pmods.go.gocmd.build_scripts import scripted_patterns
from p2pmods.go.gomod.info import MAX_INFO, parse_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from p2pmods.builds.projects.registry import KnownProject, Projects
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gocmd.project import Project
    from p2pmods.proxy.ingest.public_paths import PublicPaths
    from p2pmods.store.module_cache import Clone, ModuleCache
    from p2pmods.store.store import Store


class PathReview:
    """Tells `Privacy` which paths of the projects are doubtful. The methods block, and raise StoreError."""

    def __init__(
        self, projects: Projects, privacy: Privacy, public: PublicPaths, store: Store, default_cache: Path | None
    ) -> None:
        self.unrouted: frozenset[str] = frozenset()  # see `review_routes`
        self._projects = projects
        self._privacy = privacy
        self._public = public
        self._store = store
        self._default_cache = default_cache
        self._lock = threading.Lock()
        self._reviewed: object = None

    def update(self, others: Iterable[str] = ()) -> None:
        """Review the projects, and `others` that belong to no project. Call this before any work on their paths."""
        with self._lock:
            state = self._projects.version, self._privacy.state
            if state != self._reviewed:
                self._review_projects()
                self._reviewed = state
            self._privacy.withhold(self._unknown(set(others)))

    def review_routes(self, missing: Iterable[str]) -> None:
        """Set `unrouted` to those `missing` paths that are private, and that would go to a proxy on a guess.

        GONOSUMDB alone leaves a path to GOPROXY, whose real value may be in a Makefile that the node has not seen.
        """
        privacy = self._privacy
        paths = {path for path in set(missing) if not privacy.counts_as_public(path) and privacy.may_ask_proxy(path)}
        paths = self._public.without_evidence(paths)
        repositories: dict[str, list[KnownProject]] = defaultdict(list)
        for project in self._projects.all() if paths else ():
            repositories[project.repository].append(project)
        unrouted = set[str]()
        for projects in repositories.values():
            lists = {id(needs): needs for project in projects for needs in project.lists.values()}
            needed = {need.path for needs in lists.values() for need in needs}
            if not paths.isdisjoint(needed) and not self._has_known_proxy(projects, needed):
                unrouted |= paths & needed
        self.unrouted = frozenset(unrouted)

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

    def is_withheld(self, path: str) -> bool:
        """Return whether background work must not download `path`."""
        return path in self.unrouted or self._privacy.is_doubtful(path)

    def keep_private(self, directory: str, paths: Iterable[str], private: Sequence[PrivateLists]) -> None:
        """Treat as cloned those `paths` of a command that its project calls private, although its patterns do not.

        Its request would otherwise make them public, just because the user has once bypassed the Makefile.
        """
        known = self._projects.find(directory)
        patterns = [lists.narrowed().no_sumdb for lists in known.settings.private] if known else []
        patterns.append(narrow(Patterns(scripted_patterns(Path(directory)))))
        if any(patterns):
            is_hidden = self._privacy.private_for_client(private).matches
            named = {path for path in set(paths) if any(item.matches(path) for item in patterns)}
            self._privacy.remember_cloned({path for path in named if not is_hidden(path)})

    def record_command(self, project: Project, private: Sequence[PrivateLists], *, has_downloaded: bool) -> None:
        """Confirm the settings of a `go` command that `has_downloaded`, or withhold what they cannot account for."""
        known = self._projects.find(str(project.files.directory))
        is_hidden = self._privacy.private_for_client(private).matches
        paths = {module.path for module, _ in project.sums.modules if not is_hidden(module.path)}
        copies = self._copies([known] if known else [])
        candidates = {path for path in paths if not self._public.is_obvious(path)}
        suspects = self._unlicensed(candidates, copies, unlicensed_in_vendor(project))
        explained = set[str]()
        if has_downloaded and self._privacy.has_earlier_proxy(private):
            explained, suspects = suspects, set()
        suspects |= self._cloned(candidates, copies)
        if suspects := self._public.without_evidence(suspects):
            is_confirmed = known is not None and known.is_confirmed
            self._privacy.withhold(self._unknown(suspects if is_confirmed else candidates))
        elif has_downloaded:
            self._privacy.remember_unchecked(explained)
            self._privacy.assume_public(paths)
            if known is not None:
                self._confirm(known, private, private)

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
            trusted = self._without_cloned(unknown, copies)
            self._privacy.assume_public(trusted)
            extends_upstream = UPSTREAM in self._privacy.project_proxies(known.settings.private)
            if self._privacy.is_exported(goproxy) and not extends_upstream:  # It replaces its earlier value.
                private = self._privacy.with_lasting_order(private)
            # A closed-source clone that no pattern explains shows that these are not the real settings.
            if all(any(copies.licenses(path)) for path in unknown - trusted):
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
        projects = self._projects.all()
        lists = {id(needs): needs for project in projects for needs in project.lists.values()}
        paths = {key: {need.path for need in needs} for key, needs in lists.items()}
        all_paths = set[str]().union(*paths.values())
        unknown = self._unknown(all_paths)
        self._keep_direct_unchecked(all_paths - unknown)
        # GOSUMDB=off names no path, so a confirmation with it says nothing about a build without it.
        confirmed = {
            (project.repository, has_sumdb_mark(project.confirmed_private))
            for project in self._projects.known()
            if project.is_confirmed
        }
        groups: dict[tuple[str, tuple[PrivateLists, ...]], list[KnownProject]] = defaultdict(list)
        for project in projects if unknown else ():
            groups[project.repository, project.settings.private].append(project)
        copies = self._copies(projects)
        doubtful = set[str]()
        for (repository, private), members in groups.items():
            keys = {id(needs) for project in members for needs in project.lists.values()}
            needed = set[str]().union(*(paths[key] for key in keys))
            pending = {path for path in needed & unknown if not any(item.hides(path) for item in private)}
            doubtful |= pending
            is_confirmed = not confirmed.isdisjoint([(repository, False), (repository, has_sumdb_mark(private))])
            self._privacy.assume_public(self._trusted(members, pending, copies, is_confirmed=is_confirmed))
        self._privacy.withhold(doubtful)

    def _keep_direct_unchecked(self, paths: set[str]) -> None:
        """Require evidence for the lookup of a path that only GONOPROXY matches. A Makefile may add GONOSUMDB."""
        privacy = self._privacy
        named = (path for path in paths if not privacy.is_assumed_public(path))
        direct = {path for path in named if privacy.may_ask_sumdb(path) and not privacy.may_ask_proxy(path)}
        privacy.remember_unchecked(self._public.without_evidence(direct))

    def _trusted(
        self, projects: Sequence[KnownProject], paths: set[str], copies: _Copies, *, is_confirmed: bool
    ) -> set[str]:
        """Return those of `paths` that these projects of one repository show to be public."""
        scripted = narrow(Patterns(",".join({project.hints.scripted for project in projects})))
        candidates = {path for path in self._without_cloned(paths, copies) if not scripted.matches(path)}
        if not candidates or any(project.is_added and project.is_confirmed for project in projects):
            return candidates
        if not is_confirmed and not all(project.hints.is_open_source for project in projects):
            return set()
        vendored = frozenset[str]().union(*(project.hints.unlicensed for project in projects))
        candidates -= self._unlicensed(candidates, copies, vendored)
        if is_confirmed or (candidates == paths and any(map(copies.has_modules_of, projects))):
            return candidates
        return set()

    def _unknown(self, paths: set[str]) -> set[str]:
        return self._public.without_evidence(paths, unless=self._privacy.is_named)

    def _without_cloned(self, paths: set[str], copies: _Copies) -> set[str]:
        """Return the paths that `go` has not cloned. Only the checksum database's evidence releases the others."""
        cloned = self._cloned(paths, copies)
        self._privacy.remember_cloned(cloned)
        return paths - cloned

    def _cloned(self, paths: set[str], copies: _Copies) -> set[str]:
        return {path for path in paths if self._privacy.is_cloned(path) or copies.is_cloned(path)}

    def _unlicensed(self, paths: set[str], copies: _Copies, vendored: frozenset[str]) -> set[str]:
        def is_suspect(path: str) -> bool:
            is_stored = any(version.zip for version in self._store.versions(path))
            if is_stored and self._privacy.may_prefetch(path):  # It has passed an earlier review.
                return False
            licenses = copies.licenses(path)
            return path in vendored or (not all(licenses) if licenses else is_stored)

        return set(filter(is_suspect, paths))

    def _copies(self, projects: Iterable[KnownProject]) -> _Copies:
        return _Copies(caches_of(projects, self._default_cache))


class _Copies:
    """What Go's module caches show about module paths during one review."""

    def __init__(self, caches: Sequence[ModuleCache]) -> None:
        self._caches = caches
        self.is_cloned = cache(self._is_cloned)
        self.licenses = cache(self._licenses)

    def has_modules_of(self, project: KnownProject) -> bool:
        """Return whether there is any module to judge the project by."""
        return project.hints.is_vendored or any(self.licenses(need.path) for need in project.build)

    def _licenses(self, path: str) -> list[bool]:
        """Return whether each cached version is open source."""
        return [
            is_open_source(item.unpacked(ModuleVersion(path, version.version)))
            for item in self._caches
            for version in item.versions(path)
            if item.has(FileKey(ModuleVersion(path, version.version), FileKind.ZIP))
        ]

    @cached_property
    def _clones(self) -> list[tuple[ModuleCache, list[Clone]]]:
        return [(item, clones) for item in self._caches if (clones := item.clones())]

    def _is_cloned(self, path: str) -> bool:
        name = f"{path}/".replace(".git/", "/")
        for item, clones in self._clones:
            origins = _origins(item, path)  # A vanity path differs from its repository.
            if any(name.startswith(f"{clone.repository}/") or clone.url in origins for clone in clones):
                return True
        return False


def _origins(module_cache: ModuleCache, path: str) -> list[object]:
    """Return the repository URLs in the cached `.info` files of a path."""
    urls: list[object] = []
    for version in module_cache.versions(path):
        key = FileKey(ModuleVersion(path, version.version), FileKind.INFO)
        with suppress(OSError, MalformedData):
            info = parse_info(read_regular(module_cache.download / key.url_path, MAX_INFO))
            urls.append((info.origin or {}).get("URL"))
    return urls

"""Assigns each request to the prefix search of its client.

To find a package's module, `go` requests every prefix of its import path. `p2pmods.sources.upstream.prefix_search`
explains why the node treats those requests as one search.
"""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gomod.module import FileKind, escape_version
from p2pmods.node.api.routes import FileRoute, ListRoute, QueryRoute
from p2pmods.sources.upstream.prefix_search import LATEST, LIST, PrefixSearch

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from contextlib import AbstractContextManager

    from p2pmods.builds.sessions.session import Access, Session
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.node.api.routes import ModuleRoute
    from p2pmods.sources.upstream.prefix_search import FindCopy

MAX_UNIDENTIFIED: Final = 32  # client addresses, such as those of containers
_ANY_ELEMENT: Final = "~any~"  # an element of a path that only a wildcard matches


class _Probe(NamedTuple):
    """A request that may be part of a prefix search. The fields are the arguments of `PrefixSearch.probing`."""

    path: str
    endpoint: str
    version: str | None = None


class PrefixSearches:
    """Holds one search for each address with unidentified clients. An identified `go` command has its own."""

    def __init__(self) -> None:
        self._by_address: BoundedDict[str, PrefixSearch] = BoundedDict(MAX_UNIDENTIFIED)

    def targets(self, session: Session | None) -> frozenset[str]:
        """Return the import paths whose prefixes the session's command probes."""
        search = None if session is None else session.prefix_search
        return frozenset(() if search is None else (path for path, _ in search.targets))

    def handling(
        self,
        route: ModuleRoute,
        session: Session | None,
        client: str,
        is_package: Callable[[ModuleRoute], Awaitable[bool]],
        find_copy: FindCopy,
    ) -> AbstractContextManager[None]:
        """Return the context in which to handle `route`. See `PrefixSearch.probing` for the functions."""
        search = None if session is None else session.prefix_search
        if search is None:
            search = self._of_unidentified(client)
        if isinstance(route, FileRoute) and route.key.kind is FileKind.MOD:
            search.record_module(route.key.module.path, route.key.module.version)
        if (probe := _as_probe(route)) is None:
            return nullcontext()
        return search.probing(probe.path, probe.endpoint, probe.version, partial(is_package, route), find_copy)

    def _of_unidentified(self, client: str) -> PrefixSearch:
        search = self._by_address.get(client)
        if search is None or search.is_over:
            search = PrefixSearch()
        self._by_address[client] = search
        return search


def withhold_parent_probe(route: ModuleRoute, access: Access, privacy: Privacy) -> bool:
    """Return whether the request probes a public path only because the command needs a private one below it.

    `go` alone finds a private module before it asks any proxy. In strict mode it requests all prefixes at once, so
    `go get github.com/corp/lib@BRANCH` would send the name of the branch to a proxy as `github.com@BRANCH`. Such a
    probe is still recorded, because the search recognizes an import by the requests for all of its prefixes.
    """

    def may_ask_proxy(path: str) -> bool:
        with privacy.serving(path, access.private):
            return privacy.may_ask_proxy(path)

    search = None if access.session is None else access.session.prefix_search
    probe = _as_probe(route)
    if search is None or probe is None:
        return False
    if search.has_fallback or not privacy.shared.patterns():  # `go` has already tried the private prefixes itself.
        return False
    subtree = f"{probe.path}/"
    targets = [path for path, end in search.targets if end == probe.endpoint and f"{path}/".startswith(subtree)]
    # The imports of `go mod tidy` are unknown, but a pattern such as `git.corp.example/*` makes all of them private.
    if any(map(may_ask_proxy, targets or [f"{subtree}{_ANY_ELEMENT}"])):
        return False
    if not may_ask_proxy(probe.path) or search.is_dependency(probe.path, probe.version):
        return False
    search.record_request(probe.path, probe.endpoint)
    return True


def _as_probe(route: ModuleRoute) -> _Probe | None:
    """Return None for a go.mod file or a zip, which `go` requests only for a module that it has found."""
    match route:
        case FileRoute(key) if key.kind is not FileKind.INFO:
            return None
        case FileRoute(key):
            path, version = key.module.path, key.module.version
        case QueryRoute(path, str() as version):
            pass
        case _:
            return _Probe(route.path, LIST if isinstance(route, ListRoute) else LATEST)
    return _Probe(path, f"@v/{escape_version(version)}.info", version)

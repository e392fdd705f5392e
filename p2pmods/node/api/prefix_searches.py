"""Assigns each request to the prefix search of its client.

To find a package's module, `go` requests every prefix of its import path. `p2pmods.sources.upstream.prefix_search`
explains why the node treats those requests as one search.
"""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gomod.module import FileKind, escape_version
from p2pmods.node.api.routes import FileRoute, ListRoute, QueryRoute
from p2pmods.sources.upstream.prefix_search import LATEST, LIST, PrefixSearch

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from contextlib import AbstractContextManager

    from p2pmods.builds.projects.sessions import Session
    from p2pmods.sources.upstream.prefix_search import FindCopy

    ModuleRoute = FileRoute | ListRoute | QueryRoute

MAX_UNIDENTIFIED: Final = 32  # client addresses, such as those of containers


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
        match route:
            case FileRoute(key) if key.kind is not FileKind.INFO:
                if key.kind is FileKind.MOD:
                    search.record_module(key.module.path, key.module.version)
                return nullcontext()
            case FileRoute(key):
                path, version = key.module.path, key.module.version
            case QueryRoute(path, str() as version):
                pass
            case _:
                endpoint = LIST if isinstance(route, ListRoute) else LATEST
                return search.probing(route.path, endpoint, None, partial(is_package, route), find_copy)
        return search.probing(
            path, f"@v/{escape_version(version)}.info", version, partial(is_package, route), find_copy
        )

    def _of_unidentified(self, client: str) -> PrefixSearch:
        search = self._by_address.get(client)
        if search is None or search.is_over:
            search = PrefixSearch()
        self._by_address[client] = search
        return search

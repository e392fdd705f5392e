"""Finds out whether another attempt at a missing file is worthwhile, without searching the whole team.

A file may be missing only because the teammate that has it is offline. Repeating the search would send requests to
every member, and usually fail again. So the node watches for the two events that can change the result: a teammate
comes online, or a catalog starts to list the version.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from p2pmods.go.gomod.module import FileKey
from p2pmods.mesh.transfer.hash_requests import requests_for, with_distinct_names

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from p2pmods.mesh.mesh import Mesh


class Teammates:
    """Follows who can supply copies. `catalogs` returns a value that changes whenever a team's catalogs do."""

    def __init__(self, meshes: Callable[[], Sequence[Mesh]], catalogs: Callable[[], object]) -> None:
        self._meshes = meshes
        self._catalogs = catalogs
        self._suppliers: dict[Mesh, frozenset[str]] = {}
        self._seen_catalogs: object = None

    def is_unlisted(self, key: FileKey) -> bool:
        """Return whether a team shares this private file, but no online member's catalog lists its version."""
        teams = [mesh for mesh in self._meshes() if mesh.policy.is_team_module(key.module.path)]
        return bool(teams) and not any(mesh.holders.likely(key.module) for mesh in teams)

    async def find_new(self, failed: Collection[tuple[FileKey, str]], unlisted: Collection[FileKey]) -> set[FileKey]:
        """Return the files that may have become available since the last call.

        `failed` has the hashes of files that a search has missed, and only teammates that have returned are asked
        about them. A file without a hash is looked up in the directory, which is cheap. For the `unlisted` files,
        only the catalogs count.
        """
        before = self._suppliers
        self._suppliers = self._current_suppliers()
        self._seen_catalogs = self._catalogs()
        found = set[FileKey]()
        for mesh, nodes in self._suppliers.items():
            if returned := nodes.difference(before.get(mesh, ())):
                allowed = [(key, h1) for key, h1 in failed if mesh.policy.may_ask(key.module.path)]
                found.update(key for key, h1 in allowed if not h1)
                for hashes in with_distinct_names(allowed):
                    found.update(await mesh.by_hash.locate(requests_for(hashes), returned))
        for key in unlisted:
            await trio.lowlevel.checkpoint()
            if not self.is_unlisted(key):
                found.add(key)
        return found

    def has_returned(self) -> bool:
        """Return whether a teammate has become a supplier since the last call of `find_new`."""
        suppliers = self._current_suppliers()
        return any(nodes.difference(self._suppliers.get(mesh, ())) for mesh, nodes in suppliers.items())

    def has_news(self) -> bool:
        """Return whether `find_new` could find anything."""
        return (self._current_suppliers(), self._catalogs()) != (self._suppliers, self._seen_catalogs)

    def _current_suppliers(self) -> dict[Mesh, frozenset[str]]:
        return {mesh: mesh.suppliers() - mesh.spared() for mesh in self._meshes() if not mesh.policy.is_public}

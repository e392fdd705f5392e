"""The documents of all of a node's teams that have an administrator.

Most nodes have no such team, so the modules that handle documents are imported only when one is needed.
"""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import TYPE_CHECKING

import trio

from p2pmods.config.team_document import read_document

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection
    from pathlib import Path

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.config.joined_swarms import PrivateSwarm
    from p2pmods.config.team_document import SavedDocument
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.mesh.team.document_sync import DocumentSync
    from p2pmods.mesh.team.rotation import Rotation, Teams
    from p2pmods.mesh.team.team_document import TeamDocument
    from p2pmods.store.index.audit import AuditLog


class AdministeredTeams:
    """`documents` has each team's document by its name, and `syncs` the exchange of each team that has had a mesh.

    `apply_policies` puts the result of `saved` into effect.
    """

    def __init__(
        self,
        teams: Teams,
        rotation: Rotation,
        data: Path,
        nursery: Tasks,
        apply_policies: Callable[[], Awaitable[None]],
    ) -> None:
        self.documents: dict[str, TeamDocument] = {}
        self.syncs: dict[str, DocumentSync] = {}
        self._teams = teams
        self._rotation = rotation
        self._data = data
        self._nursery = nursery
        self._apply_policies = apply_policies

    def update(self, teams: Collection[PrivateSwarm]) -> None:
        """Load the documents of the new `teams`, and drop those of the teams that the node has left."""
        wanted = {(team.name, team.team_id) for team in teams}
        for name in [name for name, item in self.documents.items() if (name, item.team_id) not in wanted]:
            del self.documents[name]
            if (sync := self.syncs.pop(name, None)) is not None:
                sync.stop()
        for team in teams:
            if team.team_id and team.name not in self.documents:
                from p2pmods.mesh.team.team_document import TeamDocument

                saved = read_document(self._data, team)
                self.documents[team.name] = TeamDocument(self._data, team, saved, partial(self._on_change, team.name))

    def saved(self) -> list[SavedDocument]:
        return [document.saved for document in self.documents.values() if document.saved is not None]

    def attach(self, mesh: Mesh, key: Callable[[], Ed25519PrivateKey], audit: AuditLog) -> None:
        """Apply its team's document to a new mesh, before the mesh runs."""
        from p2pmods.mesh.team.document_sync import DocumentSync

        document = self.documents.get(name := mesh.swarm.name)
        if document is None or document.team_id != mesh.team_id:  # Another team has the same name.
            mesh.links.is_welcome = lambda _node: False
            return
        if name not in self.syncs:
            document.audit = audit
            self.syncs[name] = DocumentSync(document, self._teams, self._rotation, key, self._nursery)
        self.syncs[name].attach(mesh)

    def unknown_policies(self) -> Counter[str]:
        """Count the teams of which no policy applies, by the reason."""
        return Counter(
            "not_received" if document.saved is None else "unsupported" if document.current.entries else "damaged"
            for document in self.documents.values()
            if not document.has_policy
        )

    async def wait_for_policy(self, team: PrivateSwarm | None, *, wants_latest: bool = False) -> None:
        """Wait briefly for the document of `team` if no policy of it applies, or if the caller `wants_latest`."""
        sync = None if team is None else self.syncs.get(team.name)
        if sync is not None and (wants_latest or not sync.document.has_policy):
            await sync.wait_for_contact()
        await trio.lowlevel.checkpoint()

    async def _on_change(self, name: str) -> None:
        if (sync := self.syncs.get(name)) is not None:
            sync.on_change()
        await self._apply_policies()

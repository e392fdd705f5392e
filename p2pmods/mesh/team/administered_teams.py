"""The documents of all of a node's teams that have an administrator.

Most nodes have no such team, so the modules that handle documents are imported only when one is needed.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from p2pmods.config.state.team_document import read_document
from p2pmods.mesh.links.unwelcome import Trial
from p2pmods.mesh.sharing_policy import OPEN_ACCESS, PeerRights

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection
    from pathlib import Path

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.config.state.joined_swarms import PrivateSwarm
    from p2pmods.config.state.team_document import SavedDocument
    from p2pmods.config.values.values import SwarmSetting
    from p2pmods.mesh.links.pool import Links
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
        audit: AuditLog | None,
        nursery: Tasks,
        apply_policies: Callable[[], Awaitable[None]],
    ) -> None:
        self.documents: dict[str, TeamDocument] = {}
        self.syncs: dict[str, DocumentSync] = {}
        self._teams = teams
        self._rotation = rotation
        self._data = data
        self._audit = audit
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
                on_change = partial(self._on_change, team.name)
                self.documents[team.name] = TeamDocument(self._data, team, saved, self._audit, on_change)

    def saved(self) -> list[SavedDocument]:
        return [document.saved for document in self.documents.values() if document.saved is not None]

    def lists_signer(self, swarm: SwarmSetting, node: str) -> bool:
        """Return whether the document of `swarm` shows that `node` may sign. Without a document, nobody may."""
        document = self.documents.get(swarm.name)
        return document is not None and document.team_id == swarm.team_id and document.current.may_sign(node)

    def access(self, swarm: SwarmSetting) -> PeerRights:
        """Return the rights of the nodes in `swarm`, which follow its document if it has an administrator."""
        if not swarm.team_id or (secret := swarm.secret) is None:
            return OPEN_ACCESS
        from p2pmods.protocol.team.messages import GetEntries

        document = self.documents.get(swarm.name)
        if document is None or document.team_id != swarm.team_id:  # Another team has the same name.
            return replace(OPEN_ACCESS, is_welcome=lambda _node: False)

        async def run_trial(links: Links, node: str) -> None:
            if self.documents.get(swarm.name) is document:  # The node may have left the team.
                await self.syncs[swarm.name].run_trial(links, node)

        return PeerRights(
            is_welcome=lambda node: document.current.may_link(node, secret, document.jobs.get(node)),
            is_member=lambda node: node in document.current.members,
            has_departed=lambda node: node in document.current.seats and node not in document.current.members,
            may_sign=lambda node: document.current.may_sign(node),
            trial=Trial(lambda node: document.current.may_claim(node, secret), GetEntries, run_trial),
        )

    def serve(self, mesh: Mesh, key: Callable[[], Ed25519PrivateKey]) -> None:
        """Exchange its team's document in a new mesh. Call this before the mesh runs."""
        from p2pmods.mesh.team.document_sync import DocumentSync

        document = self.documents.get(name := mesh.swarm.name)
        if document is None or document.team_id != mesh.team_id:
            return
        if name in self.syncs:
            self.syncs[name].move_to(mesh)
        else:
            self.syncs[name] = DocumentSync(document, mesh, self._teams, self._rotation, key, self._nursery)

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

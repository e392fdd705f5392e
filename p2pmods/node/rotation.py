"""Rotates a team's secret, and adopts the secrets that teammates send.

To the mesh, a team with a new secret is a different swarm. During a rotation the node therefore runs two meshes for
the team:

1. It starts a mesh with the new secret and saves that secret.
2. The old mesh stops accepting new members, and disconnects the revoked one.
3. The node sends the new secret to the remaining members over the old mesh. They switch too.
4. Once those members are connected to the new mesh and their downloads have finished, the old mesh stops.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

import structlog
import trio

from p2pmods.config.joined_swarms import PrivateSwarm, new_secret, with_joined_swarm
from p2pmods.errors import UserError, printable
from p2pmods.mesh.secret_rotation import connect_member, distribute_secret, own_addresses
from p2pmods.protocol.membership.messages import NewSecret, NewSecretAck
from p2pmods.protocol.wire.events import FIRST_MESSAGE_CODE
from p2pmods.suggested_commands import suggest

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.config import Config
    from p2pmods.config.values import SwarmSetting
    from p2pmods.mesh.limits import MeshLimits
    from p2pmods.mesh.links.request import PeerRequest
    from p2pmods.mesh.mesh import Mesh

# Seconds between checks of whether the members have connected with the new secret.
ROTATION_POLL_INTERVAL: Final = 0.05
ROTATED_REASON: Final = "the team's secret was rotated"
SHORT_ID_LENGTH: Final = 8  # The number of characters of a node ID to show in error messages.

log = structlog.get_logger()


class Teams(Protocol):
    """The operations on a node's teams that a rotation needs. `p2pmods.node.swarms` implements them."""

    lock: trio.Lock  # held while the list of teams changes

    def team(self, name: str) -> PrivateSwarm | None:
        """Return the team `name` with its current secret, or None if the node is not in it."""

    def meshes(self) -> list[Mesh]:
        """Return the current meshes. A team has several during a rotation."""

    def find_mesh(self, swarm: SwarmSetting) -> Mesh | None:
        """Return the running mesh with this name and secret, if there is one."""

    async def switch_secret(self, old: PrivateSwarm, new: PrivateSwarm) -> None:
        """Start a mesh for `new`, and save `new` in place of `old`, whose mesh keeps running. Raises UserError.

        The caller holds `lock`, and has checked that `new` may replace `old`.
        """

    async def retire_secret(self, old: PrivateSwarm) -> None:
        """Let the downloads in the mesh of `old` finish, and then stop it and delete its files."""


class Rotation:
    """Changes the secrets of a node's teams."""

    def __init__(self, teams: Teams, config: Config, nursery: Tasks, limits: MeshLimits) -> None:
        self._teams = teams
        self._config = config
        self._nursery = nursery
        self._limits = limits

    def attach(self, mesh: Mesh) -> None:
        """Let the members of a team's new mesh rotate its secret. Call this before the mesh runs."""
        mesh.links.on(NewSecret, partial(self._handle_new_secret, mesh))

    async def start(self) -> None:
        """Start the background work. Call this once, after the meshes of the saved teams have started."""

    async def forget(self, name: str) -> None:
        """Delete what is known about the team `name`, which the node has left. The caller holds the lock."""

    async def adopt_invite(self, old: PrivateSwarm, new: PrivateSwarm) -> None:
        """Switch to the secret of a newer invite. The caller holds the lock. Raises UserError."""
        await self._switch_secret(old, new, None)
        self._nursery.start_soon(self._retire_old_secret, old, new)

    async def rotate(self, name: str, revoke_prefix: str | None) -> tuple[str | None, dict[str, str | None]]:
        """Switch a team to a new secret, and send it to the connected members. Raises UserError.

        The member whose ID starts with `revoke_prefix` is revoked: it does not get the secret. Returns that member's
        full ID or None, and for each other member None or the reason why it did not accept the secret.
        """
        async with self._teams.lock:
            old = self._teams.team(name)
            if old is None:
                raise UserError(
                    f"cannot rotate the secret: this node has not joined a team named {printable(name)}"
                    f"\nhint: list your teams with `{suggest('swarm list')}`"
                )
            mesh = self._teams.find_mesh(old.setting)
            members = frozenset[str]() if mesh is None else mesh.links.linked() | mesh.lookups.other_directors
            revoked = _find_member(members, revoke_prefix) if revoke_prefix else None
            new = replace(old, secret=new_secret(old.secret), peers=())
            await self._switch_secret(old, new, revoked)
        try:
            new_mesh = self._teams.find_mesh(new.setting)
            if mesh is None or new_mesh is None:
                return revoked, {}
            return revoked, await distribute_secret(mesh, new_mesh, members - {revoked}, revoked, self._nursery)
        finally:
            self._nursery.start_soon(self._retire_old_secret, old, new)

    async def _handle_new_secret(self, mesh: Mesh, call: PeerRequest) -> None:
        with trio.CancelScope(shield=True):  # finish even if the sender disconnects
            found = await self._adopt_secret(mesh, call.peer, call.message)
        if isinstance(found, str):
            await call.refuse(FIRST_MESSAGE_CODE, found)
        else:
            await call.reply(NewSecretAck(own_addresses(found)))

    async def _adopt_secret(self, mesh: Mesh, sender: str, message: NewSecret) -> Mesh | str:
        """Adopt a new secret that a teammate sent over `mesh`. Return the new mesh, or the reason for refusing."""
        async with self._teams.lock:
            old = self._teams.team(mesh.swarm.name)
            new_mesh = None if old is None else self._teams.find_mesh(old.setting)
            if old is None or new_mesh is None or old.secret not in (mesh.swarm.secret, message.secret):
                return "it has left the team or already has a different secret"
            if old.secret == message.secret:
                return new_mesh
            new = replace(old, secret=message.secret, peers=())
            try:
                with_joined_swarm({old.name: old}, new, self._config.swarm)  # refuses an unrelated secret
                await self._switch_secret(old, new, message.revoked)
            except UserError as error:
                return str(error).partition("\nhint: ")[0]  # the hint is useless on the sender's machine
            new_mesh = self._teams.find_mesh(new.setting)
        assert new_mesh is not None
        log.info("a teammate rotated the team's secret", swarm=new.name, without=printable(message.revoked or ""))
        self._nursery.start_soon(connect_member, new_mesh, sender, message.addresses)
        self._nursery.start_soon(self._forward_secret, mesh, new_mesh, old, new, message.revoked)
        return new_mesh

    async def _forward_secret(
        self, mesh: Mesh, new_mesh: Mesh, old: PrivateSwarm, new: PrivateSwarm, revoked: str | None
    ) -> None:
        """Forward the new secret to the leaves connected to this node, and then stop the old mesh.

        A leaf accepts no connections and is linked only to directors, so the rotating member may not reach it itself.
        """
        await distribute_secret(
            mesh, new_mesh, mesh.links.linked() - mesh.lookups.other_directors, revoked, self._nursery
        )
        await self._retire_old_secret(old, new)

    async def _switch_secret(self, old: PrivateSwarm, new: PrivateSwarm, revoked: str | None) -> None:
        """Start a mesh with the new secret, and save that secret. Raises UserError.

        The meshes with older secrets keep running, but accept no new members and disconnect `revoked`.
        """
        earlier = [mesh for mesh in self._teams.meshes() if mesh.swarm.name == old.name]
        if len(earlier) >= (max_secrets := self._limits.members.max_active_secrets):
            raise UserError(
                f"rate limited: the secret of {old.name} was just rotated {max_secrets} times"
                "\nhint: try again in a minute"
            )
        await self._teams.switch_secret(old, new)
        for mesh in earlier:
            mesh.links.keep_only((mesh.links.linked() | mesh.lookups.other_directors) - {revoked}, ROTATED_REASON)

    async def _retire_old_secret(self, old: PrivateSwarm, new: PrivateSwarm) -> None:
        """Stop the old mesh once its members have connected to the new one and finished downloading."""
        old_mesh, mesh = self._teams.find_mesh(old.setting), self._teams.find_mesh(new.setting)
        if old_mesh is not None and mesh is not None:
            with trio.move_on_after(self._limits.swarms.rotation_timeout):
                while not old_mesh.links.linked() <= mesh.links.linked():  # noqa: ASYNC110 - either may change
                    await trio.sleep(ROTATION_POLL_INTERVAL)
        await self._teams.retire_secret(old)


def _find_member(members: Iterable[str], prefix: str) -> str:
    """Return the member whose ID starts with `prefix`. Raises UserError unless there is exactly one."""
    found = [node for node in members if node.startswith(prefix)]
    if len(found) == 1:
        return found[0]
    if found:
        raise UserError(
            f"secret not rotated: several teammates have a node ID that starts with {prefix}"
            "\nhint: use a longer prefix"
        )
    connected = ", ".join(sorted(node[:SHORT_ID_LENGTH] for node in members)) or "none"
    raise UserError(
        f"secret not rotated: no connected teammate's node ID starts with {printable(prefix)}"
        f" (connected: {connected})"
        "\nhint: if that machine is offline, omit `--without`; only connected teammates receive the new secret"
    )

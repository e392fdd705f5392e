"""The single place that decides which module paths peers may see and which files they may download."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import is_for_guest
from p2pmods.base.errors import MalformedData
from p2pmods.config.settings.network_policy import NetworkPolicy, Purpose
from p2pmods.go.gomod.module import FileKind
from p2pmods.mesh.links.clearance import module_paths
from p2pmods.mesh.messages import WithdrawalReport
from p2pmods.protocol.buildcache import AttestationConflict
from p2pmods.protocol.directory.messages import ForwardToHome
from p2pmods.protocol.transfer.messages import (
    Follow,
    GetByHash,
    GetCopiedManifest,
    GetFile,
    GetManifest,
    GetPieces,
    GetUnsigned,
    GetVersions,
    ManifestConflict,
    WhichByHash,
)
from p2pmods.protocol.transfer.survey_messages import Survey
from p2pmods.protocol.wire.codec import decode
from p2pmods.store.trust.evidence import SumdbProof

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.unwelcome import Trial
    from p2pmods.store.types import StoredFile

# The only messages that may name a team's private modules.
_TEAM_MESSAGES: Final = (
    AttestationConflict,
    Follow,
    GetByHash,
    GetCopiedManifest,
    GetFile,
    GetManifest,
    GetPieces,
    GetUnsigned,
    GetVersions,
    ManifestConflict,
    WhichByHash,
    WithdrawalReport,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerRights:
    """The rights of the nodes that have a swarm's secret. `LinkRules` describes `is_welcome` and `trial`.

    In a team with an administrator, a CI job is welcome, but is no member, and its signatures do not count.
    """

    is_welcome: Callable[[str], bool]
    is_member: Callable[[str], bool]
    has_departed: Callable[[str], bool]  # whether a node is known to have left or to be revoked
    may_sign: Callable[[str], bool]
    trial: Trial[Links] | None


# The access to a swarm that has no administrator.
OPEN_ACCESS: Final = PeerRights(
    is_welcome=lambda _: True,
    is_member=lambda _: True,
    has_departed=lambda _: False,
    may_sign=lambda _: True,
    trial=None,
)


class SharingPolicy:
    """The rules for what this node requests from, and uploads to, the peers of one swarm.

    The node may request any module that matches no private pattern, and offers only files that the swarm's checksum
    database has verified. Requests by hash within a team are the exception: they also cover unverified files and the
    team's private modules.

    `database` is the name of that database, as it appears in proofs. `is_public` says that anyone may join the
    swarm. `is_team_module` matches the private paths that this swarm's members share with each other and with
    nobody else. `hides_projects`, if given, returns whether a project may be hidden from the team, and blocks.
    Without `network`, uploads are never suspended.
    """

    def __init__(
        self,
        database: str,
        privacy: Privacy,
        access: PeerRights,
        *,
        is_public: bool,
        is_team_module: Callable[[str], bool] = lambda _: False,
        hides_projects: Callable[[], bool] | None = None,
        network: NetworkPolicy | None = None,
    ) -> None:
        self.network = network or NetworkPolicy()
        self.is_public = is_public
        self.database = database
        self.is_team_module = is_team_module
        self._hides_projects = hides_projects
        self._privacy = privacy
        self.access = access
        # this machine's VPN addresses, over which nothing is uploaded; always empty in a team
        self.vpn_addresses: frozenset[str] = frozenset()

    @property
    def is_uploading(self) -> bool:
        """Whether the node uploads even what peers could get elsewhere."""
        return self.network.allows(Purpose.UPLOAD)

    @property
    def is_serving(self) -> bool:
        """Whether the node sends at least metadata, and files that are requested by hash.

        A node that is serving but not uploading is *spared*. It advertises no zips, and its teammates request them
        by hash when a command has no other source.
        """
        return self.network.allows(Purpose.UPLOAD if self.is_public else Purpose.TEAMMATE_COMMAND)

    def is_serving_over(self, local_host: str) -> bool:
        """Return whether the node is serving over links whose local address is `local_host`."""
        return self.is_serving and local_host not in self.vpn_addresses

    def is_uploading_over(self, local_host: str) -> bool:
        """Return whether the node is uploading over links whose local address is `local_host`."""
        return self.is_uploading and local_host not in self.vpn_addresses

    def may_send(self, message: object) -> bool:
        """Return whether peers may see every module path in `message`. The links ask this as they send it."""
        if isinstance(message, ForwardToHome):
            return self._may_send_encoded(message.request)
        if isinstance(message, Survey):
            return all(map(self._may_send_encoded, message.requests))
        is_for_team = isinstance(message, _TEAM_MESSAGES) and not is_for_guest()
        return all(map(self.may_ask if is_for_team else self.may_look_up, module_paths(message)))

    def _may_send_encoded(self, data: bytes) -> bool:
        try:
            return self.may_send(decode(data))
        except MalformedData:
            return False

    def may_ask(self, path: str) -> bool:
        """Return whether peers may see this module path."""
        return self.is_team_module(path) or self._may_tell(path)

    def may_look_up(self, path: str) -> bool:
        """Return whether this module path may be sent to the directory.

        A home requests missing files from its own upstream, and it may not know which paths are private.
        """
        return self._may_tell(path)

    def _may_tell(self, path: str) -> bool:
        return self._privacy.may_tell_public_swarm(path) if self.is_public else self._privacy.may_tell_peers(path)

    async def may_tell_seeds(self) -> bool:
        """Return whether the swarm's seeds may be asked to copy whatever this node downloads."""
        if self.is_public or self._hides_projects is None:
            return True
        return not await trio.to_thread.run_sync(self._hides_projects)

    def may_advertise(self, stored: StoredFile) -> bool:
        """Return whether the directory may list this node as a provider of the file."""
        return self.may_upload(stored) and (self.is_uploading or stored.key.kind is not FileKind.ZIP)

    def may_upload(self, stored: StoredFile) -> bool:
        """Return whether peers may download this file.

        An `.info` file has no proof; it travels with a verified `.mod`.
        """
        if not self.is_serving or stored.key.kind is FileKind.INFO or not self._may_tell(stored.key.module.path):
            return False
        return any(isinstance(item, SumdbProof) and item.database == self.database for item in stored.evidence)

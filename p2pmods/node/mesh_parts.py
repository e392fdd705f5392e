"""What a node has even while it runs no mesh: its key, and the parts that it would give to each mesh."""

from __future__ import annotations

import secrets
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import structlog

from p2pmods.base.errors import MESH_OFF, NO_SWARM, SUMDB_OFF, StoreError, UserError, problem_of
from p2pmods.base.problems import Code, Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.config.settings.load import has_custom_sumdb
from p2pmods.config.state.joined_swarms import Memberships, read_memberships
from p2pmods.mesh.upload_rate import UploadRateLimiter
from p2pmods.protocol.identity.key import SEED_SIZE, format_key, parse_key
from p2pmods.protocol.identity.key import node_id as id_of_key
from p2pmods.protocol.identity.swarm import PUBLIC, Swarm
from p2pmods.store.datadir.identity_file import replace

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.builds.replication.seed_queue import SeedQueue
    from p2pmods.config import Config, SwarmSetting
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.membership.machine_names import MachineNames
    from p2pmods.mesh.mesh import Mesh, RelayDownloads
    from p2pmods.mesh.messages import RouteStatus
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.protocol.directory.bans import BadDataBans
    from p2pmods.proxy.ingest.peer_sumdb import PeerSumdbClient
    from p2pmods.proxy.sharing.shared_files import SharedFiles
    from p2pmods.sources.sumdb_client.interface import SumdbClient
    from p2pmods.sources.upstream.goproxy_list import Upstream
    from p2pmods.store.store import Store

PROCESS_START: Final = time.monotonic()  # The approximate time at which the process started, on the monotonic clock.
CUSTOM_SUMDB: Final = "the public swarm does not support a custom checksum database"

log = structlog.get_logger()


def mesh_problem(config: Config, memberships: Memberships | None = None) -> Problem | None:
    """Return why the node runs no mesh, or None if it runs one. `memberships` default to the saved ones."""
    if not config.mesh:
        return Problem(MESH_OFF, code=Code.TURNED_OFF)
    if config.sumdb is None:
        return Problem(SUMDB_OFF, code=Code.TURNED_OFF)
    try:
        memberships = memberships or read_memberships(config)
    except UserError as error:
        return problem_of(error) if config.swarm.secret is None else None
    if memberships.teams:
        return None
    if memberships.nearby is not None and not memberships.public:
        return Problem("sharing nearby is suspended", f"to share here, run `{suggest('nearby')}`", Code.TURNED_OFF)
    if problem := memberships.unset_team:
        return problem
    advice = f"create a team with `{suggest('team create NAME')}`, or join one"
    if not memberships.public:
        return Problem(NO_SWARM, advice, Code.TURNED_OFF)
    if has_custom_sumdb(config):
        return Problem(CUSTOM_SUMDB, advice)
    return None


def swarm_identity(setting: SwarmSetting) -> Swarm:
    """Return the swarm that `setting` names."""
    return PUBLIC if setting.secret is None else Swarm(setting.name, setting.secret)


class NodeKey:
    """The node's private key, which is stored in the data directory and is the same in all swarms."""

    def __init__(self, data: Path, key: Ed25519PrivateKey) -> None:
        self.private = key
        self._data = data

    @property
    def node_id(self) -> str:
        return id_of_key(self.private)

    def replace(self, old_id: str) -> None:
        """Switch to a new key, because another running node also has the ID `old_id`.

        Does nothing if the mesh of another swarm noticed the duplicate first and has already replaced the key.
        """
        if self.node_id != old_id:
            return
        seed = secrets.token_bytes(SEED_SIZE)
        try:
            self.private = replace(self._data, seed)
        except StoreError as error:
            self.private = parse_key(format_key(seed))
            log.warning("failed to save the new node key; the next start will use the old one", reason=str(error))
        log.warning("another node is using this node's key; switched to a new key", was=old_id, node_id=self.node_id)


@dataclass(frozen=True, slots=True, kw_only=True)
class MeshParts:
    """The parts of the node that all of its meshes share."""

    key: NodeKey
    names: MachineNames
    bad_data: BadDataBans
    is_ci: bool  # whether the environment variable CI is set
    store: Store
    upstream: Upstream
    sumdb: SumdbClient
    peer_sumdb: PeerSumdbClient
    peer_files: Callable[[SharingPolicy], SharedFiles]  # returns the files that a swarm with this policy may download
    hides_projects: Callable[[str], bool]  # whether a project may be hidden from the team with this name
    announced: Callable[[str, ModuleVersion], Iterable[str]]  # the members of that team whose catalogs list a version
    own_route: Callable[[str], RouteStatus]  # what that team may know about the settings of `go`
    relayed: RelayDownloads
    seed_queue: SeedQueue | None  # None unless the node is a seed
    services: list[Callable[[Mesh], None]]  # each is called with every new mesh, to register its request handlers
    # The upload rate limit that all meshes share.
    rate_limiter: UploadRateLimiter = field(default_factory=lambda: UploadRateLimiter(None))

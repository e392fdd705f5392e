"""A team's catalogs as a running node holds them, and their file in DATA/rosters."""

from __future__ import annotations

import secrets
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.state_file import StateFile
from p2pmods.mesh.team.roster import read_roster
from p2pmods.protocol.replication.catalogs import Catalogs, ProjectSet
from p2pmods.protocol.replication.messages import ID_SIZE, Catalog, Cursor
from p2pmods.protocol.replication.needs import Need, decode_numbers, encode_needs, encode_numbers, parse_need
from p2pmods.protocol.wire.codec import decode_as, encode

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.identity.swarm import Swarm

LOG_START: Final = Cursor(bytes(ID_SIZE), 0)


@dataclass(slots=True)
class Neighbor:
    """The state of the exchange with one teammate.

    `epoch` is the one in its last notice, and `cursor` is how far its log has been read. `attempts` are left for
    reading the rest. `told` is the position of this node's log in the last notice to it, which was sent at `told_at`.
    `listed_at` is the Unix time at which the node last began to read the log from its start.
    """

    epoch: bytes = b""
    cursor: Cursor = LOG_START
    attempts: int = 0
    told: int | None = None
    told_at: float = 0.0
    listed_at: float = 0.0


@dataclass(eq=False, slots=True)
class Team:
    """A team's catalogs, and the mesh of its current secret. `saved` is the log position that `file` has.

    If it `is_outdated`, this node's own catalog is from before its start, and may list a project that is local now.
    """

    mesh: Mesh
    catalogs: Catalogs
    file: StateFile
    saved: int = 0
    is_outdated: bool = False
    neighbors: dict[str, Neighbor] = field(default_factory=dict)

    @property
    def name(self) -> str:
        return self.mesh.swarm.name


def catalogs_file(data: Path, swarm: Swarm) -> StateFile:
    return StateFile(data, DeclaredFile.CATALOGS, swarm.name)


def read_catalogs(data: Path, swarm: Swarm) -> Catalogs:
    """Like `load_catalogs`, for a caller that does not save them."""
    return load_catalogs(catalogs_file(data, swarm), data, swarm)


def load_catalogs(file: StateFile, data: Path, swarm: Swarm) -> Catalogs:
    """Return the saved catalogs of a team, or none if the file is missing, damaged or another team's. Blocks."""

    def parse(saved: Any) -> Catalogs | None:
        roster = read_roster(data, swarm)
        secrets_so_far = (swarm, *(former.swarm for former in (*roster.expired_former, *roster.former)))
        if saved["tag"] not in (known.discovery_tag for known in secrets_so_far):
            return None
        needs, catalogs = list(map(parse_need, saved["needs"])), _empty(swarm)
        sets = [ProjectSet.of(decode_numbers(numbers, needs)) for numbers in saved["sets"]]
        catalogs.restore([decode_as(Catalog, bytes.fromhex(text)) for text in saved["catalogs"]], sets)
        catalogs.expire(now=time.time())
        return catalogs

    catalogs = file.load(parse)
    file.log_damage()
    return catalogs or _empty(swarm)


def write_catalogs(
    file: StateFile, swarm: Swarm, members: Mapping[str, Catalog], sets: Mapping[bytes, ProjectSet]
) -> None:
    """Save a team's catalogs, both current and expired, or leave them pending. Blocks."""
    numbers: dict[Need, int] = {}
    table = {
        "tag": swarm.discovery_tag,
        "catalogs": [encode(catalog).hex() for catalog in members.values()],
        "sets": [encode_numbers(item.needs, numbers) for item in sets.values()],
    }
    file.save({**table, "needs": encode_needs(numbers)})


def _empty(swarm: Swarm) -> Catalogs:
    return Catalogs(swarm.name, secrets.token_bytes(ID_SIZE))

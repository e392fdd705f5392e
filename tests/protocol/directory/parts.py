"""Keys, node records and builders that the directory tests share."""

from __future__ import annotations

import hashlib
from random import Random
from typing import TYPE_CHECKING, Any, TypeVar

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.directory.actions import Ask, Reply
from p2pmods.protocol.directory.bans import SHORT_BAN_DURATION, BanList
from p2pmods.protocol.directory.home import LeaseHome
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import Claim, Holding
from p2pmods.protocol.directory.providers import ProviderRecords
from p2pmods.protocol.directory.rendezvous import Rendezvous, homes
from p2pmods.protocol.wire.codec import evolve
from simulations.virtual.directory_cluster import CAN_VERIFY, MODULE, member

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.protocol.directory.messages import Capabilities
    from simulations.virtual.directory_node import ClusterMember

T = TypeVar("T")


def key_for(module: str) -> bytes:
    if "@" not in module:
        raise MalformedData("module", "no version")
    return hashlib.sha256(module.encode()).digest()[:16]


KEY = key_for(MODULE)
MEMBERS = [member(number) for number in range(8)]
BY_ID = {node.id: node for node in MEMBERS}
RANKED = [BY_ID[node] for node in homes(KEY, BY_ID, len(BY_ID))]  # in rendezvous order for KEY
FIRST, SECOND, THIRD, *OTHERS = RANKED
ANN, BOB, EVE, DAN, FAY = OTHERS


def holding(number: int = 0) -> Holding:
    digest = hashlib.sha256(b"%d" % number).digest()
    return Holding(digest[:16], digest, 1000 + number)


def holding_for(key: bytes) -> Holding:
    return Holding(key, key * 2, 1000)


def make_home(
    node: ClusterMember,
    directors: Iterable[ClusterMember] = (FIRST, SECOND, THIRD),
    seed: int = 1,
    is_uplink_slow: Any = lambda *, now: False,
    fetcher_bans: BanList | None = None,
    limits: DirectoryLimits | None = None,
) -> LeaseHome:
    """Return the state machine of a home that knows these `directors`."""
    rng = Random(f"{node.id} {seed}")
    return LeaseHome(
        node.id,
        node.key,
        Rendezvous(d.id for d in directors),
        ProviderRecords(rng, limits=DirectoryLimits()),
        rng,
        key_for,
        is_uplink_slow,
        fetcher_bans or BanList(duration=SHORT_BAN_DURATION),
        limits or DirectoryLimits(),
    )


def make_claim(node: ClusterMember, capabilities: Capabilities = CAN_VERIFY, **fields: Any) -> Claim:
    return Claim(MODULE, capabilities, node.record, **fields)


def replies(actions: Iterable[object]) -> dict[int, Any]:
    """Return the messages of the Reply actions, by call ID."""
    return {action.call_id: action.message for action in actions if isinstance(action, Reply)}


def asks(actions: Iterable[object]) -> list[Ask]:
    return [action for action in actions if isinstance(action, Ask)]


def of_type(kind: type[T], actions: Iterable[object]) -> list[T]:
    return [action for action in actions if isinstance(action, kind)]


def changed(value: T, **fields: object) -> T:
    """Return a copy of a message or part with some fields replaced."""
    return evolve(value, **fields)

"""What a membership machine returns: datagrams, actions for links, and events."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from p2pmods.protocol.identity.records import Endpoint, SignedRecord
    from p2pmods.protocol.membership.messages import Missing, Ping, TableDigests

Address = tuple[str, int]  # host and port, as a socket names them


@dataclass(frozen=True, slots=True)
class Datagram:
    """Send `data`, sealed, at most 1,200 bytes."""

    data: bytes
    to: Address


@dataclass(frozen=True, slots=True)
class ProbeByLink:
    """Send `ping` over a link, opened if need be; answer by `link_probe_succeeded` with its Ack, or `…_failed`."""

    node_id: str
    ping: Ping


@dataclass(frozen=True, slots=True)
class AskByLink:
    """Send `message` over a link; answer by `link_answered` with what came, or `link_failed`."""

    node_id: str
    message: TableDigests


@dataclass(frozen=True, slots=True)
class TellByLink:
    """Send `message` over a link; there is no answer."""

    node_id: str
    message: Missing


@dataclass(frozen=True, slots=True)
class MeetByLink:
    """No datagram gets through to `endpoint`: dial it, and call `met` with the node id found. Nothing on failure."""

    endpoint: Endpoint


Action = ProbeByLink | AskByLink | TellByLink | MeetByLink


@dataclass(frozen=True, slots=True)
class Joined:
    """A director that was unknown, dead or had left."""

    node_id: str
    record: SignedRecord


@dataclass(frozen=True, slots=True)
class Changed:
    """A member has a newer record, which also ends a suspicion."""

    node_id: str
    record: SignedRecord


@dataclass(frozen=True, slots=True)
class Suspected:
    """It did not answer probes, and has some seconds to refute that."""

    node_id: str


@dataclass(frozen=True, slots=True)
class Died:
    """It did not refute the suspicion in time."""

    node_id: str


@dataclass(frozen=True, slots=True)
class Left:
    """It announced that it is no longer a director."""

    node_id: str


@dataclass(frozen=True, slots=True)
class Outranked:
    """All seats are taken by better directors than this node, which has to step down."""

    node_id: str


@dataclass(frozen=True, slots=True)
class ClonedIdentity:
    """Another live node has our key: this node needs a new one."""

    node_id: str


Event = Joined | Changed | Suspected | Died | Left | Outranked | ClonedIdentity

"""The outputs of the membership state machine: datagrams to send, actions on links, and events."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from p2pmods.protocol.identity.records import Endpoint, SignedRecord
    from p2pmods.protocol.membership.messages import Missing, Ping, TableDigests

Address = tuple[str, int]  # host and port, as in the socket API


@dataclass(frozen=True, slots=True)
class Datagram:
    """Send `data`, which is already encrypted and at most 1,200 bytes, to the address `to`."""

    data: bytes
    to: Address


@dataclass(frozen=True, slots=True)
class ProbeByLink:
    """Send `ping` over a link, dialing if necessary. Then call `link_probe_succeeded` or `link_probe_failed`."""

    node_id: str
    ping: Ping


@dataclass(frozen=True, slots=True)
class AskByLink:
    """Send the request `message` over a link. Then call `link_answered` with the response, or `link_failed`."""

    node_id: str
    message: TableDigests


@dataclass(frozen=True, slots=True)
class TellByLink:
    """Send the notice `message` over a link."""

    node_id: str
    message: Missing


@dataclass(frozen=True, slots=True)
class DialEndpoint:
    """Dial `endpoint`, which datagrams do not reach. On success, call `on_connected` with the ID of the node
    there.
    """

    endpoint: Endpoint


Action = ProbeByLink | AskByLink | TellByLink | DialEndpoint


@dataclass(frozen=True, slots=True)
class Joined:
    """A director that was unknown, dead or had left is now a member."""

    node_id: str
    record: SignedRecord


@dataclass(frozen=True, slots=True)
class Changed:
    """A member has published a newer record. This also ends any suspicion of it."""

    node_id: str
    record: SignedRecord


@dataclass(frozen=True, slots=True)
class Suspected:
    """A member failed to answer probes, and has a few seconds to refute the suspicion."""

    node_id: str


@dataclass(frozen=True, slots=True)
class Died:
    """A suspect did not refute the suspicion in time."""

    node_id: str


@dataclass(frozen=True, slots=True)
class Left:
    """A member announced that it is no longer a director."""

    node_id: str


@dataclass(frozen=True, slots=True)
class Outranked:
    """The maximum number of directors rank higher than this node, so it must step down. See `director_seats.py`."""

    node_id: str


@dataclass(frozen=True, slots=True)
class ClonedIdentity:
    """Another running node has the same key, so this node needs a new one."""

    node_id: str


Event = Joined | Changed | Suspected | Died | Left | Outranked | ClonedIdentity

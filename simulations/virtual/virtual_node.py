"""One node of the virtual network: its program, its clock, and the events that queue up while it is stalled."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from simulations.virtual.program import Address, Program

    # Creates the program of a node that starts or restarts at `now`, with its own random number generator.
    Start = Callable[[float, Random], Program]

SOCKET_BUFFER: Final = 256  # Datagrams that can queue up for a stalled node.


@dataclass(slots=True)
class NodeTraffic:
    """A node's traffic since it was added. Datagram sizes include IP and UDP headers; link messages have none."""

    datagrams_out: int = 0
    datagram_bytes_out: int = 0
    datagrams_in: int = 0
    datagram_bytes_in: int = 0
    link_messages_out: int = 0
    link_bytes_out: int = 0
    link_messages_in: int = 0
    link_bytes_in: int = 0


@dataclass(slots=True)
class VirtualNode:
    """One node of the network.

    `starts` counts its starts, so that responses to an earlier run can be dropped. `offset` is its clock minus the
    network's.
    """

    name: str
    address: Address
    start: Start
    program: Program | None = None
    starts: int = 0
    offset: float = 0.0
    frozen_until: float = 0.0
    timer_at: float = math.inf
    waiting: list[Callable[[], None]] = field(default_factory=list)
    traffic: NodeTraffic = field(default_factory=NodeTraffic)

    @property
    def is_up(self) -> bool:
        return self.program is not None

"""One node of the virtual network: its program, its clock, and what waits while it is stalled."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from simulations.virtual.program import Address, Program

    # Makes the program of a node that starts or restarts at `now`, with its own random numbers.
    Start = Callable[[float, Random], Program]

SOCKET_BUFFER: Final = 256  # datagrams that wait for a node that does not read


@dataclass(slots=True)
class NodeTraffic:
    """Counters of one node since it was added: datagrams with their IP and UDP headers, link messages without."""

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
    """`starts` counts its starts: answers to earlier ones are dropped. `offset` is its clock minus the network's."""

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

"""How hard a node looks for others, and whether it answers those who look. Each network needs a few that do."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.roles.machine import LEAF_LINKS

if TYPE_CHECKING:
    from p2pmods.protocol.directory.rendezvous import View

ENOUGH_LINKS: Final = 16  # as many as are asked for what the directory does not know
ANSWERING: Final = 8  # directors on one network that answer multicast DNS
ANSWERING_FOR_LEAVES: Final = 2  # of whom a leaf in a crowd needs so many to keep silent, as not every network has 8
EAGER: Final = 0.1  # seconds between the starts of two dials, …
SATED: Final = 30.0  # … and with enough links, by which two groups on one network still find each other
FEW_DIALS: Final = 2  # of announced nodes at once, from three links on: on a busy machine more make each slower
MOST_HEARD: Final = 1024


@dataclass(frozen=True, slots=True)
class Looking:
    """`pause`: seconds between two dials of addresses that nobody configured; math.inf for none. `at_once`:
    dials of announced nodes that may be under way."""

    announces: bool = True
    listens: bool = True
    pause: float = EAGER
    at_once: float = math.inf

    def skips(self, node: str, view: View) -> bool:
        """Whether to leave a node undialled: with enough links a known director brings nothing new."""
        return self.pause > EAGER and node in view.directors


class Neighbourhood:
    """The nodes that were heard by multicast DNS on this network. Only those count that are live directors: anybody
    can announce a name, and a laptop that is shut says no goodbye."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._heard: set[str] = set()

    def heard(self, node: str, view: View) -> None:
        if len(self._heard) >= MOST_HEARD:  # of all who ever arrived
            self._heard &= view.directors
        self._heard.add(node)

    def moved(self) -> None:
        self._heard.clear()

    def looking(self, view: View, links: int) -> Looking:
        near = view.directors & self._heard
        if view.through:
            announces = len(near) < ANSWERING_FOR_LEAVES
            return Looking(announces, listens=announces, pause=math.inf)
        before = [node for node in near if node < self._node] if self._node in view.directors else near
        announces = len(before) < ANSWERING or not links
        if self._node in view.directors and view.is_crowded:
            return Looking(announces, pause=SATED if announces else math.inf)
        pause = EAGER if links < ENOUGH_LINKS else SATED
        return Looking(announces, pause=pause, at_once=math.inf if links < LEAF_LINKS else FEW_DIALS)

"""Which peers a mesh avoids, in which role, and what lifts that. A poor home may be a good giver."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from p2pmods.protocol.directory.bans import EXCLUDED_FOR, GRACE, Strikes

if TYPE_CHECKING:
    from collections.abc import Callable

UNKNOWN_FOR: Final = 3.0  # seconds: it may be just starting


class Penalties:
    """`linked` gives the nodes to which there is a link now."""

    def __init__(self, own: str, linked: Callable[[], frozenset[str]]) -> None:
        self._linked = linked
        self.homes = Strikes(own, self.out_of_reach, grace=GRACE)  # did not answer, or misled: the next is asked
        self.givers = Strikes(own, grace=GRACE)  # sent nothing, or wrong files: not asked for zips
        self.fetchers = Strikes(seconds=EXCLUDED_FOR)  # let a lease of this home lapse: they get none
        self.unreached = Strikes(seconds=EXCLUDED_FOR)  # by a question to all neighbours: not dialled for the next
        self.mute = Strikes(seconds=EXCLUDED_FOR)  # took a question by hash and said nothing: not asked
        self.apart = Strikes(seconds=EXCLUDED_FOR)  # neither dials the other: files go through a director
        self.unknown = Strikes(seconds=UNKNOWN_FOR)  # no director had a link to them: not asked for again
        self._lifted_when_back = (self.homes, self.givers, self.fetchers)
        self._all = (*self._lifted_when_back, self.unreached, self.mute, self.apart, self.unknown)

    def strike(self, node: str) -> None:
        """The node sent something wrong."""
        for strikes in (self.givers, self.homes):
            strikes.strike(node, now=trio.current_time(), is_a_lie=True)

    def pardon(self, node: str) -> None:
        """The node is back, and may just have been unreachable."""
        for strikes in self._lifted_when_back:
            strikes.pardon(node, now=trio.current_time())

    def pardon_all(self) -> None:
        """This node slept, or lost its network or upstream, and others may have done so too."""
        for strikes in self._all:
            strikes.pardon_all(now=trio.current_time())

    def is_struck(self, node: str) -> bool:
        """As a giver."""
        return self.givers.has(node, now=trio.current_time())

    def out_of_reach(self) -> frozenset[str]:
        """Those that are `apart`, and have no link since."""
        return self.apart.blamed(now=trio.current_time()) - self._linked()

    def absent(self) -> frozenset[str]:
        """Those that are `unreached`, and have no link since."""
        return self.unreached.blamed(now=trio.current_time()) - self._linked()

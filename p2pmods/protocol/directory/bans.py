"""The one record of who failed, and until when it is avoided. `mesh/membership/bans.py` has a node's table of them.

A node that was only unreachable is pardoned when it is back; but once in ten minutes, or it could reconnect for ever.
A lie is never pardoned.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable

STRUCK_FOR: Final = 600.0  # seconds for a node that cost time where there are others to ask
EXCLUDED_FOR: Final = 60.0  # the same where it may be the only one
SILENT_FOR: Final = 20.0  # the same for a first time-out, as packets get lost and networks change
GRACE: Final = 10.0  # seconds after a change of this node's network in which others seem to fail
MOST: Final = 1024  # nodes in one record; the oldest goes first


@dataclass(slots=True)
class _Past:
    """Until when what a node did before counts."""

    silence: float = -math.inf
    pardon: float = -math.inf
    lie: float = -math.inf


class Strikes:
    """Against nodes in one role: a strike counts for `seconds`, and none for `grace` seconds after `pardon_all`.

    `own` gets none. `apart` gives the nodes that others reach and this one does not: they are avoided without blame.
    """

    def __init__(
        self,
        own: str = "",
        apart: Callable[[], frozenset[str]] = frozenset,
        *,
        seconds: float = STRUCK_FOR,
        grace: float = 0.0,
    ) -> None:
        self._own = own
        self._apart = apart
        self._seconds = seconds
        self._grace = grace
        self._until: BoundedDict[str, float] = BoundedDict(MOST)
        self._past: BoundedDict[str, _Past] = BoundedDict(MOST)
        self._pardoned_until = -math.inf

    def strike(self, node: str, *, now: float, is_a_lie: bool = False, is_silence: bool = False) -> None:
        """Count one against `node`. `is_a_lie`: it sent something false, never excused; `is_silence`: no answer."""
        is_excused = self.is_apart(node) or now < self._pardoned_until
        if node == self._own or (is_excused and not is_a_lie):
            return
        past = self._past[node] = self._past.get(node, _Past())
        until = now + (SILENT_FOR if is_silence and past.silence <= now else self._seconds)
        self._until[node] = max(until, self._until.get(node, now))
        if is_silence:
            past.silence = now + STRUCK_FOR
        if is_a_lie:
            past.lie = now + STRUCK_FOR

    def pardon(self, node: str, *, now: float) -> None:
        """`node` was unreachable and is back: drop its strike, if that is allowed."""
        past = self._past.get(node)
        if past is not None and max(past.pardon, past.lie) <= now and self._until.pop(node, None) is not None:
            self._past[node] = _Past(pardon=now + STRUCK_FOR)

    def pardon_all(self, *, now: float) -> None:
        """This node slept, or its network changed: drop all strikes but those for lies."""
        for node, past in self._past.items():
            past.silence = -math.inf
            if past.lie <= now:
                self._until.pop(node, None)
        self._pardoned_until = now + self._grace

    def is_apart(self, node: str) -> bool:
        return node in self._apart()

    def has(self, node: str, *, now: float) -> bool:
        """Whether a strike against `node` counts."""
        return self._until.get(node, now) > now

    def struck(self, *, now: float) -> frozenset[str]:
        """The nodes to avoid."""
        return self.blamed(now=now) | self._apart()

    def blamed(self, *, now: float) -> frozenset[str]:
        """Those of them that have a strike: other nodes should avoid them for this one, too."""
        for node in [node for node, until in self._until.items() if until <= now]:
            del self._until[node]
        return frozenset(self._until)

    def since_last(self, *, now: float) -> float:
        """Seconds since the latest strike that still counts in full; math.inf when there is none."""
        latest = max(self._until.values(), default=-math.inf)
        return now - (latest - self._seconds) if latest > now else math.inf

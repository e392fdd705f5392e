"""Temporary bans on peers that have failed.

A node keeps one `BanList` for each role that a peer can play; see `p2pmods/mesh/membership/bans.py`.

A peer that was merely unreachable is unbanned when it comes back, but at most once every ten minutes. Otherwise it
could evade every ban by reconnecting. A ban for sending bad data is never lifted early.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable

STRUCK_FOR: Final = 600.0  # seconds; for a peer that wasted time when there are others to ask
EXCLUDED_FOR: Final = 60.0  # seconds; for a peer that may be the only one available
SILENT_FOR: Final = 20.0  # seconds; for a first timeout, since packets get lost and networks change
GRACE: Final = 10.0  # seconds after a local network change during which failures are not the peers' fault
MOST: Final = 1024  # peers in one list; the oldest entry is evicted first


@dataclass(slots=True)
class _Past:
    """The times until which a peer's earlier timeout, unban and bad data affect new decisions."""

    silence: float = -math.inf
    pardon: float = -math.inf
    lie: float = -math.inf


class Strikes:
    """The peers that are banned from one role.

    A ban lasts `duration` seconds. For `grace` seconds after `unban_all`, only bad data leads to a ban. The local
    node, `own_id`, is never banned.

    `relay_only` returns the peers that other nodes can reach but this one cannot. They are avoided without being
    banned.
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
        """Ban `node`, unless the failure is likely to be on this node's side.

        If it `sent_bad_data`, it is banned regardless. If it `timed_out` for the first time in ten minutes, the ban
        is short.
        """
        is_excused = self.is_apart(node) or now < self._pardoned_until
        if node == self._own or (is_excused and not is_a_lie):
            return
        history = self._past[node] = self._past.get(node, _Past())
        until = now + (SILENT_FOR if is_silence and history.silence <= now else self._seconds)
        self._until[node] = max(until, self._until.get(node, now))
        if is_silence:
            history.silence = now + STRUCK_FOR
        if is_a_lie:
            history.lie = now + STRUCK_FOR

    def pardon(self, node: str, *, now: float) -> None:
        """Lift the ban on a peer that is reachable again, unless it sent bad data or was unbanned recently."""
        history = self._past.get(node)
        if (
            history is not None
            and max(history.pardon, history.lie) <= now
            and self._until.pop(node, None) is not None
        ):
            self._past[node] = _Past(pardon=now + STRUCK_FOR)

    def pardon_all(self, *, now: float) -> None:
        """Lift all bans except those for bad data. Call this after the node slept or its network changed."""
        for node, history in self._past.items():
            history.silence = -math.inf
            if history.lie <= now:
                self._until.pop(node, None)
        self._pardoned_until = now + self._grace

    def is_apart(self, node: str) -> bool:
        return node in self._apart()

    def has(self, node: str, *, now: float) -> bool:
        return self._until.get(node, now) > now

    def struck(self, *, now: float) -> frozenset[str]:
        """Return the peers to avoid: those that are banned and those that need a relay."""
        return self.blamed(now=now) | self._apart()

    def blamed(self, *, now: float) -> frozenset[str]:
        """Return the peers that are currently banned. Unlike peers that need a relay, these may be reported to
        homes.
        """
        for node in [node for node, until in self._until.items() if until <= now]:
            del self._until[node]
        return frozenset(self._until)

    def since_last(self, *, now: float) -> float:
        """Return the seconds since the latest active ban began, assuming its full duration, or math.inf if none."""
        latest = max(self._until.values(), default=-math.inf)
        return now - (latest - self._seconds) if latest > now else math.inf

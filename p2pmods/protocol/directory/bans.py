"""Temporary bans on peers that have failed.

A node keeps one `BanList` for each role that a peer can play; see `p2pmods/mesh/membership/bans.py`.

When a peer comes back, its ban is lifted, but at most once every ten minutes. Otherwise it could evade every ban by
reconnecting. A ban for sending bad data is never lifted early, so `BadDataBans` keeps those apart.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable

BAN_DURATION: Final = 600.0  # seconds; for a peer that wasted time when there are others to ask
SHORT_BAN_DURATION: Final = 60.0  # seconds; for a peer that may be the only one available
FIRST_TIMEOUT_BAN_DURATION: Final = 20.0  # seconds; for a first timeout, since packets get lost and networks change
# Seconds after a local network change during which failures are not the peers' fault.
NETWORK_CHANGE_GRACE: Final = 10.0
MAX_BANS: Final = 1024  # peers in one list


@dataclass(slots=True)
class _History:
    """The times until which a peer's earlier timeout and unban affect new decisions."""

    timeout_until: float = -math.inf
    unban_until: float = -math.inf


class BadDataBans:
    """The peers that have sent data that failed verification. Only time ends these bans.

    A full table accepts no more peers, because a peer could otherwise evict its own entry by using other keys.
    """

    def __init__(self) -> None:
        self._until: dict[str, float] = {}

    def ban(self, node: str, *, now: float) -> None:
        if node in self._until or len(self.banned(now=now)) < MAX_BANS:
            self._until[node] = now + BAN_DURATION

    def is_banned(self, node: str, *, now: float) -> bool:
        return self._until.get(node, now) > now

    def banned(self, *, now: float) -> frozenset[str]:
        return _drop_expired(self._until, now)


class BanList:
    """The peers that are banned from one role.

    A ban lasts `duration` seconds. For `grace` seconds after `unban_all`, only bad data leads to a ban. The local
    node, `own_id`, is never banned.

    `relay_only` returns the peers that other nodes can reach but this one cannot. They are avoided without being
    banned. Lists that share `bad_data` all ban a peer as soon as one of them gets bad data from it.
    """

    def __init__(
        self,
        own_id: str = "",
        relay_only: Callable[[], frozenset[str]] = frozenset,
        *,
        duration: float = BAN_DURATION,
        grace: float = 0.0,
        bad_data: BadDataBans | None = None,
    ) -> None:
        self._own_id = own_id
        self._relay_only = relay_only
        self._duration = duration
        self._grace = grace
        self._bad_data = bad_data or BadDataBans()
        self._own_bad_data = BadDataBans()  # The peers of another swarm may have filled the shared table.
        self._until: BoundedDict[str, float] = BoundedDict(MAX_BANS)
        self._history: BoundedDict[str, _History] = BoundedDict(MAX_BANS)
        self._grace_until = -math.inf

    def ban(self, node: str, *, now: float, sent_bad_data: bool = False, timed_out: bool = False) -> None:
        """Ban `node`, unless the failure is likely to be on this node's side.

        If it `sent_bad_data`, it is banned regardless. If it `timed_out` for the first time in ten minutes, the ban
        is short.
        """
        is_excused = self.needs_relay(node) or now < self._grace_until
        if node == self._own_id or (is_excused and not sent_bad_data):
            return
        history = self._history[node] = self._history.get(node, _History())
        until = now + (FIRST_TIMEOUT_BAN_DURATION if timed_out and history.timeout_until <= now else self._duration)
        self._until[node] = max(until, self._until.get(node, now))
        if timed_out:
            history.timeout_until = now + BAN_DURATION
        if sent_bad_data:
            self._bad_data.ban(node, now=now)
            self._own_bad_data.ban(node, now=now)

    def unban(self, node: str, *, now: float) -> None:
        """Lift the ban on a peer that is reachable again, unless it sent bad data or was unbanned recently."""
        history = self._history.get(node)
        if history is not None and history.unban_until <= now and self._until.pop(node, None) is not None:
            self._history[node] = _History(unban_until=now + BAN_DURATION)

    def unban_all(self, *, now: float) -> None:
        """Lift all bans except those for bad data. Call this after the node slept or its network changed."""
        self._until.clear()
        for history in self._history.values():
            history.timeout_until = -math.inf
        self._grace_until = now + self._grace

    def needs_relay(self, node: str) -> bool:
        return node in self._relay_only()

    def is_banned(self, node: str, *, now: float) -> bool:
        return self._until.get(node, now) > now or self.is_banned_for_bad_data(node, now=now)

    def is_banned_for_bad_data(self, node: str, *, now: float) -> bool:
        return self._bad_data.is_banned(node, now=now) or self._own_bad_data.is_banned(node, now=now)

    def avoided(self, *, now: float) -> frozenset[str]:
        """Return the peers to avoid: those that are banned and those that need a relay."""
        return self.banned(now=now) | self._relay_only()

    def banned(self, *, now: float) -> frozenset[str]:
        """Return the peers that are currently banned.

        Unlike the peers that only need a relay, these may be listed in `Claim.avoid`.
        """
        return _drop_expired(self._until, now) | self._bad_data.banned(now=now) | self._own_bad_data.banned(now=now)

    def since_last_ban(self, *, now: float) -> float:
        """Return the seconds since the latest active ban began, assuming its full duration, or math.inf if none."""
        latest = max(self._until.values(), default=-math.inf)
        return now - (latest - self._duration) if latest > now else math.inf


def _drop_expired(bans: dict[str, float], now: float) -> frozenset[str]:
    """Delete the bans that have ended, and return the peers that remain."""
    for node in [node for node, until in bans.items() if until <= now]:
        del bans[node]
    return frozenset(bans)

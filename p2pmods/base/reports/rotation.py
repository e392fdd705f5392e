"""The reports about the members of a team and the rotation of its secret."""

from __future__ import annotations

from typing import NotRequired, TypedDict


class OfflineMember(TypedDict):
    """A member of a team that is not connected to this node."""

    node_id: str
    name: str | None
    last_seen: float  # Unix time


class RotationReport(TypedDict):
    """The response to `POST rotate/NAME`. An older node sends only `out` and `told`."""

    out: str | None  # the first of `revoked`
    told: dict[str, str | None]  # for each online member, None or why it did not receive the new secret
    revoked: NotRequired[list[str]]  # the IDs of the revoked members
    offline: NotRequired[list[OfflineMember]]  # the members that will get the new secret when they return


class RosterReport(TypedDict):
    """The keys that a team's roster adds to its item in `swarm list --json`."""

    offline: NotRequired[list[OfflineMember]]  # most recently seen first
    is_secret_stale: NotRequired[bool]  # whether a teammate refused this node because the secret was rotated

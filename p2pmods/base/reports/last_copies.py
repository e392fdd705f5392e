"""The reports on what would be lost with this machine, and on what it keeps after leaving a team."""

from __future__ import annotations

from typing import NotRequired, TypedDict


class LastCopiesReport(TypedDict):
    """The `versions` that no other member is known to have, as PATH@VERSION, and their lines for a go.sum file."""

    versions: list[str]
    go_sum: str  # Each further content of a moved tag is in another section, after an empty line.
    unconfirmed: int  # other versions, which are left out only because of the saved catalogs of members


class LeftCopiesReport(TypedDict):
    """What has become of a team's private versions, as PATH@VERSION."""

    deleted: list[str]
    unconfirmed: list[str]  # kept only for teammates, of whom none has confirmed a copy
    own: list[str]  # used or published on this machine, or needed by another team


class LeaveReport(TypedDict):
    """The response to `DELETE swarms/NAME`."""

    left: bool
    copies: NotRequired[LeftCopiesReport]

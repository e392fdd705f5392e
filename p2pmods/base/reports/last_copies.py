"""The report on what would be lost with this machine."""

from __future__ import annotations

from typing import TypedDict


class LastCopiesReport(TypedDict):
    """The `versions` that no other member is known to have, as PATH@VERSION, and their lines for a go.sum file."""

    versions: list[str]
    go_sum: str  # Each further content of a moved tag is in another section, after an empty line.
    unconfirmed: int  # other versions, which are left out only because of the saved catalogs of members

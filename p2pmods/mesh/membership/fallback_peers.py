"""Choose the peers to query directly when the directory has no answer."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.protocol.directory.rendezvous import homes

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.mesh.links.pool import Links

MAX_NEIGHBORS: Final = 16  # More neighbors would rarely add anything.


def neighbors(links: Links, directors: Iterable[str]) -> list[str]:
    """Return the nodes to query directly: linked nodes first, then other directors.

    The other directors are ranked by rendezvous hashing, so that each node prefers different ones.
    """
    linked = links.linked()
    others = homes(links.node_id.encode(), set(directors) - linked, MAX_NEIGHBORS + 1)
    return [node for node in (*sorted(linked), *others) if node != links.node_id][:MAX_NEIGHBORS]

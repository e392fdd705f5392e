"""Returns a download to the swarm after this machine has slept.

A laptop wakes without its links. Its claims find no home and go to the upstream, and a download that it had begun
there continues. Its peers have usually got the zip meanwhile, so each such laptop would download another copy.
"""

from __future__ import annotations

import math
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.protocol.directory.lease import LEASE_TTL

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.mesh import Mesh

POLL_INTERVAL: Final = 0.5  # seconds
LOOKUP_INTERVAL: Final = 1.0  # seconds between two lookups of the zip's providers
MAX_LOST_TIME: Final = 5.0  # seconds of a download that may be given up before any provider is known
SEARCH_TIMEOUT: Final = 60.0  # seconds after waking for which the node looks for its peers

wall_clock: Callable[[], float] = time.time  # It keeps running during sleep, on every platform.


@dataclass(slots=True)
class AfterSleep:
    """Decides when to claim the zip `key` again. `directories` returns the meshes that have peers to ask for it."""

    key: FileKey
    directories: Callable[[], Sequence[Mesh]]
    _is_at_upstream: bool = False
    _unleased_since: float = -math.inf  # by the wall clock
    _awake_at: float = field(init=False)  # when the node last checked for a sleep, by the wall clock

    def __post_init__(self) -> None:
        self._awake_at = wall_clock()

    def on_upstream(self, *, has_lease: bool) -> None:
        """Note that a download from the upstream begins."""
        self._is_at_upstream = True
        self._unleased_since = -math.inf if has_lease else wall_clock()

    def on_peers(self) -> None:
        """Note that a download from peers begins."""
        self._is_at_upstream = False

    async def wait_for_swarm(self) -> Sequence[Mesh]:
        """Wait until a sleep has left the download at the upstream although peers can help. Return their meshes."""
        while True:
            await self._wait_for_sleep()
            with trio.move_on_after(SEARCH_TIMEOUT):
                while True:
                    meshes, self._awake_at = await self._helpful_meshes(), wall_clock()
                    if meshes:
                        return meshes
                    await trio.sleep(LOOKUP_INTERVAL)

    async def _helpful_meshes(self) -> Sequence[Mesh]:
        meshes = [mesh for mesh in self.directories() if mesh.links.linked()] if self._is_at_upstream else []
        has_little_to_lose = wall_clock() < self._unleased_since + MAX_LOST_TIME
        if has_little_to_lose:
            return meshes
        has_provider = any([await mesh.lookups.locate(self.key) for mesh in meshes])
        return meshes if has_provider and self._is_at_upstream else []

    async def _wait_for_sleep(self) -> None:
        """Wait until the node has been away for long enough to lose a lease."""
        while True:
            before, self._awake_at = self._awake_at, wall_clock()
            if self._awake_at >= before + LEASE_TTL:
                return
            await trio.sleep(POLL_INTERVAL)

"""What members tell of two signed contents of one private version, within limits.

Anybody in a swarm can make up versions, and keys that sign them. So a notice raises an alarm only about a version of
which something is here, and only so often for each member. What this node finds by itself has no such limits.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from p2pmods.errors import MalformedData
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.trust.manifest import open_manifest
from p2pmods.util.bounded_dict import BoundedDict
from p2pmods.util.token_bucket import PeerLimits

if TYPE_CHECKING:
    from p2pmods.fetch.fetcher import Fetcher
    from p2pmods.ingest.manifests import Manifests
    from p2pmods.store.store import Store
    from p2pmods.trust.manifest import Manifest

# A rate in notices a second, and how many at once: of those that are read at all, of the true ones that are news
# here, and of these those that are passed on. The last are fewest: so what one member makes up leaves room at the
# others for what the members between them find.
READ_OF_EACH: Final = (1.0, 100.0)
READ_OF_ALL: Final = (10.0, 1000.0)
HEARD_OF_EACH: Final = (1 / 600, 20.0)
HEARD_OF_ALL: Final = (1 / 60, 200.0)
PASSED_ON_OF_EACH: Final = (1 / 600, 5.0)
PASSED_ON_OF_ALL: Final = (1 / 60, 50.0)
_REMEMBERED: Final = 1000  # pairs of manifests that were passed on


class Notices:
    """Takes the notices of members about manifests that differ."""

    def __init__(self, store: Store, fetcher: Fetcher, manifests: Manifests) -> None:
        self._store = store
        self._fetcher = fetcher
        self._manifests = manifests
        self._turn = trio.Lock()  # or else many notices at once would pass the limits
        self._read = PeerLimits(READ_OF_EACH, READ_OF_ALL)
        self._heard = PeerLimits(HEARD_OF_EACH, HEARD_OF_ALL)
        self._passed_on = PeerLimits(PASSED_ON_OF_EACH, PASSED_ON_OF_ALL)
        self._told: BoundedDict[frozenset[Manifest], None] = BoundedDict(_REMEMBERED)

    async def heard(self, peer: str, module: ModuleVersion, first: bytes, second: bytes) -> bool:
        """`peer` says that these two differ. Whether to pass it on: it is true, and new here."""
        async with self._turn:
            now = trio.current_time()
            if not self._heard.is_left(peer, now=now) or not self._read.admits(peer, now=now):
                return False
            try:
                one, other = open_manifest(first, module), open_manifest(second, module)
            except MalformedData:
                return False
            both = frozenset((one.manifest, other.manifest))
            if self._has_any(module):
                is_new = await self._manifests.differ(one, other)
            else:
                is_new = both not in self._told and one.manifest.contradicts(other.manifest)
            if not is_new:
                return False
            self._told[both] = None
            self._heard.admits(peer, now=now)
            return self._passed_on.admits(peer, now=now)

    def _has_any(self, module: ModuleVersion) -> bool:
        """Whether this node has a file of the version, or believed a manifest of it."""
        if self._manifests.read(module) is not None or self._store.pinned.of(module):
            return True
        keys = [FileKey(module, kind) for kind in FileKind]
        return any(self._store.held(key) or self._fetcher.get_uncommitted(key) for key in keys)

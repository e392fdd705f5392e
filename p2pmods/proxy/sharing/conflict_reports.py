"""Rate-limited handling of teammates' reports that a private version has two conflicting manifests.

Any member of a swarm can invent versions, and keys to sign them. So a report raises an alarm only if this node has a
file or manifest of that version, and each teammate's reports are rate limited. Conflicts that this node finds itself
are not limited.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import MalformedData
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.base.util.token_bucket import PeerRateLimiter
from p2pmods.store.trust.manifest import open_manifest

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.proxy.fetch.cache_contents import LocalFiles
    from p2pmods.proxy.ingest.private_module_verifier import ManifestVerifier
    from p2pmods.store.trust.manifest import Manifest

# Rate limits, as reports per second and burst size, at three stages: reports that are parsed, valid new reports that
# are accepted, and accepted reports that are forwarded. The forwarding limit is the lowest, so that one teammate's
# fabricated reports cannot use up a forwarding node's allowance at other nodes, which it needs for the conflicts that
# it finds itself.
PARSE_RATE_PER_PEER: Final = (1.0, 100.0)
PARSE_RATE: Final = (10.0, 1000.0)
ACCEPT_RATE_PER_PEER: Final = (1 / 600, 20.0)
ACCEPT_RATE: Final = (1 / 60, 200.0)
FORWARD_RATE_PER_PEER: Final = (1 / 600, 5.0)
FORWARD_RATE: Final = (1 / 60, 50.0)
_MAX_SEEN: Final = 1000  # Pairs of manifests that are remembered as already reported.


class ConflictReports:
    """Handles teammates' reports of conflicting manifests."""

    def __init__(self, local_files: LocalFiles, manifests: ManifestVerifier) -> None:
        self._local_files = local_files
        self._manifests = manifests
        self._lock = trio.Lock()  # Without it, concurrent reports could exceed the rate limits.
        self._parse_limit = PeerRateLimiter(PARSE_RATE_PER_PEER, PARSE_RATE)
        self._accept_limit = PeerRateLimiter(ACCEPT_RATE_PER_PEER, ACCEPT_RATE)
        self._forward_limit = PeerRateLimiter(FORWARD_RATE_PER_PEER, FORWARD_RATE)
        self._seen: BoundedDict[frozenset[Manifest], None] = BoundedDict(_MAX_SEEN)

    async def on_report(self, peer: str, module: ModuleVersion, first: bytes, second: bytes) -> bool:
        """Handle `peer`'s report of two conflicting manifests. Return whether to forward it to other teammates."""
        async with self._lock:
            now = trio.current_time()
            if not self._accept_limit.has_token(peer, now=now) or not self._parse_limit.allow(peer, now=now):
                return False
            try:
                signed_first, signed_second = open_manifest(first, module), open_manifest(second, module)
            except MalformedData:
                return False
            pair = frozenset((signed_first.manifest, signed_second.manifest))
            if self._manifests.read(module) is not None or self._local_files.has_version(module):
                is_new = await self._manifests.report_conflict(signed_first, signed_second)
            else:
                is_new = pair not in self._seen and signed_first.manifest.contradicts(signed_second.manifest)
            if not is_new:
                return False
            self._seen[pair] = None
            self._accept_limit.allow(peer, now=now)
            return self._forward_limit.allow(peer, now=now)

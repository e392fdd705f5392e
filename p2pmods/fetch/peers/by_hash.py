"""Finds a file by its `h1:` hash: on this machine, on a peer or at the upstream."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.errors import (
    PeerError,
    Poisoned,
    Refused,
    SourceError,
    StoreChanged,
    StoreError,
    Tombstoned,
    Unavailable,
)
from p2pmods.gomod.h1 import h1_digest
from p2pmods.trust.evidence import Source, SourceKind

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.gomod.module import FileKey
    from p2pmods.ingest.ingester import Intake
    from p2pmods.ingest.outcome import Served
    from p2pmods.ingest.prover import Proofs
    from p2pmods.ingest.spool import Spool
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store
    from p2pmods.upstream.goproxy_list import Upstream

WRONG_AT_MOST: Final = 3  # How many peers may send the wrong content for one hash before the node stops asking.

log = structlog.get_logger()


class HeldByHash:
    """Finds local `.mod` files and zips by hash, whether or not they are verified.

    `uncommitted` returns a file that is not in the store yet.
    """

    def __init__(
        self,
        store: Store,
        module_cache: ModuleCache | None,
        upstream: Upstream,
        intake: Intake,
        proofs: Proofs,
        uncommitted: Callable[[FileKey], Served | None],
    ) -> None:
        self._store = store
        self._module_cache = module_cache
        self._upstream = upstream
        self._intake = intake
        self._proofs = proofs
        self._uncommitted = uncommitted

    async def find(self, key: FileKey, h1: str) -> Served | None:
        """Return the file with this hash from the store or Go's module cache, or None."""
        with suppress(StoreError, Poisoned, Tombstoned):
            self._store.check_allowed(key)
            pending = self._uncommitted(key)
            if pending is not None and pending.h1 == h1:
                return pending
            for held in self._store.held(key):
                if held.h1 == h1:
                    with suppress(StoreChanged):
                        return self._intake.from_store(held)
            if (pinned := await self.find_pinned(key, h1)) is not None:
                return pinned
            path = None if self._module_cache is None else self._module_cache.find(key)
            # Check the hash that `go` recorded first, or peers could make this node read its whole module cache.
            if path is not None and self._noted(key) in (None, h1):
                found = await trio.to_thread.run_sync(self._store.pinned.verify, key, h1, path)
                return None if found is None else self._intake.from_store(found)
        return None

    def has(self, key: FileKey, h1: str) -> bool:
        """Return whether `find` would probably succeed, without reading a zip. Blocks briefly."""
        with suppress(StoreError, Poisoned, Tombstoned):
            self._store.check_allowed(key)
            if self._store.pinned.has(key, h1) or any(held.h1 == h1 for held in self._store.held(key)):
                return True
            return self._noted(key) == h1
        return False

    def _noted(self, key: FileKey) -> str | None:
        """Return the hash that `go` has recorded for the file in its module cache."""
        return None if self._module_cache is None else self._module_cache.h1_of(key)

    async def find_pinned(self, key: FileKey, h1: str) -> Served | None:
        """Return the file pinned with this hash, unless a checksum record contradicts it. Raises StoreError."""
        if not self._store.pinned.has(key, h1):
            return None
        expected_hashes = self._proofs.known(key) if self._upstream.is_offline else await self._proofs.statements(key)
        if any(expected.h1 != h1 for expected in expected_hashes):
            return None
        found = await trio.to_thread.run_sync(self._store.pinned.find, key, h1)
        return None if found is None else replace(self._intake.from_store(found), lasting=False)


async def receive_by_hash(
    intake: Intake,
    mesh: Mesh,
    key: FileKey,
    h1: str,
    accept: Callable[[Spool, Source], Awaitable[Served]],
    *,
    through_others: bool = True,
) -> Served | None:
    """Download the file with this hash from a peer. Return the result of `accept`, or None if no peer has it.

    A peer whose file is refused is banned, and the next one is tried. `accept` takes ownership of the spool unless it
    raises. With `allow_relay`, directors in a team may fetch the file from nodes that this one cannot reach.
    """
    digest = h1_digest(h1)
    rejected_peers: list[str] = []
    spool, found = intake.spool(), None
    try:
        while found is None and digest is not None and len(rejected_peers) < WRONG_AT_MOST:
            try:
                spool.restart()  # the previous peer may have sent a partial or wrong file
                node = await mesh.by_hash.fetch(key, digest, spool, but=rejected_peers, through_others=through_others)
                found = await accept(spool, Source(SourceKind.PEER, node, time.time()))
            except (PeerError, StoreError, Unavailable):
                break
            except Refused as error:
                blame(mesh, error.source, error.reason)
                rejected_peers.append(error.source)
    finally:
        if found is None:
            spool.discard()
    return found


async def named_from_upstream(intake: Intake, upstream: Upstream, key: FileKey, h1: str) -> Served | None:
    """Download a file from the upstream for commands whose go.sum has `h1`. Return None on a mismatch or error."""
    spool, found = intake.spool(), None
    try:
        with suppress(SourceError, StoreError):
            found = await upstream.fetch_file(
                key, spool, lambda source: intake.take_pinned(key, spool.content(), source, h1)
            )
    finally:
        if found is None:
            spool.discard()
    return found


def blame(mesh: Mesh, node: str, reason: str) -> None:
    """Log and ban a peer that sent wrong data."""
    log.info("rejected a file from a peer", peer=node, reason=reason)
    mesh.blame.strike(node)

"""Decides when the private files that were copied for teammates are deleted.

They are stored by hash, where the store's eviction does not reach them. A copy that an upgrade has superseded stays
while there is room, so that the upgrade can be reverted during an outage.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import accumulate
from typing import TYPE_CHECKING

from p2pmods.builds.replication.copier import SIZE_TOLERANCE
from p2pmods.protocol.replication.needs import Need
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from p2pmods.builds.replication.plan import Plan, Planner
    from p2pmods.store.store import Store


def evict_private_copies(planner: Planner, before: Plan, plan: Plan) -> None:
    """Delete the copies that `plan` has no room for, or whose member no longer takes part. Blocks."""
    store, pinned = planner.store, planner.store.pinned
    sizes = accumulate(need.size for need in plan.private)
    kept = [need for need, size in zip(plan.private, sizes, strict=True) if size <= pinned.max_copy_bytes]
    withdrawn = [need for need, member in before.private.items() if member not in plan.partners]
    missing = sum(need.size * SIZE_TOLERANCE for need in kept if not pinned.has(need.key, need.h1))
    shortage = pinned.used_bytes() + missing - pinned.max_copy_bytes
    if not withdrawn and shortage <= 0 and (not plan.announced or pinned.used_bytes() <= plan.room):
        return
    own = (need for project in planner.projects.all() for need in (*project.needs(), *project.rest))
    needed = {need.name for need in (*kept, *own)}
    for need in withdrawn:
        if need.name not in needed:
            store.drop_copy(need.key, need.h1)
    spare = [need for need in _copies(store) if need.name not in needed] if plan.announced else []
    excess = max(shortage, sum(need.size for need in spare) - plan.room)
    for need in spare:
        if excess > 0:
            store.drop_copy(need.key, need.h1)
            excess -= need.size


def _copies(store: Store) -> list[Need]:
    """Return the pinned files from peers that no local build has used, the oldest first."""
    found = []
    for module in {key.module for key, _ in store.pinned.hashes()}:
        with suppress(OSError):
            found += store.pinned.files_for(module)
    copies = [file for file in found if file.source.kind is SourceKind.PEER and store.pinned.is_expendable(file.path)]
    copies.sort(key=lambda file: file.source.at)
    return [Need(str(file.key), file.h1 or "", file.size) for file in copies]

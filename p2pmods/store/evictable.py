"""List the files whose deletion would free space. `deletion_rule.py` decides which of them may go."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from p2pmods.base.concurrency.supervision import stop_if_cancelled
from p2pmods.base.errors import StoreError

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredFile, StoredZip


class EvictableFile(NamedTuple):
    """A file as it was listed. `evict` takes a reason, and returns the bytes freed, or 0 after a new use."""

    row: StoredFile
    last_used: float
    evict: Callable[[str], int]
    has_stray_copy: bool = False
    has_unknown_source: bool = False


def evictable_files(store: Store) -> list[EvictableFile]:
    """Return the `evictable_zips` and the pinned files, except hard links. Blocks. Raises StoreError."""
    files = []
    for entry in evictable_zips(store):
        stop_if_cancelled()
        if (row := store.file_rows.get(entry.key, is_scan=True)) is not None:
            evict = partial(store.evict, entry)
            files.append(EvictableFile(row, entry.last_used, evict, has_stray_copy=entry.in_module_cache))
    for row in store.pinned.all_files():
        last_used = store.pinned.last_used(row)
        evict = partial(store.evict_pinned, row, last_used=last_used)
        files.append(EvictableFile(row, last_used, evict, has_unknown_source=store.pinned.has_unknown_source(row)))
    store.linked.count()
    return [file for file in files if not store.linked.includes(file.row)]


def evictable_zips(store: Store) -> list[StoredZip]:
    """Return the zips in the store, except published ones. Blocks."""
    with suppress(StoreError):  # The disk may be full. `Store.evict` spares a zip whose request is unsaved.
        store.traffic.flush()
    page, after = store.zips_page(None)
    found = page
    while after is not None:
        stop_if_cancelled()
        page, after = store.zips_page(after)
        found += page
    return found

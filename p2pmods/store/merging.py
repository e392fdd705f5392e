"""Adds what a finished parallel node has stored to the original store. See `datadir/parallel.py`.

Each file keeps its source and evidence, and is committed by the usual rules, so it never replaces a better verified
one. A block by the parallel node's upstream is not merged, because that proxy's policy says nothing about another.

A change counts from the time at which the parallel node made it, not from the merge. So it never undoes a later
`p2pmods rm` or `p2pmods alarms clear`.
"""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency.supervision import stop_if_cancelled
from p2pmods.base.errors import HashMismatch
from p2pmods.config.policy.marks import MarkState, VersionRefused
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.parallel import add_missing_files
from p2pmods.store.index.recovery import walk
from p2pmods.store.index.timeline import Timeline
from p2pmods.store.trust.evidence import SourceKind
from p2pmods.store.trust.file_verification import admit_again

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.config.policy.marks import Mark
    from p2pmods.store.store import Store
    from p2pmods.store.types import Alarm, StoredFile

# Seconds. The parallel node has already tried, and this node's command should not look up another command's modules.
PROOF_DELAY: Final = 3600.0


def merge_store(store: Store, other: Store, since: float, is_public: Callable[[str], bool]) -> None:
    """Add to `store` what `other` has gained `since` its snapshot. Blocks. Raises StoreError.

    The caller must first add the other node's privacy records. It is safe to repeat an interrupted call.
    """
    with fs.as_store_error("merge", other.data):
        order = _Order(store, other, since)
        add_missing_files(other.data / DeclaredFile.EVIDENCE.file_name, store.data / DeclaredFile.EVIDENCE.file_name)
    _merge_alarms(store, other, order)  # They come first, so that an interruption leaves no mark without its alarm.
    _merge_marks(store, other, order)
    modules = _merge_files(store, other, order, is_public) | _merge_pinned(store, other, order)
    with fs.as_store_error("merge", other.data):
        for module in modules:
            for ours, theirs in (store.manifests, other.manifests), (store.copied_manifests, other.copied_manifests):
                if not ours.has(module) and (manifest := theirs.read(module)) is not None:
                    ours.save(manifest)
            witnesses = other.witnesses.path(module)
            if witnesses.exists() and not store.witnesses.path(module).exists():
                fs.rename(witnesses, store.witnesses.path(module))
    _merge_version_lists(store, other, since)
    store.file_rows.touch(other.file_rows.requested_since(since))


class _Order:
    """Decides which changes of a parallel node still count. The constructor blocks, and raises OSError."""

    def __init__(self, store: Store, other: Store, since: float) -> None:
        self.since = since
        self._store = store
        self._ours, self._theirs = Timeline(store.data), Timeline(other.data)
        self.allowed = self._theirs.lifted[MarkState.REMOVED]  # when the user requested each version there
        # The IDs of the alarms that belong to a mark. Those are not raised again while it is in effect.
        self._mark_alarms = {f"{mark.state.value}:{mark.module}" for mark in store.all_marks()}

    def keeps_unblock(self, module: ModuleVersion) -> bool:
        return not self._is_removed_after(module, self.allowed[module])

    def keeps_file(self, file: StoredFile) -> bool:
        """After a removal, `p2pmods get` would download a file again, but could not bring back a published one."""
        module, at = file.key.module, file.source.at
        if file.source.kind is not SourceKind.PUBLISHED:
            at = max(at, self.allowed.get(module, 0.0))
        return not self._is_removed_after(module, at)

    def keeps_mark(self, mark: Mark) -> bool:
        return mark.at >= self.since and mark.at > self._ours.lifted[mark.state].get(mark.module, 0.0)

    def keeps_alarm(self, alarm: Alarm) -> bool:
        raised, cleared = self._theirs.raised.get(alarm.id, alarm.since), self._ours.cleared.get(alarm.id, 0.0)
        is_cleared = cleared >= raised or (cleared >= self.since and alarm.id in self._mark_alarms)
        return raised >= self.since and not alarm.acknowledged and not is_cleared

    def _is_removed_after(self, module: ModuleVersion, at: float) -> bool:
        """A removal that is dated in the future is an old one, from before the clock was set back."""
        times = [mark.at for mark in self._store.marks(module) if mark.state is MarkState.REMOVED]
        times.append(self._ours.removed.get(module, 0.0))  # It may have been undone since.
        return any(max(at, self.since) <= removed <= time.time() for removed in times)


def _merge_alarms(store: Store, other: Store, order: _Order) -> None:
    for alarm in filter(order.keeps_alarm, other.side_tables.alarms()):
        store.alarms.raise_alarm(alarm.id, alarm.text, alarm.evidence)


def _merge_marks(store: Store, other: Store, order: _Order) -> None:
    """Merge the withdrawn versions, and the removals that the user has undone."""
    for module in order.allowed:
        store.lift_tombstone(module, partial(order.keeps_unblock, module))
    for mark in other.all_marks():
        if mark.state in (MarkState.POISONED, MarkState.MALWARE) and order.keeps_mark(mark):
            store.add_mark(mark)


def _merge_files(store: Store, other: Store, order: _Order, is_public: Callable[[str], bool]) -> set[ModuleVersion]:
    """Merge the files in `modules/`, where a parallel node has only new ones, and return their versions."""
    merged = set[ModuleVersion]()
    for key, _ in walk(other.modules):
        stop_if_cancelled()
        file = other.file_rows.get(key, is_scan=True)
        if file is None or not file.sha256:  # The node was killed during the commit.
            continue
        if not order.keeps_file(file):
            continue
        with suppress(HashMismatch, VersionRefused):
            verified = admit_again(key, file.size, file.sha256, file.h1, file.source, file.evidence)
            is_replaceable = all(each.is_replaceable(verified, is_public) for each in (store, other))
            stored = store.commit(verified, file.path, is_replaceable=is_replaceable)
            if not stored.proven:
                store.postpone_proofs({key.module: PROOF_DELAY})
            merged.add(key.module)
    return merged


def _merge_pinned(store: Store, other: Store, order: _Order) -> set[ModuleVersion]:
    merged = set[ModuleVersion]()
    for row in other.pinned.all_files():
        stop_if_cancelled()
        if row.h1 is None or row.source.at < order.since or store.pinned.has(row.key, row.h1):
            continue
        if order.keeps_file(row) and (file := other.pinned.find(row.key, row.h1)) is not None:
            with suppress(VersionRefused):
                store.pinned.keep_replaced(replace(file, source=row.source))
                merged.add(row.key.module)
    return merged


def _merge_version_lists(store: Store, other: Store, since: float) -> None:
    for path, query in other.upstream_lists.saved_since(since):
        theirs = other.upstream_lists.load_response(path, query)
        ours = store.upstream_lists.load_response(path, query)
        if theirs is not None and (ours is None or ours.source.at < theirs.source.at):
            store.upstream_lists.save_response(path, query, theirs)
        if (highest := other.upstream_lists.highest(path)) is not None:
            store.record_versions(path, [highest])

"""Records what the store serves and when each file was last requested, and saves that in batches."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency.request_context import is_for_guest
from p2pmods.base.errors import StoreError

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.store.core import StoreCore
    from p2pmods.store.index.upstream_verdicts import Verdicts
    from p2pmods.store.index.zip_checks import ZipChecks
    from p2pmods.store.trust.evidence import SourceKind

UPLOAD_COUNTER: Final = "given"


class TrafficRecorder:
    """Keeps its records in memory until a flush, so that a cache hit does not wait for the disk."""

    def __init__(self, core: StoreCore, verdicts: Verdicts, zip_checks: ZipChecks) -> None:
        self._core = core
        self._verdicts = verdicts
        self._zip_checks = zip_checks
        self.requested: dict[FileKey, float] = {}  # request times that are not in the index yet
        self._flushed_at = core.clock()

    def record_request(self, key: FileKey) -> None:
        if not is_for_guest():
            self.requested[key] = self._core.clock()

    def count_served(self, kind: SourceKind, size: int) -> None:
        """Count a response of `size` bytes as served from a source of this kind."""
        self._core.counters.add(kind.value, 1, size)
        self._flush_if_due()

    def count_upload(self, size: int, files: int = 1) -> None:
        self._core.counters.add(UPLOAD_COUNTER, files, size)
        self._flush_if_due()

    @property
    def has_unsaved_counts(self) -> bool:
        """Whether a crash would lose traffic counts. Requests flush them only while more requests keep coming."""
        return self._core.counters.has_unsaved or self._core.unused_files.has_unsaved

    def flush(self) -> None:
        """Save the counters, verdicts and request times. Blocks. Raises StoreError."""
        for _ in range(0, len(self.requested) + 1, self._core.limits.flush_batch_size):
            self._flush_batch()

    def _flush_batch(self) -> bool:
        """Save the counters, the verdicts and one batch of request times. Return whether there may be more."""
        self._core.unused_files.flush()
        self._core.counters.flush()
        self._verdicts.flush()
        self._zip_checks.flush()
        requested = dict(itertools.islice(self.requested.copy().items(), self._core.limits.flush_batch_size))
        if requested:
            self._core.rows.touch(requested)
        # Remove them only now that the rows have the times; `Evictor` relies on it.
        for key, at in requested.items():
            if self.requested.get(key) == at:
                self.requested.pop(key, None)
        return len(requested) == self._core.limits.flush_batch_size

    def _flush_if_due(self) -> None:
        # Use the absolute value, because the clock may have been set back.
        if abs(self._core.clock() - self._flushed_at) <= self._core.limits.flush_interval:
            return
        try:
            if self._flush_batch():
                return  # The next request flushes another batch.
        except StoreError as error:
            self._core.disk_error = str(error)
        self._flushed_at = self._core.clock()

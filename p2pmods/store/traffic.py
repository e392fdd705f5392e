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

    def record_request(self, key: FileKey) -> None:
        if not is_for_guest():
            self.requested[key] = self._core.clock()

    def count_served(self, kind: SourceKind, size: int) -> None:
        """Count a response of `size` bytes as served from a source of this kind."""
        self._core.counters.add(kind.value, 1, size)

    def count_upload(self, size: int, files: int = 1) -> None:
        self._core.counters.add(UPLOAD_COUNTER, files, size)

    @property
    def has_unsaved_counts(self) -> bool:
        """Whether a crash would lose traffic counts."""
        return self._core.counters.has_unsaved or self._core.unused_files.has_unsaved

    def flush(self) -> None:
        """Save the counters, verdicts and request times. Blocks. Raises StoreError."""
        try:
            self._core.unused_files.flush()
            self._core.counters.flush()
            self._verdicts.flush()
            self._zip_checks.flush()
            for _ in range(0, len(self.requested), self._core.limits.flush_batch_size):
                self._flush_request_times()
        except StoreError as error:
            self._core.disk_error = self._core.disk_error or str(error)
            raise

    def _flush_request_times(self) -> None:
        """Save one batch of request times."""
        requested = dict(itertools.islice(self.requested.copy().items(), self._core.limits.flush_batch_size))
        self._core.rows.touch(requested)
        # Remove them only now that the rows have the times; `Evictor` relies on it.
        for key, at in requested.items():
            if self.requested.get(key) == at:
                self.requested.pop(key, None)

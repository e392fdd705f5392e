"""Completes a zip from the upstream, after the peer that was sending it has gone.

A node that takes over a lease has usually received much of the zip already, and requests only the missing ranges.
The rest came from an untrusted peer, so the result is a candidate, as in `delta.py`: nobody may read it until it has
passed the strict reader and matches the checksum database. Otherwise, the whole zip is downloaded.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.errors import P2pmodsError, ZipRefused, describe_error
from p2pmods.protocol.transfer.messages import PIECE_SIZE
from p2pmods.sources.upstream.proxy.ranges import RangesFailed

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.transfer.incoming_files import IncomingFile
    from p2pmods.mesh.transfer.piece_buffer import PieceBuffer
    from p2pmods.proxy.fetch.delta import Deltas
    from p2pmods.proxy.ingest.spool import Spool
    from p2pmods.sources.upstream.proxy.ranges import RemoteZip
    from p2pmods.store.trust.file_verification import CheckedFile

MIN_REUSED: Final = 4 * PIECE_SIZE  # Bytes. Less is not worth a round trip, or a zip that cannot be streamed.
_COPY_SIZE: Final = 1 << 20  # bytes copied between two checkpoints

log = structlog.get_logger()


@dataclass(slots=True)
class ResumedDownload:
    """Builds the zip `key` in `spool` from `received` and the upstream. `incoming` is how peers read `spool`."""

    deltas: Deltas
    key: FileKey
    received: PieceBuffer
    spool: Spool
    incoming: IncomingFile | None
    checked: CheckedFile | None = None  # None unless the zip in `spool` is a candidate that has passed
    savings: None = None  # Only a delta reports any.

    def is_possible(self) -> bool:
        """Return whether enough has arrived, and the record is known. Anybody can write a go.sum."""
        parts = self.received.ranges()
        is_enough = sum(map(len, parts)) >= MIN_REUSED and len(parts) <= self.deltas.limits.max_ranges
        return is_enough and bool(self.deltas.prover.cached_hashes(self.key))

    async def run(self, remote: RemoteZip) -> bool:
        """Like `DeltaDownload.run`."""
        self.checked = None
        if trio.current_time() < remote.host.no_ranges_until:
            return False
        try:
            self._report_progress()
            await remote.read_tail(1, self._write_at, lambda: True)  # The response states the size.
        except RangesFailed as error:
            self._log_failure(error)
        else:
            if remote.is_whole or await self._try_to_complete(remote):
                return True
        if not remote.is_whole:  # Peers have read nothing of a candidate, so they need not notice that it is gone.
            self.spool.restart()
        (self.incoming or self.spool).restart()
        return False

    async def _try_to_complete(self, remote: RemoteZip) -> bool:
        try:
            await self._complete(remote)
        except* P2pmodsError as errors:
            self._log_failure(errors.exceptions[0])
        return self.checked is not None

    async def _complete(self, remote: RemoteZip) -> None:
        parts = self.received.ranges()
        if parts[-1].stop > remote.size:
            raise ZipRefused("the upstream has a shorter zip")
        for part in parts:
            for at in part[::_COPY_SIZE]:
                self._write_at(at, self.received.storage.read(at, min(_COPY_SIZE, part.stop - at)))
                await trio.lowlevel.checkpoint()
        await remote.read(_gaps(parts, remote.size - 1), self._write_at)
        if self.incoming is not None:
            self.incoming.finish()  # Peers now wait for the check, however long it takes.
        checked = await self.deltas.ingester.check_candidate(self.key, self.spool.content())
        if {expected.h1 for expected in self.deltas.prover.cached_hashes(self.key)} != {checked.h1}:
            raise ZipRefused("the result does not have the expected hash")
        log.debug("resumed a peer's download", file=str(self.key), reused=remote.size - remote.received)
        self.checked = checked

    def _write_at(self, offset: int, data: bytes) -> None:
        self.spool.write_at(offset, data)
        self._report_progress()

    def _report_progress(self) -> None:
        if self.incoming is not None:
            self.incoming.on_delta_progress()

    def _log_failure(self, error: BaseException) -> None:
        log.debug("cannot resume; downloading the whole zip", file=str(self.key), reason=describe_error(error))


def _gaps(parts: Sequence[range], end: int) -> list[range]:
    """Return the ranges before `end` that the sorted `parts` leave out."""
    starts, stops = [0, *(part.stop for part in parts)], [*(part.start for part in parts), end]
    return [range(start, stop) for start, stop in zip(starts, stops, strict=True) if start < stop]

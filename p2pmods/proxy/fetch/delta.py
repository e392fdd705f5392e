"""Delta downloads: builds a zip from a cached version of the same module, the *base*, and the parts that changed.

1. Request the end of the zip, which holds its central directory. If the proxy ignores the range, its response is
   the plain download.
2. Plan which entries to copy from the base (`go/gomod/zip_delta.py`), and download the rest by range while copying.
3. Check the candidate as strictly as a zip from a peer, and compare it with a hash from go.sum or the checksum
   database.

If a step fails, or would take longer than it saves, the whole zip is downloaded. That raises no alarm and blames
nobody, because the base is as likely to be the cause as the upstream.
"""

from __future__ import annotations

import os
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.request_context import FetchPurpose, current_context
from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.concurrency.waiting_clients import has_waiting_client
from p2pmods.base.errors import P2pmodsError, ZipRefused, describe_error
from p2pmods.go.gomod.module import FileKey, escape_path
from p2pmods.go.gomod.paths import split_path_version
from p2pmods.go.gomod.zip_delta import DeltaPlan, nearest_version, plan_delta, splice
from p2pmods.go.gomod.zip_reader_limits import ZipLimits
from p2pmods.go.gomod.zipdirectory import Directory, read_directory
from p2pmods.sources.upstream.proxy.ranges import RangesFailed
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.layout import VERSIONS_DIR, parse_names
from p2pmods.store.trust.evidence import Delta

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from p2pmods.go.gomod.zipdirectory import PRead
    from p2pmods.mesh.transfer.incoming_files import IncomingFile
    from p2pmods.proxy.fetch.limits import DeltaLimits
    from p2pmods.proxy.ingest.ingester import Ingester
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.proxy.ingest.spool import Spool
    from p2pmods.sources.upstream.proxy.hosts import UpstreamHost
    from p2pmods.sources.upstream.proxy.ranges import RemoteZip
    from p2pmods.store.trust.file_verification import CheckedFile

# A plan needs several times the size of both directories in memory. This allows about 60,000 files.
_ZIP_LIMITS: Final = ZipLimits(max_directory_size=8 << 20)
_READ_BUFFER_SIZE: Final = 128 << 10  # bytes of the base per read, so that one system call covers many small files

log = structlog.get_logger()


@dataclass(frozen=True, slots=True, kw_only=True)
class Deltas:
    """What all delta downloads share. `caches` are directories in the layout of a proxy that may have a base."""

    caches: Sequence[Path]
    prover: Prover
    ingester: Ingester
    limits: DeltaLimits
    peer_downloads: Callable[[], int]  # Returns how many zips peers are known to be downloading from the upstream.
    # The zips that are planned or copied at a time. That is mostly Python code, so more would only take more memory.
    workers: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(2))

    def prepare(
        self, key: FileKey, h1: str | None, spool: Spool, incoming: IncomingFile | None
    ) -> DeltaDownload | None:
        """Return a delta download into `spool`, or None if the zip has no base or its hash cannot be known."""
        if h1 is None and not self.prover.needs_proof(key):
            return None
        for path in (key.module.path, *_previous_major(key.module.path)):
            zips = self._cached_zips(path)
            zips.pop(key.module.version, None)  # Such a copy has just been rejected.
            if (version := nearest_version(key.module, zips)) is not None:
                return DeltaDownload(self, key, h1, f"{path}@{version}", zips[version], spool, incoming)
        return None

    def _cached_zips(self, path: str) -> dict[str, Path]:
        zips: dict[str, Path] = {}
        escaped = escape_path(path)
        for cache in self.caches:
            with suppress(OSError):
                names = os.listdir(f"{cache}/{escaped}/{VERSIONS_DIR}")  # noqa: PTH208  # Paths are slow to make.
                for key, _ in parse_names(escaped, (name for name in names if name.endswith(".zip"))):
                    zips.setdefault(key.module.version, cache / key.url_path)
        return zips


def _previous_major(path: str) -> list[str]:
    """Return the module's path in the previous major version, or an empty list if `path` has no such suffix."""
    prefix, suffix = split_path_version(path) or (path, "")
    if suffix == "/v2":
        return [prefix]
    return [f"{prefix}/v{int(suffix[2:]) - 1}"] if suffix.startswith("/v") and len(suffix) < 10 else []


class _BeforeTail(Exception):
    """The central directory begins at `offset`, before the part of the zip that has been downloaded."""

    def __init__(self, offset: int) -> None:
        self.offset = offset


@dataclass(slots=True)
class DeltaDownload:
    """The delta download of one zip. `h1` is its hash in go.sum, and `incoming` is how peers read `spool`."""

    deltas: Deltas
    key: FileKey
    h1: str | None
    base: str
    base_file: Path
    spool: Spool
    incoming: IncomingFile | None
    # The results of `run`. They are None unless the zip in `spool` is a candidate that has passed.
    checked: CheckedFile | None = None
    savings: Delta | None = None

    async def run(self, remote: RemoteZip) -> bool:
        """Try to get the zip from one proxy. Returns False, with an empty spool, if a plain download must follow.

        Raises UpstreamFailed only as a plain download would, and StoreError.
        """
        self.checked = self.savings = None
        with ExitStack() as stack, error_boundary("a delta download", expected=P2pmodsError, file=str(self.key)):
            try:
                # The open file stays readable if it is evicted.
                descriptor, status = fs.open_regular(self.base_file)
                base = stack.enter_context(os.fdopen(descriptor, "rb", _READ_BUFFER_SIZE))
                host, is_worthwhile = remote.host, partial(self._is_worthwhile, remote.host, status.st_size)
                if not is_worthwhile(parallel=host.link.connections):  # Other downloads may be about to start.
                    return False

                def read_base(offset: int, length: int) -> bytes:
                    base.seek(offset)
                    return base.read(length)

                directory = await trio.to_thread.run_sync(read_directory, status.st_size, read_base, _ZIP_LIMITS)
                if not self._known_hashes():
                    self.deltas.prover.start(self.key.module)  # even during a burst, which defers other lookups
                self._report_progress()
                tail_size = self._guess_tail_size(directory)
                await remote.read_tail(tail_size, self._write_at, lambda: is_worthwhile(parallel=host.zip_downloads))
            except (OSError, ZipRefused, RangesFailed) as error:
                self._log_failure(error)
            else:
                if remote.is_whole or await self._try_to_build(remote, directory, read_base):
                    return True
        if not remote.is_whole:  # Peers have read nothing of a candidate, so they need not notice that it is gone.
            self.spool.restart()
        (self.incoming or self.spool).restart()
        return False

    async def _try_to_build(self, remote: RemoteZip, base: Directory, read_base: PRead) -> bool:
        try:
            await self._build(remote, base, read_base)
        except* (P2pmodsError, OSError) as errors:
            self._log_failure(errors.exceptions[0])
        return self.checked is not None

    async def _build(self, remote: RemoteZip, base: Directory, read_base: PRead) -> None:
        """Complete the candidate whose tail is in the spool, and set `checked` if it has the expected hash."""
        deltas, host = self.deltas, remote.host
        plan = await self._plan(remote, base)
        saved = remote.size - sum(map(len, plan.ranges))
        gain = self._gain(host, remote.size, saved, requests=len(plan.ranges), parallel=host.zip_downloads)
        gain -= max(plan.unpacked - remote.size, 0) / deltas.limits.inflate_rate
        if gain <= 0 and plan.ranges:
            return
        if not self._known_hashes():
            shortest, longest = deltas.limits.hash_timeout
            with trio.move_on_after(min(max(gain * host.zip_downloads, shortest), longest)):
                await deltas.prover.expected_hashes(self.key, is_required=True)
        if not self._known_hashes():
            return
        async with trio.open_nursery() as nursery:
            nursery.start_soon(remote.read, plan.ranges, self._write_at)
            pieces = splice(plan, read_base)
            async with deltas.workers:
                while piece := await trio.to_thread.run_sync(partial(next, pieces, None)):
                    self._write_at(*piece)
        del plan, pieces  # The check needs as much memory again.
        if self.incoming is not None:
            self.incoming.finish()  # Peers now wait for the check, however long it takes.
        checked = await deltas.ingester.check_candidate(self.key, self.spool.content())
        if self._known_hashes() != {checked.h1}:
            raise ZipRefused("the result does not have the expected hash")
        self.checked = checked
        if remote.received < remote.size:
            self.savings = Delta(self.base, remote.size - remote.received)

    async def _plan(self, remote: RemoteZip, base: Directory) -> DeltaPlan:
        """Plan the delta. If the tail was too short for the central directory, download the rest of that first."""
        limits, missing = self.deltas.limits, remote.size - remote.received
        rate, round_trip = self._link(remote.host, remote.host.link.connections)
        min_gap = rate * (round_trip + limits.request_cost)

        def read_tail(offset: int, length: int) -> bytes:
            if offset < missing:
                raise _BeforeTail(offset)
            return self.spool.read(offset, length)

        def plan() -> DeltaPlan:
            new = read_directory(remote.size, read_tail, _ZIP_LIMITS)
            return plan_delta(new, base, missing, min_gap=min_gap, max_ranges=limits.max_ranges)

        while True:  # at most three times: for a comment, a zip64 record and the directory
            try:
                return await trio.to_thread.run_sync(plan, limiter=self.deltas.workers)
            except _BeforeTail as before:
                await remote.read([range(before.offset, missing)], self._write_at)
                missing = before.offset

    def _is_worthwhile(self, host: UpstreamHost, size: int, *, parallel: int) -> bool:
        """Return whether a delta from a base of `size` bytes is likely to pay, before its directory is known."""
        saved = size * self.deltas.limits.expected_reuse
        gain = self._gain(host, size, saved, requests=host.link.connections + 1, parallel=parallel)
        return gain > 0 and trio.current_time() >= host.no_ranges_until

    def _gain(self, host: UpstreamHost, size: int, saved: float, *, requests: int, parallel: int) -> float:
        """Return the seconds gained by not downloading `saved` of a zip's `size` bytes, with this many `requests`."""
        limits = self.deltas.limits
        rate, round_trip = self._link(host, parallel)
        round_trips = max(requests - 1, 0) // host.link.connections  # more than a plain download needs
        return saved / rate - round_trips * round_trip - requests * limits.request_cost - size / limits.copy_rate

    def _link(self, host: UpstreamHost, parallel: int) -> tuple[float, float]:
        """Return the bandwidth, and the seconds that a round trip costs while this node has `parallel` downloads.

        While one download waits for a response, the others use its share of the bandwidth, so they share the cost.
        That includes the downloads of peers, which usually have the same uplink.
        """
        own, others = host.zip_downloads, self.deltas.peer_downloads()
        rate = host.link.rate(own / (own + others))
        if current_context().purpose is FetchPurpose.BACKGROUND and not has_waiting_client():
            rate = min(rate, self.deltas.limits.max_background_rate)
        return rate, host.link.round_trip / (parallel + others)

    def _guess_tail_size(self, base: Directory) -> int:
        """Return enough bytes for a directory with a few more files. Every name in it starts with the version."""
        growth = base.entries * (len(str(self.key.module)) - len(self.base))
        return int(max(len(base.data) + growth, 0) * 1.1) + 1024

    def _known_hashes(self) -> set[str]:
        return {proof.h1 for proof in self.deltas.prover.cached_hashes(self.key)}.union(filter(None, [self.h1]))

    def _write_at(self, offset: int, data: bytes) -> None:
        self.spool.write_at(offset, data)
        self._report_progress()

    def _report_progress(self) -> None:
        if self.incoming is not None:
            self.incoming.on_delta_progress()

    def _log_failure(self, error: BaseException) -> None:
        reason = describe_error(error)
        log.debug("delta failed; downloading the whole zip", file=str(self.key), base=self.base, reason=reason)

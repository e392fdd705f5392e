"""Reads from the bucket on behalf of builds, so that a slow or broken bucket costs them almost nothing.

A read is normally fail-fast, because the upstream can deliver the file too: it gives up when the bucket makes no
progress for a moment. The first failure opens a circuit breaker. Later reads then fail at once, while probes in the
background find out when the bucket works again.

A *last resort* read is for a caller that has no source left. It ignores the breaker and waits for a slow bucket. It
fails at once only if an earlier one has timed out, so an unreachable bucket delays an offline build only once.

While the bucket denies access, probes and background reads back off to one every few minutes.
"""

from __future__ import annotations

import math
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.backoff import FailureLog
from p2pmods.base.concurrency.request_context import current_context, is_command_offline
from p2pmods.base.concurrency.waiting_clients import has_waiting_client, has_waiting_command
from p2pmods.base.errors import MalformedData, NotFound, Refused, SourceError, Unavailable, printable
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.features.buckets.client import BUCKET, KeyWithheld, NoPermission, TooLarge
from p2pmods.features.buckets.layout import ID_KEY, PROBE_KEY
from p2pmods.sources.upstream.sink import NULL_LISTENER, BytesSink
from p2pmods.store.trust.evidence import Source, SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.features.buckets.client import Bucket
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.sources.upstream.sink import Sink, TransferListener

MAX_MISSES: Final = 4096  # versions that are remembered as missing
MAX_LISTED: Final = 500_000  # objects in one listing


class BucketReader:
    """Fail-fast and last-resort reads from `bucket`. They raise the same errors as its methods, and log them.

    `problem` is the failure that opened the circuit breaker, or None while it is closed. `denial` is set while
    the bucket denies even the objects that should exist. It leaves the breaker closed, because S3 also denies the
    read of a missing object if the credentials may not list.
    """

    def __init__(self, bucket: Bucket, nursery: Tasks) -> None:
        self.problem: SourceError | None = None
        self.denial: NoPermission | None = None
        self._readable_key = ID_KEY  # of the latest successful read
        self.bucket = bucket
        self._limits = bucket.limits
        self._nursery = nursery
        self._is_unreachable = False  # whether a last-resort read or a probe has timed out
        self._retried_at = -math.inf  # the start of the latest last-resort read that failed
        self._is_confirming = False
        self._denied_reads = 0  # background reads since the bucket began to deny access
        self._next_read_at = -math.inf  # of background work, while it does
        self._probes = 0  # probes since the bucket was last stable
        self._recovered_at = -math.inf
        self._misses: BoundedDict[ModuleVersion, float] = BoundedDict(MAX_MISSES)
        self._outage_log = FailureLog("failed to read from the bucket; using other sources", "the bucket works again")
        self._permission_log = FailureLog("the bucket denied a read; treating the object as missing")
        self._rejection_log = FailureLog("rejected an object from the bucket; using other sources")

    def source(self) -> Source:
        """Return the source of a file that has just been read. See `Source.shown_kind`."""
        return Source(SourceKind.IMPORT, self.bucket.url, time.time())

    async def get(self, key: str, limit: int, *, is_last_resort: bool = False) -> bytes:
        """Return an object of at most `limit` bytes."""
        sink = BytesSink()
        await self.download(key, sink, limit, is_last_resort=is_last_resort)
        return sink.getvalue()

    async def download(
        self, key: str, sink: Sink, limit: int, listener: TransferListener = NULL_LISTENER, *, is_last_resort: bool
    ) -> None:
        """Write an object of at most `limit` bytes to `sink`."""
        try:
            with self._attempt(is_last_resort=is_last_resort) as timeout:
                await self.bucket.download(key, sink, limit, listener, timeout=timeout)
        except TooLarge as error:
            self.reject(key, error.reason)
            raise
        self.denial, self._readable_key = None, key
        self._denied_reads, self._next_read_at = 0, -math.inf
        if not is_last_resort:  # A probe is not enough to announce a recovery, because it downloads nothing.
            self._outage_log.succeeded(bucket=self.bucket.url)

    async def names(self, prefix: str, is_wanted: Callable[[str], bool], *, is_last_resort: bool) -> list[str]:
        """Return the rest of each key under `prefix` for which `is_wanted` is true."""
        names: list[str] = []
        count = 0
        with self._attempt(is_last_resort=is_last_resort) as timeout, trio.move_on_after(self._limits.list_timeout):
            async for page in self.bucket.pages(prefix, timeout=timeout):
                names += (found.key.removeprefix(prefix) for found in page if is_wanted(found.key))
                if (count := count + len(page)) > MAX_LISTED:
                    break
            else:
                return names
        raise Unavailable(BUCKET, f"gave up listing {printable(prefix)} after {count} objects")

    def reject(self, key: str, reason: str) -> None:
        """Log that an object has failed verification, and ask the writer, if any, to replace it."""
        self._rejection_log.failed(reason, bucket=self.bucket.url, key=key)
        self.bucket.on_damaged.notify(key)

    @contextmanager
    def verifying(self, key: str) -> Iterator[Source]:
        """Yield the source of an object that has just been read, and reject the object if the block finds it invalid.

        Raises Refused. A refusal from another source, such as the cache, does not count against the object.
        """
        source = self.source()
        try:
            yield source
        except (Refused, MalformedData) as error:
            reason = error.reason if isinstance(error, Refused) else str(error)
            if isinstance(error, MalformedData) or error.source == source.id:
                self.reject(key, reason)
            raise Refused(BUCKET, reason) from error

    def record_miss(self, module: ModuleVersion) -> None:
        """Record that the bucket lacks a version, so that its other files and its record cost no round trip."""
        self._misses[module] = trio.current_time() + self._limits.miss_ttl

    def lacks(self, module: ModuleVersion) -> bool:
        """Return whether the version was missing a moment ago."""
        return trio.current_time() < self._misses.get(module, -math.inf)

    async def probe(self) -> None:
        """Send one request, which logs a wrong setting early and gets credentials."""
        await self._is_responsive()

    async def _is_responsive(self) -> bool:
        started = trio.current_time()
        try:
            with suppress(NotFound, NoPermission, TooLarge):
                await self.bucket.get(PROBE_KEY, 0)
        except SourceError as error:
            self._failed(error, started)
            return False
        self._is_unreachable = False
        return trio.current_time() - started < self._limits.fail_fast_timeout

    async def _wait_for_recovery(self) -> None:
        """Probe until the bucket responds promptly, and close the breaker. A relapse continues the backoff."""
        backoff = self._limits.probe_interval
        if trio.current_time() > self._recovered_at + backoff.max_delay:
            self._probes = 0
        while self.problem is not None:
            self._probes += 1
            is_denied = isinstance(self.problem, Refused)
            await trio.sleep((self._limits.denial_backoff if is_denied else backoff).delay(self._probes))
            if await self._is_responsive():
                self.problem, self._recovered_at = None, trio.current_time()

    @contextmanager
    def _attempt(self, *, is_last_resort: bool) -> Iterator[float]:
        """Raise if the read must not be tried. Otherwise yield the timeout for each step, and record the outcome."""
        if is_command_offline():
            raise Unavailable(BUCKET, "skipped because this command is in offline mode")
        started = trio.current_time()
        is_patient = is_last_resort and not self._is_unreachable
        # The outage may have ended, so each command that has no other source gets a short attempt.
        is_retry = is_last_resort and has_waiting_client() and self._retried_at < current_context().started_at
        if self.problem is not None and not (is_patient or is_retry):
            raise Unavailable(BUCKET, self.problem.reason, advice=self.problem.advice)
        self._space_out_denied_reads()
        try:
            yield self._limits.read_timeout if is_patient else self._limits.fail_fast_timeout
        except (NotFound, TooLarge, KeyWithheld):
            raise
        except NoPermission as error:
            # This is also S3's answer for a missing object if the credentials may read but not list.
            self._permission_log.failed(error.reason, bucket=self.bucket.url, hint=error.advice)
            if not self._is_confirming:
                self._is_confirming = True
                self._nursery.start_soon(self._confirm_denial, error)
            raise
        except SourceError as error:
            if is_last_resort:
                self._retried_at = started
            self._failed(error, started if is_last_resort else math.inf)
            raise

    def _space_out_denied_reads(self) -> None:
        """Raise Unavailable for a read that serves no command, if the bucket denies access and no retry is due."""
        denial = self.problem or self.denial
        is_for_command = has_waiting_command() or current_context().started_at < math.inf
        if not isinstance(denial, Refused) or is_for_command:
            return
        if trio.current_time() < self._next_read_at:
            raise Unavailable(BUCKET, denial.reason, advice=denial.advice)
        self._denied_reads += 1
        self._next_read_at = trio.current_time() + self._limits.denial_backoff.delay(self._denied_reads)

    async def _confirm_denial(self, denial: NoPermission) -> None:
        """Tell a missing permission from a missing object, by requesting objects that should exist."""
        readable_key = self._readable_key
        try:
            for key in dict.fromkeys((readable_key, ID_KEY)):  # The first may have been deleted.
                with suppress(NoPermission, NotFound, KeyWithheld):
                    with suppress(TooLarge):
                        await self.bucket.get(key, 0)
                    self.denial = None
                    return
            if readable_key == self._readable_key:  # Otherwise a read has just succeeded.
                self.denial = denial
        except SourceError:
            pass  # An outage says nothing about permissions.
        finally:
            self._is_confirming = False

    def _failed(self, error: SourceError, waiting_since: float) -> None:
        if self.problem is None:
            self._nursery.start_soon(self._wait_for_recovery)
        self.problem = error
        self._is_unreachable |= trio.current_time() - waiting_since > self._limits.connect_timeout
        self._outage_log.failed(
            error.reason, bucket=self.bucket.url, **({"hint": error.advice} if error.advice else {})
        )

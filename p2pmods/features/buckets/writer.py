"""The background task that copies a node's verified modules to the bucket.

It works through the queue in `store/index/bucket_queue.py` in *passes*: one whenever the cache has changed, and one
every few minutes in any case. `file_uploader.py` and `checksum_uploader.py` upload the objects.

The index remembers what has been uploaded, which is wrong once someone has emptied the bucket or pointed the same
URL at another server. So the bucket has a random ID, and the whole cache is queued again whenever that changes.

A writer deletes malware, because a reader that cannot reach the upstream would build it. It also deletes a version
that is both removed with `rm` and denied by a rule, which is how a team gets rid of a leaked secret. Either one alone
can be undone, so it must not destroy the last copy. The store's marks are the queue for deletions, so a restart or an
outage of the bucket loses nothing.
"""

from __future__ import annotations

import itertools
import secrets
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.backoff import Retry
from p2pmods.base.concurrency.supervision import error_boundary, internal_error_message
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import Refused, SourceError, StoreError, SumdbError
from p2pmods.base.problems import Problem
from p2pmods.config.policy.marks import MarkState
from p2pmods.config.settings.network_policy import NetworkPolicy, Purpose
from p2pmods.features.buckets.checksum_uploader import read_or_empty
from p2pmods.features.buckets.client import BUCKET, NoPermission
from p2pmods.features.buckets.layout import ID_KEY, named_key
from p2pmods.store.datadir.layout import parse_names

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence

    from p2pmods.base.reports.status import BucketUploadsReport
    from p2pmods.config.policy.marks import Mark
    from p2pmods.config.policy.rules import Rules
    from p2pmods.features.buckets.checksum_uploader import ChecksumUploader
    from p2pmods.features.buckets.client import Bucket
    from p2pmods.features.buckets.file_uploader import FileUploader
    from p2pmods.features.buckets.limits import UploadLimits
    from p2pmods.go.gomod.module import FileKey, ModuleVersion
    from p2pmods.store.index.bucket_queue import FileContent, QueuedVersion
    from p2pmods.store.store import Store

ID_SIZE: Final = 32  # hex digits
_PERMISSION_ADVICE: Final = "allow the credentials to list, read and write objects, or set `bucket_write = false`"
_FAILURES: Final = (SourceError, SumdbError, StoreError)


class BucketWriter:
    """Uploads the queued versions, and retries with backoff.

    `wait_burst_end` returns when no burst of fetches is in progress.
    """

    def __init__(
        self,
        bucket: Bucket,
        store: Store,
        files: FileUploader,
        checksums: ChecksumUploader | None,
        *,
        wait_burst_end: Callable[[], Awaitable[None]],
        network: NetworkPolicy,
        limits: UploadLimits,
    ) -> None:
        self._bucket = bucket
        self._store = store
        self._queue = store.bucket_queue
        self._files = files
        self._checksums = checksums
        self._wait_burst_end = wait_burst_end
        self._network = network
        self._limits = limits
        self._retry = Retry("upload to the bucket", limits.backoff)
        self._token = trio.lowlevel.current_trio_token()
        self._changed = trio.Event()  # whether another pass is needed
        self._is_count_stale = trio.Event()
        self._is_stopping = False
        self._yielding = trio.CancelScope()  # of the current wait for a build
        self._is_resting = False  # whether the last pass has ended
        self._to_repair: set[ModuleVersion] = set()  # to queue again, in case the verified copy came first
        self._position: ModuleVersion | None = None  # where the next pass starts, if the last one failed
        self._queued: int | None = None
        self._errors = 0
        self._failures = 0  # in the current pass
        self._is_denied = False  # whether the latest failure was a refusal by the bucket
        self._skipped_due_at = 0.0  # when to look at the skipped versions again, on the trio clock
        self._rules: Rules | None = None  # the rules under which they were skipped
        self._problem: str | None = None
        self._removed: set[Mark] = set()  # of the unwanted versions that are known not to be in the bucket
        self._removal_problem: str | None = None  # separate, because it must not hold up the uploads
        self.has_file = files.has
        bucket.on_damaged.append(self._on_damaged)

    def report(self) -> BucketUploadsReport:
        return {
            "queued": self._queued,
            "files": self._files.uploaded_files,
            "bytes": self._files.uploaded_bytes,
            "errors": self._errors,
            "problem": self._problem or self._removal_problem,
        }

    async def run(self) -> None:
        """Upload until canceled."""
        with (
            self._store.kept.on_change.subscribed(self._on_rows_changed),
            self._store.manifests.on_saved.subscribed(self._on_manifest_saved),
            self._store.copied_manifests.on_saved.subscribed(self._on_manifest_saved),
            self._network.on_change.subscribed(self.wake),
        ):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._count_queue)
                await self._run_passes()

    async def finish(self) -> None:
        """Give the queue a little time to drain before the node stops, because its disk may not outlive it."""
        self._is_stopping = True
        self._yielding.cancel()
        with trio.move_on_after(self._limits.drain_timeout):
            await trio.sleep(self._limits.batch_delay)  # The last commits may not have been announced yet.
            while self._problem is None and (self._changed.is_set() or not self._is_resting):  # noqa: ASYNC110
                await trio.sleep(self._limits.batch_delay)

    async def confirm(self, files: Sequence[tuple[FileKey, str]]) -> set[tuple[FileKey, str]]:
        """Return those of the local `files` that the bucket serves now with their hashes, and queue the rest again.

        This downloads each file. It gives up if the bucket keeps failing.
        """
        confirmed: set[tuple[FileKey, str]] = set()
        failures = 0
        for key, h1 in files:
            try:
                if await self._files.confirm(key, h1):
                    confirmed.add((key, h1))
                    continue
            except _FAILURES:
                failures += 1
            self._requeue(key.module)  # The pass reports a failure.
            if failures >= self._limits.max_failures or (failures and self._problem is not None):
                break
        return confirmed

    def _requeue(self, module: ModuleVersion) -> None:
        """Queue a version when the next pass starts, so that the current one cannot dequeue it."""
        self._to_repair.add(module)
        self.wake()

    def _on_rows_changed(self, _keys: Iterable[FileKey]) -> None:
        """Start a pass. The store calls this from any thread."""
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self.wake, idempotent=True)

    def _on_manifest_saved(self, module: ModuleVersion) -> None:
        """Queue a version whose signature may have arrived after its files. The store calls this from any thread."""
        if self._queue.includes_unproven:
            with suppress(StoreError):
                self._queue.requeue([module])  # The node may stop before the next pass.
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(self._requeue, module)

    def wake(self) -> None:
        """Start a pass."""
        self._changed.set()
        self._is_count_stale.set()

    def _on_damaged(self, key: str) -> None:
        """Overwrite the object once this node has a verified copy, which is usually on its way from the upstream."""
        self._files.damaged[key] = None
        path, is_module_file, name = named_key(key).partition("/@v/")
        if is_module_file and len(self._to_repair) < self._limits.max_pending_repairs:
            self._to_repair.update(file.module for file, _ in parse_names(path, [name]))
        elif not is_module_file and self._checksums is not None:
            self._checksums.report_damage()
        self.wake()

    async def _count_queue(self) -> None:
        """Keep the queue's length up to date. Counting a long queue is slow, so it takes a tenth of the time."""
        while True:
            await self._is_count_stale.wait()
            self._is_count_stale, started = trio.Event(), trio.current_time()
            with suppress(StoreError):  # The pass reports it.
                self._queued = await trio.to_thread.run_sync(self._queue.count)
            await trio.sleep(max(self._limits.batch_delay, 9 * (trio.current_time() - started)))

    async def _run_passes(self) -> None:
        while True:
            self._changed, self._is_resting, self._failures = trio.Event(), False, 0
            unwanted, uploaded = self._unwanted(), self._files.uploaded_files
            try:
                await self._run_pass()
            except _FAILURES as error:
                self._record_failure(error)
            if self._failures:
                is_locked_out = self._is_denied and self._files.uploaded_files == uploaded
                backoff = self._limits.denial_backoff if is_locked_out else None
                await trio.sleep(self._retry.failed(str(self._problem), backoff))
                continue
            self._record_success()
            self._is_resting = True
            with trio.move_on_after(self._limits.recheck_interval):
                await self._wait_for_work(unwanted)
            await trio.sleep(self._limits.batch_delay)

    async def _wait_for_work(self, unwanted: list[Mark]) -> None:
        """Wait until the cache or the result of `_unwanted` has changed. No event announces a new rule."""
        while not self._changed.is_set() and self._unwanted() == unwanted:
            with trio.move_on_at(next_tick(self._limits.marks_interval)):
                await self._changed.wait()

    async def _run_pass(self) -> None:
        await self._update_queue()
        await self._network.while_allowed(Purpose.BUCKET_UPLOAD, self._upload_queue)
        if not self._network.allows(Purpose.BUCKET_UPLOAD):
            await self._remove_unwanted()  # Malware or a leaked secret cannot wait for a better connection.

    async def _upload_queue(self) -> None:
        """Upload the queue. Stop after a page in which anything has failed; the next pass resumes there."""
        await self._yield_to_builds()
        await self._check_bucket_id()
        await self._remove_unwanted()
        for _ in range(1 if self._position is None else 2):  # A resumed pass wraps around.
            while page := await trio.to_thread.run_sync(self._queue.page, self._position, self._limits.page_size):
                modules = (list(group) for _, group in itertools.groupby(page, lambda queued: queued.module.path))
                async with trio.open_nursery() as nursery:
                    for _ in range(self._bucket.limits.max_writes):
                        nursery.start_soon(self._work, modules)
                if self._failures:
                    return
                if len(page) == self._limits.page_size:  # A long queue may take hours to end.
                    self._record_success()
                    await self._remove_unwanted()
                    await self._yield_to_builds()
            self._position = None
        if self._checksums is not None:
            await self._checksums.link_heads()
        await self._bucket.add_missing_aliases()

    async def _yield_to_builds(self) -> None:
        if not self._is_stopping:
            with trio.CancelScope() as self._yielding:
                await self._wait_burst_end()

    @property
    def _has_given_up(self) -> bool:
        return self._failures >= self._limits.max_failures

    async def _update_queue(self) -> None:
        """Queue the versions that are due although their rows have not changed."""
        await trio.to_thread.run_sync(self._queue.select_bucket, self._bucket.url)
        if trio.current_time() >= self._skipped_due_at or self._store.rules is not self._rules:
            self._skipped_due_at, self._rules = trio.current_time() + self._limits.skipped_interval, self._store.rules
            await trio.to_thread.run_sync(self._queue.requeue_skipped)
            self._removed.clear()  # A writer that does not know about it may have uploaded it again.
        to_repair, self._to_repair = self._to_repair, set()
        await trio.to_thread.run_sync(self._queue.requeue, to_repair)
        self._is_count_stale.set()

    async def _check_bucket_id(self) -> None:
        """Queue everything again if the bucket is new. If two writers both give it an ID, one queues twice."""
        if not (bucket_id := await read_or_empty(self._bucket, ID_KEY, ID_SIZE)):
            await self._bucket.put(ID_KEY, bucket_id := secrets.token_hex(ID_SIZE // 2).encode())
        if await trio.to_thread.run_sync(self._queue.select_bucket, self._bucket.url, bucket_id):
            self._position = None
            self._is_count_stale.set()
            if self._checksums is not None:
                self._checksums.forget()

    def _unwanted(self) -> list[Mark]:
        """Return the marks of the versions that must be deleted from the bucket."""
        return [
            mark
            for mark in self._store.all_marks()
            if mark.state is MarkState.MALWARE
            or (mark.state is MarkState.REMOVED and self._store.rules.denial(mark.module) is not None)
        ]

    async def _remove_unwanted(self) -> None:
        """Delete the unwanted versions. The next pass retries after a failure."""
        problem = None
        for mark in self._unwanted():
            if mark not in self._removed:
                try:
                    await self._files.remove(mark.module)
                except SourceError as error:
                    self._errors += 1
                    what = "malware" if mark.state is MarkState.MALWARE else "removed version"
                    text = f"cannot delete the {what} {mark.module}: {error.reason}"
                    problem = str(Problem(text, "allow the credentials to delete objects, or delete its files"))
                else:
                    # A copy in Go's module cache no longer counts as uploaded, in case the version is reinstated.
                    await trio.to_thread.run_sync(self._queue.forget, mark.module)
                    self._removed.add(mark)
        self._removal_problem = problem

    async def _work(self, modules: Iterator[list[QueuedVersion]]) -> None:
        while not self._has_given_up and (versions := next(modules, None)):
            self._position = versions[-1].module  # Set first, so that a module that keeps failing blocks no other.
            with error_boundary("an upload to the bucket", module=versions[0].module.path) as boundary:
                try:
                    await self._upload_module(versions)
                except _FAILURES as error:
                    self._record_failure(error)
            if boundary.internal_error is not None:
                self._record_failure(StoreError(internal_error_message(boundary.internal_error)))

    async def _upload_module(self, versions: list[QueuedVersion]) -> None:
        """Upload versions of one module path and its list, and then dequeue those that succeeded."""
        path = versions[0].module.path
        is_wanted = any(self._files.may_upload(queued.module) for queued in versions)
        sizes = await self._files.object_sizes(path) if is_wanted else {}
        done: list[tuple[QueuedVersion, set[FileContent]]] = []
        for queued in itertools.takewhile(lambda _: not self._has_given_up, versions):
            try:
                done.append((queued, await self._files.upload(queued.module, sizes)))
            except _FAILURES as error:
                self._record_failure(error)
        if any(uploaded for _, uploaded in done):
            await self._files.update_list(path)
        await trio.to_thread.run_sync(self._queue.finish, done)
        self._is_count_stale.set()

    def _record_success(self) -> None:
        self._retry.succeeded()
        self._problem = None

    def _record_failure(self, error: Exception) -> None:
        self._errors += 1
        self._failures += 1
        self._problem = str(error)
        self._is_denied = isinstance(error, Refused) and error.source == BUCKET
        if isinstance(error, SourceError):
            reason = error.reason if error.source == BUCKET else f"{error.source}: {error.reason}"
            advice = _PERMISSION_ADVICE if isinstance(error, NoPermission) else error.advice
            self._problem = str(Problem(reason, advice))

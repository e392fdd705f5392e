"""Verification of every cached public `.mod` and zip against the checksum database.

The `go` command does not query the database for files that go.sum lists, so the node looks up each record itself. It
does so while the file is downloading, or later from a queue in the store. The queue survives a restart, and pauses
during a large build and on a metered connection. If a proof contradicts a cached file, however late it arrives, the
file is removed from the store and an alarm is raised. Files in Go's module cache are in the queue too, but only
if their paths are known to be public; see `public_paths.py`.

Failed lookups back off at two levels. Each module version waits longer after each of its own failures, and the whole
queue waits when several lookups in a row have failed, because the remaining ones would most likely fail too.
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.backoff import Backoff, FailureLog, Retry
from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.request_context import fail_fast
from p2pmods.base.concurrency.singleflight import SharedWork, Singleflight
from p2pmods.base.concurrency.waiting_clients import as_waiting_client, timeout_unless_client_waits
from p2pmods.base.errors import NotFound, PeerError, SourceError, StoreError, SumdbError, Unavailable, describe_error
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.policy.marks import VersionRefused
from p2pmods.config.settings.network_policy import NetworkPolicy, Purpose
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.proxy.alarms.raising import Alarms, ChecksumMismatch, UnprovenDeliveries
from p2pmods.proxy.ingest.public_paths import PublicPaths
from p2pmods.sources.upstream.errors import Postponed
from p2pmods.store.trust.evidence import SumdbProof
from p2pmods.store.trust.file_verification import ExpectedHash

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from pathlib import Path

    from p2pmods.base.concurrency.foreground import Foreground
    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.proxy.ingest.limits import ProofLimits
    from p2pmods.sources.sumdb_client.interface import Proof, SumdbClient
    from p2pmods.sources.upstream.proxy.pacing import Pacer
    from p2pmods.store.store import Store, StoredFile
    from p2pmods.store.trust.file_verification import VerifiedFile

# Seconds to wait for the proof of a toolchain or a peer's file. Neither can be served without one.
REQUIRED_PROOF_TIMEOUT: Final = 60.0
GO_HEAD_TIMEOUT: Final = 3.0  # Seconds that `prove_all` waits for the tiles of the `go` command's tree head.
MAX_TRACKED_FAILURES: Final = 10_000  # Module versions whose failed lookups are counted.
MAX_POSTPONEMENTS: Final = 3  # Rate limits that one background lookup may meet before that counts as a failure.
_LOOKUP_ERRORS: Final = (SourceError, SumdbError)

log = structlog.get_logger()


def expected_hash_for(key: FileKey, proof: Proof) -> ExpectedHash | None:
    """Return the hash that `proof` lists for this file, or None for an `.info` or if the record lacks that line."""
    h1 = {FileKind.MOD: proof.mod_h1, FileKind.ZIP: proof.zip_h1}.get(key.kind)
    return None if h1 is None else ExpectedHash(h1, SumdbProof(proof.database, proof.record_id, proof.tree))


def _expected_hashes(key: FileKey, proof: Proof | None) -> list[ExpectedHash]:
    expected = None if proof is None else expected_hash_for(key, proof)
    return [] if expected is None else [expected]


@dataclass(slots=True)
class _Round:
    """The state of one pass over the queue."""

    limiter: trio.CapacityLimiter
    delays: dict[ModuleVersion, float] = field(default_factory=dict)  # Seconds until each version is retried.
    failures_in_a_row: int = 0
    last_error: str = ""


class Prover:
    """Looks up proofs in the checksum database and compares them with the cached files.

    Concurrent lookups of the same module version are merged. `record_home` returns the version's *home*, the peer
    that indexes that version for the swarm, or None unless that is a nearby peer. The home is asked first for a
    record that no client is waiting for, so that a LAN downloads most records only once.

    `find_spared` blocks, and returns the names of the files that are verified only if someone asks for that. `spared`
    is its last result.
    """

    def __init__(
        self,
        store: Store,
        sumdb: SumdbClient,
        alarms: Alarms,
        unproven_deliveries: UnprovenDeliveries,
        foreground: Foreground,
        *,
        privacy: Privacy,
        nursery: Tasks,
        limits: ProofLimits,
        pacer: Pacer,
        network: NetworkPolicy,
        record_home: Callable[[ModuleVersion], str | None] = lambda _module: None,
        record_directories: Sequence[Path] = (),
        find_spared: Callable[[], frozenset[str]] = frozenset,
    ) -> None:
        self.spared: frozenset[str] = frozenset()
        self._find_spared = find_spared
        self._limits = limits
        self._pacer = pacer
        self._network = network
        self.module_cache_paths = PublicPaths(store, privacy, record_directories)
        self._store = store
        self._sumdb = sumdb
        self._alarms = alarms
        self._unproven_deliveries = unproven_deliveries
        self._privacy = privacy
        self._singleflight: Singleflight[Proof] = Singleflight(nursery, _LOOKUP_ERRORS)
        self._nursery = nursery
        self._wakeup = trio.Event()
        self._foreground = foreground
        self._is_disabled = sumdb.statistics().state == "off"
        self.record_home = record_home
        self._pinned_due: dict[ModuleVersion, float] = {}  # When to retry the lookup for each pinned file.
        self._backoff = Backoff(self._limits.retry_delay)
        self._queue_retry = Retry("verify cached modules against the checksum database", self._backoff)
        self._lookup_failures: BoundedDict[ModuleVersion, int] = BoundedDict(MAX_TRACKED_FAILURES)
        self._lookup_log = FailureLog("checksum database lookup failed; will retry")

    def needs_proof(self, key: FileKey) -> bool:
        """Return whether this file is verified against the database, as a public module's `.mod` and zip are."""
        return (
            not self._is_disabled and key.kind is not FileKind.INFO and self._privacy.may_ask_sumdb(key.module.path)
        )

    def start(self, module: ModuleVersion) -> SharedWork[Proof]:
        """Start or join the lookup of a version's record. The cached files are compared with it when it arrives."""
        with fail_fast(math.inf):  # The checksum database client chooses its own fallbacks.
            return self._singleflight.start(module, partial(self._prove, module))

    async def prove_in_turn(self, module: ModuleVersion) -> Proof:
        """Look up a record at the pace of background work. Raises SourceError and SumdbError."""
        proof = await self._network.while_allowed(Purpose.BACKGROUND, partial(self._prove_in_turn, module))
        if (proof := proof or self._sumdb.cached_proof(module)) is None:
            raise Postponed(self._sumdb.name, "postponed by the network policy")
        return proof

    async def _prove_in_turn(self, module: ModuleVersion) -> Proof:
        postponements = 0
        while True:
            try:
                async with self._pacer.turn(unless=lambda: self._sumdb.cached_proof(module) is not None):
                    return await self.start(module).wait()
            except Unavailable:
                postponements += 1
                if not self._pacer.is_slowed or postponements > MAX_POSTPONEMENTS:
                    raise

    async def prove_for_command(self, module: ModuleVersion) -> Proof:
        """Look up a record for a p2pmods command or a peer, which waits for a rate limit but not for an outage.

        The caller must set a timeout. Raises SourceError and SumdbError.
        """
        try:
            return await self.start(module).wait()
        except Unavailable:
            if not self._pacer.is_paused:
                raise
        with as_waiting_client():
            return await self.start(module).wait()

    @property
    def is_suspended(self) -> bool:
        """Whether the network policy allows only the lookups that a command cannot do without."""
        return not self._network.allows(Purpose.BACKGROUND)

    def _defers_lookup(self, key: FileKey) -> bool:
        """Return whether a download should leave its lookup to the queue."""
        return self._foreground.is_burst or self._must_wait(key)

    def _must_wait(self, key: FileKey) -> bool:
        return self.is_suspended or not self._pacer.has_room or str(key) in self.spared

    def may_look_up_early(self, key: FileKey) -> bool:
        """Return whether the record of `key` may be looked up now, if it is worth doing so during a burst."""
        return self.needs_proof(key) and not self._must_wait(key)

    def cached_hashes(self, key: FileKey) -> list[ExpectedHash]:
        """Return the expected hashes of `key` if its proof is cached, without a lookup."""
        proof = self._sumdb.cached_proof(key.module) if self.needs_proof(key) else None
        return _expected_hashes(key, proof)

    async def expected_hashes(self, key: FileKey, *, is_required: bool = False) -> list[ExpectedHash]:
        """Return the expected hashes of `key`, or an empty list if the proof does not arrive in time.

        A response waits only briefly for the proof, and not at all during a burst: the `go` command checks the file
        itself, and the queue verifies it soon afterward. It waits up to REQUIRED_PROOF_TIMEOUT for a toolchain, or if
        `is_required` says that the file cannot be served without a proof.

        Every download passes here before it is cached, so this also keeps one with GOSUMDB=off out of the queue.
        """
        if self._privacy.is_newly_unchecked(key.module.path):
            await trio.to_thread.run_sync(self._privacy.remember_unchecked, [key.module.path])
        if not self.needs_proof(key):
            return []
        proof = self._sumdb.cached_proof(key.module)
        if proof is None and not self._must_wait(key) and self._privacy.is_only_suspected(key.module.path):
            self.start(key.module)  # Its lookup could not start with the download, so a burst must not defer it too.
        urgent = is_required or is_toolchain(key.module.path)
        if proof is None and (urgent or not self._defers_lookup(key)):
            with (
                timeout_unless_client_waits(REQUIRED_PROOF_TIMEOUT)
                if urgent
                else trio.move_on_after(self._limits.client_wait)
            ):
                try:
                    proof = await self.start(key.module).wait()
                except _LOOKUP_ERRORS as error:
                    log.debug("checksum database lookup failed during a download", file=str(key), reason=str(error))
        return _expected_hashes(key, proof)

    def record_fetch(self) -> None:
        """Record that a download is starting, so that background work yields to a burst of them."""
        self._foreground.record_fetch()

    def on_fetch_started(self, key: FileKey) -> None:
        """Record that a download of `key` is starting, and look up its proof in parallel except during a burst."""
        self.record_fetch()
        if not self._defers_lookup(key):
            self._nursery.start_soon(self._start_unless_burst, key)

    async def _start_unless_burst(self, key: FileKey) -> None:
        # By now the downloads that started together with this one have been counted too.
        if self._defers_lookup(key) or not self.needs_proof(key):
            return
        if not self._privacy.is_only_suspected(key.module.path):  # Such a path waits until a proxy has served it.
            self.start(key.module)

    def store_record(self, key: FileKey) -> None:
        """Make sure that the record for `key` is stored, so that later lookups find it.

        Call this when a client requests a file that may have been fetched for a peer, whose record is only in memory.
        """
        if self.needs_proof(key) and self._sumdb.cached_proof(key.module) is None:
            self.start(key.module)

    def on_committed(self, verified: VerifiedFile) -> None:
        """Wake the queue for a file that was committed unverified. If its proof has arrived since, attach it now."""
        key = verified.key
        if verified.proven or not self.needs_proof(key):
            return
        self._wakeup.set()
        if self._sumdb.cached_proof(key.module) is not None:
            self._singleflight.start(key, partial(self._prove, key.module))

    def wake(self) -> None:
        """Check the queue now, because unverified files may have been added."""
        self._wakeup.set()

    async def prove_all(self, modules: Iterable[ModuleVersion], *, timeout: float) -> int:
        """Verify the cached files of `modules` within `timeout` seconds, and return how many remain unverified.

        This also links the `go` command's tree head to the node's, so that the records in Go's module cache can later
        be used offline. Raises StoreError.
        """
        unproven = await trio.to_thread.run_sync(self._unproven, modules)
        limiter = trio.CapacityLimiter(self._limits.max_in_flight)

        async def prove(module: ModuleVersion) -> None:
            async with limiter:
                with suppress(*_LOOKUP_ERRORS):
                    await self.prove_for_command(module)

        with trio.move_on_after(timeout):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._sync_with_go)
                for module in dict.fromkeys(key.module for key in unproven):
                    nursery.start_soon(prove, module)
        return len(await trio.to_thread.run_sync(self._unproven, {key.module for key in unproven}))

    async def _sync_with_go(self) -> None:
        with lag_tolerant_timeout(GO_HEAD_TIMEOUT):
            await self._sumdb.sync_with_go()

    def _unproven(self, modules: Iterable[ModuleVersion]) -> list[FileKey]:
        """Return the cached public `.mod` files and zips of `modules` that have no proof."""
        return sorted(filter(self.needs_proof, self._store.filter_unproven(modules)))

    async def _prove(self, module: ModuleVersion) -> Proof:
        proof = await self._sumdb.prove(module)
        await self.attach_proof(module, proof)
        self._lookup_failures.pop(module, None)
        if self._queue_retry.failures:
            self.wake()  # The database may be reachable again.
        return proof

    async def attach_proof(self, module: ModuleVersion, proof: Proof) -> None:
        """Attach `proof` to the cached files of `module`, and stop serving those that it contradicts."""
        self._privacy.record_verified(module.path)
        with suppress(StoreError):
            if not self._store.has_rows(module):  # If its files are still queued, `on_committed` attaches it.
                return
        for key in await trio.to_thread.run_sync(self._attach_proof, module, proof):
            self._unproven_deliveries.forget(key)

    def _attach_proof(self, module: ModuleVersion, proof: Proof) -> list[FileKey]:
        """Compare the cached files with `proof` and return those that became verified. Blocks."""
        proven = []
        for kind in (FileKind.MOD, FileKind.ZIP):
            key = FileKey(module, kind)
            expected = expected_hash_for(key, proof)
            if expected is None:
                continue
            try:
                proven += [key for stored in self._store.indexed_copies(key) if self._verify_stored(stored, expected)]
                pinned_files = self._store.pinned.copies_of(key)
                proven += [key for file in pinned_files if self._verify_pinned(file, expected)]
            except StoreError as error:
                log.warning(
                    "failed to verify a cached file against its checksum database record",
                    file=str(key),
                    error=str(error),
                )
        return proven

    def _verify_stored(self, stored: StoredFile, expected: ExpectedHash) -> bool:
        """Compare a stored file with its expected hash and return whether it became verified. Raises StoreError."""
        assert isinstance(expected.evidence, SumdbProof)
        if stored.h1 is None or (stored.h1 == expected.h1 and stored.proven):
            return False
        if stored.h1 == expected.h1:
            self._store.add_evidence(stored, expected.evidence)
            return True
        self._reject_mismatch(
            stored, ChecksumMismatch(stored.key, expected.h1, stored.h1, expected.evidence, stored.source)
        )
        return False

    def _verify_pinned(self, pinned: StoredFile, expected: ExpectedHash) -> bool:
        """Compare a pinned file, which is trusted only because a go.sum lists its hash, with its expected hash.

        Returns whether it became verified. A matching file moves into the store, where every client can get it,
        unless it is expendable. A mismatching file is quarantined, and raises an alarm if it has been served.
        """
        assert isinstance(expected.evidence, SumdbProof)
        assert pinned.h1 is not None
        if pinned.h1 == expected.h1:
            if self._store.pinned.is_expendable(pinned.path):
                return False  # It was fetched for peers, which must not choose what enters the store.
            with suppress(VersionRefused):
                self._store.promote_pinned(pinned, expected)
            return True
        if self._unproven_deliveries.get(pinned.key):
            mismatch = ChecksumMismatch(pinned.key, expected.h1, pinned.h1, expected.evidence, pinned.source)
            self._alarms.checksum_mismatch(mismatch, pinned.path)
        self._store.pinned.quarantine(pinned, "does not match the checksum database")
        return False

    def _reject_mismatch(self, stored: StoredFile, mismatch: ChecksumMismatch) -> None:
        self._alarms.checksum_mismatch(mismatch, stored.path)
        if stored.proven:
            self._store.poison(stored.key, "the checksum database returned two different hashes for it")
        elif not stored.in_module_cache:
            # A file in Go's module cache is not ours to move, so each request rejects it.
            self._store.quarantine(stored.key, "does not match the checksum database")

    async def wait_burst_end(self) -> None:
        """Wait for a burst of fetches and its compilation to end. Foreground bounds the wait."""
        while pause := self._foreground.build_delay():  # noqa: ASYNC110 - no event marks the end
            await trio.sleep(pause)

    async def run(self) -> None:
        """Process the store's queue of unverified files until canceled."""
        if self._is_disabled:
            return
        token = trio.lowlevel.current_trio_token()

        def wake_soon() -> None:
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(self.wake, idempotent=True)

        def on_rows_changed(keys: Iterable[FileKey]) -> None:
            self.module_cache_paths.on_rows_changed(keys)
            if self.module_cache_paths.withheld:  # These files may show that some of the paths are public.
                wake_soon()

        with (
            self._store.file_rows.on_change.subscribed(on_rows_changed),
            self._privacy.unchecked.on_change.subscribed(wake_soon),
            self._privacy.withheld.on_change.subscribed(wake_soon),
            self._privacy.suspected.saved.on_change.subscribed(wake_soon),
            self._network.on_change.subscribed(self.wake),
        ):
            await self._run_rounds()

    async def _run_rounds(self) -> None:
        while True:
            self._wakeup = trio.Event()
            problem = None
            try:
                problem = await self._network.while_allowed(Purpose.BACKGROUND, self._run_round)
                if self.is_suspended:
                    await self._update_paths()
            except* StoreError as errors:
                problem = str(errors.exceptions[0])
            delay = self._limits.poll_interval
            if problem is not None:
                # The wakeup for a new file may end the backoff early, but only after `poll_interval`. Otherwise each
                # of a build's hundreds of files would cause a retry.
                delay = self._queue_retry.failed(problem) - self._limits.poll_interval
                await trio.sleep(self._limits.poll_interval)
            with trio.move_on_after(max(delay, 0)):
                await self._wakeup.wait()

    async def _run_round(self) -> str | None:
        """Look up every version that is due. Return the last error if too many lookups in a row failed, else None."""
        # After a failed round, send one lookup at a time until the database answers.
        state = _Round(trio.CapacityLimiter(1 if self._queue_retry.failures else self._limits.max_in_flight))
        await self._prove_pinned(state)
        while not self._has_failed(state) and (modules := await self._due()):
            state.delays = {}
            with_home = {module for module in modules if self.record_home(module) is not None}
            # Versions without a nearby home go first: this node may be their home, so peers may ask it for them.
            for group in (set(modules) - with_home, with_home):
                await self._prove_each(group, state)
            await trio.to_thread.run_sync(self._store.postpone_proofs, state.delays)
        if self._has_failed(state):
            return state.last_error
        if state.delays and not state.failures_in_a_row:
            self._queue_retry.succeeded()
        return None

    async def _due(self) -> list[ModuleVersion]:
        """Return the next versions to look up."""
        await self._update_paths()
        return await trio.to_thread.run_sync(self._find_due, self.module_cache_paths.public)

    async def _update_paths(self) -> None:
        if self.module_cache_paths.is_stale:
            await self.wait_burst_end()
            await trio.to_thread.run_sync(self.module_cache_paths.update)

    def _find_due(self, public: frozenset[str]) -> list[ModuleVersion]:
        self.spared = self._find_spared()
        return self._store.unproven_due(self._limits.batch_size, self._privacy.may_ask_sumdb, public, self.spared)

    def _has_failed(self, state: _Round) -> bool:
        return state.failures_in_a_row >= self._limits.max_failures

    async def _prove_pinned(self, state: _Round) -> None:
        """Look up the files that only a go.sum pins. They are not in the store's queue."""
        keys = await trio.to_thread.run_sync(self._store.pinned.requested, self._privacy.may_ask_sumdb)
        modules, now = {key.module for key in keys}, trio.current_time()
        due = [module for module in modules if self._pinned_due.get(module, now) <= now]
        for start in range(0, len(due), self._limits.batch_size):
            await self._prove_each(due[start : start + self._limits.batch_size], state)
        self._pinned_due = {module: at for module, at in self._pinned_due.items() if at > now}
        self._pinned_due.update({module: now + seconds for module, seconds in state.delays.items()})

    async def _prove_each(self, modules: Iterable[ModuleVersion], state: _Round) -> None:
        async with trio.open_nursery() as nursery:
            for module in modules:
                nursery.start_soon(self._prove_queued, module, state)

    async def _ask_home(self, module: ModuleVersion) -> None:
        """Get the record from the nearby node that looks it up for the whole LAN, if that node already has it."""
        home = self.record_home(module)
        if home is not None and self._sumdb.cached_proof(module) is None:
            with suppress(*_LOOKUP_ERRORS, PeerError), lag_tolerant_timeout(self._limits.home_timeout):
                await self._sumdb.receive(module, None, home)

    async def _prove_queued(self, module: ModuleVersion, state: _Round) -> None:
        """Look up one version, unless the round has failed, and record in `state` when to try it again."""
        async with state.limiter:
            if self._has_failed(state):
                return
            await self.wait_burst_end()
            try:
                await self._ask_home(module)
                with suppress(NotFound):
                    await self._prove_in_turn(module)
            except StoreError:
                raise
            except Exception as error:  # Not even a bug, which has been logged, may block the queue.
                failures = self._lookup_failures[module] = self._lookup_failures.get(module, 0) + 1
                state.delays[module] = self._backoff.delay(failures)
                state.failures_in_a_row += 1
                state.last_error = describe_error(error)
                self._lookup_log.failed(state.last_error, module=str(module), retry_in_s=state.delays[module])
            else:
                # This delay matters only if the database has no record, or the record has no line for the file.
                state.delays[module] = self._limits.no_record_retry_delay
                state.failures_in_a_row = 0
                state.limiter.total_tokens = self._limits.max_in_flight

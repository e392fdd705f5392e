"""Asks the upstream whether it still allows a zip, before the zip is served from a peer or the cache.

The checksum database proves that a zip is authentic, not that it is harmless: it keeps listing a version that the
public mirror has withdrawn as malware, or that a corporate proxy blocks. So before a zip is served, the node needs a
verdict from the upstream that is less than a day old. A successful download from the upstream counts as a verdict.
Otherwise the node sends a probe, as soon as a peer starts to send the zip or the prefetcher expects a request for it.

The check fails open. If the node is offline, or the probe fails or is too slow, the zip is served, because builds
must survive an outage. A refusal that arrives late still withdraws the version and raises an alarm.

A refusal counts only for a version that is known to exist, because some servers, such as S3, respond with 403 to any
request for a missing file.
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import current_context, fail_fast, is_for_guest, set_context
from p2pmods.base.concurrency.waiting_clients import has_waiting_client
from p2pmods.base.errors import StoreError
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.policy.marks import UPSTREAM_STATES, VersionRefused
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.sources.upstream.blocked_versions import Availability
from p2pmods.sources.upstream.errors import MalwareRefusal, PolicyRefusal
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.proxy.fetch.limits import PolicyLimits
    from p2pmods.proxy.fetch.withdrawals import Withdrawals
    from p2pmods.proxy.ingest.fetch_result import FetchResult
    from p2pmods.proxy.ingest.prover import Prover
    from p2pmods.sources.upstream.goproxy_list import Upstream
    from p2pmods.store.store import Store

MAX_PROBES: Final = 10_000  # The maximum number of probes to remember until a client has waited for them.


@dataclass(slots=True)
class _Probe:
    """The state of one probe.

    `answered` is set when the request ends, and `done` when its result has taken effect. `refusal` is set if the
    upstream has refused the zip.
    """

    started: float
    answered: trio.Event = field(default_factory=trio.Event)
    done: trio.Event = field(default_factory=trio.Event)
    refusal: PolicyRefusal | None = None
    has_verdict: bool = False


class UpstreamBlockCheck:
    """Obtains the upstream's verdicts on zips, and passes refusals to `withdrawals`."""

    def __init__(
        self,
        store: Store,
        upstream: Upstream,
        withdrawals: Withdrawals,
        prover: Prover,
        nursery: Tasks,
        *,
        privacy: Privacy,
        limits: PolicyLimits,
    ) -> None:
        self._store = store
        self._upstream = upstream
        self._withdrawals = withdrawals
        self._prover = prover
        self._nursery = nursery
        self._privacy = privacy
        self._limits = limits
        self._probes: BoundedDict[ModuleVersion, _Probe] = BoundedDict(MAX_PROBES)
        self._timeouts = 0  # consecutive waits without any answer from the upstream; overlapping waits count once
        self._last_timeout = -math.inf

    def needs_probe(self, key: FileKey) -> bool:
        """Return whether `key` is a zip that needs a probe before it is served from the cache. Thread-safe.

        The upstream is never asked about a cached private module, or about one that was published to this node.
        """
        return (
            key.kind is FileKind.ZIP
            and not self._store.verdicts.is_fresh(key.module, self._upstream.id)
            and not self._upstream.is_forced_offline
            and self._privacy.counts_as_public(key.module.path)
            and not self._privacy.is_firmly_withheld(key.module.path)
            and not any(held.source.kind is SourceKind.PUBLISHED for held in self._store.indexed_copies(key))
        )

    def start(self, key: FileKey) -> None:
        """Start the probe for a zip that peers are about to send, so that it runs in parallel with the download."""
        if self._upstream.is_forced_offline:  # The next client would reuse the inconclusive probe.
            return
        if key.kind is FileKind.ZIP and not self._store.verdicts.is_fresh(key.module, self._upstream.id):
            self._probe(key.module)

    async def refresh(self, key: FileKey) -> None:
        """Renew the verdict on a cached zip that a client will probably request."""
        await self._wait(key.module)

    async def enforce(self, result: FetchResult) -> None:
        """Wait for the verdict on a zip that is about to be served.

        Raises VersionRefused if the version may not be served.
        """
        key = result.key
        is_download = result.source in (SourceKind.UPSTREAM, SourceKind.VCS)  # A background one may be weeks old.
        if key.kind is FileKind.ZIP and (not is_download or self.needs_probe(key)):
            # `needs_probe` ignores private modules, but those from peers are probed
            is_probed = key.module in self._probes
            if has_waiting_client() and (is_probed or self.needs_probe(key)):
                await self._wait(key.module)
            if (mark := self._store.refusal(key)) is not None:
                if result.provider and mark.state in UPSTREAM_STATES:
                    self._withdrawals.on_withdrawn.notify(key.module, {result.provider})
                raise VersionRefused(mark)

    async def retry_refused(self, module: ModuleVersion) -> None:
        """Ask the upstream again about a version that it has refused, and reinstate it if that has changed."""
        if (probe := self._probes.get(module)) is not None and probe.answered.is_set():
            await probe.done.wait()  # this may be the probe that was refused
            self._forget(module, probe)
        await self._wait(module)

    def recheck(self, module: ModuleVersion) -> None:
        """Discard the verdict on a cached zip and probe at once, because a peer reports that it was withdrawn."""
        self._store.verdicts.expire(module)
        probe = self._probes.get(module)
        if probe is not None and (
            probe.done.is_set() or trio.current_time() > probe.started + self._limits.verdict_wait
        ):
            self._forget(module, probe)
        if self.needs_probe(FileKey(module, FileKind.ZIP)):
            self._probe(module)

    async def probe_now(self, module: ModuleVersion) -> bool:
        """Probe a zip that no client is waiting for, and return whether the upstream gave a verdict."""
        probe = _Probe(trio.current_time())
        await self._run(module, probe)
        return probe.has_verdict

    def record_download(self, key: FileKey, source: SourceKind) -> None:
        """Record that a proxy or version control has just sent this file."""
        if key.kind is FileKind.ZIP:
            if source is SourceKind.UPSTREAM:
                self._store.zip_checks.record_served(key.module, self._upstream.id)
            self._store.verdicts.record(key.module, self._upstream.id)
            if (probe := self._probes.get(key.module)) is not None and probe.done.is_set():
                self._forget(key.module, probe)

    async def record_refusal(self, key: FileKey, refusal: PolicyRefusal) -> bool:
        """Record that the upstream has refused a file. Return False if that says nothing about the version."""
        is_verdict = isinstance(refusal, MalwareRefusal) or (key.kind is FileKind.ZIP and await self._exists(key))
        if is_verdict:
            await self._withdrawals.withdraw(key, refusal)
        return is_verdict

    async def _exists(self, key: FileKey) -> bool:
        """Return whether this machine or the checksum database knows the version of a zip."""
        with suppress(StoreError):
            if await trio.to_thread.run_sync(self._withdrawals.is_known, key.module):
                return True
        with trio.move_on_after(self._limits.verdict_wait):
            return bool(await self._prover.expected_hashes(key, is_required=True))
        return False

    def _probe(self, module: ModuleVersion) -> _Probe:
        """Return the current probe for `module`, or start one.

        An inconclusive probe is reused until a client has waited for it, or until it is older than `probe_timeout`.
        """
        probe, now = self._probes.get(module), trio.current_time()
        if is_for_guest() and self._upstream.may_send_credentials:
            skipped = _Probe(now)
            skipped.answered.set()
            skipped.done.set()
            return skipped
        if probe is None or now > probe.started + self._limits.probe_timeout:
            probe = self._probes[module] = _Probe(now)
            self._nursery.start_soon(self._run, module, probe)
        return probe

    async def _wait(self, module: ModuleVersion) -> None:
        """Wait for the verdict on a version that is known to exist."""
        if self._upstream.is_forced_offline:
            return
        probe, limits = self._probe(module), self._limits
        is_unresponsive = (
            self._timeouts >= limits.max_timeouts
            and trio.current_time() < self._last_timeout + limits.unresponsive_duration
        )
        with trio.move_on_at(probe.started + (limits.short_wait if is_unresponsive else limits.verdict_wait)):
            await probe.answered.wait()
        if probe.refusal is not None:
            await self._withdrawals.withdraw(FileKey(module, FileKind.ZIP), probe.refusal)
        elif probe.answered.is_set():
            await probe.done.wait()
        elif not is_unresponsive and probe.started >= self._last_timeout:
            self._timeouts, self._last_timeout = self._timeouts + 1, trio.current_time()
        if has_waiting_client():
            self._forget(module, probe)

    async def _run(self, module: ModuleVersion, probe: _Probe) -> None:
        set_context(current_context()._replace(guests=None))  # The verdict applies to this user too.
        key, result = FileKey(module, FileKind.ZIP), Availability.UNKNOWN
        marks = self._store.marks(module)  # a refusal that arrives while this probe runs is newer than its result
        try:
            with fail_fast(), trio.move_on_after(self._limits.probe_timeout):
                try:
                    result = await self._upstream.probe_zip(
                        key,
                        corporate_only=not self._privacy.counts_as_public(module.path),
                        reads_body=str(key) in self._store.vanished.names(),
                    )
                except PolicyRefusal as error:
                    probe.refusal = error
            probe.answered.set()
            if probe.refusal is not None:
                if not await self.record_refusal(key, probe.refusal):
                    return  # Keep the probe, in case a peer or the bucket delivers the zip after all.
            elif result is Availability.UNKNOWN:
                return
            else:
                self._record_answer(module, result)
                await self._withdrawals.reinstate(marks, is_served=result is Availability.SERVED)
            probe.has_verdict = True
            self._timeouts = 0
            self._forget(module, probe)
        finally:
            probe.answered.set()
            probe.done.set()

    def _record_answer(self, module: ModuleVersion, result: Availability) -> None:
        self._store.verdicts.record(module, self._upstream.id)
        if result is Availability.SERVED:
            self._store.zip_checks.record_served(module, self._upstream.id)
        elif self._privacy.counts_as_public(module.path):
            self._store.zip_checks.record_missing(module)

    def _forget(self, module: ModuleVersion, probe: _Probe) -> None:
        if self._probes.get(module) is probe:
            del self._probes[module]

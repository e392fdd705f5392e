"""The attempt to download a file from the GOPROXY list, and to pass it to the ingester."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from p2pmods.base.concurrency.request_context import current_context, is_for_guest
from p2pmods.base.concurrency.waiting_clients import has_waiting_client
from p2pmods.base.errors import NotFound, SourceError, StoreError, Unavailable
from p2pmods.go.gomod.module import FileKind
from p2pmods.proxy.fetch.resumed_download import ResumedDownload
from p2pmods.proxy.ingest.spool import Spool
from p2pmods.sources.upstream.errors import PolicyRefusal
from p2pmods.sources.upstream.sink import NULL_LISTENER, BytesSink

if TYPE_CHECKING:
    from p2pmods.mesh.transfer.incoming_files import IncomingFile
    from p2pmods.mesh.transfer.piece_buffer import PieceBuffer
    from p2pmods.proxy.fetch.attempts.shared import SharedSearch
    from p2pmods.proxy.fetch.delta import DeltaDownload
    from p2pmods.proxy.fetch.request import FetchRequest
    from p2pmods.proxy.fetch.sources import SourceOutcome, Sources
    from p2pmods.proxy.ingest.fetch_result import FetchResult
    from p2pmods.store.files.temp import TempFile
    from p2pmods.store.trust.evidence import Source


@dataclass(slots=True)
class UpstreamAttempts:
    """Downloads the requested file from the upstream, and remembers its failure for the other attempts."""

    sources: Sources
    request: FetchRequest
    shared: SharedSearch
    error: SourceError | None = None
    # A download under a lease does not set this. It overlaps with no other, because later sources wait for the claim.
    _is_running: bool = False

    @property
    def is_not_found(self) -> bool:
        """Whether a server answered "not found". The "not found" of GOPROXY=off does not count."""
        return isinstance(self.error, NotFound) and not self.sources.upstream.state.is_down

    def allow_again(self) -> None:
        """Forget that the upstream has failed."""
        self.error = None

    async def file(self, spool: Spool | None = None) -> SourceOutcome:
        """Download the file, unless this search is already doing so or has failed to."""
        if self._is_running or self.error is not None:
            return None
        self.shared.announce_download()
        self._is_running = True
        try:
            return await self.download(spool)
        finally:
            self._is_running = False  # A download that was canceled may be repeated.

    async def download(
        self,
        spool: Spool | None,
        incoming: IncomingFile | None = None,
        *,
        private_h1: str | None = None,
        received: PieceBuffer | None = None,
    ) -> FetchResult | SourceError:
        """Download the file now.

        A zip is written to `spool`, through `incoming` if peers are streaming it. `private_h1` is the go.sum hash of
        a private module that a team shares; see `Ingester.ingest_zip`. `received` has a part of the zip from peers.
        """
        sources, key = self.sources, self.request.key
        sources.prover.on_fetch_started(key)
        try:
            if key.kind is FileKind.ZIP:
                result = await self._download_zip(spool or Spool(sources.store.temp), incoming, private_h1, received)
            else:
                return await self._download_metadata(private_h1)
        except SourceError as error:
            self.error = error
            if isinstance(error, PolicyRefusal) and self._is_needed_by_user():
                await sources.block_check.record_refusal(key, error)
            return error
        if not self.request.privacy.proxies:  # Another list says nothing about the upstream.
            sources.block_check.record_download(key, result.source)
        return result

    def _is_needed_by_user(self) -> bool:
        """Return False for a guess and for a guest's choice, whose refusal is no reason for an alarm."""
        if is_for_guest():
            return False
        is_listed = self.request.h1 is not None
        is_requested = current_context().purpose.may_use_vcs or has_waiting_client()
        return is_listed or is_requested

    async def _download_metadata(self, private_h1: str | None) -> FetchResult:
        key, sink = self.request.key, BytesSink()
        ingest = self.sources.ingester.ingest_metadata
        return await self.sources.upstream.fetch_file(
            key, sink, lambda source: ingest(key, sink.getvalue(), source, private_h1)
        )

    def _plan_ranges(
        self, spool: Spool, incoming: IncomingFile | None, received: PieceBuffer | None
    ) -> DeltaDownload | ResumedDownload | None:
        """Return a way to download only a part of the zip, if there is one. A delta usually saves more."""
        key, deltas = self.request.key, self.sources.deltas
        if deltas is None:
            return None
        delta = deltas.prepare(key, self.request.h1, spool, incoming)
        if delta is not None or received is None:
            return delta
        resumed = ResumedDownload(deltas, key, received, spool, incoming)
        return resumed if resumed.is_possible() else None

    async def _download_zip(
        self, spool: Spool, incoming: IncomingFile | None, private_h1: str | None, received: PieceBuffer | None
    ) -> FetchResult:
        key = self.request.key
        try:
            delta = self._plan_ranges(spool, incoming, received)
            accept = partial(self._accept_zip, private_h1, spool, incoming, delta)
            by_ranges = None if delta is None else delta.run
            return await self.sources.upstream.fetch_file(
                key, incoming or spool, accept, listener=incoming or NULL_LISTENER, by_ranges=by_ranges
            )
        except BaseException as error:
            spool.discard()
            if isinstance(error, StoreError):
                raise Unavailable("cache", str(error)) from error
            raise

    async def _accept_zip(
        self,
        h1: str | None,
        spool: Spool,
        incoming: IncomingFile | None,
        delta: DeltaDownload | ResumedDownload | None,
        source: Source,
    ) -> FetchResult:
        ingester = self.sources.ingester
        if delta is not None and (checked := delta.checked) is not None:
            delta.checked = None  # If it is rejected, the next GOPROXY entry delivers other bytes.
            return await ingester.ingest_checked(checked, spool.content(), replace(source, delta=delta.savings), h1)
        if incoming is not None:
            incoming.finish()
        content = spool.content()
        unchecked = self._postpone_check(content, source, incoming)
        return unchecked or await ingester.ingest_zip(self.request.key, content, source, h1)

    def _postpone_check(
        self, content: TempFile | bytes, source: Source, incoming: IncomingFile | None
    ) -> FetchResult | None:
        """Return the zip unchecked if its requester checks it anyway, and no peer is waiting for it."""
        request = self.request
        if not request.takes_unchecked_zips or request.h1 is None:
            return None
        if incoming is not None and incoming.gate.has_waiter():
            return None
        unchecked = self.sources.in_memory.unchecked_zips.add(request.key, content, source, request.h1)
        if unchecked is not None and incoming is not None:
            incoming.gate.comes_from(None)  # Peers now get no byte until the zip has been hashed.
        return unchecked

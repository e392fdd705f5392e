"""The sources of a file that is not in the store, as methods of `Search`. `fetcher.py` defines their order."""

from __future__ import annotations

import hashlib
import math
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.concurrency.request_context import is_command_offline
from p2pmods.concurrency.singleflight import SharedWork
from p2pmods.concurrency.supervision import border
from p2pmods.concurrency.waiters import current_demand, is_awaited
from p2pmods.errors import NotFound, P2pmodsError, PeerError, Refused, SourceError, StoreError, Unavailable
from p2pmods.fetch.peers.by_hash import HeldByHash
from p2pmods.fetch.peers.client import unharmed
from p2pmods.gomod.info import format_info, synthesise_info
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.ingest.outcome import Served
from p2pmods.ingest.spool import Spool
from p2pmods.protocol.directory.claimant import GoUpstream
from p2pmods.trust.evidence import Source, SourceKind
from p2pmods.upstream.errors import PolicyRefusal, Silent
from p2pmods.upstream.proxy.client_env import shell_for
from p2pmods.upstream.sink import SILENT, BytesSink
from p2pmods.util.moving_average import MovingAverage

if TYPE_CHECKING:
    from collections.abc import Hashable

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.fetch.limits import SearchLimits
    from p2pmods.fetch.peers.client import PeerFetching
    from p2pmods.fetch.peers.metadata_cache import SmallFilesForPeers
    from p2pmods.fetch.peers.private_modules import Colleagues
    from p2pmods.fetch.policy_check import PolicyCheck
    from p2pmods.ingest.ingester import Intake
    from p2pmods.ingest.prover import Proofs
    from p2pmods.ingest.write_behind import WriteBehind
    from p2pmods.mesh.directory.zip_claim import ClaimDriver
    from p2pmods.mesh.transfer.incoming_files import IncomingFile
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store
    from p2pmods.upstream.goproxy_list import Upstream

MODULE_CACHE: Final = "module cache"


@dataclass(frozen=True, slots=True, kw_only=True)
class Peers:
    """The sources that are other nodes."""

    fetcher: PeerFetching
    private_modules: Colleagues
    metadata_cache: SmallFilesForPeers


@dataclass(slots=True, kw_only=True)
class Sources:
    """The places from which a node gets files, and the state that all of its searches share."""

    store: Store
    module_cache: ModuleCache | None
    upstream: Upstream
    peers: Peers | None  # None if the node is in no swarm
    proofs: Proofs
    intake: Intake
    write_behind: WriteBehind
    policy_check: PolicyCheck
    nursery: Tasks
    limits: SearchLimits

    held: HeldByHash = field(init=False)
    # How long the upstream takes to send an `.info` or `.mod` file.
    small_usually: MovingAverage = field(init=False, default_factory=lambda: MovingAverage(time.monotonic))
    # The result of the leading search for each file, which other searches wait for. See `Search.running_search`.
    searches: dict[Hashable, SharedWork[Served | None]] = field(init=False, default_factory=dict)
    # The results of the searches that have reached the upstream.
    downloads: dict[FileKey, SharedWork[Served | None]] = field(init=False, default_factory=dict)
    # When a neighbor last supplied a file by its hash, on the trio clock.
    neighbour_helped: float = field(init=False, default=-math.inf)
    # When a wait for a peer's download last timed out, on the trio clock.
    waited_in_vain: float = field(init=False, default=-math.inf)

    def __post_init__(self) -> None:
        self.held = HeldByHash(
            self.store, self.module_cache, self.upstream, self.intake, self.proofs, self.get_uncommitted
        )

    def get_uncommitted(self, key: FileKey) -> Served | None:
        """Return a verified file that is not in the store: it is queued for writing or was fetched for peers."""
        if self.store.marks(key):
            return None
        return self.write_behind.get(key) or (None if self.peers is None else self.peers.metadata_cache.get(key))


class Search:
    """One search for one file, with a method for each source.

    Each of these methods returns the verified file, returns None if its source has nothing to offer, or raises
    SourceError. `h1` is the hash in the client's go.sum, if that is known.
    """

    def __init__(self, sources: Sources, key: FileKey, h1: str | None) -> None:
        self.limits = sources.limits
        self._of = sources
        self._key = key
        self._h1 = h1
        self._is_zip = key.kind is FileKind.ZIP
        self._shared_key = key, shell_for(key.module.path), is_command_offline()
        self._result: SharedWork[Served | None] = SharedWork(current_demand())
        self._has_asked_neighbours = False
        self._refusal: Refused | None = None  # why the teammates' copy was refused
        self._failure: SourceError | None = None  # how the upstream failed, once it has been tried

    # Sources on this machine

    async def pinned(self) -> Served | None:
        """Return a file that was stored only because it matched a go.sum, if the client expects that hash."""
        return None if self._h1 is None else await self._of.held.find_pinned(self._key, self._h1)

    async def module_cache(self) -> Served | None:
        """Return the file from Go's module cache, after verifying it."""
        sources, key = self._of, self._key
        if sources.module_cache is None:
            return None
        with border("a read from Go's module cache", expected=P2pmodsError, file=str(key)):
            if (path := sources.module_cache.find(key)) is None:
                raise NotFound(MODULE_CACHE, "not cached")
            source = Source(SourceKind.MODULE_CACHE, str(sources.module_cache.directory), time.time())
            try:
                return await sources.intake.take_external(key, path, source)
            except Refused:
                if self._h1 is None or (found := await sources.held.find(key, self._h1)) is None:
                    raise
                # It differs from the content that was accepted first, so it is only for this command.
                return replace(found, lasting=False)
        return None

    async def kept_for_peers(self) -> Served | None:
        """Return metadata that this node has downloaded for a peer, and add it to the store.

        A prefetch also waits for such a download that is still in flight.
        """
        if self._of.peers is None:
            return None
        cache = self._of.peers.metadata_cache
        if not is_awaited():
            await cache.wait_for(self._key)
        if (found := cache.find(self._key)) is not None:
            with suppress(SourceError):
                return replace(await self._of.intake.take_small(self._key, *found), source=SourceKind.STORE)
        return None

    # Sources of a private module that a team shares

    async def colleagues(self) -> Served | None:
        """Return the file from a teammate, identified by its go.sum hash or by a signed manifest."""
        assert self._of.peers is not None
        private_modules, key, h1 = self._of.peers.private_modules, self._key, self._h1
        if (mesh := private_modules.mesh_for(key.module.path)) is None:
            return None
        self._of.policy_check.start(key)
        try:
            found = await private_modules.fetch(mesh, key, h1)
            if found is None and key.kind is FileKind.INFO and h1 is not None:
                # No manifest covers this version. If a teammate has its go.mod, synthesize the `.info` file, so that
                # `go` does not wait for a Git host that may be down.
                mod = await private_modules.fetch(mesh, FileKey(key.module, FileKind.MOD), h1)
                found = None if mod is None else synthesised(key)
        except Refused as error:
            found, self._refusal = None, error
        return found

    async def origin(self) -> Served:
        """Download the file from the module's origin, which is usually its Git host."""
        assert self._of.peers is not None
        try:
            result = await self._download(self._h1)
        except SourceError as error:
            if self._refusal is not None:
                raise self._refusal from error
            raise
        self._of.peers.private_modules.took_from_origin(self._key)
        return result

    # Sources of any other module

    async def neighbours_in_an_outage(self) -> Served | None:
        """Try `neighbors` first if the upstream is unreachable, or if a neighbor has just had to stand in for it."""
        is_outage = (
            self._of.upstream.is_offline or trio.current_time() < self._of.neighbour_helped + self.limits.outage
        )
        return await self.neighbours() if is_outage else None

    async def neighbours(self) -> Served | None:
        """Request the file from neighbors by its go.sum hash. They are asked at most once per search.

        An `.info` file has no hash, so it is synthesized from the version.
        """
        sources, key = self._of, self._key
        if self._h1 is None or sources.peers is None or self._has_asked_neighbours:
            return None
        self._has_asked_neighbours = True
        if not await sources.peers.fetcher.may_ask_by_hash(key.module.path):
            return None
        if key.kind is FileKind.INFO:
            return synthesised(key)
        is_offline = sources.upstream.is_offline
        if not is_offline:
            sources.proofs.begin(key)
        sources.policy_check.start(key)
        found = await unharmed(sources.peers.fetcher.by_hash(key, self._h1, is_offline=is_offline))
        if found is not None:
            sources.neighbour_helped = trio.current_time()
        return found

    async def running_search(self) -> Served | None:
        """Wait for a search for the same file that another client has started, for example one without a go.sum.

        If that search fails, or finds a file that is valid only for its own client, this search continues.
        """
        searches = self._of.searches
        while (other := searches.setdefault(self._shared_key, self._result)) is not self._result:
            if (found := await other.wait()) is not None and found.lasting:
                return found
        return None

    def finish(self, found: Served | None) -> None:
        """Pass the result to the searches that wait for this one."""
        if self._of.searches.get(self._shared_key) is self._result:
            del self._of.searches[self._shared_key]
        if self._of.downloads.get(self._key) is self._result:
            del self._of.downloads[self._key]
        self._result.resolve(found)

    async def home(self) -> Served | None:
        """Ask the version's home.

        For metadata, the home sends the file. For a zip, it names peers that have it, or grants this node the lease
        to download it from the upstream.
        """
        if self._of.peers is not None:
            await self._of.peers.fetcher.mesh.zip_claims.settled()
        if (peers := self._peers()) is None:
            return None
        if self._is_zip:
            return await unharmed(self._of.nursery.start(self._claim, peers))
        return await unharmed(peers.small(self._key, self._of.small_usually.seconds))

    async def upstream(self) -> Served | None:
        """Download the file from the GOPROXY list, unless that has already failed in this search."""
        if self._failure is not None:
            return None
        # this search is the leader, so `finish` will clean up
        if self._of.searches.get(self._shared_key) is self._result:
            self._of.downloads[self._key] = self._result
        return await self._download()

    async def providers(self) -> Served | None:
        """Request metadata from any peer that has it.

        This is skipped if the upstream answered "not found". The "not found" of GOPROXY=off does not count, because
        no server sent it.
        """
        is_not_found = isinstance(self._failure, NotFound) and not self._of.upstream.is_offline
        if self._is_zip or is_not_found or (peers := self._peers()) is None:
            return None
        with suppress(SourceError):
            return await peers.small_from_anyone(self._key)
        return None

    def forget_silence(self) -> bool:
        """Allow another attempt at the upstream if it was only unresponsive and a client is waiting.

        Returns whether another attempt is allowed.
        """
        if should_retry := isinstance(self._failure, Silent) and is_awaited():
            self._failure = None
        return should_retry

    async def fetch_of_another(self) -> Served | None:
        """Wait briefly for a peer to start downloading a zip that this node's upstream failed to deliver.

        After one such wait has timed out, later searches skip it for a while, because one missing zip already fails
        the build.
        """
        peers, started = self._peers(), trio.current_time()
        if peers is None or not self._is_zip or not isinstance(self._failure, Unavailable):
            return None
        if started >= self._of.waited_in_vain + self.limits.outage:
            while trio.current_time() < started + self.limits.another:
                await trio.sleep(self.limits.another / 10)
                with suppress(Unavailable):
                    return await unharmed(self._of.nursery.start(self._claim, peers))
            self._of.waited_in_vain = trio.current_time()
        return None

    def _peers(self) -> PeerFetching | None:
        """Return the peer fetcher, or None if there are no peers or the directory must not see this path."""
        peers = self._of.peers
        return peers.fetcher if peers is not None and peers.fetcher.may_ask(self._key) else None

    async def _claim(self, peers: PeerFetching, *, task_status: trio.TaskStatus[Served]) -> None:
        """Claim the zip at its home, and pass the result to `task_status`.

        This runs as a task of its own because a lease outlasts the response to `go`: it is held until the zip is
        advertised.
        """
        async with peers.mesh.zip_claims.claim(self._key.module, is_failing=self._failure is not None) as claim:
            with ExitStack() as lease:
                result, incoming = await self._follow(claim, peers, lease)
                task_status.started(result)
                if incoming is not None:
                    await peers.advertise(result, incoming, claim)

    async def _follow(
        self, claim: ClaimDriver, peers: PeerFetching, lease: ExitStack
    ) -> tuple[Served, IncomingFile | None]:
        """Try the sources that `claim` chooses until one delivers the zip.

        If this node downloads it under a lease, also return the IncomingFile, which peers can read until `lease` is
        closed.
        """
        with ExitStack() as unused:
            buffer = peers.new_buffer(self._key, Spool(self._of.store.temp))
            unused.callback(buffer.discard)
            while True:
                lease.close()
                source, incoming, result = await claim.next_source(), None, None
                with claim.trying(source):
                    if not isinstance(source, GoUpstream):
                        self._of.policy_check.start(self._key)
                        if (result := await unharmed(peers.receive_zip(self._key, source, claim, buffer))) is None:
                            raise PeerError("", "failed to process its response")
                        unused.pop_all()
                    elif self._failure is not None:
                        raise self._failure
                    else:
                        spool = Spool(self._of.store.temp)
                        incoming = lease.enter_context(peers.sharing(self._key, source.held_lease, claim, spool))
                        result = await self._download(None, spool, incoming)
                if result is not None:
                    return result, incoming

    async def _download(
        self, h1: str | None = None, spool: Spool | None = None, incoming: IncomingFile | None = None
    ) -> Served:
        """Download the file from the upstream.

        A zip is written to `spool`, through `incoming` if peers are streaming it.
        """
        sources, key = self._of, self._key
        sources.proofs.begin(key)
        try:
            if self._is_zip:
                result = await self._download_zip(h1, spool or Spool(sources.store.temp), incoming)
                sources.policy_check.downloaded(key)
                return result
            sink = BytesSink()
            with sources.small_usually.measured():
                return await sources.upstream.fetch_file(
                    key, sink, lambda source: sources.intake.take_small(key, sink.getvalue(), source, h1)
                )
        except SourceError as error:
            self._failure = error
            if isinstance(error, PolicyRefusal):
                await sources.policy_check.download_refused(key, error)
            raise

    async def _download_zip(self, h1: str | None, spool: Spool, incoming: IncomingFile | None) -> Served:
        async def accept(source: Source) -> Served:
            if incoming is not None:
                incoming.finish()
            return await self._of.intake.take_zip(self._key, spool.content(), source, h1)

        try:
            sink, listener = incoming or spool, incoming or SILENT
            return await self._of.upstream.fetch_file(self._key, sink, accept, listener=listener)
        except BaseException as error:
            spool.discard()
            if isinstance(error, StoreError):
                raise Unavailable("cache", str(error)) from error
            raise


def synthesised(key: FileKey) -> Served:
    """Return an `.info` file generated from the version alone. It is never stored."""
    body = format_info(synthesise_info(key.module))
    digest = hashlib.sha256(body).hexdigest()
    return Served(key, SourceKind.STORE, len(body), digest, None, False, False, body, None)

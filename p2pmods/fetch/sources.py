"""The search for one file that the store lacks: how each source is asked. Their order is in `fetcher.py`."""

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
    searches: dict[Hashable, SharedWork[Served | None]] = field(
        init=False, default_factory=dict
    )  # see `running_search`
    downloads: dict[FileKey, SharedWork[Served | None]] = field(
        init=False, default_factory=dict
    )  # searches at the upstream
    neighbour_helped: float = field(
        init=False, default=-math.inf
    )  # when one last gave by its hash what the upstream did not
    waited_in_vain: float = field(
        init=False, default=-math.inf
    )  # when a wait for another node's fetch last brought nothing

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
    """Each source returns the verified file, or None when it has nothing to offer, or raises SourceError.

    `h1` is the hash that the asker's go.sum names.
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
        self._refusal: Refused | None = None  # of what colleagues have
        self._failure: SourceError | None = None  # of the upstream

    # On this machine

    async def pinned(self) -> Served | None:
        return None if self._h1 is None else await self._of.held.find_pinned(self._key, self._h1)

    async def module_cache(self) -> Served | None:
        of, key = self._of, self._key
        if of.module_cache is None:
            return None
        with border("a read from Go's module cache", expected=P2pmodsError, file=str(key)):
            if (path := of.module_cache.find(key)) is None:
                raise NotFound(MODULE_CACHE, "not cached")
            source = Source(SourceKind.MODULE_CACHE, str(of.module_cache.directory), time.time())
            try:
                return await of.intake.take_external(key, path, source)
            except Refused:
                if self._h1 is None or (found := await of.held.find(key, self._h1)) is None:
                    raise
                return replace(found, lasting=False)  # other content than was taken first, for this command alone
        return None

    async def kept_for_peers(self) -> Served | None:
        """It moves into the store now that it is wanted here. A prefetch also waits for one that is on its way."""
        if self._of.peers is None:
            return None
        kept = self._of.peers.metadata_cache
        if not is_awaited():
            await kept.wait_for(self._key)
        if (found := kept.find(self._key)) is not None:
            with suppress(SourceError):
                return replace(await self._of.intake.take_small(self._key, *found), source=SourceKind.STORE)
        return None

    # A private module that the members of a swarm share

    async def colleagues(self) -> Served | None:
        assert self._of.peers is not None
        colleagues, key, h1 = self._of.peers.private_modules, self._key, self._h1
        if (mesh := colleagues.mesh_for(key.module.path)) is None:
            return None
        self._of.policy_check.start(key)
        try:
            found = await colleagues.fetch(mesh, key, h1)
            if found is None and key.kind is FileKind.INFO and h1 is not None:
                # Nobody signed it, but who has the `.mod` saves go the wait for a code host that may be down.
                mod = await colleagues.fetch(mesh, FileKey(key.module, FileKind.MOD), h1)
                found = None if mod is None else synthesised(key)
        except Refused as error:
            found, self._refusal = None, error
        return found

    async def origin(self) -> Served:
        assert self._of.peers is not None
        try:
            served = await self._download(self._h1)
        except SourceError as error:
            if self._refusal is not None:
                raise self._refusal from error
            raise
        self._of.peers.private_modules.took_from_origin(self._key)
        return served

    # Any other module

    async def neighbours_in_an_outage(self) -> Served | None:
        is_outage = (
            self._of.upstream.is_offline or trio.current_time() < self._of.neighbour_helped + self.limits.outage
        )
        return await self.neighbours() if is_outage else None

    async def neighbours(self) -> Served | None:
        """An `.info`, which has no hash, is made from the version."""
        of, key = self._of, self._key
        if self._h1 is None or of.peers is None or self._has_asked_neighbours:
            return None
        self._has_asked_neighbours = True
        if not await of.peers.fetcher.may_ask_by_hash(key.module.path):
            return None
        if key.kind is FileKind.INFO:
            return synthesised(key)
        is_offline = of.upstream.is_offline
        if not is_offline:
            of.proofs.begin(key)
        of.policy_check.start(key)
        found = await unharmed(of.peers.fetcher.by_hash(key, self._h1, is_offline=is_offline))
        if found is not None:
            of.neighbour_helped = trio.current_time()
        return found

    async def running_search(self) -> Served | None:
        """Wait for a search for the same file that another client has started, for example one without a go.sum.

        If that search fails, or finds something that is only good for its own client, this one goes on.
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
        """It gives a small file. For a zip it names peers, or has this node fetch it from the upstream."""
        if self._of.peers is not None:
            await self._of.peers.fetcher.mesh.zip_claims.settled()
        if (peers := self._peers()) is None:
            return None
        if self._is_zip:
            return await unharmed(self._of.nursery.start(self._claim, peers))
        return await unharmed(peers.small(self._key, self._of.small_usually.seconds))

    async def upstream(self) -> Served | None:
        if self._failure is not None:
            return None
        if self._of.searches.get(self._shared_key) is self._result:  # so `finish` will be called
            self._of.downloads[self._key] = self._result
        return await self._download()

    async def providers(self) -> Served | None:
        """An upstream's "not found" is final for them. That of `off` is nobody's word."""
        is_unknown = isinstance(self._failure, NotFound) and not self._of.upstream.is_offline
        if self._is_zip or is_unknown or (peers := self._peers()) is None:
            return None
        with suppress(SourceError):
            return await peers.small_from_anyone(self._key)
        return None

    def forget_silence(self) -> bool:
        """If the upstream was only silent, and a client waits, it counts as not asked yet. Whether that is so."""
        if is_worth := isinstance(self._failure, Silent) and is_awaited():
            self._failure = None
        return is_worth

    async def fetch_of_another(self) -> Served | None:
        """After a vain wait there is none for a while: one missing zip already fails the build."""
        peers, began = self._peers(), trio.current_time()
        if peers is None or not self._is_zip or not isinstance(self._failure, Unavailable):
            return None
        if began >= self._of.waited_in_vain + self.limits.outage:
            while trio.current_time() < began + self.limits.another:
                await trio.sleep(self.limits.another / 10)
                with suppress(Unavailable):
                    return await unharmed(self._of.nursery.start(self._claim, peers))
            self._of.waited_in_vain = trio.current_time()
        return None

    def _peers(self) -> PeerFetching | None:
        """None where the directory has nobody, or may not hear of this module."""
        peers = self._of.peers
        return peers.fetcher if peers is not None and peers.fetcher.may_ask(self._key) else None

    async def _claim(self, peers: PeerFetching, *, task_status: trio.TaskStatus[Served]) -> None:
        """Started with the zip. It is a task, as a lease outlasts the answer to go: until the zip is advertised."""
        async with peers.mesh.zip_claims.claim(self._key.module, is_failing=self._failure is not None) as claim:
            with ExitStack() as lease:
                served, incoming = await self._follow(claim, peers, lease)
                task_status.started(served)
                if incoming is not None:
                    await peers.advertise(served, incoming, claim)

    async def _follow(
        self, claim: ClaimDriver, peers: PeerFetching, lease: ExitStack
    ) -> tuple[Served, IncomingFile | None]:
        """Try what the claim chooses until the zip is here. Peers read the IncomingFile until `lease` is closed."""
        with ExitStack() as unused:
            buffer = peers.new_buffer(self._key, Spool(self._of.store.temp))
            unused.callback(buffer.discard)
            while True:
                lease.close()
                source, incoming, served = await claim.next_source(), None, None
                with claim.trying(source):
                    if not isinstance(source, GoUpstream):
                        self._of.policy_check.start(self._key)
                        if (served := await unharmed(peers.receive_zip(self._key, source, claim, buffer))) is None:
                            raise PeerError("", "failed to process its response")
                        unused.pop_all()
                    elif self._failure is not None:
                        raise self._failure
                    else:
                        spool = Spool(self._of.store.temp)
                        incoming = lease.enter_context(peers.sharing(self._key, source.held_lease, claim, spool))
                        served = await self._download(None, spool, incoming)
                if served is not None:
                    return served, incoming

    async def _download(
        self, h1: str | None = None, spool: Spool | None = None, incoming: IncomingFile | None = None
    ) -> Served:
        """From the upstream; a zip into `spool`, through `incoming` where peers read along."""
        of, key = self._of, self._key
        of.proofs.begin(key)
        try:
            if self._is_zip:
                served = await self._download_zip(h1, spool or Spool(of.store.temp), incoming)
                of.policy_check.downloaded(key)
                return served
            sink = BytesSink()
            with of.small_usually.measured():
                return await of.upstream.fetch_file(
                    key, sink, lambda source: of.intake.take_small(key, sink.getvalue(), source, h1)
                )
        except SourceError as error:
            self._failure = error
            if isinstance(error, PolicyRefusal):
                await of.policy_check.download_refused(key, error)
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
    """An `.info` made up for a version whose `.mod` or zip is held. It is never stored."""
    body = format_info(synthesise_info(key.module))
    digest = hashlib.sha256(body).hexdigest()
    return Served(key, SourceKind.STORE, len(body), digest, None, False, False, body, None)

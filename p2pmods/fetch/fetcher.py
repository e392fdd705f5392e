"""Finds a file for a request: in the store, the module cache, at peers, or upstream. The order is decided here only.

Identical requests share one fetch, which goes on when a client hangs up. Nothing is stored or served that did not
pass the checks of `trust`.
"""

from __future__ import annotations

import hashlib
import math
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.bounded_dict import BoundedDict
from p2pmods.errors import (
    NotFound,
    P2pmodsError,
    PeerError,
    Poisoned,
    Refused,
    SourceError,
    StoreChanged,
    StoreError,
    Tombstoned,
    Unavailable,
)
from p2pmods.fetch.by_hash import HeldByHash, named_from_upstream
from p2pmods.fetch.company_word import CompanyWord, ask_company, company_speaks
from p2pmods.fetch.moving_average import MovingAverage
from p2pmods.fetch.outcome import FailureVerdict, FetchFailed, Served, verdict_of
from p2pmods.fetch.peer_fetching import unharmed
from p2pmods.fetch.singleflight import Singleflight
from p2pmods.fetch.spool import Spool
from p2pmods.gomod.info import format_info, synthesise_info
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.hints import hint
from p2pmods.protocol.directory.claimant import GoUpstream
from p2pmods.supervision import border
from p2pmods.trust.evidence import Source, SourceKind
from p2pmods.upstream.command_shell import shell_for
from p2pmods.upstream.demand import is_awaited
from p2pmods.upstream.failure import PolicyRefusal, Silent
from p2pmods.upstream.offline import in_haste
from p2pmods.upstream.sink import SILENT, BytesSink

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.fetch.colleagues import Colleagues
    from p2pmods.fetch.holdings import HeldVersions
    from p2pmods.fetch.intake import Intake
    from p2pmods.fetch.peer_fetching import PeerFetching
    from p2pmods.fetch.proofs import Proofs
    from p2pmods.fetch.recent_failures import Failures
    from p2pmods.fetch.small_files_for_peers import SmallFilesForPeers
    from p2pmods.fetch.write_behind import WriteBehind
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.mesh.transfer.incoming_files import IncomingFile
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store
    from p2pmods.supervision import Tasks
    from p2pmods.upstream.route import Upstream

MODULE_CACHE: Final = "module cache"
HASH_FIRST: Final = 30.0  # seconds for which neighbours are asked first after one gave what the upstream did not
SLOW: Final = 10.0  # seconds that the upstream has for a small file before any peer is asked as well
OTHERS_TIME: Final = 5.0  # seconds to wait for another node to fetch a zip that our upstream did not deliver
VAIN_TIME: Final = 30.0  # seconds without such a wait after one that brought nothing
UNSERVED: Final = 10_000  # files whose source is remembered until a client gets them
OTHERS_PAUSE: Final = 0.5  # seconds between two claims during the wait


class Fetcher:
    """Gets one immutable file (`.info`, `.mod` or zip) of one module version."""

    def __init__(
        self,
        store: Store,
        module_cache: ModuleCache | None,
        upstream: Upstream,
        *,
        holdings: HeldVersions,
        proofs: Proofs,
        intake: Intake,
        failures: Failures,
        write_behind: WriteBehind,
        nursery: Tasks,
        peer_fetching: PeerFetching | None,
        colleagues: Colleagues | None,
        for_others: SmallFilesForPeers | None,
        clock: Callable[[], float],
        monotonic: Callable[[], float],
    ) -> None:
        self._store = store
        self._module_cache = module_cache
        self._upstream = upstream
        self._holdings = holdings
        self._proofs = proofs
        self.settle = proofs.settle  # a proof that was fetched for others
        self.held = HeldByHash(store, module_cache, upstream, intake, proofs, self.get_uncommitted)
        self._intake = intake
        self._failures = failures
        self._write_behind = write_behind
        self._peer_fetching = peer_fetching
        self._colleagues = colleagues
        self._for_others = for_others
        self._nursery = nursery
        self._clock = clock
        self._waited_in_vain = -math.inf  # when a wait for another node's fetch last brought nothing
        self._hash_first_until = -math.inf
        self._unasked: set[FileKey] = set()  # under way though no client has asked for them
        # What came before a client asked: from where, and from which peer.
        self._unserved: BoundedDict[FileKey, tuple[SourceKind, str]] = BoundedDict(UNSERVED)
        self._small_usually = MovingAverage(monotonic)
        self._company_word = CompanyWord(upstream, nursery)
        self._singleflight: Singleflight[Served] = Singleflight(nursery, (FetchFailed, StoreError))

    async def get(self, key: FileKey, *, only_held: bool = False, h1: str | None = None) -> Served:
        """The file, from the first source that has it. Raises FetchFailed, and StoreError when the index is gone.

        `only_held`: look only into the store and the module cache. `h1` is the hash that the asker's go.sum names: a
        file that nothing else vouches for is good enough if it has that, and one with another hash is the answer only
        if it is proven or nobody has the right one. The first client to get a file that came unasked is told from
        where.
        """
        was_unasked = is_awaited() and key in self._unasked
        try:
            served = await self._get(key, only_held=only_held, h1=h1)
        except FetchFailed as failure:
            if not was_unasked or failure.verdict is not FailureVerdict.UNAVAILABLE:
                raise
            served = await self._get(key, only_held=only_held, h1=h1)  # it failed among many that nobody waited for
        if is_awaited() and (came := self._unserved.pop(key, None)) is not None:
            served = replace(served, source=came[0], giver=came[1])
        if h1 is None or served.h1 in (None, h1) or served.proven:
            return served
        shared = "named", key, only_held, h1, shell_for(key.module.path)
        return await self._singleflight.get(shared, partial(self._named, served, h1, only_held))

    async def _get(self, key: FileKey, *, only_held: bool, h1: str | None) -> Served:
        try:
            self._store.check_allowed(key.module)
            pending = self._pending(key)
            if pending is not None:
                return pending
            with border("reading a stored file", expected=P2pmodsError, file=str(key)):  # a fault is a miss too
                stored = await self._store.get(key)
                if stored is not None and self._store.still_counts(stored):
                    if stored.source.kind is SourceKind.PEER and not only_held:
                        self._proofs.keep_record(key)
                    return self._intake.from_store(stored)
        except (Poisoned, Tombstoned) as error:
            raise FetchFailed(str(key), FailureVerdict.REFUSED, [Refused("store", str(error))], str(error)) from error
        except (StoreChanged, StoreError):
            pass  # the file changed or the disk failed since the lookup: treat it as a miss
        shared = key, only_held, h1, shell_for(key.module.path)  # no command gets another one's "access denied"
        return await self._singleflight.get(shared, partial(self._fetch, key, only_held, h1))

    async def _named(self, other: Served, h1: str, only_held: bool) -> Served:
        """What a go.sum names, for its commands alone, from anybody who has it; else `other`, which is here."""
        key, found = other.key, None
        if not any(proof.h1 != h1 for proof in self._proofs.known(key)):
            found = await self.held.find(key, h1)
            if found is None and not only_held:
                with suppress(PolicyRefusal):
                    found = await self._company_word.heeded(key, partial(self._search_named, key, h1))
        return other if found is None else replace(found, lasting=False)

    async def _search_named(self, key: FileKey, h1: str) -> Served | None:
        return await self._by_hash(key, h1) or await named_from_upstream(self._intake, self._upstream, key, h1)

    async def get_for_peer(self, key: FileKey) -> Served:
        """An `.info` or `.mod` that another node asks this home for, see SmallFilesForPeers. Raises FetchFailed.

        A file that is already held is not fetched again, even if its proof is still missing.
        """
        assert self._for_others is not None
        pending = self._pending(key)
        if pending is not None:
            return pending
        held = None
        with suppress(StoreError, Poisoned, Tombstoned):
            stored = await self._store.get(key)
            body = None if stored is None else self._intake.from_store(stored).body
            if stored is not None and body is not None:
                held = (body, stored.source)
        return await self._for_others.fetch(key, held)

    def get_uncommitted(self, key: FileKey) -> Served | None:
        """A verified file that is not in the store: it is being written there, or was fetched for other nodes."""
        return self._write_behind.get(key) or (None if self._for_others is None else self._for_others.get(key))

    def _pending(self, key: FileKey) -> Served | None:
        pending = self._write_behind.get(key)
        return None if pending is None else replace(pending, source=SourceKind.STORE)

    async def _fetch(self, key: FileKey, only_held: bool, h1: str | None) -> Served:
        pending = self._pending(key)
        if pending is not None:
            return pending  # it arrived during this request's store lookup
        if h1 is not None and (pinned := await self.held.find_pinned(key, h1)) is not None:
            return pinned
        tried: list[SourceError] = []
        if self._module_cache is not None:
            try:
                with border("reading a file of the module cache", expected=P2pmodsError, file=str(key)):
                    return await self._from_module_cache(key, self._module_cache, h1)
            except SourceError as error:
                tried.append(error)
        if only_held:
            tried.append(Unavailable("store", "not held, and the request asks for nothing else"))
        else:
            try:
                return await self._from_outside(key, h1)
            except SourceError as error:
                if self._peer_fetching is not None:
                    tried.append(self._peer_fetching.explain_miss(key))
                tried.append(error)  # last, as `verdict_of` goes by the last error
        if key.kind is FileKind.INFO:
            await self._write_behind.wait_empty()
            if self._holdings.has_any(key.module):
                return _synthesised(key)
        raise self._failed(key, tried, self._advice(key, h1))

    async def _from_module_cache(self, key: FileKey, module_cache: ModuleCache, h1: str | None) -> Served:
        path = module_cache.find(key)
        if path is None:
            raise NotFound(MODULE_CACHE, "not there")
        source = Source(SourceKind.MODULE_CACHE, str(module_cache.directory), self._clock())
        try:
            return await self._intake.take_external(key, path, source)
        except Refused:
            if h1 is not None and (found := await self.held.find(key, h1)) is not None:
                return replace(found, lasting=False)  # other content than was taken first, for this command alone
            raise

    async def _fetched_for_others(self, key: FileKey) -> Served | None:
        """A file that was fetched for another node, moved into the store now that a client here wants it."""
        found = None if self._for_others is None else self._for_others.find(key)
        if found is None:
            return None
        try:
            return replace(await self._intake.take_small(key, *found), source=SourceKind.STORE)
        except SourceError:
            return None

    async def _from_outside(self, key: FileKey, h1: str | None) -> Served:
        """From peers or upstream; in an outage from any neighbour that has what go.sum names. Raises SourceError."""
        search = partial(self._search_outside, key, h1)
        if is_awaited():
            return await self._company_word.heeded(key, search)
        self._unasked.add(key)
        try:
            # Of thousands of small files in a go.sum, which are no code, the company's proxy is not asked.
            is_listed = h1 is not None and key.kind is not FileKind.ZIP
            served = await (search() if is_listed else self._company_word.heeded(key, search))
        finally:
            self._unasked.discard(key)
        if not is_awaited():
            self._unserved[key] = served.source, served.giver
        return served

    async def _search_outside(self, key: FileKey, h1: str | None) -> Served:
        mesh = None if self._colleagues is None else self._colleagues.mesh_for(key.module.path)
        if self._colleagues is not None and mesh is not None:
            return await self._private(key, h1, self._colleagues, mesh)
        is_outage = self._upstream.is_offline or trio.current_time() < self._hash_first_until
        if is_outage and (found := await self._by_hash(key, h1)) is not None:
            return found
        try:
            with in_haste():
                return await self._fetched_for_others(key) or await self._from_others(key)
        except PolicyRefusal:
            raise
        except SourceError as error:
            if not is_outage and (found := await self._by_hash(key, h1)) is not None:
                return found
            failure = error
        if isinstance(failure, Silent) and is_awaited():
            try:
                return await self._from_others(key)  # nobody has it, and the line may only be slow
            except SourceError as error:
                failure = error
        if key.kind is FileKind.ZIP and isinstance(failure, Unavailable):
            return await self._zip_of_others(key, failure)
        raise failure

    async def _private(self, key: FileKey, h1: str | None, colleagues: Colleagues, mesh: Mesh) -> Served:
        """A private module that members of a swarm share: from them, or else from its origin. Raises SourceError."""
        refusal = None
        ask_company()
        try:
            if (found := await colleagues.fetch(mesh, key, h1)) is not None:
                return found
            if key.kind is FileKind.INFO and h1 is not None:
                # Nobody signed it, but who has the `.mod` saves go the wait for a code host that may be down.
                mod = FileKey(key.module, FileKind.MOD)
                if await colleagues.fetch(mesh, mod, h1) is not None:
                    return _synthesised(key)
        except Refused as error:
            refusal = error
        try:
            served = await self._from_upstream(key, h1)
        except SourceError as error:
            if refusal is not None:
                raise refusal from error
            raise
        colleagues.took_from_origin(key)
        return served

    async def _from_others(self, key: FileKey) -> Served:
        """From peers, if they may be asked, or from upstream. Raises SourceError."""
        peer_fetching = self._peer_fetching
        if peer_fetching is not None:
            await peer_fetching.mesh.zip_claims.settled()
        if peer_fetching is None or not peer_fetching.may_ask(key):
            return await self._from_upstream(key)
        if key.kind is FileKind.ZIP:
            return await unharmed(self._zip(key, peer_fetching)) or await self._from_upstream(key)
        ask_company()
        served = await unharmed(peer_fetching.small(key, self._small_usually.seconds))
        if served is not None:
            return served
        return await self._small_from_upstream_or_anyone(key, peer_fetching)

    async def _by_hash(self, key: FileKey, h1: str | None) -> Served | None:
        """What any neighbour has with the hash that the asker's go.sum names; an `.info` is made from the version."""
        if h1 is None or self._peer_fetching is None:
            return None
        if not await self._peer_fetching.may_ask_by_hash(key.module.path):
            return None
        if key.kind is FileKind.INFO:
            return _synthesised(key)
        is_offline = self._upstream.is_offline
        if not is_offline:
            self._proofs.begin(key)
        ask_company()
        found = await unharmed(self._peer_fetching.by_hash(key, h1, is_offline=is_offline))
        if found is not None:
            self._hash_first_until = trio.current_time() + HASH_FIRST
        return found

    async def _small_from_upstream_or_anyone(self, key: FileKey, peer_fetching: PeerFetching) -> Served:
        """Ask peers too once the upstream has failed or taken SLOW seconds: it may take forever otherwise."""
        found: list[Served] = []
        failures: list[Exception] = []
        ended = trio.Event()

        async def ask_upstream() -> None:
            try:
                found.append(await self._from_upstream(key))
            except Exception as error:  # raised below, outside the nursery, so not as an ExceptionGroup
                failures.append(error)
            ended.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask_upstream)
            with trio.move_on_after(SLOW):
                await ended.wait()
            # An upstream's "not found" is final, as is a company's refusal. That of `off` is nobody's word.
            final = PolicyRefusal if self._upstream.is_offline else (NotFound, PolicyRefusal)
            is_final = any(isinstance(e, final) or not isinstance(e, SourceError) for e in failures)
            if not found and not is_final:
                with suppress(SourceError):
                    found.append(await peer_fetching.small_from_anyone(key))
                    nursery.cancel_scope.cancel()
        if found:
            return found[0]
        raise failures[0]

    async def _from_upstream(self, key: FileKey, h1: str | None = None) -> Served:
        if key.kind is FileKind.ZIP:
            return await self._zip_from_upstream(key, Spool(self._store.temp), h1=h1)
        self._proofs.begin(key)
        sink = BytesSink()
        with self._small_usually.measured(), company_speaks():
            return await self._upstream.fetch_file(
                key, sink, lambda source: self._intake.take_small(key, sink.getvalue(), source, h1)
            )

    async def _zip_from_upstream(
        self, key: FileKey, spool: Spool, incoming: IncomingFile | None = None, h1: str | None = None
    ) -> Served:
        """Receive it into `spool`, through `incoming` where peers read along. Raises SourceError."""

        async def accept(source: Source) -> Served:
            if incoming is not None:
                incoming.finish()
            return await self._intake.take_zip(key, spool.content(), source, h1)

        self._proofs.begin(key)
        try:
            with company_speaks():
                return await self._upstream.fetch_file(key, incoming or spool, accept, listener=incoming or SILENT)
        except BaseException as error:
            spool.discard()
            if isinstance(error, StoreError):
                raise Unavailable("store", str(error)) from error
            raise

    async def _zip(self, key: FileKey, peer_fetching: PeerFetching, failure: Unavailable | None = None) -> Served:
        """From a peer or from upstream, as the mesh decides; see `_claim_zip`. Raises SourceError."""
        served: Served = await self._nursery.start(self._claim_zip, key, peer_fetching, failure)
        return served

    async def _zip_of_others(self, key: FileKey, failure: Unavailable) -> Served:
        """Our upstream failed: wait up to OTHERS_TIME for another node to fetch the zip.

        After a vain wait there is none for VAIN_TIME: one missing zip already fails the build.
        """
        peer_fetching, began = self._peer_fetching, trio.current_time()
        if peer_fetching is None or not peer_fetching.may_ask(key) or began < self._waited_in_vain + VAIN_TIME:
            raise failure
        while trio.current_time() < began + OTHERS_TIME:
            await trio.sleep(OTHERS_PAUSE)
            with suppress(Unavailable):
                return await self._zip(key, peer_fetching, failure)
        self._waited_in_vain = trio.current_time()
        raise failure

    async def _claim_zip(
        self,
        key: FileKey,
        peer_fetching: PeerFetching,
        failure: Unavailable | None,
        *,
        task_status: trio.TaskStatus[Served],
    ) -> None:
        """Try one source after the other, as the mesh chooses them; started with the zip.

        Runs on after that, until a zip fetched under a lease is proven and advertised. `failure`: our upstream has
        failed with this, and is not asked again.
        """
        async with peer_fetching.mesh.zip_claims.claim(key.module, is_failing=failure is not None) as claim:
            buffer = peer_fetching.new_buffer(key, Spool(self._store.temp))
            try:
                while True:
                    source = await claim.next_source()
                    if not isinstance(source, GoUpstream):
                        ask_company()
                        with claim.trying(source):
                            served = await unharmed(peer_fetching.receive_zip(key, source, claim, buffer))
                            if served is None:
                                raise PeerError("", "what it sent could not be handled")
                            task_status.started(served)
                            return
                    elif failure is not None:
                        raise failure
                    else:
                        spool, served = Spool(self._store.temp), None
                        with peer_fetching.sharing(key, source.held_lease, claim, spool) as incoming:
                            with claim.trying(source):
                                served = await self._zip_from_upstream(key, spool, incoming)
                            if served is not None:
                                buffer.discard()
                                task_status.started(served)
                                if incoming is not None:
                                    await peer_fetching.advertise(served, incoming, claim)
                                return
            except BaseException:
                buffer.discard()
                raise

    def _advice(self, key: FileKey, h1: str | None) -> str:
        """What opens colleagues' caches, where only they could still have the file that a go.sum names."""
        peers = self._peer_fetching
        if h1 is None or peers is None or not self._upstream.is_offline or not peers.lacks_colleagues(key):
            return ""
        return f"colleagues' caches may have it: {hint('swarm create NAME')} here, p2pmods swarm join ... there"

    def with_run_advice(self, key: FileKey, failure: FetchFailed) -> FetchFailed:
        """`failure` for a client without a go.sum; where colleagues could help, with the command that brings it."""
        peers, is_unavailable = self._peer_fetching, failure.verdict is FailureVerdict.UNAVAILABLE
        if peers is None or not (is_unavailable and self._upstream.is_offline and peers.has_colleagues(key)):
            return failure
        advice = f"colleagues may have it and are asked for what go.sum lists: {hint('run -- go build ./...')}"
        return FetchFailed(failure.name, failure.verdict, failure.tried, failure.hint, advice)

    def _failed(self, key: FileKey, tried: list[SourceError], advice: str) -> FetchFailed:
        failure = FetchFailed(str(key), verdict_of(tried), tried, advice=advice)
        if is_awaited():  # nobody misses what was fetched ahead
            self._failures.add(failure)
        return failure


def _synthesised(key: FileKey) -> Served:
    """An `.info` made up for a version whose `.mod` or zip is held. It is never stored."""
    body = format_info(synthesise_info(key.module))
    digest = hashlib.sha256(body).hexdigest()
    return Served(key, SourceKind.STORE, len(body), digest, None, False, False, body, None)

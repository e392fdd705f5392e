"""Downloads a file by its go.sum hash from any peer that has exactly that content.

Peers search their store and Go's module cache on request, so the file does not have to be advertised first.
`p2pmods.mesh.search` decides which peers are asked.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.race import DEFAULT_HEAD_START, Attempt, NoResult, race
from p2pmods.base.concurrency.supervision import error_boundary, open_tasks
from p2pmods.base.errors import MalformedData, PeerError
from p2pmods.mesh.links.clearance import ask_about_cleared
from p2pmods.mesh.messages import FindFor
from p2pmods.mesh.transfer.piece_client import retry_while_busy
from p2pmods.mesh.transfer.receiver import ByteSink, read_file
from p2pmods.mesh.transfer.slow_sources import SlowSources
from p2pmods.mesh.transfer.slow_transfer import receive_or_keep
from p2pmods.protocol.transfer import bitfield
from p2pmods.protocol.transfer.messages import KINDS, MAX_QUERIED_FILES, FileHead, GetByHash, Have, WhichByHash

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.mesh.membership.bans import PeerBans
    from p2pmods.mesh.search.holders import Holders
    from p2pmods.mesh.search.survey import Answer, Surveys
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.mesh.transfer.byte_counts import ByteCounts
    from p2pmods.protocol.directory.slow_peer import ReceiveRate
    from p2pmods.protocol.transfer.limits import DownloadLimits

MAX_SAMPLED_FILES: Final = 8  # files whose likely holders `locate` asks about all files


class HashClient:
    """Requests files from peers by `h1:` hash. Downloaded bytes are counted in `by_peer`."""

    def __init__(
        self,
        holders: Holders,
        surveys: Surveys,
        policy: SharingPolicy,
        by_peer: ByteCounts,
        bans: PeerBans,
        rate: ReceiveRate,
        limits: DownloadLimits,
    ) -> None:
        self._limits = limits
        self._rate = rate
        self._holders = holders
        self._surveys = surveys
        self._policy = policy
        self._by_peer = by_peer
        self._bans = bans

    async def fetch(
        self,
        key: FileKey,
        digest: bytes,
        sink: ByteSink,
        *,
        exclude: Collection[str] = (),
        allow_relay: bool = True,
        on_received: Callable[[int], None] | None = None,
    ) -> str:
        """Write the file whose `h1:` hash has this digest to `sink`, and return the ID of the node that sent it.

        The nodes in `exclude` are not asked. If `allow_relay` is set and this is a team, all members are asked, and
        directors may get the file from those that this node cannot reach. A director that does so leaves it unset.
        `on_received` is called with the size of each chunk.

        Raise PeerError if no peer delivers the file, and StoreError if it cannot be written.
        """
        request = GetByHash(key.module.path, key.module.version, KINDS.index(key.kind), digest)
        slow = SlowSources.of(key)
        try:
            response = await race(self._attempts(request, slow.avoided.union(exclude), allow_relay), close=_discard)
        except NoResult:
            raise PeerError("", "no peer has a file with the hash in go.sum") from None
        if not isinstance(response.message, FileHead):
            await response.discard()
            raise PeerError(response.node_id, "unexpected response to a request by hash")

        async def receive(extend_timeout: Callable[[int], None]) -> None:
            def received(count: int) -> None:
                extend_timeout(count)
                if on_received is not None:
                    on_received(count)

            await read_file(response, sink, self._by_peer, str(key.module), received, self._limits)

        await receive_or_keep(self._rate, response.node_id, slow, receive)
        self._holders.record_delivery(response.node_id)
        return response.node_id

    async def locate(self, wanted: Sequence[GetByHash], among: Collection[str] = ()) -> dict[FileKey, list[str]]:
        """Return some of the teammates that claim to have each of these files. The claims are not verified.

        If `among` is given, no other teammate is asked. Files whose paths this swarm must not see are left out.
        """
        return await ask_about_cleared(wanted, self._policy.may_send, partial(self._locate, among=among))

    async def _locate(self, wanted: Sequence[GetByHash], among: Collection[str]) -> dict[FileKey, list[str]]:
        found: dict[FileKey, list[str]] = {}

        def receive(node: str, query: WhichByHash, response: object) -> None:
            for file in _available(query, response):
                self._holders.remember(file.module, node)
                if node not in found.setdefault(file.key, []):
                    found[file.key].append(node)

        async def ask(node: str) -> None:
            with suppress(PeerError):
                for query in queries:
                    response = await self._holders.request(node, query, deadline=deadline)
                    await response.discard()
                    receive(node, query, response.message)

        async def survey(query: WhichByHash) -> None:
            with trio.move_on_after(self._limits.inventory_timeout), self._surveys.ask(query) as answers:
                async for answer in answers:
                    receive(answer.node, query, answer.response)

        queries = _queries(wanted)
        deadline = trio.current_time() + self._limits.inventory_timeout
        sample = wanted[:: len(wanted) // MAX_SAMPLED_FILES + 1]
        nearby = among or {node for file in sample for stage in self._holders.stages(file.module) for node in stage}
        async with open_tasks() as tasks:
            for node in self._usable(nearby, ()):
                tasks.start_soon(ask, node)
        missing = [] if among else [file for file in wanted if file.key not in found]
        async with open_tasks() as tasks:
            for query in _queries(missing):
                tasks.start_soon(survey, query)
        return found

    def _attempts(
        self, request: GetByHash, exclude: Collection[str], allow_relay: bool
    ) -> Iterator[Attempt[PeerResponse]]:
        """Yield the steps of a search. The next one starts early if a peer is slow to respond."""
        # A paused node is busy too, so do not wait for a busy one that the survey will find if it has the file.
        may_retry = not (allow_relay and self._surveys.is_available)
        for nodes in self._holders.stages(request.module):
            yield Attempt(partial(self._ask_all, nodes, request, exclude, may_retry), DEFAULT_HEAD_START)
        if not allow_relay:
            yield Attempt(partial(self._ask_all, self._holders.leaves(), request, exclude))
            return
        yield Attempt(partial(self._survey, request, exclude))
        yield Attempt(partial(self._ask_all, self._holders.seeds(), request, exclude))
        relays = self._usable(self._holders.relays(), exclude)[: self._limits.max_relays]
        yield Attempt(partial(self._ask_all, relays, _for_relay(request), exclude))

    async def _survey(self, request: GetByHash, exclude: Collection[str]) -> PeerResponse:
        """Ask the team who has the file, and request it from those that do, remote ones last. Raise NoResult."""
        query = WhichByHash((request,))
        remote: list[Answer] = []
        with self._surveys.ask(query) as answers:
            async for answer in answers:
                if not _available(query, answer.response):
                    continue
                if self._holders.is_remote(answer.node) or self._holders.is_remote(answer.via):
                    remote.append(answer)
                else:
                    with suppress(NoResult):
                        return await self._ask_holder(answer, request, exclude)
        return await race(
            (Attempt(partial(self._ask_holder, answer, request, exclude)) for answer in remote), close=_discard
        )

    async def _ask_holder(self, answer: Answer, request: GetByHash, exclude: Collection[str]) -> PeerResponse:
        """Request the file from a node that has it, or else through the director that found it. Raise NoResult."""
        if answer.node in exclude:
            raise NoResult
        self._holders.remember(request.module, answer.node)
        try:
            return await self._ask_all([answer.node], request, exclude)
        except NoResult:
            if answer.via == answer.node:
                raise
        return await self._ask_all([answer.via], _for_relay(request), exclude)

    def _usable(self, nodes: Iterable[str], exclude: Collection[str]) -> list[str]:
        avoided = self._bans.unresponsive.banned(now=trio.current_time()) | self._bans.unreachable_nodes()
        candidates = (node for node in nodes if node not in avoided and node not in exclude)
        # A provider that was banned only for a failed transfer is still asked, because it may have the only copy.
        return [node for node in candidates if not self._bans.is_banned_for_bad_data(node)]

    async def _ask_all(
        self, nodes: Iterable[str], request: GetByHash, exclude: Collection[str], may_retry: bool = True
    ) -> PeerResponse:
        """Return the first response from a node that has the file. Raise NoResult if none has."""
        attempts = (Attempt(partial(self._ask, node, request, may_retry), 0) for node in self._usable(nodes, exclude))
        return await race(attempts, close=_discard)

    async def _ask(self, node: str, request: GetByHash, may_retry: bool) -> PeerResponse:
        send = partial(self._request, node, request)
        with error_boundary("request by hash", peer=node), suppress(PeerError):
            return await (retry_while_busy(node, send, self._limits) if may_retry else send())
        raise NoResult

    async def _request(self, node: str, request: GetByHash) -> PeerResponse:
        deadline = trio.current_time() + self._limits.request_timeout
        with trio.move_on_after(self._limits.by_hash_timeout):
            return await self._holders.request(node, request, deadline=deadline)
        self._bans.unresponsive.ban(node, now=trio.current_time())
        raise PeerError(node, "timed out")


def _discard(response: PeerResponse) -> None:
    response.discard_nowait()


def _for_relay(request: GetByHash) -> FindFor:
    return FindFor(request.path, request.version, request.kind, request.h1)


def _queries(files: Sequence[GetByHash]) -> list[WhichByHash]:
    starts = range(0, len(files), MAX_QUERIED_FILES)
    return [WhichByHash(tuple(files[start : start + MAX_QUERIED_FILES])) for start in starts]


def _available(query: WhichByHash, response: object) -> list[GetByHash]:
    """Return the files that a peer has according to its response, or none if that is malformed."""
    with suppress(MalformedData):
        if isinstance(response, Have):
            numbers = bitfield.iter_pieces(bitfield.unpack(response.pieces, len(query.files)))
            return [query.files[number] for number in numbers]
    return []

"""Downloads a file by its go.sum hash from any neighbor that has exactly that content.

Neighbors search their store and Go's module cache on request, so the file does not have to be advertised first.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from p2pmods.concurrency.race import DEFAULT_HEAD_START, Attempt, NoResult, race
from p2pmods.concurrency.supervision import error_boundary, open_tasks
from p2pmods.errors import MalformedData, PeerError, PeerRefused
from p2pmods.mesh.membership.fallback_peers import neighbors
from p2pmods.mesh.messages import FindFor
from p2pmods.mesh.transfer.piece_client import retry_while_busy
from p2pmods.mesh.transfer.receiver import ByteSink, read_file
from p2pmods.mesh.transfer.slow_transfer import abort_if_slow
from p2pmods.protocol.transfer import bitfield
from p2pmods.protocol.transfer.messages import KINDS, MAX_QUERIED_FILES, FileHead, GetByHash, Have, WhichByHash

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from p2pmods.gomod.module import FileKey
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.mesh.membership.bans import PeerBans
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.mesh.transfer.byte_counts import ByteCounts
    from p2pmods.protocol.directory.slow_peer import ReceiveRate
    from p2pmods.protocol.transfer.limits import DownloadLimits


class HashClient:
    """Requests files from neighbors by `h1:` hash.

    `directors` returns the known directors. Downloaded bytes are counted in `by_peer`.
    """

    def __init__(
        self,
        links: Links,
        directors: Callable[[], Iterable[str]],
        by_peer: ByteCounts,
        policy: SharingPolicy,
        bans: PeerBans,
        rate: ReceiveRate,
        limits: DownloadLimits,
    ) -> None:
        self._limits = limits
        self._rate = rate
        self._links = links
        self._directors = directors
        self._by_peer = by_peer
        self._policy = policy
        self._last_provider = ""
        self._bans = bans

    async def fetch(
        self, key: FileKey, digest: bytes, sink: ByteSink, *, exclude: Collection[str] = (), allow_relay: bool = True
    ) -> str:
        """Write the file whose `h1:` hash has this digest to `sink`, and return the ID of the node that sent it.

        The nodes in `exclude` are not asked. If `allow_relay` is set and this is a team, directors may get the file
        from nodes that this one cannot reach.

        Raise PeerError if no peer delivers the file, and StoreError if it cannot be written.
        """
        fields = key.module.path, key.module.version, KINDS.index(key.kind), digest
        response = await self._ask_all(self._candidates(exclude), GetByHash(*fields))
        if response is None and allow_relay and not self._policy.is_public:
            linked = self._links.linked().intersection(self._directors())
            relays = [node for node in self._candidates(exclude) if node in linked]
            response = await self._ask_all(relays[: self._limits.max_relays], FindFor(*fields))
        if response is None:
            raise PeerError("", "no peer has a file with the hash in go.sum")
        if not isinstance(response.message, FileHead):
            await response.discard()
            raise PeerError(response.node_id, "unexpected response to a request by hash")
        with abort_if_slow(self._rate, response.node_id) as received:
            await read_file(response, sink, self._by_peer, str(key.module), received, self._limits)
        self._last_provider = response.node_id
        return response.node_id

    async def locate(self, wanted: Sequence[GetByHash]) -> dict[FileKey, list[str]]:
        """Return the neighbors that claim to have each of these files. The claims are not verified."""
        found: dict[FileKey, list[str]] = {}

        async def ask(node: str) -> None:
            for start in range(0, len(wanted), MAX_QUERIED_FILES):
                files = tuple(wanted[start : start + MAX_QUERIED_FILES])
                try:
                    response = await self._links.request(node, WhichByHash(files), deadline=deadline)
                    await response.discard()
                    available = (
                        bitfield.unpack(response.message.pieces, len(files))
                        if isinstance(response.message, Have)
                        else 0
                    )
                except (PeerRefused, MalformedData):  # An older version refuses because it does not know the request.
                    return
                except PeerError:
                    self._bans.unreachable.ban(node, now=trio.current_time())
                    return
                for number in bitfield.iter_pieces(available):
                    found.setdefault(files[number].key, []).append(node)

        deadline = trio.current_time() + self._limits.inventory_timeout
        async with open_tasks() as nursery:
            for node in self._candidates(()):
                nursery.start_soon(ask, node)
        return found

    def _candidates(self, exclude: Iterable[str]) -> list[str]:
        unresponsive = self._bans.unresponsive.banned(now=trio.current_time())
        nodes = set(neighbors(self._links, self._directors())).difference(
            exclude, self._bans.unreachable_nodes(), unresponsive
        )
        return sorted(nodes, key=lambda node: node != self._last_provider)

    async def _ask_all(self, nodes: list[str], request: GetByHash) -> PeerResponse | None:
        """Return the first response from a node that has the file. The most recent provider gets a head start."""
        attempts = (
            Attempt(partial(self._ask, node, request), DEFAULT_HEAD_START * (node == self._last_provider))
            for node in nodes
        )
        with suppress(NoResult):
            return await race(attempts, close=lambda late: late.discard_nowait())
        return None

    async def _ask(self, node: str, request: GetByHash) -> PeerResponse:
        with error_boundary("request by hash", peer=node):
            try:
                return await retry_while_busy(node, partial(self._request, node, request), self._limits)
            except PeerRefused:
                pass
            except PeerError:
                self._bans.unreachable.ban(node, now=trio.current_time())
        raise NoResult

    async def _request(self, node: str, request: GetByHash) -> PeerResponse:
        deadline = trio.current_time() + self._limits.request_timeout
        with trio.move_on_after(self._limits.by_hash_timeout):
            return await self._links.request(node, request, deadline=deadline)
        self._bans.unresponsive.ban(node, now=trio.current_time())
        raise PeerError(node, "timed out")

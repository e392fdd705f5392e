"""Answers members who ask what this machine compiled. It signs and gives only that, never what it took."""

from __future__ import annotations

from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING

import trio

from p2pmods.errors import StoreError
from p2pmods.gomod.inflate import shrink
from p2pmods.mesh.transfer.incoming_files import WINDOW
from p2pmods.protocol.compiled import CompiledFollows, GetCompiled, WhatCompiled, join_words, word_of
from p2pmods.protocol.pieces.messages import NOT_HELD

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.compiled.index import CompiledIndex, Row
    from p2pmods.compiled.limits import CompiledLimits
    from p2pmods.mesh.links.request import PeerRequest
    from p2pmods.mesh.mesh import Mesh


class Giving:
    """`key` gives the node's present one."""

    def __init__(
        self,
        index: CompiledIndex,
        key: Callable[[], Ed25519PrivateKey],
        is_on: Callable[[], bool],
        limits: CompiledLimits,
    ) -> None:
        self._index = index
        self._key = key
        self._is_on = is_on
        self._limits = limits
        self._threads = trio.CapacityLimiter(limits.under_way)

    def serve(self, mesh: Mesh) -> None:
        mesh.links.on(WhatCompiled, partial(self._answer, mesh, self._words))
        mesh.links.on(GetCompiled, partial(self._answer, mesh, self._package))

    async def _answer(self, mesh: Mesh, read: Callable[[Mesh, PeerRequest], bytes], call: PeerRequest) -> None:
        async def send() -> None:
            body = b""
            with suppress(OSError, StoreError):
                body = await trio.to_thread.run_sync(read, mesh, call, limiter=self._threads)
            if not body:
                await call.refuse(NOT_HELD, "not compiled here")
                return
            await call.reply_stream(CompiledFollows(), len(body))
            for at in range(0, len(body), WINDOW):
                await mesh.sender.rate_cap.take(len(part := body[at : at + WINDOW]))
                await call.send(part)
            await call.end()

        if self._is_on():
            await mesh.sender.upload(call, send)
        else:
            await call.refuse(NOT_HELD, "build-cache is off")

    def _words(self, mesh: Mesh, call: PeerRequest) -> bytes:
        rows = self._allowed(mesh, self._index.own_of(call.message.variant, call.message.tags))
        while len(body := join_words(word_of(self._key(), [row.compiled for row in rows]))) > self._limits.words:
            rows = rows[: len(rows) // 2]
        return body

    def _package(self, mesh: Mesh, call: PeerRequest) -> bytes:
        for row in self._allowed(mesh, self._index.own([call.message.action])):
            if row.compiled.output == call.message.output:
                return shrink(row.cache.read(row.compiled))
        return b""

    def _allowed(self, mesh: Mesh, rows: Iterable[Row]) -> list[Row]:
        may_see = cache(mesh.policy.may_ask)
        return [row for row in rows if row.compiled.size <= self._limits.size and all(map(may_see, row.paths))]

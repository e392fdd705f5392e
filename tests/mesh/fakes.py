"""Fakes for testing request handlers without a link."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import trio

from p2pmods.mesh.sharing_policy import SharingPolicy
from p2pmods.mesh.transfer.streaming_gate import StreamingGate
from p2pmods.sources.upstream.sink import BytesSink
from p2pmods.store.trust.evidence import SumdbProof
from p2pmods.store.trust.file_verification import ExpectedHash
from tests.privacy import FixedPrivacy


@dataclass
class FakeCall:
    """A request from `peer` at the address `host`. `answer` records the response message or the refusal code."""

    peer: str
    message: object
    host: str
    answer: Any = None

    async def reply(self, message: object) -> None:
        await trio.lowlevel.checkpoint()
        self.answer = message

    async def refuse(self, code: int, text: str) -> None:
        await trio.lowlevel.checkpoint()
        self.answer = code


def open_gate(path: str = "example.org/acme/widget") -> StreamingGate:
    """Return an open gate, as for a zip that the checksum database lists and that comes from a public source."""
    policy = SharingPolicy("sum.example.org", FixedPrivacy(), is_public=True)
    gate = StreamingGate(path, policy, lambda _server: True)
    gate.comes_from_peer()
    gate.set_expected_hash(ExpectedHash("h1:x", SumdbProof("sum.example.org", 0, 1)))
    return gate


class InMemory(BytesSink):
    """Storage for an incoming zip that is still in memory."""

    def open(self) -> None:
        return None

    def read_memory(self, offset: int, length: int) -> bytes:
        return self.getvalue()[offset : offset + length]

    read = read_memory

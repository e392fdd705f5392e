"""Link pools on loopback, and the messages that their tests exchange."""

from __future__ import annotations

import itertools
import socket
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.mesh.links.limits import LinkLimits
from p2pmods.mesh.links.pool import UNRESTRICTED, Links
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.identity.records import Endpoint
from p2pmods.protocol.identity.swarm import Swarm
from p2pmods.protocol.wire.codec import at_most, checked, message

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.protocol.wire.outgoing import ReceiveBudget

SWARM = Swarm("test", bytes(32))
OTHER_SWARM = Swarm("test", bytes(31) + b"\1")
TIMEOUT = 30.0  # seconds; longer than anything here should take


@message(240)
class Echo:
    """A request whose response is the same message."""

    text: str = checked(at_most(60_000))


@message(241)
class GetBytes:
    """A request for a body of `size` bytes."""

    size: int


@message(242)
class Unhandled:
    """A request that has no handler unless a test registers one."""


def soon() -> float:
    return trio.current_time() + TIMEOUT


def key_of(number: int) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32)


# Sorted by node ID.
KEYS = sorted((key_of(number) for number in range(1, 9)), key=node_id)


@dataclass
class LinkPools:
    """A group of link pools that know each other's addresses."""

    directory: Path
    nursery: trio.Nursery
    nodes: list[Links] = field(default_factory=list)
    endpoints: dict[str, list[Endpoint]] = field(default_factory=dict)
    numbers: itertools.count[int] = field(default_factory=itertools.count)

    async def start(
        self,
        *,
        swarm: Swarm = SWARM,
        key: Ed25519PrivateKey | None = None,
        limits: LinkLimits | None = None,
        budget: ReceiveBudget | None = None,
        is_known: bool = True,
        **rules: Any,
    ) -> Links:
        """Start a node that handles Echo and GetBytes. If `is_known` is set, the other nodes know its address."""
        listener = listening()
        links = Links(
            swarm,
            key or KEYS[next(self.numbers)],
            listeners=[listener],
            addresses=lambda peer: self.endpoints.get(peer, []),
            rules=replace(UNRESTRICTED, **rules),
            directory=self.directory,
            limits=limits or LinkLimits(),
            budget=budget,
        )
        links.on(Echo, echo)
        links.on(GetBytes, send_bytes)
        if is_known:
            self.endpoints[links.node_id] = [endpoint_of(links)]
        self.nodes.append(links)
        await self.nursery.start(links.run)
        return links


@asynccontextmanager
async def open_link_pools(directory: Path) -> AsyncIterator[LinkPools]:
    async with trio.open_nursery() as nursery:
        with trio.fail_after(TIMEOUT):
            yield LinkPools(directory, nursery)
        nursery.cancel_scope.cancel()


def listening(host: str = "127.0.0.1") -> socket.socket:
    listener = socket.create_server((host, 0), backlog=512)
    listener.setblocking(False)
    return listener


def endpoint_of(links: Links, host: str = "127.0.0.1") -> Endpoint:
    return Endpoint(host, links.port)


async def echo(call: PeerRequest) -> None:
    await call.reply(call.message)


async def send_bytes(call: PeerRequest) -> None:
    size = call.message.size
    await call.reply_stream(call.message, size)
    while size:
        step = min(size, 64 << 10)
        await call.send(bytes(step))
        size -= step
    await call.end()


async def ask(links: Links, peer: Links, text: str = "hello") -> Any:
    """Send an Echo request and return the response message."""
    return (await links.request(peer.node_id, Echo(text), deadline=soon())).message


async def read_all(response: PeerResponse) -> int:
    return sum([len(chunk) async for chunk in response])

"""Eve, a scriptable malicious peer. She speaks the protocol, but responds as the test or scenario specifies.

She acts as a director, so nodes send her their directory requests, such as a `Claim` for a zip that they want.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Any, Protocol

import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.mesh.discovery.bind_peer_port import open_sockets
from p2pmods.mesh.links.limits import LinkLimits
from p2pmods.mesh.links.pool import UNRESTRICTED, Links
from p2pmods.mesh.membership.swim_driver import SwimDriver
from p2pmods.protocol.directory.messages import (
    ActiveDownload,
    Advert,
    AdvertAck,
    Claim,
    Location,
    Lookup,
    LookupReply,
    Provider,
    Providers,
    Release,
    Renew,
    Stop,
    Wait,
)
from p2pmods.protocol.identity.records import DIRECTOR, Endpoint
from p2pmods.protocol.membership.machine import Membership
from p2pmods.protocol.roles.messages import DialBack, DialBackReply, Directors, LegacyListDirectors
from p2pmods.protocol.transfer.messages import (
    FETCH_YOURSELF,
    NOT_HELD,
    Follow,
    GetFile,
    GetMetadata,
    GetPieces,
    MetadataHead,
)
from p2pmods.protocol.wire.codec import encode
from p2pmods.protocol.wire.sumdb_messages import AskHead, AskRecord, AskTile, NotHeld

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from p2pmods.config.values.values import Address
    from p2pmods.mesh.links.incoming_request import Handler, PeerRequest
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.protocol.identity.swarm import Swarm

TOKEN = bytes(range(16))
NOTIFICATIONS = (Renew, Release, Stop)


class HasNodeId(Protocol):
    """Anything with a node ID that Eve can send messages to."""

    @property
    def node_id(self) -> str: ...


@dataclass
class Eve:
    """A malicious peer.

    `handlers` overrides her response to each type of request. By default she is honest and has no modules. `received`
    has every message that reached her, except membership messages.
    """

    key: Ed25519PrivateKey
    links: Links
    members: SwimDriver
    record: bytes = b""
    received: list[Any] = field(default_factory=list)
    handlers: dict[type, Handler] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for message_type, handler in self._honest_handlers().items():
            self.links.on(message_type, self._recorded(message_type, handler))

    @property
    def node_id(self) -> str:
        return self.links.node_id

    def count(self, kind: type) -> int:
        """Return how many messages of this type she has received."""
        return sum(isinstance(message, kind) for message in self.received)

    def received_bytes(self) -> bytes:
        return b"\0".join(encode(message) for message in self.received)

    async def meet(self, node_id: str, endpoint: Endpoint) -> None:
        """Connect to the node at `endpoint` and join its swarm. Raises PeerError."""
        await self.links.dial(endpoint, expect=node_id, deadline=trio.current_time() + 5)
        self.members.machine.on_connected(node_id, now=trio.current_time())
        self.members.machine.join((endpoint,), now=trio.current_time())
        self.members.wake()

    def publish(self, endpoints: tuple[Endpoint, ...], flags: int) -> bytes:
        """Sign a new node record for herself, gossip it and return it."""
        self.record = self.members.machine.set_own_record(endpoints, flags, now=trio.current_time()).raw
        self.members.wake()
        return self.record

    async def ask(self, node: HasNodeId, message: object) -> PeerResponse:
        """Send a request to `node` and return the response. Raises PeerError."""
        return await self.links.request(node.node_id, message, deadline=trio.current_time() + 20)

    async def tell(self, node: HasNodeId, message: object) -> None:
        await self.links.notify(node.node_id, message)

    # Dishonest responses.

    def holder(self, data: bytes, sha256: bytes) -> Provider:
        return Provider(self.node_id, sha256, len(data), 0)

    def pretend_to_have(self, data: bytes, sha256: bytes) -> None:
        """Answer every `Claim` by naming herself as the provider of a zip with these bytes."""
        self.handlers[Claim] = replying(Providers((self.holder(data, sha256),), (self.record,)))

    def pretend_to_fetch(self) -> None:
        """Answer every `Claim` by saying that she is already downloading the zip."""
        self.handlers[Claim] = replying(
            Wait(ActiveDownload(self.node_id, TOKEN, 0), limited=False, record=self.record)
        )

    def _recorded(self, message_type: type, honest: Handler) -> Handler:
        async def handler(call: PeerRequest) -> None:
            self.received.append(call.message)
            await self.handlers.get(message_type, honest)(call)

        return handler

    def _honest_handlers(self) -> dict[type, Handler]:
        async def advertised(call: PeerRequest) -> None:
            await call.reply(AdvertAck(call.message.session, call.message.sequence + 1))

        async def found(call: PeerRequest) -> None:
            await call.reply(LookupReply(tuple([Location((), None) for _ in call.message.modules]), ()))

        async def dial_back(call: PeerRequest) -> None:
            host = next(link.host for link in self.links.statistics().peers if link.node_id == call.peer)
            await call.reply(DialBackReply(Endpoint(host.removeprefix("::ffff:"), call.message.port)))

        async def directors(call: PeerRequest) -> None:
            await call.reply(Directors((self.record,)))

        handlers: dict[type, Handler] = {
            Claim: refusing(64),
            Lookup: found,
            Advert: advertised,
            GetFile: refusing(NOT_HELD),
            Follow: refusing(NOT_HELD),
            GetPieces: refusing(NOT_HELD),
            GetMetadata: replying(MetadataHead(FETCH_YOURSELF)),
            DialBack: dial_back,
            LegacyListDirectors: directors,
            **dict.fromkeys((AskRecord, AskTile, AskHead), replying(NotHeld())),
            **dict.fromkeys(NOTIFICATIONS, ignoring),
        }
        return handlers


def replying(message: object) -> Handler:
    async def handler(call: PeerRequest) -> None:
        await call.reply(message)

    return handler


def refusing(code: int) -> Handler:
    async def handler(call: PeerRequest) -> None:
        await call.refuse(code, "no")

    return handler


def sending(head: object, *pieces: bytes, length: int | None = None) -> Handler:
    """Return a handler that responds with `head`, followed by `pieces` as the body."""

    async def handler(call: PeerRequest) -> None:
        await call.reply_stream(head, length)
        for piece in pieces:
            await call.send(piece)
        await call.end()

    return handler


async def ignoring(call: PeerRequest) -> None:
    """Accept a notification and do nothing."""
    await trio.lowlevel.checkpoint()


async def never_responding(call: PeerRequest) -> None:
    """Never respond."""
    await trio.sleep_forever()


@asynccontextmanager
async def running_eve(directory: Path, number: int, swarm: Swarm, address: Address) -> AsyncIterator[Eve]:
    """Run Eve on `address` as a director that knows no peers yet. `number` determines her key."""
    key = Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32)
    directory.mkdir(parents=True)
    sockets = open_sockets(address, directory)
    machine = Membership(key, swarm.datagram_key, Random(number), now=trio.current_time(), distrust_accusations=False)

    def addresses(peer: str) -> list[Endpoint]:
        found = machine.members().get(peer)
        return list(found.record.endpoints) if found is not None else []

    links = Links(
        swarm,
        key,
        listeners=sockets.tcp,
        addresses=addresses,
        rules=UNRESTRICTED,
        directory=directory,
        limits=LinkLimits(),
    )
    eve = Eve(key, links, SwimDriver(machine, links, sockets.udp, lambda _event: None))
    async with trio.open_nursery() as nursery:
        await nursery.start(links.run)
        await nursery.start(eve.members.run)
        eve.publish((Endpoint(address.host, sockets.port),), DIRECTOR)
        yield eve
        nursery.cancel_scope.cancel()

"""Run a malicious peer on one of the lab's machines.

`python -m simulations.lab.malicious_peer_main BEHAVIOR DIRECTORY SECRET ADDRESS NODE=HOST:PORT …` connects to those
nodes, prints `ready` and misbehaves until it is stopped. ADDRESS is its own, and BEHAVIOR is a key of BEHAVIORS.
"""

from __future__ import annotations

import hashlib
import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.config.values.values import Address
from p2pmods.protocol.directory.messages import ActiveDownload, Claim, Location, Lookup, LookupReply, Wait
from p2pmods.protocol.identity.records import Endpoint
from p2pmods.protocol.identity.swarm import Swarm
from p2pmods.protocol.transfer.messages import (
    FETCHING,
    READY,
    FileHead,
    GetFile,
    GetMetadata,
    MetadataBody,
    MetadataFiles,
    MetadataHead,
    pack_metadata,
)
from simulations.lab.malicious_peer import TOKEN, never_responding, refusing, replying, running_eve, sending

if TYPE_CHECKING:
    from p2pmods.mesh.links.incoming_request import Handler, PeerRequest
    from simulations.lab.malicious_peer import Eve

_POISON: Final = b"PK\3\4" + bytes(300_000)
_CONNECT_TIMEOUT: Final = 10.0  # Seconds to connect to all nodes.


def send_bad_data(eve: Eve) -> None:
    """Make Eve claim to have every module, and send the wrong data for it."""
    sha256 = hashlib.sha256(_POISON).digest()
    holder = eve.holder(_POISON, sha256)
    location = Location((holder,), None)

    async def found(call: PeerRequest) -> None:
        await call.reply(LookupReply(tuple([location for _ in call.message.modules]), (eve.record,)))

    metadata = pack_metadata(MetadataBody(MetadataFiles(b'{"Version":"v9.9.9"}', b"module example.org/evil\n"), None))
    eve.pretend_to_have(_POISON, sha256)
    eve.handlers[Lookup] = found
    eve.handlers[GetFile] = sending(FileHead(len(_POISON), sha256), _POISON, length=len(_POISON))
    eve.handlers[GetMetadata] = sending(MetadataHead(READY), metadata, length=len(metadata))


def refuse(eve: Eve) -> None:
    """Make Eve refuse every request."""
    for message_type in (Claim, Lookup, GetFile, GetMetadata):
        eve.handlers[message_type] = refusing(64)


def stall(eve: Eve) -> None:
    """Make Eve claim to be fetching every module, and send response heads without bodies."""
    wait = Wait(ActiveDownload(eve.node_id, TOKEN, 0), limited=False, record=eve.record)
    eve.handlers[Claim] = replying(wait)
    eve.handlers[GetFile] = stalling_after(FileHead(None, None))
    eve.handlers[GetMetadata] = stalling_after(MetadataHead(FETCHING))


def never_respond(eve: Eve) -> None:
    """Make Eve accept every request and never respond."""
    for message_type in (Claim, Lookup, GetFile, GetMetadata):
        eve.handlers[message_type] = never_responding


def stalling_after(head: object) -> Handler:
    async def handler(call: PeerRequest) -> None:
        await call.reply_stream(head)
        await trio.sleep_forever()

    return handler


BEHAVIORS: Final = {"wrong": send_bad_data, "refuse": refuse, "stall": stall, "silent": never_respond}


async def main(behavior: str, directory: str, secret: str, address: str, *others: str) -> None:
    number = 1 + sorted(BEHAVIORS).index(behavior)
    async with running_eve(Path(directory), number, Swarm("lab", bytes.fromhex(secret)), Address(address, 0)) as eve:
        BEHAVIORS[behavior](eve)
        with trio.fail_after(_CONNECT_TIMEOUT):
            for other in others:
                node, _, endpoint = other.partition("=")
                host, _, port = endpoint.rpartition(":")
                await eve.meet(node, Endpoint(host, int(port)))
        print("ready", flush=True)
        await trio.sleep_forever()


if __name__ == "__main__":
    trio.run(partial(main, *sys.argv[1:]))

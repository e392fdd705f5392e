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

from p2pmods.config.values import Address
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
from simulations.lab.malicious_peer import TOKEN, being_eve, refusing, replying, sending, silent

if TYPE_CHECKING:
    from p2pmods.mesh.links.request import Handler, PeerRequest
    from simulations.lab.malicious_peer import Eve

_POISON: Final = b"PK\3\4" + bytes(300_000)
_TIME: Final = 10.0  # Seconds to connect to all nodes.


def give_wrong_bytes(eve: Eve) -> None:
    """Make Eve claim to have every module, and send the wrong data for it."""
    sha256 = hashlib.sha256(_POISON).digest()
    holder = eve.holder(_POISON, sha256)
    location = Location((holder,), None)

    async def found(call: PeerRequest) -> None:
        await call.reply(LookupReply(tuple([location for _ in call.message.modules]), (eve.record,)))

    metadata = pack_metadata(MetadataBody(MetadataFiles(b'{"Version":"v9.9.9"}', b"module example.org/evil\n"), None))
    eve.says_that_she_holds(_POISON, sha256)
    eve.answers[Lookup] = found
    eve.answers[GetFile] = sending(FileHead(len(_POISON), sha256), _POISON, length=len(_POISON))
    eve.answers[GetMetadata] = sending(MetadataHead(READY), metadata, length=len(metadata))


def refuse(eve: Eve) -> None:
    """Make Eve refuse every request."""
    for message_type in (Claim, Lookup, GetFile, GetMetadata):
        eve.answers[message_type] = refusing(64)


def stall(eve: Eve) -> None:
    """Make Eve claim to be fetching every module, and send response heads without bodies."""
    wait = Wait(ActiveDownload(eve.node_id, TOKEN, 0), limited=False, record=eve.record)
    eve.answers[Claim] = replying(wait)
    eve.answers[GetFile] = sending_no_end(FileHead(None, None))
    eve.answers[GetMetadata] = sending_no_end(MetadataHead(FETCHING))


def say_nothing(eve: Eve) -> None:
    """Make Eve accept every request and never respond."""
    for message_type in (Claim, Lookup, GetFile, GetMetadata):
        eve.answers[message_type] = silent


def sending_no_end(head: object) -> Handler:
    async def handler(call: PeerRequest) -> None:
        await call.reply_stream(head)
        await trio.sleep_forever()

    return handler


WAYS: Final = {"wrong": give_wrong_bytes, "refuse": refuse, "stall": stall, "silent": say_nothing}


async def main(way: str, directory: str, secret: str, here: str, *others: str) -> None:
    number = 1 + sorted(WAYS).index(way)
    async with being_eve(Path(directory), number, Swarm("lab", bytes.fromhex(secret)), Address(here, 0)) as eve:
        WAYS[way](eve)
        with trio.fail_after(_TIME):
            for other in others:
                node, _, endpoint = other.partition("=")
                host, _, port = endpoint.rpartition(":")
                await eve.meet(node, Endpoint(host, int(port)))
        print("ready", flush=True)
        await trio.sleep_forever()


if __name__ == "__main__":
    trio.run(partial(main, *sys.argv[1:]))

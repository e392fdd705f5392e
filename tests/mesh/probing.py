"""Ask a node for one module in every way that a peer can."""

from __future__ import annotations

import hashlib
from contextlib import suppress

import trio

from p2pmods.base.errors import PeerRefused
from p2pmods.go.gomod.h1 import h1_digest, hash_go_mod
from p2pmods.mesh.messages import FetchFor, FindFor
from p2pmods.protocol.transfer import messages
from p2pmods.protocol.transfer.messages import FETCH_YOURSELF, INFO, MOD, ZIP, Have, MetadataHead, Versions
from p2pmods.protocol.wire.sumdb_messages import AskRecord, NotHeld
from tests.polling import TIMEOUT
from tests.world import zip_h1

BY_NAME = {"GetFile", "Follow", "FetchFor", "GetMetadata", "AskRecord", "GetVersions"}
BY_HASH = {"GetByHash", "FindFor"}
TEAM_BY_HASH = {*BY_HASH, "WhichByHash"}
_NOTHING = (NotHeld(), Versions(()), Have(b"\0"), MetadataHead(FETCH_YOURSELF))


async def answered(world, mesh, node, module):
    """Return the kinds of request for `module` to which `node` responds with more than "nothing".

    The requests are sent from `mesh`, whose own node must not have a private pattern for the module.
    """
    name, data = (module.path, module.version), world.zips[module]
    sha256 = hashlib.sha256(data).digest()
    digests = {ZIP: h1_digest(zip_h1(module, data)), MOD: h1_digest(hash_go_mod(f"module {module.path}\n".encode()))}
    by_hash = tuple(messages.GetByHash(*name, kind, digest) for kind, digest in digests.items())
    requests = [
        *(messages.GetFile(*name, kind, 0) for kind in (INFO, MOD, ZIP)),
        messages.Follow(messages.ZipName(*name, sha256, None), 0, mesh.records.record.raw),
        FetchFor(node.node_id, *name, 0, sha256, None),
        *(messages.GetMetadata(*name, kind, cached, 0, 0) for kind in (INFO, MOD) for cached in (True, False)),
        AskRecord(world.log.name, *name, 0, 0),
        messages.GetVersions(module.path),
        *by_hash,
        FindFor(*name, ZIP, digests[ZIP]),
        messages.WhichByHash(by_hash),
        messages.GetManifest(*name),
        messages.GetCopiedManifest(*name),
        messages.GetUnsigned(*name),
    ]
    found = set()
    for request in requests:
        with suppress(PeerRefused):
            response = await mesh.links.request(node.node_id, request, deadline=trio.current_time() + TIMEOUT)
            if isinstance(request, messages.Follow):  # Its body never ends.
                await response.discard()
            else:
                _ = [part async for part in response]
            if response.message not in _NOTHING:
                found.add(type(request).__name__)
    return found

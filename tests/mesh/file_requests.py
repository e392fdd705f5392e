"""Request files from a real node as its peer Eve."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.base.errors import PeerRefused
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.protocol.transfer.messages import ZIP, GetFile

if TYPE_CHECKING:
    from tests.mesh.hostile_pair import HostilePair
    from tests.mesh.hostile_peer import Eve
    from tests.world import Client


async def body(eve: Eve, node: Client, message: object) -> tuple[Any, bytes]:
    """Send a request from Eve, and return the head and the body of the response."""
    response = await eve.ask(node, message)
    return response.message, b"".join([piece async for piece in response])


async def refused(eve: Eve, node: Client, message: object) -> int:
    """Send a request from Eve that must be refused, and return the refusal's code."""
    with pytest.raises(PeerRefused) as caught:
        await body(eve, node, message)
    return caught.value.code


def get(module: ModuleVersion, kind: int = ZIP, offset: int = 0, **options: Any) -> GetFile:
    return GetFile(module.path, module.version, kind, offset, **options)


async def cache_module(pair: HostilePair, module: ModuleVersion, *, proven: bool = True) -> None:
    """Make Ann download all files of the module from the upstream."""
    for kind in FileKind:
        assert (await pair.ann.get(FileKey(module, kind))).status_code == 200
    if proven:
        await pair.ann.wait_proven()

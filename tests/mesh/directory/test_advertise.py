"""Verified files are advertised to their homes, and unadvertised when they are gone."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.directory.keys import key_of_file
from p2pmods.protocol.directory.messages import Advert, Holding
from tests.mesh.hostile_peer import digest
from tests.polling import wait_until
from tests.world import SWARM

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.go.gomod.module import ModuleVersion
    from tests.mesh.hostile_pair import HostilePair
    from tests.world import Client

pytestmark = pytest.mark.slow

KINDS = (FileKind.MOD, FileKind.ZIP)


def advertised(pair: HostilePair) -> dict[bytes, Holding]:
    """Return the files that Ann has advertised to Eve, who is a home for every key."""
    holdings: dict[bytes, Holding] = {}
    for message in pair.eve.received:
        if isinstance(message, Advert):
            if message.starts_log:
                holdings.clear()
            for key in message.removed:
                holdings.pop(key, None)
            holdings.update({holding.key: holding for holding in message.added})
    return holdings


async def wait_advertised(pair: HostilePair, expected: set[bytes]) -> None:
    await wait_until(lambda: set(advertised(pair)) == expected)


def keys(module: ModuleVersion, *kinds: FileKind) -> set[bytes]:
    return {key_of_file(SWARM, FileKey(module, kind)) for kind in kinds or KINDS}


async def download(pair: HostilePair, module: ModuleVersion) -> None:
    for kind in FileKind:
        assert (await pair.ann.get(FileKey(module, kind))).status_code == 200


async def test_verified_files_are_advertised(pair: HostilePair) -> None:
    module, unlisted = pair.next_version(), pair.world.publish(pair.versions(), recorded=False)
    await download(pair, module)
    await download(pair, unlisted)
    await wait_advertised(pair, keys(module))
    data = pair.world.zips[module]
    key = key_of_file(SWARM, FileKey(module, FileKind.ZIP))
    assert advertised(pair)[key] == Holding(key, digest(data), len(data))
    assert set(pair.mesh.store_advertiser.offered()) == {FileKey(module, kind) for kind in KINDS}


async def remove(ann: Client, module: ModuleVersion) -> None:
    await ann.control("POST", "rm", {"modules": [str(module)]})


async def quarantine(ann: Client, module: ModuleVersion) -> None:
    for kind in KINDS:
        ann.node.store.quarantine(FileKey(module, kind), "a test")


async def poison(ann: Client, module: ModuleVersion) -> None:
    await trio.to_thread.run_sync(ann.node.store.poison, FileKey(module, FileKind.ZIP), "a test")


@pytest.mark.parametrize("delete", [remove, quarantine, poison], ids=lambda verb: verb.__name__)
async def test_deleted_files_are_unadvertised(pair: HostilePair, delete: Callable[..., object]) -> None:
    module, other = pair.next_version(), pair.next_version()
    await download(pair, module)
    await download(pair, other)
    await wait_advertised(pair, keys(module) | keys(other))
    await delete(pair.ann, module)  # type: ignore[misc]
    await wait_advertised(pair, keys(other))
    assert set(pair.mesh.store_advertiser.offered()) == {FileKey(other, kind) for kind in KINDS}


async def test_evicted_zip_is_advertised_again_once_refetched(pair: HostilePair) -> None:
    module, other = pair.next_version(), pair.next_version()
    await download(pair, module)
    await download(pair, other)
    await wait_advertised(pair, keys(module) | keys(other))
    store = pair.ann.node.store
    store.traffic.flush()
    [found] = [candidate for candidate in store.zips_page(None)[0] if candidate.key.module == module]
    assert await trio.to_thread.run_sync(store.evict, found, "a test") > 0
    await wait_advertised(pair, keys(module, FileKind.MOD) | keys(other))
    assert FileKey(module, FileKind.ZIP) not in pair.mesh.store_advertiser.offered()
    await download(pair, module)
    await wait_advertised(pair, keys(module) | keys(other))


async def test_pausing_unadvertises_all_and_resuming_readvertises(pair: HostilePair) -> None:
    module = pair.next_version()
    await download(pair, module)
    await wait_advertised(pair, keys(module))
    await pair.ann.control("POST", "pause", {"paused": True})
    await wait_advertised(pair, set())
    await pair.ann.control("POST", "pause", {"paused": False})
    await wait_advertised(pair, keys(module))

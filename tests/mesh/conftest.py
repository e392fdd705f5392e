"""Fixtures for tests that run real nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.mesh.discovery.bind_peer_port import open_sockets
from p2pmods.mesh.links.pool import Links
from tests.mesh.hostile_pair import HostilePair, open_hostile_pair
from tests.mesh.samples import LEAVES
from tests.world import Cluster, World, open_cluster

if TYPE_CHECKING:
    import socket
    from collections.abc import AsyncIterator
    from pathlib import Path


@pytest.fixture
async def cluster(world: World) -> AsyncIterator[Cluster]:
    async with open_cluster(world) as opened:
        yield opened


@pytest.fixture
async def pair(world: World, tmp_path: Path) -> AsyncIterator[HostilePair]:
    async with open_hostile_pair(world, tmp_path) as opened:
        yield opened


@pytest.fixture
def leaves_refuse_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    """Close all incoming connections to LEAVES, as a firewall would."""
    refusing: set[int] = set()
    on_accepted = Links._on_accepted

    def open_some(listen: Any, data: Any, *others: Any) -> Any:
        sockets = open_sockets(listen, data, *others)
        if data.name in LEAVES:
            refusing.add(sockets.port)
        return sockets

    def refuse(links: Links, sock: socket.socket, host: str) -> None:
        if links.port in refusing:
            sock.close()
        else:
            on_accepted(links, sock, host)

    monkeypatch.setattr("p2pmods.mesh.mesh.open_sockets", open_some)
    monkeypatch.setattr(Links, "_on_accepted", refuse)

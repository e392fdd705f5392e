"""Announce nodes over mDNS on loopback, and wait for them to be discovered."""

from __future__ import annotations

import secrets
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import trio.testing

from p2pmods.mesh.discovery.interfaces import LocalAddresses, read_interfaces, select_addresses
from p2pmods.mesh.discovery.mdns import Mdns
from p2pmods.mesh.limits import DiscoveryLimits
from p2pmods.protocol.identity.key import id_from_public_key

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from p2pmods.config.values.values import Address

TIMEOUT = 20.0  # seconds; each step normally takes about 0.1 s


def loopback_addresses(port: int) -> LocalAddresses:
    return select_addresses(read_interfaces(), "127.0.0.1", port)


def random_node_id() -> str:
    """Return a unique node ID, because tests run in parallel."""
    return id_from_public_key(secrets.token_bytes(32))


@asynccontextmanager
async def announced(
    tag: str, port: int, on_goodbye: Callable[[str], None] = lambda _node: None, **limits: Any
) -> AsyncIterator[tuple[Mdns, str]]:
    """Run a node that announces itself on the loopback interface, and yield it with its ID."""
    node_id = random_node_id()
    mdns = Mdns(node_id, tag, DiscoveryLimits(**limits), on_goodbye=on_goodbye)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(mdns.run, loopback_addresses(port))
        yield mdns, node_id
        nursery.cancel_scope.cancel()


async def next_hint(mdns: Mdns) -> tuple[str, Address]:
    with trio.fail_after(TIMEOUT):
        hint = await mdns.hints.receive()
    return hint.node_id, hint.addresses[0]

"""A file that no client has requested is fetched only if that reveals nothing, costs nothing and prompts nobody."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.proxy.fetch.prefetch import Prefetcher
from p2pmods.sources.upstream.errors import UpstreamNotFound
from tests.world import WIDGET

pytestmark = pytest.mark.usefixtures("no_prefetch")

MOD = FileKey(WIDGET, FileKind.MOD)


@pytest.fixture
def fetch_in_background(monkeypatch):
    """A function that has the test's node fetch a file in the background, and waits until it has finished."""
    prefetchers = []
    create = Prefetcher.__init__

    def remember(prefetcher, *arguments, **options):
        create(prefetcher, *arguments, **options)
        prefetchers.append(prefetcher)

    async def fetch(key):
        [prefetcher] = prefetchers
        async with open_tasks() as tasks:
            with monkeypatch.context() as patch:
                patch.setattr(prefetcher, "_nursery", tasks)
                prefetcher.fetch_in_background(key)

    monkeypatch.setattr(Prefetcher, "__init__", remember)
    return fetch


@pytest.mark.parametrize(
    ("settings", "requests"),
    [
        ({"metered": False}, 1),
        ({"metered": False, "private": WIDGET.path, "no_proxy": ""}, 0),
        ({"metered": True}, 0),
    ],
    ids=["public", "private", "metered"],
)
async def test_only_a_public_file_is_fetched_and_only_if_the_connection_is_not_metered(
    world, fetch_in_background, settings, requests
):
    world.publish()
    async with world.node(**settings) as node:
        await fetch_in_background(MOD)
        assert world.request_count(MOD.url_path) == requests
        assert (await node.get(MOD)).status_code == 200


async def test_only_a_client_makes_the_node_use_version_control(world, fetch_in_background, monkeypatch):
    vcs = AsyncMock(**{"fetch_file.side_effect": UpstreamNotFound("version control", "no such repository")})
    async with world.node(upstream=f"{world.upstream.url},direct", sumdb="off", metered=False) as node:
        monkeypatch.setattr(node.node.upstream, "_vcs", vcs)
        await fetch_in_background(MOD)
        assert world.request_count(MOD.url_path) == 1
        vcs.fetch_file.assert_not_called()
        assert (await node.get(MOD)).status_code == 404
        vcs.fetch_file.assert_called_once()

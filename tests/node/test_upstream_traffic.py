"""The upstream learns which files a node needs, and nothing about the machine or its use."""

from __future__ import annotations

import re

import pytest

from tests.mesh.private_modules import fetch_statuses
from tests.world import WIDGET

pytestmark = pytest.mark.slow


async def test_upstream_gets_only_the_requests_of_go_with_fixed_headers(world):
    async with world.node(name="laptop", **world.meshed()) as node:
        assert await fetch_statuses(node, world.publish()) == {200}
        await node.wait_proven()
    database = rf"/sumdb/{world.log.name}/(supported|latest|tile/[\d/.p]+|lookup/{WIDGET})"
    expected = rf"/{WIDGET.path}/@v/v1\.0\.0\.(info|mod|zip)|{database}"
    assert [path for path in world.upstream.requests if not re.fullmatch(expected, path)] == []
    headers = {
        "host": world.upstream.url.removeprefix("http://"),
        "accept-encoding": "identity",
        "user-agent": "p2pmods",
    }
    assert all(dict(request.headers) == headers for request in world.upstream.log)

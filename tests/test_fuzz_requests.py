"""Fuzz the HTTP API: no request or upstream response may crash a node or cause an internal error.

To send more requests with a different seed, run:

    FUZZ_REQUESTS=100000 FUZZ_SEED=7 python -m pytest -n 0 -m "" tests/test_fuzz_requests.py
"""

from __future__ import annotations

import os
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import httpx
import pytest
import trio

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from tests.fuzz_requests import RequestFuzzer, fuzzed_responses
from tests.world import WIDGET

if TYPE_CHECKING:
    from tests.fuzz_requests import FuzzedRequest
    from tests.world import Client, World

pytestmark = pytest.mark.slow

COUNT: Final = int(os.environ.get("FUZZ_REQUESTS", "900"))
SEED: Final = int(os.environ.get("FUZZ_SEED", "1"))
CONCURRENCY: Final = 16
RESPONSE_TIMEOUT: Final = 60.0  # seconds


async def send(node: Client, fuzzed: FuzzedRequest) -> httpx.Response:
    request = node.http.build_request(fuzzed.method, "/", headers=fuzzed.headers, content=fuzzed.content)
    request.extensions["target"] = fuzzed.target
    with trio.fail_after(RESPONSE_TIMEOUT):
        return await node.http.send(request)


@pytest.mark.parametrize("kind", ["online", "offline", "fuzzed upstream"])
async def test_no_request_crashes_a_node(world: World, kind: str) -> None:
    world.publish()
    if kind == "fuzzed upstream":
        world.upstream.fault("", fuzzed_responses(SEED))
    late = ModuleVersion("example.org/late", "v1.0.0")  # No fuzzed request mentions this module.
    module_cache = world.directory / "mod"
    module_cache.mkdir()
    async with world.node(offline=kind == "offline", module_cache=str(module_cache)) as node:
        opened = [
            await node.control("POST", "sessions", {"go_sum": "", "offline": offline}) for offline in (False, True)
        ]
        source = RequestFuzzer(SEED, node.secret, [session["token"] for session in opened], world.directory)
        remaining = iter(range(COUNT // 3))
        bad: list[tuple[FuzzedRequest, str]] = []

        async def send_some() -> None:
            for _ in remaining:
                fuzzed = source.next()
                response = await send(node, fuzzed)
                if response.status_code == 500:
                    bad.append((fuzzed, response.text))

        async with trio.open_nursery() as nursery:
            for _ in range(CONCURRENCY):
                nursery.start_soon(send_some)
        assert bad == []
        world.upstream.clear_faults()
        assert (await node.get("/-/healthz")).text == "ok\n"
        assert (await node.status())["held"]["modules"] >= 0
        if kind == "online":
            world.publish(late)
            assert (await node.file(late, "zip")).content == world.zips[late]


async def test_no_request_crashes_the_share_listener(world: World) -> None:
    """Anyone on the network can send these requests, whether or not they guess the token in the URL."""
    world.publish()
    async with world.node() as node:
        assert (await node.file(WIDGET, "zip")).status_code == 200
        await node.wait_proven()
        shared = await node.control("POST", "share", {"open": True, "address": "127.0.0.1"})
        url = httpx.URL(shared["urls"][0])
        source = RequestFuzzer(SEED, "x", [url.path.removeprefix("/")], world.directory)
        async with httpx.AsyncClient(base_url=url, trust_env=False, verify=False, timeout=RESPONSE_TIMEOUT) as http:
            lan_client = replace(node, http=http)
            for _ in range(COUNT // 3):
                assert (await send(lan_client, source.next())).status_code != 500
            assert (await http.get(FileKey(WIDGET, FileKind.ZIP).url_path)).status_code == 200

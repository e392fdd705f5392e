"""The probes of one prefix search may arrive at slightly different times."""

from __future__ import annotations

from contextlib import suppress

import trio

from p2pmods.go.gomod.goproxy import parse_goproxy
from p2pmods.sources.upstream.errors import UpstreamNotFound
from p2pmods.sources.upstream.prefix_search import LIST, MAX_ARRIVAL_DELAY, PrefixProbe, PrefixSearch

STEPS = parse_goproxy("https://mirror.example,direct")
MODULE = "example.org/lib"


async def test_a_probe_that_overtakes_the_others_does_not_start_version_control(autojump_clock):
    search, sources = PrefixSearch((), has_fallback=True), {}

    async def request(_step, path):
        if path != MODULE:
            raise UpstreamNotFound("mirror", "not found")

    async def never():
        return False

    async def handle(path):
        async def walk(from_proxy):
            try:
                await from_proxy(STEPS[0])
                sources[path] = "mirror"
            except UpstreamNotFound:
                sources[path] = "version control"

        with search.probing(path, LIST, None, never), suppress(UpstreamNotFound):
            await PrefixProbe(search, path, LIST, None, never).walk(
                walk, lambda step: request(step, path), request, STEPS
            )

    async with trio.open_nursery() as nursery:
        nursery.start_soon(handle, "example.org")
        await trio.sleep(MAX_ARRIVAL_DELAY / 2)
        nursery.start_soon(handle, MODULE)
    assert sources == {MODULE: "mirror"}

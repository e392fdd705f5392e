"""Tests of the upstream client against the proxies in `go env GOPROXY`."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.sources.upstream.goproxy_list import Upstream
from p2pmods.sources.upstream.limits import UpstreamLimits
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.sink import BytesSink
from tests.privacy import FixedPrivacy, allow_all
from tests.sources.upstream.world import accept_any

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

pytestmark = [pytest.mark.live, pytest.mark.go]

TEXT = ModuleVersion("golang.org/x/text", "v0.3.0")


@pytest.fixture
async def upstream() -> AsyncIterator[Upstream]:
    go = shutil.which("go")
    if go is None:
        pytest.skip("no go command")
    goproxy = (await trio.run_process([go, "env", "GOPROXY"], capture_stdout=True)).stdout.decode().strip()
    reachability = HostReachability()
    client = ProxyClient(reachability, clearance=allow_all, limits=UpstreamLimits())
    yield Upstream(FixedPrivacy(goproxy=goproxy), client=client, vcs=None, reachability=reachability)
    client.close()


async def test_files_lists_and_the_checksum_database(upstream: Upstream) -> None:
    for kind in FileKind:
        await upstream.fetch_file(FileKey(TEXT, kind), sink := BytesSink(), accept_any)
        assert sink.size
    assert b"v0.3.0\n" in (await upstream.fetch_list(TEXT.path))[0]
    assert TEXT.path.encode() in await upstream.fetch_sumdb("sum.golang.org", f"lookup/{TEXT}")

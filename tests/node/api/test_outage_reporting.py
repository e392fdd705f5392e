"""An operator sees failing upstream requests in the status code, the log and the metrics."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
from structlog.testing import capture_logs

from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.sources.upstream.errors import UpstreamFailed
from p2pmods.sources.upstream.limits import UpstreamLimits
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.proxy.client import ProxyClient
from simulations import upstream_faults as faults
from tests.privacy import allow_all
from tests.world import WIDGET

if TYPE_CHECKING:
    from tests.world import Client, World

pytestmark = [pytest.mark.usefixtures("no_prefetch"), pytest.mark.limits(upstream=UpstreamLimits(max_attempts=1))]

TOKEN = "team-token"
PATHS = [f"/{TOKEN}/{WIDGET.path}/{name}" for name in ("@v/v1.0.0.mod", "@v/v1.0.0.zip", "@v/list", "@latest")]


async def metric(node: Client, name: str) -> float:
    values = dict(line.rsplit(" ", 1) for line in (await node.get("/-/metrics")).text.splitlines())
    return float(values[f"p2pmods_{name}"])


@pytest.mark.parametrize(("upstream", "status", "reason"), [(500, 503, "unavailable"), (403, 403, "refused")])
async def test_failures_are_logged_once_and_counted(world: World, upstream: int, status: int, reason: str) -> None:
    world.publish()
    world.upstream.fault(WIDGET.path, faults.status(upstream))
    with capture_logs() as events:
        async with world.node(api_token=TOKEN, sumdb="off") as node:
            assert [(await node.get(path)).status_code for path in PATHS] == [status] * len(PATHS)
            assert await metric(node, f'failed_requests_total{{reason="{reason}"}}') == len(PATHS)
            assert await metric(node, "upstream_errors_total") >= len(PATHS)
    messages = [event["event"] for event in events]
    assert messages.count("upstream request failed") == messages.count("failed to serve a request") == 1


async def test_a_missing_module_is_a_404_and_no_error(world: World) -> None:
    with capture_logs() as events:
        async with world.node(api_token=TOKEN) as node:
            assert {(await node.get(path)).status_code for path in PATHS} == {404}
            assert await metric(node, "upstream_requests_total") >= len(PATHS)
            assert await metric(node, "upstream_errors_total") == 0
    assert not [event for event in events if event["log_level"] == "warning"]


async def test_a_proxy_without_head_requests_causes_no_error(world: World) -> None:
    world.publish()
    world.upstream.fault(".zip", faults.only_if(lambda request: request.method != "HEAD", faults.status(501)))
    client = ProxyClient(HostReachability(), clearance=allow_all, environ={}, limits=UpstreamLimits())
    with pytest.raises(UpstreamFailed, match="501"):
        await client.probe_zip(world.upstream.url, FileKey(WIDGET, FileKind.ZIP).url_path, b"HEAD", None)
    client.close()
    assert [host.errors for host in client.statistics()] == [0]

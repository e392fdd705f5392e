"""A node counts the commands that it served during an outage."""

from ipaddress import ip_interface

import pytest
import trio

from p2pmods.builds.sessions.session_stats import SessionStats
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.discovery.interfaces import Interface, InterfaceKind
from p2pmods.node import build_upstream
from p2pmods.proxy.ingest.fetch_result import FetchResult
from p2pmods.store.trust.evidence import SourceKind
from p2pmods.testing.upstream import FakeUpstream
from tests.go_commands import commands, go, project
from tests.polling import wait_until
from tests.world import WIDGET

pytestmark = pytest.mark.slow


async def serve_copy(upstream, *, task_status):
    """Serve the same files on another port, until the scope is canceled."""
    copy = FakeUpstream()
    copy.respond = upstream.respond
    with trio.CancelScope() as scope:
        async with copy.running():
            task_status.started((copy.url, scope))
            await trio.sleep_forever()


@pytest.mark.go
async def test_only_a_command_that_got_everything_during_an_outage_counts(world):
    async def has_ended():
        return not any(command["running"] for command in await commands(node))

    async def count_after(name, line):
        await go(node, project(world, [WIDGET], name), line, check=False)
        await wait_until(has_ended)
        return (await node.status())["last_30_days"]["outage_commands"]

    world.publish()
    async with trio.open_nursery() as nursery:
        url, serving = await nursery.start(serve_copy, world.upstream)
        async with world.node(upstream=url) as node:
            assert not (await node.status())["upstream"]["has_worked"]
            assert await count_after("cold", "mod download") == 0
            assert await count_after("cached", "mod download") == 0
            serving.cancel()
            assert (await node.get("/example.com/absent/@v/v1.0.0.mod")).status_code != 200
            assert await count_after("failed", f"mod download {WIDGET} example.com/absent@v1.0.0") == 0
            assert await count_after("served", "mod download") == 1
            assert (await node.status())["upstream"]["unreachable"] == ["127.0.0.1"]
    for upstream, has_worked in ((url, True), (f"{url}/typo", False)):
        async with world.node(upstream=upstream) as node:
            status = await node.status()
            assert status["upstream"]["has_worked"] == has_worked
            assert status["last_30_days"]["outage_commands"] == 1


@pytest.mark.parametrize("is_remote", [True, False])
async def test_a_remote_source_is_down_while_the_machine_has_no_network(world, monkeypatch, is_remote):
    async with world.node(upstream="https://proxy.invalid" if is_remote else world.upstream.url) as node:
        for kind, address, is_connected in (
            (InterfaceKind.BRIDGE, "172.17.0.1/16", False),
            (InterfaceKind.MOBILE, "10.1.2.3/24", True),
            (InterfaceKind.WIFI, "fe80::1/64", False),
        ):
            interfaces = [Interface("if0", 1, kind, (ip_interface(address),), kind.is_lan)]
            monkeypatch.setattr(build_upstream, "read_interfaces", interfaces.copy)
            build_upstream._InterfaceFilter(node.node.upstream).on_change()
            assert node.node.upstream.is_source_down(WIDGET.path) == (is_remote and not is_connected)


async def test_a_command_that_is_interrupted_while_it_waits_does_not_count():
    def counts():
        stats.record_during_outage(cached)
        return stats.finish_command(lambda _path: True)

    cached = FetchResult(FileKey(WIDGET, FileKind.ZIP), SourceKind.STORE, 0, "", None, True, True, b"", None)
    stats = SessionStats()
    with trio.CancelScope() as request, stats.pending_request("example.com/absent"):
        assert not counts()
        request.cancel()
        await trio.lowlevel.checkpoint()
    assert not counts()
    assert counts(), "An editor's next command is judged by itself."

"""During a burst, only a `go` command that checks a zip against its go.sum gets it before the node has hashed it."""

from __future__ import annotations

import hashlib
import os
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from p2pmods.base.concurrency.foreground import Foreground
from p2pmods.base.errors import StoreError
from p2pmods.proxy.ingest import unchecked_zips
from p2pmods.proxy.ingest.ingester import Ingester
from p2pmods.proxy.ingest.limits import CommitLimits
from simulations import upstream_faults as faults
from simulations.upstream_exchange import send
from tests.go_commands import go, on_linux, project
from tests.mesh.linked_nodes import start_linked
from tests.polling import wait_until
from tests.sessions import MODULES, go_sum
from tests.world import WIDGET, noise, open_cluster, quick_zip, zip_h1

pytestmark = [pytest.mark.slow, pytest.mark.go, on_linux]

LIE = quick_zip(WIDGET, {"go.mod": f"module {WIDGET.path}\n".encode(), "widget.go": b"package widget // evil\n"})
LOAD = "list -deps ."


@pytest.fixture
def hashed(monkeypatch):
    """The module versions whose zips a node has hashed."""
    modules, check_zip = [], Ingester.check_zip

    async def record(self, key, content, source):
        modules.append(key.module)
        return await check_zip(self, key, content, source)

    monkeypatch.setattr(Ingester, "check_zip", record)
    return modules


@pytest.fixture
def burst(monkeypatch):
    """A burst that lasts until the test clears `is_on`."""
    state = SimpleNamespace(is_on=True)
    monkeypatch.setattr(Foreground, "burst_delay", lambda _: 0.02 if state.is_on else 0.0)
    return state


@pytest.fixture
async def cluster(world):
    async with open_cluster(world) as opened:
        yield opened


def cached_zips(node):
    return [path.read_bytes() for path in (node.node.config.data / "modules").rglob("*.zip")]


@pytest.mark.parametrize("size", [100, 1 << 20], ids=["in memory", "in a file"])
async def test_zip_is_hashed_and_cached_after_the_burst(world, burst, hashed, size):
    world.publish(WIDGET, noise(size))
    async with world.node() as node:
        await go(node, project(world, [WIDGET]), LOAD)
        assert hashed == cached_zips(node) == []
        burst.is_on = False
        await wait_until(lambda: cached_zips(node) == [world.zips[WIDGET]])
        await node.wait_proven()
        assert "go.sum" in str(await node.why(WIDGET))
    assert world.request_count(".zip") == 1


async def test_zips_of_a_real_burst_reach_the_cache(world):
    modules = [world.publish(module) for module in MODULES[:20]]
    async with world.node() as node:
        await go(node, project(world, modules), LOAD)
    assert sorted(cached_zips(node)) == sorted(world.zips.values())
    assert world.request_count(".zip") == len(modules)


@pytest.mark.parametrize("case", ["no burst", "no go.sum line", "not go", "GONOSUMDB"])
async def test_any_other_zip_is_hashed_first(world, burst, hashed, case):
    world.publish()
    burst.is_on = case != "no burst"
    async with world.node() as node:
        if case == "not go":
            assert (await node.file(WIDGET, "zip")).status_code == 200
        else:
            directory = project(world, [WIDGET], go_sum="" if case == "no go.sum line" else None)
            exempt = WIDGET.path if case == "GONOSUMDB" else ""
            await go(node, directory, f"mod download {WIDGET.path}", GONOSUMDB=exempt)
        assert hashed == [WIDGET]


@pytest.mark.parametrize("is_contradicted", [False, True])
async def test_zip_is_hashed_first_if_a_cached_record_contradicts_go_sum(world, burst, hashed, is_contradicted):
    world.publish()
    sums = go_sum(world)
    if is_contradicted:
        sums = sums.replace(zip_h1(WIDGET, world.zips[WIDGET]), zip_h1(WIDGET, LIE))
    async with world.node() as node:
        burst.is_on = False
        await node.file(WIDGET, "mod")
        await node.wait_proven()
        burst.is_on = True
        await go(node, project(world, [WIDGET], go_sum=sums), LOAD, check=not is_contradicted)
        assert (WIDGET in hashed) is is_contradicted


@pytest.mark.usefixtures("burst")
async def test_zip_whose_end_cannot_be_read_is_hashed_first(world, hashed, monkeypatch):
    monkeypatch.setattr(unchecked_zips, "has_end_record", Mock(side_effect=StoreError("the disk has failed")))
    world.publish()
    async with world.node() as node:
        await go(node, project(world, [WIDGET]), LOAD)
        assert hashed == [WIDGET]


@pytest.mark.usefixtures("burst")
@pytest.mark.limits(commits=CommitLimits(max_files=2))
async def test_zip_is_hashed_first_if_too_many_are_waiting(world, hashed):
    modules = [world.publish(module) for module in MODULES[:3]]
    async with world.node() as node:
        await go(node, project(world, modules), LOAD)
        assert len(hashed) == 2


@pytest.mark.usefixtures("burst")
async def test_zip_is_hashed_first_under_run(world, hashed):
    world.publish()
    async with world.node() as node:
        token = (await node.control("POST", "sessions", {"launcher": True}))["token"]
        await go(node, project(world, [WIDGET]), LOAD, GOPROXY=f"{node.node.url}/{token}")
        assert hashed == [WIDGET]


@pytest.mark.usefixtures("burst")
@pytest.mark.parametrize("is_database_up", [True, False])
async def test_lie_fails_as_with_go_alone_and_reaches_nobody_else(world, is_database_up):
    world.publish()
    world.upstream.fault(".zip", faults.body(LIE), times=2)
    if not is_database_up:
        world.upstream.fault("/lookup/", faults.status(404))
    async with world.node() as node:
        alone = await go(node, project(world, [WIDGET], "alone"), LOAD, check=False, GOPROXY=world.upstream.url)
        failed = await go(node, project(world, [WIDGET]), LOAD, check=False)
        assert b"checksum mismatch" in failed.stderr
        assert (failed.returncode, failed.stderr) == (alone.returncode, alone.stderr)
        assert (await node.file(WIDGET, "zip")).content == world.zips[WIDGET]
        assert bool((await node.status())["alarms"]) is is_database_up
    assert LIE not in cached_zips(node)


@pytest.mark.usefixtures("burst")
async def test_after_a_lie_the_next_command_gets_the_zip_from_another_proxy(world):
    world.publish()
    world.upstream.fault("/liar/", faults.body(LIE))
    world.upstream.fault(".mod", send)
    async with world.node(upstream=f"{world.upstream.url}/liar|{world.upstream.url}") as node:
        directory = project(world, [WIDGET])
        assert b"checksum mismatch" in (await go(node, directory, LOAD, check=False)).stderr
        await go(node, directory, LOAD)


@pytest.mark.usefixtures("burst")
@pytest.mark.parametrize("length", [None, -10], ids=["login page", "truncated"])
async def test_response_that_is_no_zip_still_leads_to_the_next_proxy(world, length):
    world.publish()
    fault = faults.body(world.zips[WIDGET][:length]) if length else faults.login_page()
    world.upstream.fault("/broken/", fault)
    async with world.node(upstream=f"{world.upstream.url}/broken|{world.upstream.url}") as node:
        await go(node, project(world, [WIDGET]), LOAD)
    assert cached_zips(node) == [world.zips[WIDGET]]


@pytest.mark.usefixtures("burst")
@pytest.mark.parametrize("is_lie", [False, True])
@pytest.mark.parametrize("joins_download", [False, True])
async def test_second_client_gets_only_a_checked_zip(world, is_lie, joins_download):
    world.publish()
    released = trio.Event()

    async def hold(exchange):
        await released.wait()
        await (faults.body(LIE) if is_lie else send)(exchange)

    async def build():
        # A command with certificates of its own would share no download.
        no_certificates = {name: "" for name in os.environ if "SSL" in name}
        await go(node, project(world, [WIDGET]), LOAD, check=not is_lie, **no_certificates)
        has_built.set()

    async def release_soon():
        await trio.sleep(0.1 if joins_download else 0)
        released.set()

    world.upstream.fault(".zip", hold, times=1)
    has_built = trio.Event()
    async with world.node() as node, trio.open_nursery() as nursery:
        nursery.start_soon(build)
        await wait_until(lambda: world.request_count(".zip"))
        nursery.start_soon(release_soon)
        if not joins_download:
            await has_built.wait()
        response = await node.file(WIDGET, "zip")
    assert response.content == world.zips[WIDGET]
    assert response.headers["ETag"] == f'"{hashlib.sha256(response.content).hexdigest()}"'
    assert world.request_count(".zip") == 1 + is_lie


async def test_zip_of_a_killed_command_is_cached(world, burst, hashed):
    first, second = modules = [world.publish(module) for module in MODULES[:2]]
    world.upstream.fault(f"{second.path}/@v/v1.0.0.zip", faults.hang())
    directory = project(world, modules)
    async with world.node() as node:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(go, node, directory, LOAD)
            await wait_until(lambda: list(world.directory.glob("project-cache/**/*.ziphash")))
            nursery.cancel_scope.cancel()
        assert hashed == []
        burst.is_on = False
        await wait_until(lambda: cached_zips(node) == [world.zips[first]])


@pytest.mark.usefixtures("burst")
@pytest.mark.parametrize("is_lie", [False, True])
async def test_peer_gets_only_the_true_zip(world, cluster, hashed, is_lie):
    world.publish()
    ann, bob = await start_linked(cluster, "ann", "bob")
    if is_lie:
        world.upstream.fault(".zip", faults.body(LIE), times=1)
    await go(ann, project(world, [WIDGET]), LOAD, check=not is_lie)
    assert hashed == []
    response = await bob.file(WIDGET, "zip")
    assert response.content == world.zips[WIDGET]
    assert response.headers["P2pmods-Source"] == ("upstream" if is_lie else "peer")
    assert not bob.node.mesh.bans.is_banned(ann.node_id)


@pytest.mark.usefixtures("burst")
@pytest.mark.parametrize("is_lie", [False, True])
async def test_offline_teammate_gets_only_the_true_zip_by_its_hash(world, cluster, is_lie):
    world.publish()
    ann = await cluster.start("ann")
    if is_lie:
        world.upstream.fault(".zip", faults.body(LIE), times=1)
    await go(ann, project(world, [WIDGET]), LOAD, check=not is_lie)
    world.upstream.fault("/", faults.status(503))
    bob = await cluster.start("bob", ann, offline=True)
    await wait_until(lambda: bob.node.mesh.links.is_linked(ann.node_id))
    built = await go(bob, project(world, [WIDGET], "second"), LOAD, check=False)
    assert (built.returncode != 0) is is_lie, built.stderr
    assert not bob.node.mesh.bans.is_banned(ann.node_id)

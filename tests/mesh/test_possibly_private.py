"""A command's request for a possibly private path stays out of the public swarm, and its other requests do not."""

from __future__ import annotations

import pytest

from p2pmods.config.privacy.suspected_paths import GoSumState
from p2pmods.config.settings.go_upstream import UpstreamChooser
from p2pmods.config.values.private_lists import lists_from_go_env
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.proxy.fetch.limits import SearchLimits
from p2pmods.proxy.fetch.peers.blind_lookup import BlindLookupServer
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.ingest.prover import Prover
from tests.builds.projects.samples import add_project, write_files
from tests.go_commands import go, project
from tests.mesh.public_swarm import replace_public_swarm
from tests.sessions import fetch_as_get
from tests.world import wait_offered, wait_until_connected

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.limits(search=SearchLimits(peer_download_wait=0.1))]

OWNED = ModuleVersion("example.com/lib", "v1.0.0")  # The projects are called example.com/main.
CORP = ModuleVersion("corp.example/lib", "v1.0.0")
OPEN = ModuleVersion("open.example/log", "v1.0.0")
MODULES = OWNED, CORP, OPEN
REMOTE = {".git/objects/.keep": "", ".git/config": '[remote "origin"]\n\turl = git@git.corp.example:shop.git\n'}


@pytest.fixture
def start_fay(world, cluster, monkeypatch):
    """Starts a node without an upstream, beside a peer that has all the modules but answers no blind lookup."""
    replace_public_swarm(monkeypatch)
    monkeypatch.setattr(BlindLookupServer, "serve", lambda _self, _mesh: None)

    async def start(*, is_public=True, upstream="off"):
        swarm = {"swarm": "public"} if is_public else {}
        peer = await cluster.start("peer", **swarm)
        for module in map(world.publish, MODULES):
            for kind in ("info", "mod", "zip"):
                await peer.file(module, kind)
        await peer.wait_proven()
        fay = await cluster.start("fay", peer, upstream=upstream, **swarm)
        await wait_until_connected(fay, peer)
        for module in MODULES:
            await wait_offered(peer, module)
        return fay

    return start


async def downloadable(node, shop, **environ):
    results = {module: await go(node, shop, f"mod download {module}", check=False, **environ) for module in MODULES}
    return {module for module, result in results.items() if result.returncode == 0}


def shop_that_lists_all(world):
    """Nothing is required, so that one module's failure does not fail the others."""
    listing = project(world, MODULES, name="listing")
    return project(world, [], go_sum=(listing / "go.sum").read_text())


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        pytest.param({}, {CORP, OPEN}, id="module path"),
        pytest.param(REMOTE, {OPEN}, id="remote"),
        pytest.param({"Makefile": "export GOPRIVATE=corp.example"}, {OPEN}, id="mention"),
        pytest.param({".git/objects/.keep": ""}, {CORP, OPEN}, id="unreadable remotes"),
    ],
)
async def test_build_sends_the_public_swarm_only_the_paths_that_nothing_points_to(world, start_fay, files, expected):
    fay = await start_fay()
    assert await downloadable(fay, write_files(shop_that_lists_all(world), files)) == expected


@pytest.mark.parametrize(
    ("is_default", "files", "expected"),
    [
        pytest.param(True, REMOTE, set(MODULES), id="public proxy"),
        pytest.param(True, {"Makefile": "export GOPRIVATE=corp.example"}, {OWNED, OPEN}, id="mention"),
        pytest.param(False, REMOTE, {OPEN}, id="corporate proxy"),
    ],
)
async def test_user_of_the_public_proxy_gets_the_modules_of_the_projects_owner_in_an_outage(
    world, start_fay, monkeypatch, is_default, files, expected
):
    monkeypatch.setattr(UpstreamChooser, "is_default", lambda _self, _step: is_default)
    fay = await start_fay(upstream="http://127.0.0.1:9")
    assert await downloadable(fay, write_files(shop_that_lists_all(world), files)) == expected


async def test_workspace_without_a_go_mod_has_the_owners_of_its_modules(world, start_fay):
    fay = await start_fay()
    work = write_files(world.directory / "work", {"go.work": f"go 1.21\nuse {shop_that_lists_all(world)}\n"})
    assert await downloadable(fay, work) == {CORP, OPEN}


async def test_team_still_serves_a_path_of_the_projects_owner(world, start_fay):
    fay = await start_fay(is_public=False)
    assert await downloadable(fay, write_files(shop_that_lists_all(world), REMOTE)) == set(MODULES)


async def test_path_that_go_looks_up_goes_to_the_public_swarm(world, start_fay):
    fay = await start_fay()
    shop = shop_that_lists_all(world)
    assert OWNED not in await downloadable(fay, shop)
    (shop / "go.sum").write_text("")
    await go(fay, shop, "list -m all")
    await fetch_as_get(fay, OWNED)
    assert OWNED in await downloadable(fay, shop)


async def test_confirmation_and_restart_keep_a_private_path_from_the_public_swarm(world, cluster):
    fay = await cluster.start("fay", replicate="off")
    shop = project(world, [world.publish(OWNED, recorded=False), world.publish(OPEN, recorded=False)])
    await go(fay, shop, "mod download")
    await add_project(world, fay, OWNED, OPEN, name=shop.name)
    for _ in range(2):
        privacy = fay.node.commands.privacy
        for module, is_sent in (OWNED, False), (OPEN, True):
            assert privacy.may_tell_public_swarm(module.path) == is_sent
            assert privacy.may_tell_peers(module.path)
        await cluster.stop(fay)
        fay = await cluster.start("fay", replicate="off")


async def test_withheld_path_stays_out_for_a_client_that_the_node_cannot_inspect(start_fay):
    fay = await start_fay()
    fay.node.commands.privacy.withhold([CORP.path])
    assert (await fay.file(CORP, "mod")).status_code != 200
    assert (await fay.file(OPEN, "mod")).status_code == 200


async def test_formerly_private_path_stays_out_until_it_is_verified(cluster):
    privacy = (await cluster.start("fay")).node.commands.privacy
    privacy.remember([lists_from_go_env({"GOPRIVATE": "corp.example"})])
    privacy.record_request(CORP.path)
    assert (privacy.may_tell_peers(CORP.path), privacy.may_tell_public_swarm(CORP.path)) == (True, False)
    privacy.record_verified(CORP.path)
    assert privacy.may_tell_public_swarm(CORP.path)


async def test_every_path_stays_out_until_the_commands_project_is_read(cluster):
    privacy = (await cluster.start("fay")).node.commands.privacy
    for go_sum in GoSumState:
        with privacy.serving(OPEN.path, (), go_sum=go_sum):
            for module in OPEN, CORP:
                assert privacy.may_tell_public_swarm(module.path) == (go_sum is not GoSumState.UNREAD)


@pytest.mark.parametrize("is_default", [True, False])
async def test_prefetch_is_exempt_only_for_a_user_of_the_public_proxy(cluster, monkeypatch, is_default):
    monkeypatch.setattr(UpstreamChooser, "is_default", lambda _self, _step: is_default)
    privacy = (await cluster.start("fay")).node.commands.privacy
    privacy.suspected.add([OWNED.path])
    assert not privacy.may_tell_public_swarm(OWNED.path)
    with privacy.serving(OPEN.path, ()), privacy.prefetching(OWNED.path):
        assert privacy.may_tell_public_swarm(OWNED.path) == is_default


@pytest.mark.parametrize("is_guess", [True, False])
async def test_command_with_a_pattern_does_not_exempt_its_private_path(cluster, monkeypatch, is_guess):
    monkeypatch.setattr(UpstreamChooser, "is_default", lambda _self, _step: True)
    privacy = (await cluster.start("fay")).node.commands.privacy
    private = [lists_from_go_env({"GOPRIVATE": "corp.example"})]
    privacy.remember(private)
    with privacy.serving(OPEN.path if is_guess else CORP.path, private), privacy.prefetching(CORP.path):
        pass
    privacy.record_request(CORP.path)  # as `p2pmods check` does in a shell without the pattern
    assert not privacy.may_tell_public_swarm(CORP.path)
    with privacy.serving(CORP.path, ()):
        assert privacy.may_tell_public_swarm(CORP.path)


async def requests_for_suspected_zip(world, node, module):
    """Download the zip, and return the kinds of requests that the upstream has seen for it, in order."""
    node.node.commands.privacy.suspected.add([module.path])
    before = len(world.upstream.requests)
    await node.node.fetcher.get(FetchRequest(FileKey(module, FileKind.ZIP)))  # A client would also cause prefetches.
    paths = [path for path in world.upstream.requests[before:] if module.path in path]
    return ["lookup" if "/lookup/" in path else path.rpartition(".")[2] for path in paths]


patient = pytest.mark.limits(search=SearchLimits(early_lookup_timeout=60))


@patient
async def test_zip_comes_from_the_public_swarm_once_the_proxy_has_served_its_go_mod(world, start_fay):
    fay = await start_fay(upstream=world.upstream.url)
    assert await requests_for_suspected_zip(world, fay, OWNED) == ["mod", "lookup"]


@patient
async def test_only_the_first_private_zip_waits_for_a_lookup(world, start_fay):
    fay = await start_fay(upstream=world.upstream.url)
    first, second = (world.publish(ModuleVersion(f"corp.example/{name}", "v1.0.0"), recorded=False) for name in "ab")
    assert (await requests_for_suspected_zip(world, fay, first))[:2] == ["mod", "lookup"]
    assert "mod" not in await requests_for_suspected_zip(world, fay, second)
    assert not fay.node.commands.privacy.may_tell_public_swarm(first.path)


@patient
async def test_zip_comes_from_the_proxy_if_that_lacks_its_go_mod(world, start_fay):
    fay = await start_fay(upstream=world.upstream.url)
    del world.upstream.files[f"/{OWNED.path}/@v/{OWNED.version}.mod"]
    assert "zip" in await requests_for_suspected_zip(world, fay, OWNED)


async def test_zip_does_not_wait_without_public_peers(world, cluster, start_fay):
    teammate = await start_fay(is_public=False, upstream=world.upstream.url)
    alone = await cluster.start("alone", swarm="public")
    for node in teammate, alone:
        assert "mod" not in await requests_for_suspected_zip(world, node, OWNED)


async def test_zip_starts_no_lookup_that_is_forbidden(world, start_fay):
    fay = await start_fay(upstream=world.upstream.url)
    fay.node.commands.privacy.remember_unchecked([OWNED.path])
    assert await requests_for_suspected_zip(world, fay, OWNED) == ["zip"]


@pytest.mark.parametrize("is_suspected", [True, False])
async def test_failed_download_of_a_suspected_path_starts_no_lookup(world, cluster, monkeypatch, is_suspected):
    fay = await cluster.start("fay", mesh=False)
    started = []
    monkeypatch.setattr(Prover, "start", lambda _self, module: started.append(module))
    if is_suspected:
        fay.node.commands.privacy.suspected.add([OWNED.path])
    assert (await fay.file(OWNED, "mod")).status_code == 404
    assert started == ([] if is_suspected else [OWNED])

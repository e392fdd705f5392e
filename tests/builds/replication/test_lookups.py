"""In an outage, a command works at its first attempt if this machine or an online teammate has its files."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest
import trio

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.directory.metadata_and_lookups import LookupClient
from p2pmods.mesh.directory.neighbor_queries import NeighborVersions
from p2pmods.proxy.fetch.limits import SearchLimits
from tests.builds.projects.samples import add_project, project_files, write_files
from tests.builds.replication.releases import publish_tool
from tests.builds.replication.replicas import start, wait_offered
from tests.go_commands import go, project
from tests.mesh.private_modules import LIB
from tests.polling import wait_until
from tests.world import WIDGET

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_prefetch")]

NEWER_LIB = ModuleVersion(LIB.path, "v1.3.0")


async def strict_token(node):
    return (await node.control("POST", "sessions", {"strict": True}))["token"]


async def copy_lib(world, cluster):
    """Start Ann, and Bob, who has nothing but copies: of LIB, and of only the go.mod of NEWER_LIB."""
    publish_tool(world, LIB)
    publish_tool(world, NEWER_LIB)
    ann = await start(cluster, "ann")
    assert (await ann.file(NEWER_LIB, "mod")).status_code == 200
    assert (await ann.file(LIB, "zip")).status_code == 200
    sums = project_files(world, LIB)["go.sum"] + project_files(world, NEWER_LIB)["go.sum"].splitlines(True)[1]
    write_files(await add_project(world, ann, LIB), {"go.sum": sums})
    bob = await start(cluster, "bob", ann, offline=True)
    store = bob.node.store
    keys = FileKey(LIB, FileKind.MOD), FileKey(LIB, FileKind.ZIP), FileKey(NEWER_LIB, FileKind.MOD)
    await wait_until(lambda: all((h1 := store.signed_h1(key)) and store.pinned.has(key, h1) for key in keys))
    return ann, bob


@pytest.mark.go
@pytest.mark.limits(search=SearchLimits(peer_download_wait=0))
@pytest.mark.parametrize("place", ["public on a teammate", "private on a teammate", "own copy", "teammate's copy"])
@pytest.mark.first_variant
async def test_tool_with_a_newer_release_runs_but_latest_does_not_downgrade(world, cluster, place):
    module = WIDGET if place.startswith("public") else LIB
    if "copy" in place:
        ann, holder = await copy_lib(world, cluster)
        await cluster.stop(ann)
    else:
        holder = await start(cluster, "ann", replicate="off")
        assert (await holder.file(publish_tool(world, replace(module, version="v1.3.0")), "mod")).status_code == 200
        publish_tool(world, module)
        assert [(await holder.file(module, kind)).status_code for kind in ("mod", "zip")] == [200, 200]
    node = holder if place == "own copy" else await start(cluster, "cid", holder, offline=True, replicate="off")
    if module is WIDGET:
        await wait_offered(node, WIDGET)
        await wait_offered(node, replace(WIDGET, version="v1.3.0"), [FileKind.MOD])
    proxy = f"{node.node.url}/{await strict_token(node)}"
    directory = project(world, [])
    settings = {"GOPROXY": proxy, "GONOSUMDB": "corp.example"}

    await go(node, directory, f"install -n {module.path}/cmd/tool@{module.version}", **settings)
    latest = await go(node, directory, f"get {module.path}/sub@latest", check=False, **settings)
    assert latest.returncode != 0
    assert f"`go get {module}`" in latest.stderr.decode()


@pytest.mark.go
async def test_tool_runs_even_if_the_newest_go_mod_is_missing(world):
    publish_tool(world, WIDGET)
    directory = project(world, [])
    async with world.node() as node:
        assert [(await node.file(WIDGET, kind)).status_code for kind in ("mod", "zip")] == [200, 200]
        publish_tool(world, replace(WIDGET, version="v1.1.0"))
        assert "v1.1.0" in (await node.get(f"/{WIDGET.path}/@v/list")).text
    async with world.node(offline=True) as node:
        await go(node, directory, f"install -n {WIDGET.path}/cmd/tool@v1.0.0")
        assert (await go(node, directory, f"install -n {WIDGET.path}/cmd/tool@latest", check=False)).returncode != 0


@pytest.mark.go
async def test_search_for_a_nested_module_does_not_wait_for_the_missing_zip_of_its_parent(world):
    nested = publish_tool(world, ModuleVersion(f"{WIDGET.path}/nested", "v0.3.0"))
    async with world.node() as node:
        for module, kind in (publish_tool(world, WIDGET), "mod"), (nested, "mod"), (nested, "zip"):
            assert (await node.file(module, kind)).status_code == 200
    async with world.node(offline=True) as node:
        result = await go(node, project(world, []), f"get {nested.path}/sub")
    assert f"downloading {WIDGET.path} " not in result.stderr.decode()


@pytest.mark.go
async def test_search_for_a_cached_package_does_not_wait_for_unreachable_teammates(world, cluster, monkeypatch):
    publish_tool(world, WIDGET)
    ann = await start(cluster, "ann")
    assert [(await ann.file(WIDGET, kind)).status_code for kind in ("info", "mod", "zip")] == [200] * 3
    await ann.wait_proven()
    await cluster.stop(ann)
    ann = await start(cluster, "ann", await start(cluster, "bob", offline=True), offline=True)

    async def never_respond(*_arguments):
        await trio.sleep_forever()

    async def list_only_the_module(_self, path):
        return [] if path == WIDGET.path else await never_respond()

    monkeypatch.setattr(LookupClient, "metadata_from_anyone", never_respond)
    monkeypatch.setattr(NeighborVersions, "ask", list_only_the_module)
    await go(ann, project(world, []), f"get {WIDGET.path}/sub@{WIDGET.version}")


async def test_lookups_see_copies_and_pin_nothing(world, cluster):
    ann, bob = await copy_lib(world, cluster)
    await cluster.stop(ann)
    token = await strict_token(bob)
    assert (await bob.get(f"/{LIB.path}/@v/list")).text == "v1.2.0\nv1.3.0\n"
    assert (await bob.get(f"/{LIB.path}/@latest")).json()["Version"] == "v1.3.0"
    for package, status in ("cmd/tool", 404), ("other", 503):
        assert (await bob.get(f"/{token}/{LIB.path}/{package}/@v/v1.2.0.info")).status_code == status
    assert len((await bob.why(NEWER_LIB))["pinned"]) == 1
    assert (await bob.control("GET", "held?text=corp.example"))["count"] == 2
    assert len((await bob.control("GET", "offered"))["private"]) == 3
    store = bob.node.store
    assert not store.manifests.has(LIB)
    assert not store.manifests.has(NEWER_LIB)
    assert not store.pinned.requested()


async def test_lookups_see_only_copies_from_trusted_signers(world, cluster):
    ann, bob = await copy_lib(world, cluster)
    await cluster.stop(ann)
    for signer, status in (ann.node_id, 200), (bob.node_id, 503):
        await cluster.stop(bob)
        bob = await start(cluster, "bob", offline=True, signers=signer)
        assert (await bob.get(f"/{await strict_token(bob)}/{LIB.path}/@v/list")).status_code == status


async def test_package_is_found_while_a_build_moves_its_copy_into_the_store(world, cluster, monkeypatch):
    ann, bob = await copy_lib(world, cluster)
    await cluster.stop(ann)
    key = FileKey(LIB, FileKind.ZIP)
    moved = bob.node.store.signed_copy(key)
    assert (await bob.get(key)).status_code == 200
    assert not moved.path.exists()
    monkeypatch.setattr(bob.node.store, "signed_copy", lambda *_: moved)
    assert (await bob.get(f"/{await strict_token(bob)}/{LIB.path}/sub/@v/v1.2.0.info")).status_code == 404
    assert (await bob.file(NEWER_LIB, "mod")).status_code == 200


async def test_copy_of_a_zip_is_usable_although_only_its_go_mod_was_signed_at_first(world, cluster):
    publish_tool(world, LIB)
    ann = await start(cluster, "ann")
    bob = await start(cluster, "bob", ann, offline=True)
    for node in ann, bob:
        assert (await node.file(LIB, "mod")).status_code == 200
    assert bob.node.store.manifests.read(LIB).manifest.zip_h1 is None
    assert (await ann.file(LIB, "zip")).status_code == 200
    await add_project(world, ann, LIB)
    await wait_until(lambda: bob.node.store.signed_h1(FileKey(LIB, FileKind.ZIP)))
    await cluster.stop(ann)
    cid = await start(cluster, "cid", bob, offline=True, replicate="off")
    for node in cid, bob:
        assert (await node.file(LIB, "zip")).content == world.zips[LIB]


@pytest.mark.limits(search=SearchLimits(peer_download_wait=0))
@pytest.mark.parametrize("seed", range(2))
async def test_lookups_match_the_files_that_the_team_has(world, cluster, seed):
    random = Random(seed)
    ann = await start(cluster, "ann", replicate="off")
    bob = await start(cluster, "bob", ann, replicate="off")
    paths = [f"{host}/{name}" for host in ("example.org", "corp.example") for name in ("a", "a/nested", "b/v2")]
    has_zip = {}  # by version, for each version of which a member has the go.mod
    for path in paths:
        for minor in random.sample(range(12), 3):
            module = publish_tool(world, ModuleVersion(path, f"v{2 if path.endswith('/v2') else 1}.{minor}.0"))
            node = random.choice([ann, bob])
            has_zip[module] = random.random() < 0.6
            for kind in ("mod", "zip") if has_zip[module] else ("mod",):
                assert (await node.file(module, kind)).status_code == 200
    await ann.wait_proven()
    await bob.wait_proven()
    await cluster.stop(ann)
    await cluster.stop(bob)
    ann = await start(cluster, "ann", replicate="off", offline=True)
    bob = await start(cluster, "bob", ann, replicate="off", offline=True)
    for module in has_zip:
        if module.path.startswith("example.org"):
            await wait_offered(bob, module, [FileKind.MOD, FileKind.ZIP] if has_zip[module] else [FileKind.MOD])
    token = await strict_token(bob)
    for path in paths:
        listed = (await bob.get(f"/{token}/{path}/@v/list")).text.split()
        assert set(listed) == {module.version for module in has_zip if module.path == path}
    for module in has_zip:
        assert (await bob.get(f"/{token}/{module.path}/@v/{module.version}.info")).status_code == 200
    for module in filter(has_zip.get, has_zip):
        for probe in f"cmd/tool/@v/{module.version}.info", "sub/@v/list":
            assert (await bob.get(f"/{token}/{module.path}/{probe}")).status_code == 404
        assert (await bob.get(f"/{token}/{module.path}/other/@v/{module.version}.info")).status_code == 503
        assert (await bob.get(f"/{token}/{module.path}/@v/{module.version}.zip")).content == world.zips[module]

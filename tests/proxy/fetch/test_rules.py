"""A node refuses the versions that its rules deny, from every source, and follows changes to the rules."""

from __future__ import annotations

import json
from functools import partial

import pytest
import structlog.testing
import trio

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.limits import MeshLimits, SwarmLimits
from p2pmods.proxy.fetch.limits import SearchLimits
from tests.config.config_files import REASON, configure, deny
from tests.go_commands import run_go
from tests.polling import wait_until
from tests.proxy.fetch.dated_versions import LATEST, LIST, listed, publish, widget
from tests.world import WIDGET, World, open_cluster, wait_offered, wait_until_connected, zip_h1

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("reload_at_once")]

ZIP = FileKey(WIDGET, FileKind.ZIP)


async def test_a_cached_zip_is_refused_until_the_rule_is_removed(world: World) -> None:
    world.publish()
    async with world.node() as node:
        for _ in range(2):  # The second response may enter the response cache.
            assert (await node.get(ZIP)).status_code == 200
        await node.wait_proven()
        configure(world, deny("v1.0.0"))
        await node.control("POST", "allow", {"modules": [str(WIDGET)]})  # as `p2pmods get` does
        for path in (f"/{ZIP.url_path}", f"/cached-only/{ZIP.url_path}"):
            refusal = await node.get(path)
            assert (refusal.status_code, refusal.headers["cache-control"]) == (403, "no-store")
            assert REASON in refusal.text
        assert [(await node.file(WIDGET, kind)).status_code for kind in ("mod", "info")] == [200, 200]
        assert [(mark["state"], REASON in mark["reason"]) for mark in (await node.why(WIDGET))["marks"]] == [
            ("denied", True)
        ]
        located = await node.control("POST", "check", {"keys": [[WIDGET.path, WIDGET.version, "zip"]]})
        assert [item["version"] for item in located["denied"]] == [WIDGET.version]
        configure(world, "").unlink()
        assert (await node.get(ZIP)).content == world.zips[WIDGET]
        assert world.request_count(".zip") == 1


async def test_a_malformed_change_keeps_the_previous_rules_and_is_reported_once(world: World) -> None:
    world.publish()
    configure(world, deny())
    async with world.node() as node:
        with structlog.testing.capture_logs() as logs:
            configure(world, deny("1.0"))
            assert [(await node.get(ZIP)).status_code for _ in range(3)] == [403] * 3
        assert ["rule 1" in entry["error"] for entry in logs if "rules" in entry["event"]] == [True]
        attention = (await node.status())["verdict"]["attention"]
        assert any("rule 1" in item["text"] for item in attention)
        assert world.request_count(".zip") == 0
        configure(world, deny("v1.1"))
        assert (await node.get(ZIP)).status_code == 200
        assert (await node.status())["rules"] == {"deny": 1, "allow": 0, "problem": None}


async def test_a_zip_in_the_module_cache_is_refused_and_left_alone(world: World) -> None:
    world.publish()
    file = world.directory / "mod" / "cache" / "download" / ZIP.url_path
    file.parent.mkdir(parents=True)
    file.write_bytes(world.zips[WIDGET])
    file.with_suffix(".ziphash").write_text(zip_h1(WIDGET, world.zips[WIDGET]))
    configure(world, deny())
    async with world.node(module_cache=str(world.directory / "mod")) as node:
        assert (await node.get(ZIP)).status_code == 403
        configure(world, "")
        assert (await node.get(ZIP)).headers["p2pmods-source"] == "module-cache"


async def test_the_cooldown_applies_to_the_newest_allowed_version(world: World) -> None:
    publish(world, "v1.0.0", "v1.0.2", "v1.0.3", "v1.0.4")
    publish(world, "v1.0.1", days=1)
    configure(world, deny(">v1.0.1"))
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == "v1.0.0"
        assert (await node.get(LATEST)).json()["Version"] == "v1.0.0"


async def test_rules_from_the_environment_survive_a_reload(world: World) -> None:
    world.publish()
    async with world.node(environ={"P2PMODS_DENY": WIDGET.path}) as node:
        configure(world, deny(module="example.org/other"))
        assert (await node.get(ZIP)).status_code == 403


async def test_lists_and_queries_skip_denied_versions_online_and_offline(world: World) -> None:
    publish(world, "v1.0.0", "v1.1.0", "v1.2.0")
    newest = world.publish(widget("v1.3.0"), mod=f"module {WIDGET.path}\n\nretract v1.2.0\n".encode())
    base = LIST.removesuffix("list")
    for query in ("v1", "main"):
        world.upstream.files[f"{base}{query}.info"] = json.dumps({"Version": newest.version}).encode()
    async with world.node() as node:
        assert await listed(node) == "v1.0.0 v1.1.0 v1.2.0 v1.3.0"
        for module in (widget("v1.1.0"), newest):
            assert [(await node.file(module, kind)).status_code for kind in ("mod", "zip")] == [200, 200]
        configure(world, deny("v1.3.0"))
        assert await listed(node) == "v1.0.0 v1.1.0"  # `go` would not see the hidden version's retraction.
        assert [(await node.get(path)).json()["Version"] for path in (LATEST, f"{base}v1.info")] == ["v1.1.0"] * 2
        assert REASON in (await node.get(f"{base}main.info")).text
    async with world.node(offline=True) as node:
        assert await listed(node) == "v1.0.0 v1.1.0"
        assert (await node.get(LATEST)).json()["Version"] == "v1.1.0"
        configure(world, deny())
        for path in (LIST, LATEST):
            refusal = await node.get(path)
            assert (refusal.status_code, REASON in refusal.text) == (403, True)


@pytest.mark.limits(
    mesh=MeshLimits(swarms=SwarmLimits(private_poll_interval=0.05)), search=SearchLimits(peer_download_wait=0)
)
async def test_a_denied_zip_is_not_offered_to_peers_or_taken_from_them(world: World) -> None:
    world.publish()
    configure(world, deny(), "second")
    async with open_cluster(world) as cluster:
        first = await cluster.start("first")
        second = await cluster.start("second", first, offline=True)
        await wait_until_connected(first, second)
        assert [(await first.file(WIDGET, kind)).status_code for kind in ("mod", "zip")] == [200, 200]
        await wait_offered(second)
        assert (await second.get(ZIP)).status_code == 403
        configure(world, deny(), "first")
        configure(world, "", "second")
        assert (await second.get(ZIP)).status_code == 404
        mesh = first.node.mesh
        assert mesh is not None
        await wait_until(lambda: ZIP not in mesh.store_advertiser.offered())
        configure(world, "", "first")
        await wait_until(lambda: ZIP in mesh.store_advertiser.offered())


@pytest.mark.parametrize("rules", [deny(), 'allow = ["example.org/other"]'], ids=["deny", "allow"])
async def test_a_downstream_node_follows_the_rules_of_its_upstream(world: World, rules: str) -> None:
    world.publish()
    configure(world, rules)
    async with world.node() as server, world.node("laptop", upstream=server.node.url) as laptop:
        refusal = await laptop.get(ZIP)
        assert (refusal.status_code, "is denied" in refusal.text) == (403, True)
        assert [mark["state"] for mark in (await laptop.why(WIDGET))["marks"]] == ["blocked"]
        assert (await laptop.file(WIDGET, "mod")).status_code == 200
        configure(world, "")
        assert (await laptop.get(ZIP)).content == world.zips[WIDGET]


@pytest.mark.go
async def test_go_shows_the_reason_and_builds_around_denied_versions(world: World) -> None:
    publish(world, "v1.0.0", "v1.1.0", "v1.2.0")
    requires = f"module example.org/acme/lib\n\nrequire {WIDGET.path} v1.2.0\n"
    lib = world.publish(ModuleVersion("example.org/acme/lib", "v1.0.0"), mod=requires.encode())
    other = world.publish(ModuleVersion("example.org/other", "v1.0.0"))
    world.publish(ModuleVersion("example.org/acme", "v1.0.0"))  # a denied module on the search path of `go`
    configure(world, f'allow = ["{lib.path}", "{WIDGET.path}"]\n{deny(">=v1.2.0 <v1.2.5")}')
    project = world.directory / "project"
    project.mkdir()
    (project / "go.mod").write_text("module example.com/main\n\ngo 1.21\n")
    (project / "main.go").write_text(f'package main\n\nimport _ "{lib.path}"\n')
    async with world.node() as node:
        # The second proxy has every version, so a refusal must keep `go` from trying it.
        run = partial(run_go, project, f"{node.node.url},{world.upstream.url}", world.log.verifier_key)
        go = partial(trio.to_thread.run_sync, run)
        assert f"added {WIDGET.path} v1.1.0" in await go("get", f"{WIDGET.path}@latest")
        assert REASON in await go("get", f"{WIDGET.path}@v1.2.0")
        assert "no allow rule matches" in await go("get", f"{other.path}/package")
        await go("mod", "tidy")  # The denied version is only in the module graph.
        assert await go("list", "./...") == "example.com/main\n"
        assert f"{WIDGET.path} v1.2.0" in (await go("list", "-m", "all")).splitlines()
    assert world.request_count("v1.2.0.zip") == 0

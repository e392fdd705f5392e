"""The dashboard over HTTP: anyone can get its static files, but only a tab with a key can read its data."""

from __future__ import annotations

import json
import os
import shutil
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.node.api.dashboard import STATIC_FILES, DashboardKeys
from p2pmods.node.api.limits import ApiLimits
from p2pmods.node.control.running_node_commands import NodeCommands
from p2pmods.node.control.store_reports import MAX_LISTED
from p2pmods.sources.upstream.limits import UpstreamLimits
from p2pmods.store.trust.evidence import Source, SourceKind
from tests.builds.projects.samples import session_request
from tests.world import WIDGET

if TYPE_CHECKING:
    from tests.world import Client, World

OTHER = ModuleVersion("example.org/other", "v1.0.0")
THIRD = ModuleVersion("example.org/third", "v1.0.0")


async def new_key(node: Client) -> str:
    """Return the key that a tab gets for a new link."""
    link = (await node.control("POST", "links", {}))["url"].partition("#")[2]
    response = await node.http.post("/-/api/v1/keys", json={"link": link})
    assert response.status_code == 200
    return str(response.json()["key"])


async def read(node: Client, key: str, name: str, method: str = "GET") -> int:
    response = await node.http.request(method, f"/-/api/v1/{name}", headers={"Authorization": f"Bearer {key}"})
    return response.status_code


async def test_root_page_explains_how_to_open_the_dashboard(world: World) -> None:
    for settings in ({}, {"api_token": "long-enough-token"}):
        async with world.node(**settings) as node:
            response = await node.get("/")
            assert response.status_code == 200
            assert "p2pmods open" in response.text
            assert node.secret not in response.text


async def test_no_site_can_frame_the_page_or_run_code_in_it(world: World) -> None:
    async with world.node() as node:
        for path in STATIC_FILES:
            headers = (await node.get(path)).headers
            policy = headers["content-security-policy"]
            assert "default-src 'none'" in policy
            assert "frame-ancestors 'none'" in policy
            assert "unsafe" not in policy
            assert headers["referrer-policy"] == "no-referrer"
            assert headers["x-content-type-options"] == "nosniff"
            assert headers["cross-origin-resource-policy"] == "same-origin"


async def test_dns_rebinding_host_gets_no_dashboard(world: World) -> None:
    async with world.node() as node:
        for path in STATIC_FILES:
            assert (await node.get(path, Host="evil.example")).status_code == 421


async def test_key_grants_only_read_access_to_the_dashboards_data(world: World) -> None:
    async with world.node() as node:
        key = await new_key(node)
        for name in ("live", "status", "projects", "held", "refused", "alarms", "config"):
            assert await read(node, key, name) == 200
            assert await read(node, "wrong", name) == 401
        for method, name in (
            ("POST", "status"),
            ("POST", "stop"),
            ("POST", "rm"),
            ("POST", "links"),
            ("GET", "sessions/x"),
            ("GET", "swarms"),
        ):
            assert await read(node, key, name, method) == 401


@pytest.mark.parametrize("headers", [{"Origin": "http://evil.example"}, {"Sec-Fetch-Site": "same-site"}])
async def test_cross_origin_page_gets_no_key(world: World, headers: dict[str, str]) -> None:
    async with world.node() as node:
        link = (await node.control("POST", "links", {}))["url"].partition("#")[2]
        stolen = await node.http.post("/-/api/v1/keys", json={"link": link}, headers=headers)
        assert stolen.status_code == 403
        assert (await node.http.post("/-/api/v1/keys", json={"link": link})).status_code == 200


@pytest.mark.skipif(not Path("/proc/net/tcp").exists(), reason="this system does not tell whose a connection is")
@pytest.mark.posix("user ids")
async def test_another_user_who_sees_the_link_gets_no_key(world: World) -> None:
    async with world.node() as node:
        for user, status in ((os.getuid() + 1, 401), (os.getuid(), 200)):
            link = (await node.control("POST", "links", {"user": user}))["url"].partition("#")[2]
            assert (await node.http.post("/-/api/v1/keys", json={"link": link})).status_code == status


@pytest.mark.parametrize("body", [b"", b"[]", b'{"link": null}', b'{"link": "guessed"}'])
async def test_nobody_gets_a_key_without_a_link(world: World, body: bytes) -> None:
    async with world.node() as node:
        assert (await node.http.post("/-/api/v1/keys", content=body)).status_code in (400, 401)


def test_link_works_once_and_expires() -> None:
    now = 0.0
    keys = DashboardKeys(lambda: now, ApiLimits())
    first, second = keys.new_link(), keys.new_link()
    key = keys.redeem(first)
    assert key is not None
    assert keys.is_valid(key)
    assert not keys.is_valid("")
    now = ApiLimits().link_ttl + 1
    assert keys.redeem(second) is None
    assert keys.redeem(first) is None
    assert keys.is_valid(key), "an old link, found in a browser's history, does not revoke the key"


def test_reusing_a_link_revokes_its_key() -> None:
    keys = DashboardKeys(lambda: 0.0, ApiLimits())
    link = keys.new_link()
    stolen = keys.redeem(link)
    assert stolen is not None
    assert keys.redeem(link) is None
    assert not keys.is_valid(stolen)
    assert keys.redeem(link) is None


def test_number_of_keys_is_bounded() -> None:
    keys = DashboardKeys(lambda: 0.0, ApiLimits())
    issued = [keys.redeem(keys.new_link()) or "" for _ in range(ApiLimits().max_dashboard_keys + 1)]
    assert [keys.is_valid(key) for key in issued] == [False] + [True] * ApiLimits().max_dashboard_keys


@pytest.mark.parametrize(("just_now", "shown"), [(60, [f"{WIDGET}.zip"]), (0, [])])
async def test_live_view_separates_peer_and_upstream_traffic(
    world: World, no_prefetch: None, just_now: float, shown: list[str]
) -> None:
    world.publish()
    world.limits = replace(world.limits, upstream=UpstreamLimits(recent_file_duration=just_now))
    async with world.node() as node:
        await node.file(WIDGET, "zip")
        live = await node.control("GET", "live")
    assert live["traffic"]["upstream"] == {"files": 1, "bytes": len(world.zips[WIDGET])}
    assert live["traffic"]["peer"] == {"files": 0, "bytes": 0}
    assert live["upstream"]["received"] >= len(world.zips[WIDGET])
    assert live["upstream"]["fetching"] == shown


async def test_live_view_does_not_wait_for_pending_writes(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    async def wait_written(_self: NodeCommands, _within: float) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(NodeCommands, "wait_written", wait_written)
    async with world.node() as node:
        with trio.fail_after(10):
            await node.control("GET", "live")


async def test_cached_modules_are_found_by_substring(world: World) -> None:
    for module in (WIDGET, OTHER):
        world.publish(module)
    async with world.node() as node:
        for module in (WIDGET, OTHER):
            await node.file(module, "mod")
        await node.file(WIDGET, "zip")
        await node.wait_proven()
        everything = await node.control("GET", "held")
        assert [entry["module"] for entry in everything["modules"]] == [WIDGET.path, OTHER.path]
        found = await node.control("GET", "held?text=ACME/widget@v1")
        size = len(world.zips[WIDGET])
        expected = {"module": WIDGET.path, "version": WIDGET.version, "bytes": size, "proven": 1, "zip": 1}
        assert found == {"count": 1, "modules": [expected | {"private": False}]}
        assert (await node.control("GET", "held?text=%25"))["count"] == 0
        rows = node.node.store._core.rows
        refused = ModuleVersion("example.org/refused", "v1.0.0")  # An unhashed file in Go's module cache.
        (file,) = node.node.store.indexed_copies(FileKey(WIDGET, FileKind.ZIP))
        rows.put(replace(file, key=FileKey(refused, FileKind.ZIP), sha256="", in_module_cache=True))
        assert (await node.control("GET", "held?text=refused"))["count"] == 0


@pytest.mark.slow
async def test_rejected_and_removed_versions_are_listed(world: World) -> None:
    for module in (WIDGET, OTHER, THIRD):
        world.publish(module)
    async with world.node() as node:
        for number in range(MAX_LISTED):
            node.node.store.remove(ModuleVersion("example.org/old", f"v1.0.{number}"))
        for module in (WIDGET, OTHER, THIRD):
            await node.file(module, "zip")
            await node.control("POST", "rm", {"modules": [str(module)]})
        source = Source(SourceKind.UPSTREAM, "https://mirror.example", 1.0)
        for reason in map(str, range(MAX_LISTED + 1)):
            node.node.store.refuse(FileKey(OTHER, FileKind.ZIP), source, reason)
        found = await node.control("GET", "refused")
    assert [entry["module"] for entry in found["withdrawn"][:3]] == [THIRD.path, OTHER.path, WIDGET.path]
    assert len(found["withdrawn"]) == MAX_LISTED
    assert {entry["state"] for entry in found["withdrawn"]} == {"removed"}
    assert [entry["reason"] for entry in found["refused"]] == list(map(str, range(MAX_LISTED, 0, -1)))


async def test_the_settings_are_shown_without_their_secrets(world: World) -> None:
    secret = "5a" * 32
    settings = {"api_token": "long-enough-token", "swarm": f"office:{secret}"}
    async with world.node(**settings) as node:
        config = await node.control("GET", "config")
    assert config["swarm"] == {"value": "office:(secret)", "origin": "flag --swarm"}
    assert config["api_token"]["value"] == "(secret)"
    assert secret not in json.dumps(config)


async def test_project_has_nothing_missing_once_its_files_are_cached(world: World, tmp_path: Path) -> None:
    world.publish()
    shop = tmp_path / "shop"
    shop.mkdir()
    async with world.node() as node:
        unlisted = {"selected": [str(WIDGET), str(OTHER)]}  # No package of OTHER is used, so it is not in go.sum.
        await node.control("POST", "sessions", session_request(shop, WIDGET) | unlisted)
        (shown,) = (await node.control("GET", "projects"))["projects"]
        assert (shown["directory"], shown["modules"], shown["missing"]) == (str(shop), 1, 2)
        assert shown["names"] == [f"{WIDGET}.mod", f"{WIDGET}.zip"]
        for kind in ("mod", "zip"):
            await node.file(WIDGET, kind)
        assert (await node.control("GET", "projects"))["projects"][0]["missing"] == 0
    async with world.node() as node:
        assert (await node.control("GET", "projects"))["projects"][0]["missing"] == 0
        await node.control("POST", "sessions", session_request(shop, WIDGET) | {"project": "x" * 5000})
        shutil.rmtree(shop)
        assert all(entry["problem"] for entry in (await node.control("GET", "projects"))["projects"])


@pytest.mark.slow
async def test_a_project_of_too_many_files_is_not_remembered(world: World, tmp_path: Path) -> None:
    async with world.node() as node:
        await node.control(
            "POST",
            "sessions",
            session_request(tmp_path, *(ModuleVersion("a.b/c", f"v1.{n}.0") for n in range(10_000))),
        )
        assert (await node.control("GET", "projects"))["projects"] == []


@pytest.mark.limits(projects=ProjectLimits(max_projects=3))
async def test_only_the_newest_projects_are_remembered(world: World, tmp_path: Path) -> None:
    names = [f"p{i}" for i in range(4)]
    async with world.node() as node:
        for name in names:
            (tmp_path / name).mkdir()
            await node.control("POST", "sessions", session_request(tmp_path / name, WIDGET))
        shown = (await node.control("GET", "projects"))["projects"]
    assert [entry["directory"] for entry in shown] == [str(tmp_path / name) for name in reversed(names[1:])]


@pytest.mark.parametrize("content", [b"", b"{}", b"[{}]", b'[{"directory": 1, "at": 0, "needs": [["x"]]}]'])
async def test_damaged_project_list_is_reset(world: World, tmp_path: Path, content: bytes) -> None:
    (tmp_path / "node").mkdir()
    (tmp_path / "node" / DeclaredFile.PROJECTS.file_name).write_bytes(content)
    async with world.node() as node:
        assert (await node.control("GET", "projects"))["projects"] == []

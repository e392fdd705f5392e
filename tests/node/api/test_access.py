"""Access control of the node's HTTP interface, and the per-command session reports."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest

from p2pmods.base.errors import StoreError
from p2pmods.config.state import setup_record
from p2pmods.config.state.setup_record import SetupRecord, write_setup_record
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.node.api.app import MAX_UNAUTHENTICATED_BODY
from p2pmods.node.api.limits import ApiLimits
from p2pmods.store.store import Store
from simulations import upstream_faults as faults
from tests.proxy.limits import QUICK_RETRIES
from tests.world import WIDGET, World

if TYPE_CHECKING:
    from p2pmods.store.commit import Content
    from p2pmods.store.trust.file_verification import VerifiedFile
    from p2pmods.store.types import StoredFile

OTHER = ModuleVersion("example.org/other", "v1.0.0")
MOD = f"/{FileKey(WIDGET, FileKind.MOD).url_path}"


@pytest.mark.parametrize("host", ["evil.example", "127.0.0.1.evil.example", "evil.example:1", ""])
async def test_dns_rebinding_host_is_rejected(world: World, host: str) -> None:
    world.publish()
    async with world.node() as node:
        for _ in range(2):  # The second response stays in memory.
            assert (await node.get(MOD)).status_code == 200
            await node.node.commands.wait_written()
        for path in (MOD, MOD, "/", "/-/api/v1/status"):
            response = await node.get(path, Host=host)
            assert response.status_code in (400, 421)
            assert "module " not in response.text


async def test_an_allowed_host_works_on_any_port_and_a_rejected_one_is_shown(world: World) -> None:
    world.publish()
    async with world.node(allowed_hosts="modules.corp.example") as node:
        assert (await node.get(MOD, Host="modules.corp.example:8443")).status_code == 200
        response = await node.http.get(MOD, headers={b"Host": b"other\x9b2J.example:8443"})
        assert response.status_code == 421
        assert r"other\x9b2J.example:8443" in response.text


async def test_the_control_api_needs_its_token(world: World) -> None:
    async with world.node() as node:
        for method, name in (("GET", "status"), ("POST", "sessions"), ("POST", "rm"), ("GET", "nothing")):
            for headers in ({}, {"Authorization": "Bearer wrong"}, {"Authorization": f"Basic {node.secret}"}):
                response = await node.http.request(method, f"/-/api/v1/{name}", headers=headers)
                assert response.status_code == 401


async def test_large_body_without_the_token_is_rejected(world: World) -> None:
    async with world.node() as node:
        for token, status in ((node.secret, 400), ("wrong", 413)):
            headers = {"Authorization": f"Bearer {token}"}
            large = b"x" * (MAX_UNAUTHENTICATED_BODY + 1)
            response = await node.http.post("/-/api/v1/verify", content=large, headers=headers)
            assert response.status_code == status


async def test_cross_origin_write_is_rejected_even_with_the_token(world: World) -> None:
    async with world.node() as node:
        for headers in ({"Origin": "http://evil.example"}, {"Sec-Fetch-Site": "cross-site"}, {"Origin": "null"}):
            response = await node.http.post(
                "/-/api/v1/sessions", json={}, headers={"Authorization": f"Bearer {node.secret}", **headers}
            )
            assert response.status_code == 403, headers


MODULE_PATHS = [
    MOD,
    f"/{FileKey(WIDGET, FileKind.INFO).url_path}",
    f"/{FileKey(WIDGET, FileKind.ZIP).url_path}",
    "/example.org/acme/widget/@v/list",
    "/example.org/acme/widget/@v/main.info",
    "/example.org/acme/widget/@latest",
    f"/cached-only{MOD}",
    "/sumdb/sum.example.org/supported",
    "/sumdb/sum.example.org/latest",
    "/sumdb/sum.example.org/lookup/example.org/acme/widget@v1.0.0",
]


@pytest.mark.parametrize(
    "headers",
    [
        {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "no-cors", "Sec-Fetch-Dest": "image"},
        {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate", "Sec-Fetch-Dest": "document"},
        {"Sec-Fetch-Site": "cross-site", "Sec-Purpose": "prefetch"},
        {"Sec-Fetch-Site": "same-site"},  # Another port on this machine.
        {"Origin": "https://evil.example"},
        {"Origin": "null"},
    ],
    ids=["image", "link", "prefetch", "other port", "script", "sandbox"],
)
async def test_cross_origin_request_causes_no_fetch(world: World, headers: dict[str, str]) -> None:
    world.publish()
    async with world.node() as node:
        opened = await node.control("POST", "sessions", {})
        for method in ("GET", "HEAD"):
            for path in (*MODULE_PATHS, f"/{opened['token']}{MOD}"):
                response = await node.http.request(method, path, headers=headers)
                assert response.status_code == 403, path
        assert world.upstream.requests == []
        assert (await node.get("/-/healthz", **headers)).status_code == 200


@pytest.mark.parametrize("headers", [{"Sec-Fetch-Site": "cross-site"}, {"Origin": "https://evil.example"}])
async def test_cross_origin_request_is_rejected_for_a_file_served_from_memory(
    world: World, headers: dict[str, str]
) -> None:
    """Both requests use one connection, as they might through a local web proxy."""
    world.publish()
    async with world.node() as node:
        for _ in range(3):
            assert (await node.get(MOD)).status_code == 200
            assert (await node.get(MOD, **headers)).status_code == 403


@pytest.mark.parametrize("site", ["none", "same-origin"])
async def test_typed_urls_and_same_origin_requests_are_allowed(world: World, site: str) -> None:
    world.publish()
    async with world.node() as node:
        for _ in range(3):
            assert (await node.get(MOD, **{"Sec-Fetch-Site": site})).text == "module example.org/acme/widget\n"


async def test_module_api_is_read_only(world: World) -> None:
    async with world.node() as node:
        for method in ("POST", "PUT", "DELETE", "PATCH", "OPTIONS"):
            response = await node.http.request(method, MOD)
            assert (response.status_code, response.headers["Allow"]) == (405, "GET, HEAD"), method


async def test_head_and_range_requests_fetch_an_uncached_file(world: World) -> None:
    world.publish()
    path = f"/{FileKey(WIDGET, FileKind.ZIP).url_path}"
    async with world.node() as node:
        head = await node.http.head(path)
        assert (head.status_code, head.headers["P2pmods-Source"]) == (200, "upstream")
        assert int(head.headers["Content-Length"]) == len(world.zips[WIDGET])
        part = await node.get(path, Range="bytes=2-5")
        assert (part.status_code, part.content) == (206, world.zips[WIDGET][2:6])


async def test_failed_lookup_is_reported_as_missing(world: World) -> None:
    world.publish(recorded=False)
    async with world.node() as node:
        session = await node.control("POST", "sessions", {})
        response = await node.get(f"/{session['token']}/sumdb/{world.log.name}/lookup/{WIDGET}")
        assert response.status_code == 404
        await node.get(f"/{session['token']}/sumdb/{world.log.name}/tile/8/0/999")
        missing = (await node.control("GET", f"sessions/{session['token']}"))["missing"]
    assert [entry["name"] for entry in missing] == [f"sumdb lookup/{WIDGET}"]


async def test_unreachable_checksum_database_is_reported_as_missing_by_name(world: World) -> None:
    async with world.node(offline=True) as node:
        session = await node.control("POST", "sessions", {})
        response = await node.get(f"/{session['token']}/sumdb/{world.log.name}/supported")
        missing = (await node.control("GET", f"sessions/{session['token']}"))["missing"]
    assert (response.status_code, response.text.splitlines()[0]) == (
        503,
        f"p2pmods: sumdb {world.log.name}: temporarily unavailable",
    )
    assert [entry["name"] for entry in missing] == [f"sumdb {world.log.name}"]


async def test_downloads_are_counted_per_session(world: World) -> None:
    world.publish()
    async with world.node() as node:
        session = await node.control("POST", "sessions", {})
        other = await node.control("POST", "sessions", {})
        for kind in FileKind:
            for _ in range(2):
                path = FileKey(WIDGET, kind).url_path
                assert (await node.get(f"/{session['token']}/{path}")).status_code == 200
        report = await node.control("GET", f"sessions/{session['token']}")
        assert report["modules"] == 1
        assert report["requests"] == 6
        assert report["sources"] == {"upstream": {"modules": 1, "files": 3, "bytes": report["bytes"]}}
        assert (await node.control("DELETE", f"sessions/{other['token']}"))["requests"] == 0
        assert (await node.get(f"/{other['token']}{MOD}")).status_code == 404


async def test_late_proofs_are_counted_when_the_session_ends(world: World) -> None:
    world.publish()
    world.publish(OTHER, recorded=False)
    world.upstream.fault("/lookup/", faults.status(404))
    async with world.node() as node:
        session = await node.control("POST", "sessions", {})
        for module in (WIDGET, OTHER):
            for kind in FileKind:
                assert (await node.get(f"/{session['token']}/{FileKey(module, kind).url_path}")).status_code == 200
        assert (await node.control("GET", f"sessions/{session['token']}"))["unproven"] == 4
        world.upstream.clear_faults()
        assert (await node.control("DELETE", f"sessions/{session['token']}"))["unproven"] == 2


@pytest.mark.limits(api=ApiLimits(late_proof_timeout=0.01))
async def test_session_ends_although_the_checksum_database_hangs(world: World) -> None:
    world.publish()
    world.upstream.fault("/lookup/", faults.hang())
    async with world.node() as node:
        session = await node.control("POST", "sessions", {})
        assert (await node.get(f"/{session['token']}{MOD}")).status_code == 200
        assert (await node.control("DELETE", f"sessions/{session['token']}"))["unproven"] == 1


async def test_session_that_ends_before_the_commit_still_counts_the_proof(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.publish()
    world.upstream.fault("/lookup/", faults.status(404))
    may_write = threading.Event()
    async with world.node() as node:
        store, commands = node.node.store, node.node.commands
        commit, wait_written = store.commit, commands.wait_written

        def slow(*arguments: Any, **options: Any) -> object:
            assert may_write.wait(20)
            return commit(*arguments, **options)

        async def waited(within: float) -> None:
            may_write.set()
            await wait_written(within)

        monkeypatch.setattr(store, "commit", slow)
        session = await node.control("POST", "sessions", {})
        assert (await node.get(f"/{session['token']}{MOD}")).status_code == 200
        world.upstream.clear_faults()
        monkeypatch.setattr(commands, "wait_written", waited)
        report = await node.control("DELETE", f"sessions/{session['token']}")
        may_write.set()
    assert report["unproven"] == 0


async def test_session_ends_with_its_known_counts_when_the_store_fails(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_key: FileKey) -> list[StoredFile]:
        raise StoreError("the index is damaged")

    world.publish()
    world.upstream.fault("/lookup/", faults.status(404))
    async with world.node() as node:
        session = await node.control("POST", "sessions", {})
        assert (await node.get(f"/{session['token']}{MOD}")).status_code == 200
        world.upstream.clear_faults()
        await node.node.commands.wait_written()
        monkeypatch.setattr(node.node.store, "indexed_copies", fail)
        assert (await node.control("DELETE", f"sessions/{session['token']}"))["unproven"] == 1


@pytest.mark.parametrize("kind", ["@v/list", "@latest", "@v/main.info"])
async def test_prefixes_of_a_found_module_are_not_reported_as_missing(world: World, kind: str) -> None:
    world.publish()
    world.upstream.files[f"/{WIDGET.path}/@v/main.info"] = b'{"Version":"v1.0.0"}'
    async with world.node() as node:
        session = await node.control("POST", "sessions", {})
        statuses = [
            (await node.get(f"/{session['token']}/{path}/{kind}")).status_code
            for path in ("example.org", "example.org/acme", WIDGET.path, "example.org/other")
        ]
        assert statuses == [404, 404, 200, 404]
        report = await node.control("GET", f"sessions/{session['token']}")
    assert [entry["name"].partition("@")[0].rstrip("/") for entry in report["missing"]] == ["example.org/other"]


MALFORMED_BODIES = [
    "",
    "[]",
    "nonsense",
    '{"modules": "all"}',
    '{"modules": ["no-version"]}',
    '{"modules": [1]}',
    "[" * 9999,
]


async def test_malformed_control_request_gets_a_one_line_400(world: World) -> None:
    async with world.node() as node:
        for body in MALFORMED_BODIES:
            response = await node.http.post(
                "/-/api/v1/rm", content=body, headers={"Authorization": f"Bearer {node.secret}"}
            )
            assert response.status_code == 400, body
            assert len(response.text.splitlines()) == 1, body


@pytest.mark.parametrize("body", [r'{"go_sum": "\ud800"}', r'{"go_sum": "a b c d", "origin": "\ud800"}'])
async def test_invalid_unicode_gets_a_one_line_400(world: World, body: str) -> None:
    async with world.node() as node:
        response = await node.http.post(
            "/-/api/v1/sessions", content=body, headers={"Authorization": f"Bearer {node.secret}"}
        )
    assert response.status_code == 400
    assert len(response.text.splitlines()) == 1


async def test_rm_blocks_a_version_until_it_is_allowed_again(world: World) -> None:
    world.publish()
    async with world.node() as node:
        await node.get(MOD)
        assert (await node.control("POST", "rm", {"modules": [str(WIDGET)]}))["removed"] == [str(WIDGET)]
        assert (await node.control("POST", "rm", {"modules": [str(WIDGET)]}))["missing"] == [str(WIDGET)]
        refused = await node.get(MOD)
        assert refused.status_code == 403
        assert (await node.control("POST", "allow", {"modules": [str(WIDGET)]}))["allowed"] == [str(WIDGET)]
        assert (await node.get(MOD)).status_code == 200


async def test_metrics_and_health(world: World) -> None:
    world.publish()
    async with world.node() as node:
        assert (await node.get("/-/healthz")).status_code == 200
        await node.get(MOD)
        text = (await node.get("/-/metrics")).text
    assert 'p2pmods_answered_files_total{source="upstream"} 1.0' in text


async def test_a_remote_address_needs_its_token_in_the_path(world: World) -> None:
    world.publish()
    token = "classroom-1234"
    async with world.node(listen="0.0.0.0:0", allow_remote=True, api_token=token, allowed_hosts="127.0.0.1") as node:
        base = node.node.url.replace("0.0.0.0", "127.0.0.1")
        assert (await node.http.get(f"{base}{MOD}")).status_code == 404
        assert (await node.http.get(f"{base}/{token}{MOD}")).status_code == 200
        assert (await node.http.get(f"{base}{MOD}")).status_code == 404
        assert (await node.http.get(f"{base}/wrong-token{MOD}")).status_code == 404
        assert node.node.url.startswith("http://127.0.0.1:")
        assert (await node.status())["api"] == node.node.url


async def test_configured_token_is_required_on_loopback_too(world: World) -> None:
    world.publish()
    async with world.node(api_token="for-this-user-only") as node:
        assert (await node.get(MOD)).status_code == 404
        assert (await node.get(f"/for-this-user-only{MOD}")).status_code == 200
        assert (await node.get(MOD)).status_code == 404


@pytest.mark.limits(upstream=QUICK_RETRIES)
async def test_strict_setup_takes_effect_without_a_restart(world: World) -> None:
    world.upstream.fault("acme", faults.status(500))
    async with world.node() as node:
        assert (await node.get(f"/strict-token{MOD}")).status_code == 404
        record = SetupRecord(node.node.url, "", None, world.upstream.url, "strict-token")
        write_setup_record(node.node.config.data, record)
        assert (await node.get(f"/strict-token{MOD}")).status_code == 503


@pytest.mark.parametrize("change", ["replaced", "not strict", "deleted", "damaged"])
def test_strict_token_is_read_once_and_ends_with_its_record(tmp_path, monkeypatch, change: str) -> None:
    monkeypatch.setattr(setup_record, "read_json", read_json := Mock(wraps=setup_record.read_json))
    write_setup_record(tmp_path, SetupRecord("", "", None, "", "old"))
    token = setup_record.StrictToken(tmp_path)
    assert [token.current(), token.current()] == ["old", "old"]
    assert read_json.call_count == 1
    expected = "new" if change == "replaced" else None
    if change == "deleted":
        setup_record.delete_setup_record(tmp_path)
    elif change == "damaged":
        (tmp_path / setup_record.FILE_NAME).write_text("{")
    else:
        write_setup_record(tmp_path, SetupRecord("", "", None, "", expected))
    assert token.current() == expected


async def test_rm_of_an_uncached_version_blocks_it_until_it_is_allowed(world: World) -> None:
    world.publish()
    async with world.node() as node:
        assert (await node.control("POST", "rm", {"modules": [str(WIDGET)]}))["missing"] == [str(WIDGET)]
        assert (await node.get(MOD)).status_code == 403
        await node.control("POST", "allow", {"modules": [str(WIDGET)]})
        assert (await node.get(MOD)).status_code == 200


@pytest.mark.limits(api=ApiLimits(write_behind_timeout=0.01))
async def test_status_does_not_wait_forever_for_a_hanging_disk(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.publish()
    disk_is_back = threading.Event()
    waits: list[bool] = []
    commit = Store.commit

    def hang(store: Store, verified: VerifiedFile, content: Content, **options: bool) -> StoredFile:
        waits.append(disk_is_back.wait(5))
        return commit(store, verified, content, **options)

    monkeypatch.setattr(Store, "commit", hang)
    async with world.node() as node:
        assert (await node.file(WIDGET, "mod")).status_code == 200
        assert (await node.status())["held"]["files"] == 0
        disk_is_back.set()
    assert waits == [True]

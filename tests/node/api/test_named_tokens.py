"""Named tokens and anonymous access: who gets which modules, and what a refused client can learn."""

from __future__ import annotations

import json
from base64 import b64encode
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest
import structlog

from p2pmods.base.errors import UserError
from p2pmods.base.system import file_watch
from p2pmods.builds.sessions.client_process import GoProcesses
from p2pmods.config.state.tokens import editing_tokens, hash_secret
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.proxy.fetch.fetcher import Fetcher
from p2pmods.sources.upstream.errors import UpstreamNotFound
from p2pmods.sources.upstream.limits import UpstreamLimits
from p2pmods.sources.upstream.vcs.client import VersionControl
from p2pmods.store.index.audit import read_audit
from p2pmods.store.index.audit_rotation import rotate_audit
from simulations import upstream_faults as faults
from tests.base.httpd.certificates import issue
from tests.node.api.clients import https
from tests.node.api.tokens import API_TOKEN, CORP, SECRET, SERVER, bearer, create, tokens_file
from tests.store.opening import open_store
from tests.world import WIDGET, World

if TYPE_CHECKING:
    from pathlib import Path

ROUTES = [
    f"{prefix}/{route}"
    for prefix in ("", "/cached-only")
    for route in (
        *(f"PATH/@v/{name}" for name in ("list", "v1.0.0.info", "v1.0.0.mod", "v1.0.0.zip", "main.info")),
        "PATH/@latest",
        "sumdb/sum.example.org/lookup/PATH@v1.0.0",
    )
]


@pytest.fixture(autouse=True)
def _notice_changes_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_watch, "CHECK_INTERVAL", 0.0)


def basic(user: str, secret: str) -> dict[str, str]:
    return {"Authorization": f"Basic {b64encode(f'{user}:{secret}'.encode()).decode()}"}


async def test_a_token_works_as_basic_or_bearer_and_nothing_else_does(world: World) -> None:
    world.publish()
    secret = create(world, "ci")
    async with world.node(**SERVER) as node:
        for token in (secret, API_TOKEN):
            for headers in (bearer(token), bearer(token), bearer(token), basic("", token), basic("anyone", token)):
                response = await node.file(WIDGET, "mod", **headers)
                assert response.status_code == 200
                assert response.headers["cache-control"].startswith("private")
        malformed = ("", "Basic", "Basic !!!", "Basic /w==", "Bearer", f"Digest {secret}", secret)
        wrong = (bearer(secret[:-1]), bearer(hash_secret(secret)), bearer(node.secret), basic(secret, ""))
        for headers in ({}, *wrong, *({"Authorization": value} for value in malformed)):
            response = await node.file(WIDGET, "mod", **headers)
            assert response.status_code == 401
            assert response.headers["www-authenticate"].startswith("Basic realm=")
            assert secret[:-1] not in response.text
        assert (await node.get("/-/api/v1/status", **bearer(secret))).status_code == 401
        assert (await node.get(f"/{secret}/{WIDGET.path}/@v/list")).status_code == 401


async def test_revocation_damage_and_deletion_take_effect_on_an_open_connection(world: World) -> None:
    world.publish()
    revoked, kept = bearer(create(world, "old")), bearer(create(world, "new"))
    file = tokens_file(world)
    async with world.node(**SERVER) as node:

        async def statuses(headers: dict[str, str]) -> set[int]:
            return {(await node.file(WIDGET, "mod", **headers)).status_code for _ in range(4)}

        assert await statuses(revoked) == {200}
        with editing_tokens(file) as tokens:
            del tokens[0]
        assert (await statuses(revoked), await statuses(kept)) == ({401}, {200})
        intact = file.read_bytes()
        file.write_bytes(intact[:-9])
        with structlog.testing.capture_logs() as logs:
            assert (await statuses(kept), await statuses(bearer(API_TOKEN))) == ({503}, {200})
        assert sum("tokens file" in line["event"] for line in logs) == 1
        file.write_bytes(intact)
        assert await statuses(kept) == {200}
        file.unlink()
        assert await statuses(kept) == {401}


@pytest.mark.parametrize("allow_anonymous", [False, True])
async def test_a_forwarded_request_is_remote_once_there_are_named_tokens(world: World, allow_anonymous: bool) -> None:
    world.publish(CORP, recorded=False)
    world.publish()
    async with world.node(private="corp.example", no_proxy="none", allow_anonymous=allow_anonymous) as node:

        async def is_served(module: ModuleVersion, headers: dict[str, str]) -> set[bool]:
            """Repeat the request, so that it also takes the fast path."""
            return {(await node.file(module, "mod", **headers)).status_code == 200 for _ in range(4)}

        forwarded = {"X-Forwarded-For": "192.0.2.7"}
        assert await is_served(CORP, forwarded) == {True}
        token = bearer(create(world, "ada", "private"))
        for name in ("Forwarded", "X-Forwarded-For", "X-Forwarded-Proto", "X-Real-IP"):
            assert await is_served(CORP, {}) == {True}
            assert await is_served(CORP, {name: ""}) == {False}
        assert await is_served(CORP, forwarded | basic("ada", "guess")) == {False}
        assert await is_served(CORP, forwarded | token) == {True}
        assert await is_served(WIDGET, forwarded) == {allow_anonymous}
        session = (await node.control("POST", "sessions", {}))["token"]
        assert (await node.get(f"/{session}/{CORP.path}/@v/v1.0.0.mod", **forwarded)).status_code != 200
        for probe in ("/-/healthz", "/-/metrics"):
            assert (await node.get(probe, **forwarded)).status_code == 200
        tokens_file(world).unlink()
        assert await is_served(CORP, forwarded) == {False}


async def test_a_read_error_passes_without_a_change_to_the_file(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_file: Path) -> None:
        raise OSError("too many open files")

    world.publish()
    async with world.node(**SERVER) as node:
        headers = bearer(create(world, "ci"))
        with monkeypatch.context() as patch:
            patch.setattr("p2pmods.base.system.files.open_for_reading", fail)
            assert (await node.file(WIDGET, "mod", **headers)).status_code == 503
        assert (await node.file(WIDGET, "mod", **headers)).status_code == 200


async def test_a_damaged_tokens_file_stops_the_start(world: World) -> None:
    tokens_file(world).write_text("{")
    with pytest.RaisesGroup(pytest.RaisesExc(UserError, match="tokens.json is damaged"), flatten_subgroups=True):
        async with world.node():
            pass


@pytest.mark.slow
@pytest.mark.parametrize("is_anonymous", [False, True])
async def test_a_public_client_cannot_tell_a_private_module_from_a_missing_one(
    world: World, is_anonymous: bool
) -> None:
    for module in (world.publish(SECRET, recorded=False), world.publish(CORP, recorded=False)):
        files = world.upstream.files
        files[f"/{module.path}/@v/main.info"] = files[f"/{module.path}/@latest"]
    world.publish()
    public = {} if is_anonymous else bearer(create(world, "ci"))
    private = bearer(create(world, "alice", "private"))
    async with world.node(**SERVER, allow_anonymous=True) as node:

        async def observe(route: str, path: str) -> tuple[int, str, Any]:
            response = await node.get(route.replace("PATH", path), **public)
            return response.status_code, response.text, response.headers.multi_items()

        for _ in ("cold", "cached"):
            for route in ROUTES:
                for path in (SECRET.path, CORP.path):
                    assert await observe(route, path) == await observe(route, f"{path}-missing"), route
                assert (await observe(route, CORP.path))[0] == (401 if is_anonymous else 403)
            for route in ROUTES[:6] * 2:
                for path in (SECRET.path, CORP.path):
                    assert (await node.get(route.replace("PATH", path), **private)).status_code == 200, route
        assert not world.request_count("lookup/corp.example")


async def test_a_list_has_only_the_public_versions(world: World) -> None:
    world.publish()
    for version in ("v0.9.0", "v1.1.0"):
        world.publish(ModuleVersion(WIDGET.path, version), recorded=False)
    untagged = ModuleVersion("example.org/untagged", "v0.0.0-20240102030405-0123456789ab")
    for module in (world.publish(untagged), world.publish(SECRET, recorded=False)):
        world.upstream.files[f"/{module.path}/@v/list"] = b""
    async with world.node(**SERVER, allow_anonymous=True) as node:
        assert (await node.get(f"/{WIDGET.path}/@v/list")).text == "v1.0.0\n"
        assert (await node.get(f"/{WIDGET.path}/@latest")).json()["Version"] == "v1.0.0"
        assert (await node.get(f"/{untagged.path}/@v/list")).status_code == 200
        assert (await node.get(f"/{SECRET.path}/@v/list")).status_code == 404
        for kind in ("info", "mod", "zip"):
            assert (await node.file(WIDGET, kind)).status_code == 200


@pytest.mark.limits(upstream=UpstreamLimits(retry_delay=0))
async def test_an_outage_does_not_look_like_a_missing_module(world: World) -> None:
    world.publish()
    other = world.publish(ModuleVersion("example.org/other", "v1.0.0"))
    private = bearer(create(world, "alice", "private"))
    async with world.node(**SERVER, allow_anonymous=True) as node:
        assert (await node.file(WIDGET, "zip")).status_code == 200
        world.upstream.fault("/lookup/", faults.status(500))
        assert (await node.file(other, "zip")).status_code == 503
        assert (await node.get(f"/{other.path}/@v/list")).status_code == 503
        assert (await node.file(WIDGET, "zip")).status_code == 200
        world.upstream.fault("other", faults.status(500))
        assert (await node.file(other, "mod", **private)).status_code == 503


async def test_public_clients_cannot_choose_hosts_for_version_control(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    runs: list[object] = []

    async def run(_self: VersionControl, what: object, *_rest: object) -> bytes:
        runs.append(what)
        raise UpstreamNotFound("version control", "no such repository")

    for method in ("fetch_file", "versions", "query"):
        monkeypatch.setattr(VersionControl, method, run)
    world.upstream.remove(world.publish())
    public = bearer(create(world, "ci"))
    async with world.node(**SERVER, allow_anonymous=True, upstream=f"{world.upstream.url},direct") as node:
        for route in ROUTES:
            await node.get(route.replace("PATH", WIDGET.path))
            await node.get(route.replace("PATH", SECRET.path), **public)
        assert runs == []
        await node.file(WIDGET, "zip", **public)
        assert runs


async def test_the_audit_log_names_the_token_once_per_file(world: World) -> None:
    world.publish()
    world.publish(CORP, recorded=False)
    public = bearer(create(world, "ci"))
    async with world.node(**SERVER) as node:
        secret = create(world, "alice", "private")
        for _ in range(3):
            await node.file(WIDGET, "zip", **public)
            await node.file(CORP, "zip", **bearer(secret))
            await node.file(CORP, "zip", **bearer("wrong"))
    audit = node.node.config.data / "audit.jsonl"

    def events() -> list[tuple[str, str, str | None]]:
        return [
            (entry["event"], entry["token"], entry.get("path")) for entry in read_audit(audit) if "token" in entry
        ]

    loaded, served = ("token_loaded", "alice", None), ("served", "alice", CORP.path)
    assert events() == [loaded, ("downloaded", "ci", WIDGET.path), ("downloaded", "alice", CORP.path), served]
    assert secret not in audit.read_text()
    with audit.open("a") as file:
        file.write((json.dumps({"event": "padding"}) + "\n") * 2000)
    store = open_store(audit.parent)
    try:
        assert rotate_audit(store._core, min_size=0)
    finally:
        store.close()
    assert events() == [loaded, served]


async def test_a_rule_explains_itself_only_for_a_public_module(world: World) -> None:
    world.publish()
    world.publish(SECRET, recorded=False)
    tokens_file(world).with_name("config.toml").write_text('[[deny]]\nmodule = "example.org"\nreason = "CVE-1"\n')
    async with world.node(**SERVER, allow_anonymous=True) as node:
        for route in ("@v/list", "@latest", "@v/v1.0.0.zip"):
            response = await node.get(f"/{WIDGET.path}/{route}")
            assert (response.status_code, "CVE-1" in response.text) == (403, True)
            secret, missing = [await node.get(f"/{path}/{route}") for path in (SECRET.path, "example.org/missing")]
            assert (secret.status_code, secret.text) == (missing.status_code, missing.text)


async def test_local_secrets_do_not_work_over_https_and_no_process_is_identified(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    searches: list[object] = []
    monkeypatch.setattr(GoProcesses, "find", lambda *arguments: searches.append(arguments))
    world.publish()
    cert, key = issue(tmp_path)
    settings: dict[str, Any] = {"tls_cert": str(cert), "tls_key": str(key), "tls_listen": "127.0.0.1:0"}
    mod, secret = f"/{WIDGET.path}/@v/v1.0.0.mod", create(world, "ci", "private")
    async with world.node(**SERVER, **settings) as node, https(node) as remote:
        session = (await node.control("POST", "sessions", {}))["token"]
        for token, status in ((session, 401), (secret, 401), (API_TOKEN, 200)):
            assert (await remote.get(f"/{token}{mod}")).status_code == status
        upload = await remote.put("/api/packages/me/go/upload", content=b"zip", headers=basic("me", node.secret))
        assert upload.status_code == 401
        assert (
            await remote.get("/-/api/v1/status", headers={"Authorization": f"Bearer {node.secret}"})
        ).status_code == 404
        assert (await node.get(mod, **bearer(secret))).status_code == 200
        assert searches == []
        assert (await node.get(f"/{session}{mod}")).status_code == 200


async def test_a_file_that_contradicts_its_record_is_not_served_to_a_public_client(world: World) -> None:
    world.publish()
    world.publish(text=b"package secret\n", recorded=False)
    async with world.node(**SERVER, allow_anonymous=True) as node:
        assert (await node.file(WIDGET, "zip")).status_code == 403


async def test_a_public_token_gets_no_file_that_differs_from_its_record(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cache can have an unverified file under a public name until the node has compared it with the record."""
    world.publish()
    secret, get = create(world, "ci"), Fetcher.get

    async def get_other_content(*arguments: Any) -> Any:
        return replace(await get(*arguments), h1=hash_go_mod(b"module other\n"), proven=False)

    monkeypatch.setattr(Fetcher, "get", get_other_content)
    async with world.node(**SERVER) as node:
        for kind in ("mod", "zip"):
            response = await node.file(WIDGET, kind, **bearer(secret))
            assert response.status_code == 403
            assert "does not match the checksum database" in response.text


async def test_https_needs_a_token_even_if_loopback_does_not(world: World, tmp_path: Path) -> None:
    world.publish()
    create(world, "ci")
    cert, key = issue(tmp_path)
    mod = f"/{WIDGET.path}/@v/v1.0.0.mod"
    async with (
        world.node(tls_cert=str(cert), tls_key=str(key), tls_listen="127.0.0.1:0") as node,
        https(node) as remote,
    ):
        assert (await node.get(mod)).status_code == 200
        assert (await remote.get(mod)).status_code == 401

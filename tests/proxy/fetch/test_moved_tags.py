"""A command without a go.sum hash gets what a private tag has now, or else the copy. New content raises an alarm."""

from __future__ import annotations

import io
import json
import zipfile
from dataclasses import replace
from pathlib import Path
from subprocess import CalledProcessError
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.builds.sessions.go_sessions import GoSessions
from p2pmods.go.gomod.info import Info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.proxy.fetch.limits import SearchLimits
from p2pmods.proxy.fetch.moved_tags import MovedTagCheck, parse_tag
from p2pmods.sources.upstream.vcs.client import VersionControl
from p2pmods.store.trust.evidence import Source, SourceKind
from simulations.virtual.git_repos import git
from tests.mesh import private_modules
from tests.mesh.private_swarms import join, wait_members
from tests.node.api.clients import put
from tests.polling import wait_until
from tests.sessions import command, go_sum
from tests.sources.upstream.vcs.failing_hosts import LoginHost, saved_login
from tests.sources.upstream.vcs.metered_host import LIB, MODULES, MeteredHost, go
from tests.store.module_caches import fill_module_cache
from tests.world import open_cluster

if TYPE_CHECKING:
    from tests.world import Client, World

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.posix("shell scripts"),
]

V1 = ModuleVersion(f"{LIB}/api", "v1.0.0")
NEW_GO_MOD = f"module {V1.path}\n\ngo 1.20\n"
LIST_TAGS = VersionControl.list_tags  # without the restriction of the `_check_tags_locally` fixture
# The checks for clients that are not `go` commands pause for `tag_check_interval`.
NO_PAUSE = pytest.mark.limits(search=SearchLimits(tag_check_interval=0.02))


class Laptop:
    def __init__(self, host: MeteredHost) -> None:
        self.host = host
        self.checks: set[MovedTagCheck] = set()

    def machine(self, node: Client, home: str, **environ: str) -> dict[str, str]:
        return self.host.machine(home, GOPROXY=str(node.http.base_url), GONOPROXY="none", **environ)

    async def files(self, node: Client, home: str, **environ: str) -> tuple[str, str, str]:
        """Download V1 through the node, and return the commit in its `.info` file and its two hashes."""
        return await download_files(self.machine(node, home, **environ))

    async def download(self, node: Client, home: str, **environ: str) -> str:
        """Download V1 through the node, and return the hash of its zip."""
        return (await self.files(node, home, **environ))[2]

    async def wait_checked(self) -> None:
        await wait_until(lambda: not any(check._queues for check in self.checks), timeout=60)

    def move_tag(self, file: str, text: str = "new") -> None:
        self.host.commit(LIB, {file: text})
        git(self.host.repository, "tag", "-f", "api/v1.0.0")


async def download_files(environ: dict[str, str]) -> tuple[str, str, str]:
    output = json.loads(await go(environ, "mod", "download", "-json", str(V1)))
    info = json.loads(await trio.Path(output["Info"]).read_text())
    return info["Origin"]["Hash"], output["GoModSum"], output["Sum"]


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Laptop:
    laptop = Laptop(MeteredHost(tmp_path / "host"))
    start = MovedTagCheck._check_later

    def record(check: MovedTagCheck, *arguments: Any) -> None:
        laptop.checks.add(check)
        start(check, *arguments)

    monkeypatch.setattr(MovedTagCheck, "_check_later", record)
    return laptop


async def alarms(node: Client) -> list[str]:
    return [alarm["id"] for alarm in (await node.control("GET", "alarms"))["alarms"]]


@pytest.mark.parametrize("source", ["version control", "module cache"])
async def test_only_new_content_raises_the_alarm(world: World, laptop: Laptop, source: str) -> None:
    host = laptop.host
    earlier = host.machine("earlier")
    if source == "module cache":
        await go(earlier, "mod", "download", str(V1))
    async with world.node(private=LIB, module_cache=earlier["GOMODCACHE"]) as node:
        first = await laptop.download(node, "first")
        host.take_sent()
        await laptop.download(node, "unchanged")
        sent = host.take_sent()
        assert sent.count(b"refs/tags/api/v1.0.0") == 1
        assert b"PACK" not in sent
        git(host.repository, "tag", "-d", "api/v1.0.0")
        assert await laptop.download(node, "deleted") == first
        assert b"PACK" not in host.take_sent()
        laptop.move_tag("sdk/file")
        assert await laptop.download(node, "same-content") == first
        assert await alarms(node) == []
        laptop.move_tag("api/file")
        assert await laptop.download(node, "moved") != first
        assert await alarms(node) == [f"signed:{V1}"]


@pytest.mark.parametrize("file", ["api/file", "api/go.mod"])
async def test_a_new_go_sum_gets_the_tag_and_each_other_its_own_content(
    world: World, laptop: Laptop, file: str
) -> None:
    async with world.node(private=LIB) as node:

        async def download_with(sums: str, home: str) -> tuple[str, ...]:
            environ = laptop.machine(node, home)
            await trio.Path(environ["HOME"], "go.sum").write_text(sums)
            return (await download_files(environ))[1:]

        old = await laptop.files(node, "first")
        laptop.move_tag(file, NEW_GO_MOD)
        laptop.host.take_sent()
        new = await download_files(laptop.host.machine("alone"))
        sent_to_go = laptop.host.take_sent()
        for home in ("moved", "again"):
            assert await laptop.files(node, home) == new != old
            sent = laptop.host.take_sent()
            assert sent.count(b"PACK") == sent_to_go.count(b"PACK")
            assert len(sent) <= len(sent_to_go)
        for index, (_, mod_h1, zip_h1) in enumerate((old, new)):
            sums = f"{V1.path} {V1.version} {zip_h1}\n{V1.path} {V1.version}/go.mod {mod_h1}\n"
            assert await download_with(sums, f"listed-{index}") == (mod_h1, zip_h1)
        assert laptop.host.take_sent() == b""
        with_old_go_mod = old if file == "api/go.mod" else new
        assert await download_with(f"{V1.path} {V1.version}/go.mod {old[1]}\n", "partial") == with_old_go_mod[1:]


@pytest.mark.parametrize("trusts_ann", [True, False])
async def test_a_teammates_copy_is_served_until_the_tag_moves(world: World, laptop: Laptop, trusts_ann: bool) -> None:
    team = replace(private_modules.TEAM, patterns=Patterns(LIB))
    async with open_cluster(world) as cluster:
        ann = await cluster.start("ann", swarm=f"ann:{team.secret.hex()}", no_proxy=LIB, no_sumdb=LIB)
        signers = {} if trusts_ann else {"signers": (await cluster.start("cat")).node_id}
        bob = await cluster.start("bob", swarm=f"bob:{team.secret.hex()}", no_proxy=LIB, no_sumdb=LIB, **signers)
        await join(ann, swarm=team)
        await join(bob, ann, swarm=team)
        await wait_members(bob, 1, team.name)
        old = await laptop.files(ann, "ann")
        await ann.node.commands.wait_written()
        laptop.host.take_sent()
        if trusts_ann:
            assert await laptop.files(bob, "unchanged") == old
            assert b"PACK" not in laptop.host.take_sent()
            assert await laptop.files(bob, "no-access", TOKEN="") == old
        else:
            with pytest.raises(CalledProcessError):
                await laptop.files(bob, "no-access", TOKEN="")
        laptop.move_tag("api/go.mod", NEW_GO_MOD)
        assert (await laptop.files(bob, "moved"))[1:] == (await download_files(laptop.host.machine("alone")))[1:]
        if trusts_ann:
            assert await alarms(bob) == [f"signed:{V1}"]
            assert bob.node.store.signed_h1(FileKey(V1, FileKind.ZIP)) == old[2]


async def test_one_list_of_tags_serves_all_versions_and_modules(world: World, laptop: Laptop) -> None:
    host = laptop.host
    host.commit(LIB, {"file": "new"}, "v1.1.0", "api/v1.1.0")
    git(host.repository, "tag", "-a", "-m", "annotated", "sdk/v1.1.0")
    host.commit(LIB, {"file": "newer"}, "v2.0.0")  # `go` reads a go.mod file to list such a version.
    versions = [f"{path}@{version}" for path in MODULES for version in ("v1.0.0", "v1.1.0")]
    earlier = host.machine("earlier")
    await go(earlier, "mod", "download", *versions)
    async with world.node(private=LIB, module_cache=earlier["GOMODCACHE"]) as node:
        host.take_sent()
        await go(laptop.machine(node, "home"), "mod", "download", *versions)
        sent = host.take_sent()
        assert sent.count(b"refs/tags/api/v1.0.0") == 1
        assert b"PACK" not in sent


@pytest.mark.parametrize("trouble", ["no access", "deleted", "refused", 401, 503])
async def test_a_failing_host_leaves_the_copy(world: World, laptop: Laptop, trouble: str | int) -> None:
    async with world.node(private=LIB) as node:
        first = await laptop.files(node, "first")
        laptop.move_tag("api/file")
        with LoginHost() as failing:
            environ = {
                "no access": {"TOKEN": ""},
                "refused": {"GIT_CONFIG_KEY_0": "url.http://127.0.0.1:9/.insteadOf"},
            }.get(str(trouble), failing.route())
            failing.after_login = trouble if isinstance(trouble, int) else 404
            calls = saved_login(Path(laptop.machine(node, "home")["HOME"]), failing)
            assert await laptop.files(node, "home", **environ) == first
            assert len(failing.logins) <= 1
            if trouble == 401:
                await go(laptop.machine(node, "home"), "clean", "-modcache")
                await trio.Path(calls.parent, "go.sum").unlink(missing_ok=True)
                assert await laptop.files(node, "home", **environ) == first
                assert len(failing.logins) == 1
        assert set(calls.read_text().split()) <= {"get"}
        assert await alarms(node) == []


@pytest.mark.limits(search=SearchLimits(tag_list_timeout=3))
async def test_a_command_waits_for_a_silent_host_once(world: World, laptop: Laptop) -> None:
    versions = [f"{path}@v1.0.0" for path in MODULES]
    async with world.node(private=LIB) as node:
        await go(laptop.machine(node, "first"), "mod", "download", *versions)
        with LoginHost() as silent:
            silent.anonymous = None
            await go(laptop.machine(node, "second", GOMAXPROCS="1", **silent.route()), "mod", "download", *versions)
            assert silent.requests == 1


@pytest.mark.parametrize("kind", ["pseudo-version", "offline", "published"])
async def test_some_versions_need_no_host(world: World, laptop: Laptop, kind: str) -> None:
    host = laptop.host
    host.commit(LIB, {"api/file": "new"})
    earlier = host.machine("earlier")
    query = f"{V1.path}@main" if kind == "pseudo-version" else str(V1)
    found = json.loads(await go(earlier, "mod", "download", "-json", query))
    cache = {} if kind == "published" else {"module_cache": earlier["GOMODCACHE"]}
    async with world.node(private=LIB, offline=kind == "offline", **cache) as node:
        if kind == "published":
            assert (await put(node, await trio.Path(found["Zip"]).read_bytes())).status_code == 201
        host.take_sent()
        await go(laptop.machine(node, "home"), "mod", "download", f"{V1.path}@{found['Version']}")
        assert host.take_sent() == b""


async def test_the_check_downloads_nothing_that_the_commands_clone_has(world: World, laptop: Laptop) -> None:
    async with world.node(private=LIB) as node:
        await laptop.download(node, "first")
        laptop.move_tag("api/file")
        second = laptop.host.machine("second", GOPROXY=str(node.http.base_url), GONOPROXY="none")
        await go(second, "list", "-m", f"{LIB}@main")
        laptop.host.take_sent()
        await laptop.download(node, "second")
        assert await alarms(node) == [f"signed:{V1}"]
        assert b"PACK" not in laptop.host.take_sent()


async def test_a_command_with_a_go_sum_hash_does_not_contact_the_host(world: World, laptop: Laptop) -> None:
    environ = laptop.host.machine("pinned")
    await go(environ, "get", str(V1))
    await go(environ, "clean", "-modcache")
    async with world.node(private=LIB) as node:
        await laptop.download(node, "first")
        laptop.host.take_sent()
        await laptop.download(node, "pinned")
        assert laptop.host.take_sent() == b""


async def test_a_version_that_the_proxy_lacked_is_checked(world: World, laptop: Laptop) -> None:
    async with world.node(private=LIB, no_proxy="", upstream=f"{world.upstream.url},direct") as node:
        first = await laptop.download(node, "first")
        assert world.request_count(V1.path)
        laptop.move_tag("api/file")
        assert await laptop.download(node, "moved") != first
        assert await alarms(node) == [f"signed:{V1}"]


@NO_PAUSE
async def test_a_client_that_is_no_go_command_is_checked_with_the_nodes_own_login(
    world: World, laptop: Laptop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(VersionControl, "list_tags", LIST_TAGS)
    async with world.node(private=LIB, vcs_credentials=True, environ=laptop.host.machine("home")) as node:
        first = (await node.file(V1, "zip")).content
        await node.node.commands.wait_written()
        laptop.move_tag("api/file")
        assert (await node.file(V1, "zip")).content == first
        await laptop.wait_checked()
        assert await alarms(node) == [f"signed:{V1}"]


async def test_a_cached_info_file_waits_for_the_commands_credentials(world: World) -> None:
    """Any other `.info` file is served before a slow identification of its client has ended."""
    cache = fill_module_cache(world, world.directory / "cache", world.publish(V1, recorded=False))
    async with world.node(private=LIB, module_cache=str(cache)) as node:
        assert (await node.file(V1, "info")).status_code == 200
        await node.node.commands.wait_written()
        waits = []

        async def identify(_sessions: GoSessions, _request: Any, access: Any, is_same_for_all: Any) -> Any:
            waits.append(not is_same_for_all())
            await trio.lowlevel.checkpoint()
            return access

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(GoSessions, "identify", identify)
            assert (await node.file(V1, "info")).status_code == 200
        assert waits == [True]


@pytest.fixture
def tags(monkeypatch: pytest.MonkeyPatch) -> dict[FileKey, bytes]:
    """The files that the check finds in version control, which does not answer while there are none."""
    found: dict[FileKey, bytes] = {}
    fetch_file = VersionControl.fetch_file

    async def list_tags(_vcs: VersionControl, _path: str) -> dict[str, str] | None:
        await trio.lowlevel.checkpoint()
        return {} if found else None

    async def fetch_changed(vcs: VersionControl, key: FileKey, sink: Any) -> Source:
        if key not in found:
            return await fetch_file(vcs, key, sink)
        sink.write(found[key])
        return Source(SourceKind.VCS, "version control", 0)

    monkeypatch.setattr(VersionControl, "list_tags", list_tags)
    monkeypatch.setattr(VersionControl, "fetch_file", fetch_changed)
    return found


def changed(module: ModuleVersion, kind: str) -> dict[FileKey, bytes]:
    go_mod = f"module {module.path} // changed\n"
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as writer:
        writer.writestr(f"{module}/go.mod", go_mod)
    return {FileKey(module, FileKind(kind)): go_mod.encode() if kind == "mod" else archive.getvalue()}


@NO_PAUSE
@pytest.mark.parametrize(("kind", "has_other_hashes"), [("mod", False), ("zip", True)])
async def test_every_response_with_a_teammates_file_starts_a_check(
    world: World, laptop: Laptop, tags: dict[FileKey, bytes], kind: str, has_other_hashes: bool
) -> None:
    module = world.publish(private_modules.LIB, recorded=False)
    info = Info(module.version, "2024-01-02T03:04:05Z", {"VCS": "git"})  # Only a published version has no Origin.
    world.upstream.add(module, world.zips[module], info=info)
    async with open_cluster(world) as cluster:
        ann = await private_modules.start(cluster, "ann")
        assert await private_modules.fetch_statuses(ann) == {200}
        environ = laptop.host.machine("home")
        bob = await private_modules.start(cluster, "bob", ann, no_proxy="corp.example", environ=environ)
        get = await command(bob, go_sum(world, world.publish())) if has_other_hashes else bob.file
        for _ in range(3):  # A response from the store might be kept in memory.
            assert (await get(module, kind)).status_code == 200
            await bob.node.commands.wait_written()
        await laptop.wait_checked()
        assert await alarms(bob) == []
        tags |= changed(module, kind)
        assert (await get(module, kind)).status_code == 200
        await laptop.wait_checked()
        assert await alarms(bob) == [f"signed:{module}"]


@NO_PAUSE
async def test_a_private_path_that_goproxy_sends_to_version_control_is_checked(
    world: World, laptop: Laptop, tags: dict[FileKey, bytes]
) -> None:
    cache = fill_module_cache(world, world.directory / "cache", world.publish(V1, recorded=False))
    tags |= changed(V1, "zip")
    settings = {"upstream": "direct", "no_proxy": "", "no_sumdb": LIB, "module_cache": str(cache)}
    async with world.node(environ=laptop.host.machine("home"), **settings) as node:
        assert (await node.file(V1, "zip")).status_code == 200
        await laptop.wait_checked()
        assert await alarms(node) == [f"signed:{V1}"]


@pytest.mark.parametrize("origin", [{}, {"Hash": "0"}, {"Hash": "0", "Ref": "refs/tags/other"}, {"Ref": [1]}])
def test_an_origin_that_does_not_name_the_tag_cannot_suppress_the_check(origin: dict[str, Any]) -> None:
    assert parse_tag(V1, json.dumps({"Version": V1.version, "Origin": origin}).encode()) is None


@pytest.mark.parametrize("info", [b"", b"[]", b"{", b"\xff", b'{"Version": "v1.0.0", "Origin": 1}'])
def test_an_invalid_info_file_has_no_tag(info: bytes) -> None:
    assert parse_tag(V1, info) is None

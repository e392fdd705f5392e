"""A private tag that leads to new content raises an alarm, nothing else does, and the cached content stays."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.builds.sessions.go_sessions import GoSessions
from p2pmods.go.gomod.module import FileKind, ModuleVersion
from p2pmods.proxy.fetch.limits import SearchLimits
from p2pmods.proxy.fetch.moved_tags import MovedTagCheck
from p2pmods.sources.upstream.vcs.client import VersionControl
from p2pmods.sources.upstream.vcs.tag_hashes import TagHashes, format_reuse, parse_downloads
from simulations.virtual.git_repos import git
from tests.mesh import private_modules
from tests.polling import wait_until
from tests.sessions import command, go_sum
from tests.sources.upstream.vcs.metered_host import LIB, MeteredHost, go
from tests.store.module_caches import fill_module_cache
from tests.world import open_cluster

if TYPE_CHECKING:
    from pathlib import Path

    from tests.world import Client, World

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.posix("shell scripts"),
    pytest.mark.limits(search=SearchLimits(tag_check_delay=0.02)),
]

V1 = ModuleVersion(f"{LIB}/api", "v1.0.0")
HASH_TAGS = VersionControl.hash_tags  # without the restriction of the `_check_tags_locally` fixture
OTHER_HASH = f"h1:{'A' * 43}="
# The checks for clients that are not `go` commands pause for `tag_check_interval`.
NO_PAUSE = pytest.mark.limits(search=SearchLimits(tag_check_delay=0.02, tag_check_interval=0.02))


class Laptop:
    def __init__(self, host: MeteredHost) -> None:
        self.host = host
        self.checks: set[MovedTagCheck] = set()

    async def download(self, node: Client, home: str) -> str:
        """Download V1 through the node, wait for the check, and return the hash."""
        environ = self.host.machine(home, GOPROXY=str(node.http.base_url), GONOPROXY="none")
        output = await go(environ, "mod", "download", "-json", str(V1))
        await self.wait_checked()
        return str(json.loads(output)["Sum"])

    async def wait_checked(self) -> None:
        await wait_until(lambda: not any(check._queues for check in self.checks), timeout=60)

    def move_tag(self, file: str) -> None:
        self.host.commit(LIB, {file: "new"})
        git(self.host.repository, "tag", "-f", "api/v1.0.0")


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Laptop:
    laptop = Laptop(MeteredHost(tmp_path / "host"))
    start = MovedTagCheck.start

    def record(check: MovedTagCheck, *arguments: Any) -> None:
        laptop.checks.add(check)
        start(check, *arguments)

    monkeypatch.setattr(MovedTagCheck, "start", record)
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
        await laptop.download(node, "deleted")
        laptop.move_tag("sdk/file")
        await laptop.download(node, "same-content")
        assert await alarms(node) == []
        laptop.move_tag("api/file")
        assert await laptop.download(node, "moved") == first
        assert await alarms(node) == [f"signed:{V1}"]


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
        assert await laptop.download(node, "moved") == first
        assert await alarms(node) == [f"signed:{V1}"]


@NO_PAUSE
async def test_a_client_that_is_no_go_command_is_checked_with_the_nodes_own_login(
    world: World, laptop: Laptop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(VersionControl, "hash_tags", HASH_TAGS)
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
def tags(monkeypatch: pytest.MonkeyPatch) -> dict[ModuleVersion, TagHashes]:
    """What the check finds in version control. It runs no `go` command."""
    found: dict[ModuleVersion, TagHashes] = {}

    async def hash_tags(_vcs: VersionControl, origins: Any, _client_env: Any) -> Any:
        await trio.lowlevel.checkpoint()
        return {module: found[module] for module in origins if module in found}

    monkeypatch.setattr(VersionControl, "hash_tags", hash_tags)
    return found


def changed(world: World, module: ModuleVersion, kind: str) -> TagHashes:
    zip_h1, mod_h1 = (line.split()[2] for line in go_sum(world, module).splitlines())
    return TagHashes({FileKind.ZIP: zip_h1, FileKind.MOD: mod_h1, FileKind(kind): OTHER_HASH}, {})


@NO_PAUSE
@pytest.mark.parametrize(("kind", "has_other_hashes"), [("mod", False), ("zip", True)])
async def test_every_response_with_a_teammates_file_starts_a_check(
    world: World, laptop: Laptop, tags: dict[ModuleVersion, TagHashes], kind: str, has_other_hashes: bool
) -> None:
    module = world.publish(private_modules.LIB, recorded=False)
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
        tags[module] = changed(world, module, kind)
        assert (await get(module, kind)).status_code == 200
        await laptop.wait_checked()
        assert await alarms(bob) == [f"signed:{module}"]


@NO_PAUSE
async def test_a_private_path_that_goproxy_sends_to_version_control_is_checked(
    world: World, laptop: Laptop, tags: dict[ModuleVersion, TagHashes]
) -> None:
    cache = fill_module_cache(world, world.directory / "cache", world.publish(V1, recorded=False))
    tags[V1] = changed(world, V1, "zip")
    settings = {"upstream": "direct", "no_proxy": "", "no_sumdb": LIB, "module_cache": str(cache)}
    async with world.node(environ=laptop.host.machine("home"), **settings) as node:
        assert (await node.file(V1, "zip")).status_code == 200
        await laptop.wait_checked()
        assert await alarms(node) == [f"signed:{V1}"]


@pytest.mark.parametrize("origin", [{}, {"Hash": "0"}, {"Hash": "0", "Ref": "refs/tags/other"}, {"Ref": [1]}])
def test_an_origin_that_does_not_name_the_tag_cannot_suppress_the_check(origin: dict[str, Any]) -> None:
    assert format_reuse({V1: origin}) == ""


@pytest.mark.parametrize("output", [b"", b"[]", b"{", b"\xff", b'{"Path": [], "Sum": 1, "GoModSum": 1}'])
def test_invalid_output_has_no_hashes(output: bytes) -> None:
    assert parse_downloads(output, [V1]) == {}

"""`p2pmods share` gives machines that have only go what the checksum database proves, and nothing else."""

from __future__ import annotations

import sys
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import httpx
import pytest
import trio

from p2pmods.api.limits import ApiLimits
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.sumdb.records import lookup_path
from tests.sumdb.reference import BuildFails, GoClient
from tests.world import WIDGET

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.world import Client, World

PRIVATE = ModuleVersion("git.corp.example/secret", "v1.0.0")
UNPROVEN = ModuleVersion("example.org/acme/unproven", "v1.0.0")
HOSTILE = "<script>alert(1)</script>\u202egnp.exe"


async def hold(node: Client, *modules: ModuleVersion) -> None:
    """Have the node get these, and what proves them."""
    for module in modules:
        for kind in FileKind:
            assert (await node.file(module, kind)).status_code == 200
    await node.node.commands.wait_written()


@asynccontextmanager
async def shared(node: Client) -> AsyncIterator[httpx.AsyncClient]:
    """A machine in the room; its requests begin at the address on the board."""
    report = await node.control("POST", "share", {"open": True, "address": "127.0.0.1"})
    assert report["line"] == f"export GOPROXY={report['urls'][0]}"
    async with httpx.AsyncClient(base_url=report["urls"][0], trust_env=False, verify=False) as pupil:
        yield pupil
    await node.control("DELETE", "share")


def names(module: ModuleVersion) -> list[str]:
    """All that go asks of a module, and of its record."""
    files = [FileKey(module, kind).url_path for kind in FileKind]
    path = files[0].partition("/@v/")[0]
    return [*files, f"{path}/@v/list", f"{path}/@latest", f"sumdb/sum.example.org/lookup/{lookup_path(module)}"]


async def test_what_is_held_and_proven_is_given_without_a_word_to_anybody(world: World) -> None:
    world.publish()
    async with world.node() as node:
        await hold(node, WIDGET)
        async with shared(node) as pupil:
            asked = len(world.upstream.requests)
            for name in names(WIDGET):
                assert (await pupil.get(name)).status_code == 200, name
            assert (await pupil.get(FileKey(WIDGET, FileKind.ZIP).url_path)).content == world.zips[WIDGET]
            assert (await pupil.get(f"{WIDGET.path}/@v/list")).text == "v1.0.0\n"
            assert (await pupil.get(f"{WIDGET.path}/@latest")).json()["Version"] == "v1.0.0"
            assert len(world.upstream.requests) == asked
            [client] = (await node.status())["share"]["clients"]
            assert client["modules"] == [str(WIDGET)]
            assert client["bytes"] > len(world.zips[WIDGET])


async def test_private_and_unproven_modules_cannot_be_told_from_unknown_ones(world: World) -> None:
    world.publish(PRIVATE)
    world.publish(UNPROVEN, recorded=False)
    unknown = ModuleVersion("example.org/acme/unknown", "v1.0.0")
    world.publish(unknown)
    async with world.node() as node:
        await hold(node, PRIVATE, UNPROVEN)
    async with world.node(private="git.corp.example") as node, shared(node) as pupil:
        answers = {
            (answer.status_code, answer.content, tuple(answer.headers.items()))
            for module in (PRIVATE, UNPROVEN, unknown)
            for answer in [await pupil.get(name) for name in names(module)]
        }
        assert len(answers) == 1
        assert answers.pop()[0] == 404
        assert world.asked(unknown.path) == 0  # nothing is fetched for a pupil
        assert (await node.status())["share"]["clients"] == []


async def test_without_the_word_and_of_the_control_api_there_is_nothing(world: World) -> None:
    world.publish()
    async with world.node() as node:
        await hold(node, WIDGET)
        async with shared(node) as pupil:
            word = str(pupil.base_url).rstrip("/").rpartition("/")[2]
            authorised = {"Authorization": f"Bearer {node.secret}"}
            for path in ("/", "/wrong", f"/{WIDGET.path}/@v/list", "/-/healthz", "/-/api/v1/status"):
                assert (await pupil.get(pupil.base_url.copy_with(path=path), headers=authorised)).status_code == 404
            assert (await pupil.get("-/api/v1/status", headers=authorised)).status_code == 404
            assert (await pupil.post("-/api/v1/stop", headers=authorised)).status_code == 405
            assert (await pupil.get(pupil.base_url.copy_with(path=f"/{word.upper()}"))).status_code == 200


async def test_the_page_has_the_lines_and_nothing_that_a_visitor_sent(world: World) -> None:
    async with world.node() as node, shared(node) as pupil:
        url = str(pupil.base_url).rstrip("/")
        page = await pupil.get(url, headers={"User-Agent": HOSTILE.encode(), "Host": "evil.example"})
        for line in (f"export GOPROXY={url}", f"$env:GOPROXY=&quot;{url}&quot;", f"set GOPROXY={url}"):
            assert line in page.text
        assert page.text.index("close the terminal") < page.text.index("go env -w") < page.text.index("go env -u")
        unknown = await pupil.get(f"example.org/{HOSTILE}/@v/list")
        assert not any(word in page.text + unknown.text for word in ("<script", "\u202e", "evil"))


async def test_only_one_share_is_open(world: World) -> None:
    async with world.node() as node:
        async with shared(node):
            with pytest.raises(AssertionError, match="already sharing"):
                await node.control("POST", "share", {"open": True, "address": "127.0.0.1"})
        async with shared(node):
            assert (await node.status())["share"] is not None


@pytest.mark.limits(api=ApiLimits(share_silence=0.5))
async def test_a_silent_command_ends_its_share(world: World) -> None:
    async with world.node() as node, shared(node) as pupil:
        with trio.fail_after(10):
            while (await node.status())["share"] is not None:  # noqa: ASYNC110 - HTTP brings no event
                await trio.sleep(0.02)
        with pytest.raises(httpx.TransportError):
            await pupil.get("")


async def test_a_single_file_hands_itself_out(world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program = tmp_path / "p2pmods"
    program.write_bytes(b"\x7fELF")
    async with world.node() as node, shared(node) as pupil:
        page = str(pupil.base_url).rstrip("/")
        assert (await pupil.get("p2pmods")).status_code == 404
        assert "/p2pmods" not in (await pupil.get(page)).text
        monkeypatch.setattr(sys, "frozen", True, raising=False)
        monkeypatch.setattr(sys, "executable", str(program))
        assert (await pupil.get("p2pmods")).content == b"\x7fELF"
        assert f'href="{page}/p2pmods"' in (await pupil.get(page)).text


async def test_of_a_toolchain_the_zip_is_enough(world: World) -> None:
    toolchain = ModuleVersion("golang.org/toolchain", "v0.0.1-go1.99.1.windows-amd64")
    world.publish(toolchain)
    async with world.node() as node:
        assert (await node.file(toolchain, "zip")).status_code == 200
        await node.node.commands.wait_written()
        async with shared(node) as pupil:
            assert (await pupil.get(f"{toolchain.path}/@v/list")).text == f"{toolchain.version}\n"
            linux = toolchain.version.replace("windows", "linux")
            assert (await pupil.get(f"{toolchain.path}/@v/{linux}.info")).json()["Version"] == linux
            assert (await pupil.get(f"{toolchain.path}/@v/{linux}.zip")).status_code == 404
            assert (await pupil.get(f"{toolchain.path}/@v/v0.0.1-go1.98.1.linux-amd64.info")).status_code == 404
            assert "GOTOOLCHAIN=go1.99.1+auto" in (await pupil.get(str(pupil.base_url).rstrip("/"))).text


@pytest.mark.limits(api=ApiLimits(share_tiles=2))
async def test_tiles_for_a_go_command_that_knows_another_head_are_fetched_up_to_a_limit(world: World) -> None:
    world.log.grow(2000)
    world.publish()
    async with world.node(swarm=f"room:{bytes(32).hex()}") as node:  # that may ask an upstream on loopback
        await hold(node, WIDGET)
        async with shared(node) as pupil:
            got = [(await pupil.get(f"sumdb/{world.log.name}/tile/8/0/00{n}")).status_code for n in range(4)]
            assert got == [200, 200, 404, 404]


@pytest.mark.limits(api=ApiLimits(share_tiles=0))
async def test_go_commands_that_verified_elsewhere_need_no_uplink(world: World) -> None:
    world.publish()
    world.log.grow(299)
    old, elsewhere = world.log.head(), world.log.grow(700)[250]
    newest = world.log.head()
    world.log.change("lookup/", lambda answer: (answer[0], answer[1].replace(newest, old)))  # as caches answer
    async with world.node() as node:
        await hold(node, WIDGET)
        world.log.behave()
        async with shared(node) as pupil:

            async def remote(path: str) -> bytes:
                if is_at_home:
                    return world.log.answer(path)[1]
                answer = await pupil.get(f"sumdb/{world.log.name}/{path}")
                if answer.status_code != 200:
                    raise BuildFails(path)
                return answer.content

            for growth in (0, 1000):  # used before the node got its modules, and after it
                world.log.grow(growth)
                go, is_at_home = GoClient(world.log.verifier_key, remote), True
                await go.lookup(lookup_path(elsewhere))
                go.restart()
                is_at_home = False
                assert await go.lookup(lookup_path(WIDGET))

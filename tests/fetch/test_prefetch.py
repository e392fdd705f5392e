"""What the go.sum of a command lists comes before go asks for it, in step with what go does ask for."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
import trio
import trio.testing

from p2pmods.fetch.prefetch import BUDGET_PER_REQUEST, MAX_IN_FLIGHT, PrefetchPlan, project_files
from p2pmods.gomod.h1 import parse_go_sum
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh import upload_policy
from p2pmods.testing import upstream_faults as faults
from p2pmods.upstream.limits import UpstreamLimits
from tests.mesh.transfer.test_by_hash import go_sum
from tests.unresponsive_host import on_linux, swallowing, url_of

if TYPE_CHECKING:
    from p2pmods.testing.upstream_faults import Exchange
    from tests.world import Client, World

MODULES = [ModuleVersion(f"example.org/m{number:03}", "v1.0.0") for number in range(200)]


def sums(world: World, modules: list[ModuleVersion]) -> str:
    return "".join(go_sum(world, module) for module in modules)


class Line:
    """Stands for the question whether the connection is metered, which may take seconds."""

    def __init__(self) -> None:
        self._told = trio.Event()
        self._is_metered: bool | None = None

    def answer(self, *, metered: bool) -> None:
        self._is_metered = metered
        self._told.set()

    async def __call__(self) -> bool | None:
        await self._told.wait()
        return self._is_metered


class Command:
    """A `run` in a project that needs `modules`."""

    def __init__(self, node: Client, session: dict[str, Any]) -> None:
        self.node = node
        self.session = session

    @classmethod
    async def begin(cls, node: Client, go_sum: str, build: list[ModuleVersion], **more: Any) -> Command:
        body = {"go_sum": go_sum, "origin": "go.sum", "strict": True, "build": list(map(str, build)), **more}
        return cls(node, await node.control("POST", "sessions", body))

    async def get(self, module: ModuleVersion, kind: str) -> int:
        url = f"{self.session['url']}/{FileKey(module, FileKind(kind)).url_path}"
        return (await self.node.http.get(url)).status_code

    async def ahead(self, files: int) -> dict[str, int]:
        """The report, once so many files came ahead."""
        with trio.fail_after(20):
            while True:
                report = await self.node.control("GET", f"sessions/{self.session['token']}")
                if report["ahead"]["files"] >= files:
                    return dict(report["ahead"])
                await trio.sleep(0.02)

    async def end(self) -> dict[str, Any]:
        return dict(await self.node.control("DELETE", f"sessions/{self.session['token']}"))


async def test_the_rest_comes_once_go_asks_for_one(world: World) -> None:
    modules = [world.publish(module) for module in MODULES[:10]]
    async with world.node() as node:
        command = await Command.begin(node, sums(world, modules), modules)
        assert world.upstream.requests == []
        assert await command.get(modules[0], "mod") == 200
        await command.ahead(9)
        assert not any(path.endswith(".zip") for path in world.upstream.requests), "go may want none"
        assert await command.get(modules[0], "zip") == 200
        await command.ahead(18)
        world.upstream.fault("", faults.status(404))
        for module in modules:
            assert (await command.get(module, "mod"), await command.get(module, "zip")) == (200, 200)
        report = await command.end()
        assert report["ahead"]["vain_files"] == 0
        assert report["sources"]["upstream"]["files"] == 20


async def test_a_command_that_needs_little_wastes_little(world: World) -> None:
    modules = [world.publish(module) for module in MODULES[:60]]
    async with world.node() as node:
        command = await Command.begin(node, sums(world, modules), modules)
        assert await command.get(modules[0], "zip") == 200
        await command.ahead(BUDGET_PER_REQUEST[FileKind.ZIP])
        report = await command.end()
        assert report["ahead"]["vain_files"] == BUDGET_PER_REQUEST[FileKind.ZIP]


async def test_an_upstream_that_bears_few_requests_fails_no_build(world: World) -> None:
    modules = [world.publish(module) for module in MODULES[:60]]
    async with world.node() as node:
        command = await Command.begin(node, sums(world, modules), modules)
        assert await command.get(modules[0], "mod") == 200
        world.upstream.fault(".mod", faults.status(429), times=100)
        await command.ahead(1)
        world.upstream.clear_faults()
        assert {await command.get(module, "mod") for module in modules} == {200}


async def test_nothing_more_comes_for_a_command_that_was_stopped(world: World) -> None:
    modules = [world.publish(module) for module in MODULES[:150]]
    async with world.node() as node:
        command = await Command.begin(node, sums(world, modules), modules)
        released = trio.Event()

        async def hold(exchange: Exchange) -> None:
            if modules[0].path not in exchange.request.path:
                await released.wait()
            await faults.send(exchange)

        world.upstream.fault(".info", hold)
        assert await command.get(modules[0], "info") == 200
        with trio.fail_after(20):
            while world.asked(".info") < 1 + MAX_IN_FLIGHT:  # noqa: ASYNC110 - the fake upstream has no event for it
                await trio.sleep(0.01)
        await command.end()
        released.set()
        await node.wait_proven()
        assert world.asked(".info") == 1 + MAX_IN_FLIGHT < BUDGET_PER_REQUEST[FileKind.INFO]


async def test_the_go_sum_of_another_project_brings_no_zip(world: World) -> None:
    ours, *theirs = [world.publish(module) for module in MODULES[:30]]
    async with world.node() as node:
        command = await Command.begin(node, sums(world, theirs), [ours])
        for kind in FileKind:
            assert await command.get(ours, kind) == 200
        await command.ahead(29)
        report = await command.end()
        assert (report["modules"], report["ahead"]["vain_files"], world.asked(".zip")) == (1, 29, 1)


async def test_a_file_that_fails_ahead_is_asked_for_again_when_go_waits(world: World) -> None:
    asked, ahead = [world.publish(module) for module in MODULES[:2]]
    world.upstream.fault(f"{ahead.path}/@v/v1.0.0.mod", faults.status(503), times=UpstreamLimits().max_attempts)
    async with world.node() as node:
        command = await Command.begin(node, sums(world, [asked, ahead]), [])
        assert await command.get(asked, "mod") == 200
        with trio.fail_after(20):
            while not world.asked(ahead.path):  # noqa: ASYNC110 - the fake upstream has no event for it
                await trio.sleep(0.01)
        assert await command.get(ahead, "mod") == 200


@on_linux
async def test_what_a_silent_upstream_did_not_give_ahead_comes_once_it_answers(world: World) -> None:
    modules = [world.publish(module) for module in MODULES[:20]]
    with swallowing() as host:
        async with world.node(upstream=url_of(host)) as node, trio.open_nursery() as nursery:
            command = await Command.begin(node, sums(world, modules), [])
            async with trio.open_nursery() as asking:
                asking.start_soon(command.get, modules[0], "mod")
                while (await node.status())["upstream"]["state"] != "offline":  # noqa: ASYNC110 - HTTP brings no event
                    await trio.sleep(0.05)
                host.listen(100)
                await nursery.start(world.upstream.serve, trio.SocketListener(trio.socket.from_stdlib_socket(host)))
            assert await command.get(modules[1], "mod") == 200
            await command.ahead(len(modules) - 2)
            nursery.cancel_scope.cancel()


async def test_a_private_path_is_not_asked_for_unasked(world: World) -> None:
    modules = [world.publish(module) for module in MODULES[:5]]
    async with world.node(private=modules[3].path, no_proxy="") as node:
        command = await Command.begin(node, sums(world, modules), modules)
        assert await command.get(modules[0], "mod") == 200
        assert (await command.ahead(3))["files"] == 3
        assert world.asked(modules[3].path) == 0


@pytest.mark.parametrize("mesh", [True, False])
@pytest.mark.parametrize("setting", [None, "yes"])
async def test_nothing_comes_ahead_on_a_metered_line(
    world: World, monkeypatch: pytest.MonkeyPatch, mesh: bool, setting: str | None
) -> None:
    monkeypatch.setattr(upload_policy, "is_metered", told := Line())
    modules = [world.publish(module) for module in MODULES[:10]]
    settings = {**(world.meshed() if mesh else {}), **({"metered": setting} if setting else {})}
    async with world.node(**settings) as node:
        command = await Command.begin(node, sums(world, modules), modules)
        assert await command.get(modules[0], "zip") == 200
        assert (await node.file(modules[1], "zip")).status_code == 200  # of a go command without a go.sum
        told.answer(metered=True)
        await trio.testing.wait_all_tasks_blocked(0.2)
        assert len(world.upstream.requests) == world.asked("/sumdb/") + 2


async def test_what_comes_ahead_waits_until_the_line_is_known_and_go_does_not(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upload_policy, "is_metered", told := Line())
    modules = [world.publish(module) for module in MODULES[:10]]
    async with world.node() as node:
        command = await Command.begin(node, sums(world, modules), modules)
        assert await command.get(modules[0], "zip") == 200
        assert world.asked(".zip") == 1
        told.answer(metered=False)
        await command.ahead(9)
        assert world.asked(".zip") == 10


def test_an_old_line_of_go_sum_brings_no_zip() -> None:
    old, new = ModuleVersion("example.org/a", "v1.0.0"), ModuleVersion("example.org/a", "v1.1.0")
    h1 = f"h1:{'A' * 43}="
    text = "".join(f"{m.path} {m.version} {h1}\n{m.path} {m.version}/go.mod {h1}\n" for m in (old, new))
    plan = PrefetchPlan()
    plan.expect(project_files(parse_go_sum(text.encode()), [new]))
    for kind in FileKind:
        plan.record_request(FileKey(ModuleVersion("example.org/other", "v1.0.0"), kind))
    found = iter(plan.next, None)
    assert [str(key) for key in found] == [
        f"{new}.mod",
        f"{old}.mod",
        f"{new}.info",
        f"{new}.zip",
    ]

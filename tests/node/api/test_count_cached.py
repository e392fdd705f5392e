"""`p2pmods get` counts cached files without fetching each, but only those that a request would serve unchanged."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from p2pmods.go.gomod.module import FileKey, FileKind
from tests.world import WIDGET

if TYPE_CHECKING:
    from tests.world import Client, World

FILES = [[WIDGET.path, WIDGET.version, kind.value] for kind in FileKind]
INFO, MOD, ZIP = FILES


async def count_cached(node: Client, session: str, files: list[list[str]]) -> Any:
    return (await node.control("POST", "take", {"session": session, "files": files}))["left"]


async def open_session(node: Client, go_sum: str | None = None) -> str:
    return str((await node.control("POST", "sessions", {"go_sum": go_sum}))["token"])


async def test_cached_and_verified_files_count_as_served(world: World) -> None:
    world.publish()
    async with world.node() as node:
        session = await open_session(node)
        assert await count_cached(node, session, [*FILES, ["no", "such", "name"]]) == [*FILES, ["no", "such", "name"]]
        for kind in FileKind:
            assert (await node.file(WIDGET, kind)).status_code == 200
        await node.node.commands.wait_written()
        assert await count_cached(node, session, FILES) == []
        report = await node.control("GET", f"sessions/{session}")
        assert (report["modules"], report["unproven"], list(report["sources"])) == (1, 0, ["store"])


async def test_changed_or_mismatching_files_are_left_for_a_request(world: World) -> None:
    world.publish()
    async with world.node() as node:
        for kind in FileKind:
            assert (await node.file(WIDGET, kind)).status_code == 200
        await node.node.commands.wait_written()
        line = f"{WIDGET.path} {WIDGET.version}/go.mod h1:{'A' * 43}=\n"
        assert await count_cached(node, await open_session(node, line), FILES) == [MOD]
        [stored] = node.node.store.indexed_copies(FileKey(WIDGET, FileKind.ZIP))
        stored.path.chmod(0o600)
        stored.path.write_bytes(b"rot")
        assert await count_cached(node, await open_session(node), FILES) == [ZIP]

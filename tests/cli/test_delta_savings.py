"""The reports show what a delta download saved, once, and do not count those bytes as downloaded."""

from __future__ import annotations

import json
import re
from random import Random
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.cli.client.control_api import http_request
from p2pmods.cli.terminal.output import size
from p2pmods.gomod.h1 import hash_go_mod
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir.layout import Layout
from p2pmods.testing.modzips import make_module_zip
from tests.cli.reports import row
from tests.cli.world import World, read_until
from tests.world import zip_h1

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

OLD, NEW = (ModuleVersion("example.com/large", version) for version in ("v1.0.0", "v1.1.0"))
FILES = {f"file{number}": Random(number).randbytes(20_000) for number in range(20)}
ZIPS = {OLD: make_module_zip(OLD, FILES), NEW: make_module_zip(NEW, FILES | {"file3": b"changed"})}


@pytest.fixture
async def world(home: Path) -> AsyncIterator[World]:
    """Return a world whose node has the old version."""
    world = World(home)
    for module, data in ZIPS.items():
        h1, mod_h1 = zip_h1(module, data), hash_go_mod(f"module {module.path}\n".encode())
        world.upstream.add(module, data)
        world.log.add(module, h1, mod_h1)
        name = f"{module.path} {module.version}"
        world.sums[module] = f"{name} {h1}\n{name}/go.mod {mod_h1}\n"
    async with world.upstream.running():
        assert "delta" not in (await world.p2pmods("get", str(OLD))).out
        yield world


async def report(world: World, *command: str) -> Any:
    return json.loads((await world.p2pmods(*command, "--json")).out)


async def zip_source(world: World) -> Any:
    return next(file["source"] for file in (await report(world, "why", str(NEW)))["files"] if file["name"] == "zip")


async def test_a_prefetched_delta_is_counted_once_in_every_report(world: World) -> None:
    with world.started("up") as node:
        await trio.to_thread.run_sync(read_until, node, "ready ")
        first = await report(world, "get", str(world.project(NEW)))
        saved = first["deltas"]["bytes"]
        assert first["deltas"]["files"] == 1
        assert 0.9 * len(ZIPS[NEW]) < saved < len(ZIPS[NEW]) <= first["bytes"]
        assert (await report(world, "get", str(NEW)))["deltas"] == {"files": 0, "bytes": 0}
        url = (await report(world, "status"))["api"]
        _, metrics = await trio.to_thread.run_sync(http_request, url, "GET", "/-/metrics", {}, None, 30)
        assert f"p2pmods_delta_saved_bytes_total {saved}.0\n".encode() in metrics
        assert b"p2pmods_delta_downloads_total 1.0\n" in metrics
        assert (await world.p2pmods("stop")).status == 0
    status = await report(world, "status")
    assert status["deltas"] == status["saved_today"]["deltas"] == first["deltas"]
    assert (
        row((await world.p2pmods("status")).out, "Saved today") == f"{size(saved)} of downloads (by delta downloads)"
    )


async def test_the_summary_and_why_give_the_bytes_that_were_downloaded(world: World) -> None:
    summary = (await world.p2pmods("get", str(NEW))).out
    delta = (await zip_source(world))["delta"]
    downloaded = size(len(ZIPS[NEW]) - delta["saved"])
    assert re.search(r"from upstream \(\d\.\d kB, ", summary), "The whole zip has 380 kB."
    assert f"delta downloads saved {size(delta['saved'])}" in summary
    assert f"built from {OLD} (downloaded {downloaded}, " in row((await world.p2pmods("why", str(NEW))).out, "Delta")

    Layout(world.data).index.unlink()
    assert (await zip_source(world))["delta"] == delta, "The audit log restores it."

    (world.data / "modules" / FileKey(NEW, FileKind.ZIP).url_path).unlink()
    assert "delta" not in (await world.p2pmods("get", str(NEW), P2PMODS_DELTA_DOWNLOADS="off")).out
    assert "delta" not in await zip_source(world)

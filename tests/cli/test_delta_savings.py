"""The reports show what a delta download saved, once, and do not count those bytes as downloaded."""

from __future__ import annotations

import json
import re
from random import Random
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.cli.terminal.output import size
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.sources.upstream.proxy.link import LinkEstimate
from p2pmods.store.datadir.layout import Layout
from simulations.modzips import make_module_zip
from tests.cli.reports import row
from tests.cli.runner import p2pmods_in_process
from tests.world import zip_h1

if TYPE_CHECKING:
    from pathlib import Path

    from tests.world import World

pytestmark = pytest.mark.slow

OLD, NEW = (ModuleVersion("example.com/large", version) for version in ("v1.0.0", "v1.1.0"))
FILES = {f"file{number}": Random(number).randbytes(20_000) for number in range(20)}
ZIPS = {OLD: make_module_zip(OLD, FILES), NEW: make_module_zip(NEW, FILES | {"file3": b"changed"})}
MOD_H1 = hash_go_mod(f"module {NEW.path}\n".encode())


@pytest.fixture
def world(world: World, monkeypatch: pytest.MonkeyPatch) -> World:
    """Publish both versions behind a link that seems so slow that a delta pays, however busy the machine is."""
    monkeypatch.setattr(LinkEstimate, "rate", lambda self, share=1.0: 1e4)
    for module, data in ZIPS.items():
        world.upstream.add(module, data)
        world.log.add(module, zip_h1(module, data), MOD_H1)
    return world


async def run(data: Path, *arguments: str) -> str:
    result = await trio.to_thread.run_sync(lambda: p2pmods_in_process(*arguments, env={"P2PMODS_DATA": str(data)}))
    assert result.status == 0, result.err
    return result.out


async def report(data: Path, *arguments: str) -> Any:
    return json.loads(await run(data, *arguments, "--json"))


async def zip_source(data: Path) -> Any:
    return next(file["source"] for file in (await report(data, "why", str(NEW)))["files"] if file["name"] == "zip")


async def test_a_delta_for_a_project_is_counted_once_in_every_report(world: World, tmp_path: Path) -> None:
    project, name = tmp_path / "project", f"{NEW.path} {NEW.version}"
    project.mkdir()
    (project / "go.mod").write_text(f"module example.com/main\n\ngo 1.21\n\nrequire {name}\n")
    (project / "go.sum").write_text(f"{name} {zip_h1(NEW, ZIPS[NEW])}\n{name}/go.mod {MOD_H1}\n")
    async with world.node() as node:
        data = node.node.config.data
        assert "delta" not in await run(data, "get", str(OLD))
        first = await report(data, "get", str(project))
        saved = first["deltas"]["bytes"]
        assert first["deltas"]["files"] == 1
        assert 0.9 * len(ZIPS[NEW]) < saved < len(ZIPS[NEW]) <= first["bytes"]
        assert (await report(data, "get", str(NEW)))["deltas"] == {"files": 0, "bytes": 0}
        metrics = (await node.get("-/metrics")).text
        assert f"p2pmods_delta_saved_bytes_total {saved}.0\n" in metrics
        assert "p2pmods_delta_downloads_total 1.0\n" in metrics
    status = await report(data, "status")
    assert status["deltas"] == status["saved_today"]["deltas"] == first["deltas"]
    assert f"saved today: {size(saved)} of downloads (by delta downloads)" in row(await run(data, "status"), "Cache")


async def test_the_summary_and_why_give_the_bytes_that_were_downloaded(world: World) -> None:
    async with world.node() as node:
        data = node.node.config.data
        await run(data, "get", str(OLD))
        summary = await run(data, "get", str(NEW))
    delta = (await zip_source(data))["delta"]
    assert re.search(r"from upstream \(\d\.\d kB, ", summary), "The whole zip has 380 kB."
    assert f"delta downloads saved {size(delta['saved'])}" in summary
    downloaded = size(len(ZIPS[NEW]) - delta["saved"])
    assert f"built from {OLD} (downloaded {downloaded}, " in row(await run(data, "why", str(NEW)), "Delta")

    Layout(data).index.unlink()
    assert (await zip_source(data))["delta"] == delta, "The audit log restores it."

    Layout(data).file(FileKey(NEW, FileKind.ZIP)).unlink()
    async with world.node(delta_downloads=False) as node:
        assert node.node.config.data == data
        assert "delta" not in await run(data, "get", str(NEW))
    assert "delta" not in await zip_source(data)

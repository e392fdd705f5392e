"""Tests for `p2pmods import` from a bucket and from Athens' storage."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.commands.import_ import Totals
from p2pmods.cli.modules.import_batch import import_batch
from p2pmods.cli.modules.import_sources import BucketSource, DirectorySource
from p2pmods.gomod.module import ModuleVersion
from p2pmods.testing.modzips import make_module_zip
from tests.cli.module_files import contents
from tests.world import WIDGET

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.bucket.client import Bucket
    from p2pmods.cli.modules.import_sources import ImportSource
    from tests.world import Client, World

LEGACY = ModuleVersion("corp.example/Legacy", "v2.0.0+incompatible")


async def import_all(node: Client, source: ImportSource, **options: bool) -> Totals:
    files, totals = [file async for file in source.files()], Totals()
    running = await trio.to_thread.run_sync(find_node, node.node.config.data)
    assert running is not None
    totals.add(await trio.to_thread.run_sync(trio.run, import_batch, running, source, files, options))
    return totals


def write_athens(root: Path, module: ModuleVersion, code: bytes) -> bytes:
    """Store a version without a go.mod file as Athens does on disk, and return its zip."""
    directory, data = root / module.path / module.version, make_module_zip(module, {"a.go": code})
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "source.zip").write_bytes(data)
    (directory / "go.mod").write_text(f"module {module.path}\n")
    info = f'{{"Version":"{module.version}","Time":"2020-01-02T03:04:05Z"}}'
    (directory / f"{module.version}.info").write_text(info)
    return data


@pytest.mark.parametrize("is_tampered", [False, True])
async def test_bucket_is_verified_offline_with_its_own_records(
    world: World, bucket: Bucket, is_tampered: bool
) -> None:
    world.publish()
    async with world.node("one") as node:
        for kind in ("mod", "zip"):
            assert (await node.file(WIDGET, kind)).status_code == 200
        await node.wait_proven()
        objects = contents(node.node.config.data / "modules")
    for key, data in objects.items():
        is_replaced = is_tampered and key.endswith(".zip")
        await bucket.put(key, make_module_zip(WIDGET, {"evil.go": b""}) if is_replaced else data)
    async with world.node("two", offline=True) as node:
        totals = await import_all(node, BucketSource(bucket.url), trust_private=True)
        assert (await node.file(WIDGET, "zip")).is_success != is_tampered
        if is_tampered:
            assert "checksum mismatch" in totals.failures[f"{WIDGET}.zip"]
        else:
            assert totals.text("taken") == "1 module"
            assert (await import_all(node, BucketSource(bucket.url))).text("held") == "1 module"


async def test_private_module_from_athens_is_served_only_if_trusted(world: World, tmp_path: Path) -> None:
    root = tmp_path / "athens"
    data = write_athens(root, LEGACY, b"package a\n")
    async with world.node("one", offline=True, private="corp.example") as node:
        summary = "\n".join((await import_all(node, DirectorySource(root))).summary())
        assert LEGACY.path in summary
        assert "--trust-private" in summary
        assert not (await node.file(LEGACY, "zip")).is_success

        assert (await import_all(node, DirectorySource(root), trust_private=True)).text("published") == "1 module"
        assert (await node.file(LEGACY, "info")).json()["Time"] == "2020-01-02T03:04:05Z"

        shutil.rmtree(root)
        write_athens(root, LEGACY, b"package changed\n")
        write_athens(root, ModuleVersion("public.example/m", "v1.0.0"), b"package m\n")
        totals = await import_all(node, DirectorySource(root), trust_private=True)
        assert "different content" in totals.failures[f"{LEGACY}.zip"]
        assert (totals.text("published"), totals.text("pinned")) == ("", "1 module")
        assert (await node.file(LEGACY, "zip")).content == data

"""A parallel node reads the data directory that another node has open, and its downloads are merged later."""

from __future__ import annotations

import errno
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from p2pmods.base.errors import StoreInUse, SumdbSecurityError
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.config.policy.marks import MarkState
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.node.parallel_records import connect_trees
from p2pmods.store.datadir import fs, lifecycle
from p2pmods.store.datadir.parallel import parallel_directories, parallel_directory
from p2pmods.store.files.sumdb import SumdbFiles
from p2pmods.store.trust.evidence import Pin, Source, SourceKind
from p2pmods.store.trust.file_verification import ExpectedHash, admit, check_mod
from simulations.forkable_log import ForkableLog
from tests.polling import wait_until
from tests.sessions import command, go_sum
from tests.world import WIDGET

pytestmark = [pytest.mark.slow, pytest.mark.limits(projects=ProjectLimits(poll_interval=0.02))]

GADGET = ModuleVersion("example.org/acme/gadget", "v1.0.0")
SECRET = ModuleVersion("corp.example/secret", "v1.0.0")
ZIP = FileKey(WIDGET, FileKind.ZIP)


@asynccontextmanager
async def parallel(world, **settings):
    original = world.directory / "node"
    with parallel_directory(original) as directory:
        async with world.node(data=str(directory), original=original, **settings) as node:
            yield node


async def merged(world):
    await wait_until(lambda: not parallel_directories(world.directory / "node"))


async def responses(world, node, module):
    """Request what `go get` needs for a module, and return each status with the body, except a checksum record's."""
    names = ["list", *(f"{module.version}.{kind}" for kind in ("info", "mod", "zip"))]
    found = [await node.get(f"/{module.path}/@v/{name}") for name in names]
    lookup = await node.get(f"/sumdb/sum.example.org/lookup/{module}")
    await node.control("POST", "check", {"keys": [], "toolchain": None})  # It waits until the files are stored.
    return [(response.status_code, response.content) for response in found] + [(lookup.status_code, b"")]


def contents(directory):
    files = (path for name in ("modules", "pinned", "quarantine") for path in (directory / name).rglob("*"))
    return {path: path.read_bytes() for path in files if path.is_file()}


@pytest.mark.parametrize("has_index", [True, False])
async def test_parallel_node_serves_the_busy_cache_offline_without_changing_it(world, has_index):
    async with world.node() as first:
        expected = await responses(world, first, world.publish())
    assert {status for status, _ in expected} == {200}
    data = world.directory / "node"
    if not has_index:
        (data / "index.sqlite").write_bytes(b"damaged")
    before = contents(data)
    async with parallel(world, offline=True) as second:
        assert await responses(world, second, WIDGET) == expected
        assert not list(second.node.store.modules.rglob("*.zip"))
    assert contents(data) == before


@pytest.mark.parametrize("keeps_running", [True, False])
async def test_downloads_are_merged_by_the_running_node_or_the_next_one(world, keeps_running):
    world.publish()
    async with world.node() as first:
        await responses(world, first, WIDGET)
        world.log.grow(300)
        world.publish(GADGET)
        if keeps_running:
            async with parallel(world) as second:
                expected = await responses(world, second, GADGET)
                assert not first.node.store.has_rows(GADGET)
            await merged(world)
    if not keeps_running:
        async with parallel(world) as second:
            expected = await responses(world, second, GADGET)
    assert {status for status, _ in expected} == {200}
    async with world.node(offline=True) as later:
        assert not parallel_directories(later.node.store.data)
        assert await responses(world, later, GADGET) == expected
        assert later.node.store.file_rows.get(FileKey(GADGET, FileKind.ZIP)).proven


@pytest.mark.parametrize("is_newer", [True, False])
async def test_upstreams_verdict_is_merged_unless_the_original_has_a_newer_one(world, is_newer):
    def record(node, upstream):
        node.node.store.verdicts.record(WIDGET, upstream)
        node.node.store.verdicts.flush()

    async with world.node() as first:
        record(first, "first")
        async with parallel(world) as second:
            record(second, "second")
            if not is_newer:
                record(first, "first")
        await merged(world)
        assert first.node.store.verdicts.is_fresh(WIDGET, "second") == is_newer
        assert first.node.store.verdicts.is_fresh(WIDGET, "first") != is_newer


@pytest.mark.parametrize("is_record_damaged", [False, True])
async def test_private_file_is_merged_only_together_with_its_pattern(world, is_record_damaged):
    world.publish(SECRET, recorded=False)
    async with world.node() as first:
        async with parallel(world) as second:
            session = await second.control("POST", "sessions", {"private": [{"no_sumdb": "corp.example"}]})
            assert (await second.http.get(f"{session['url']}/{SECRET.path}/@v/v1.0.0.zip")).status_code == 200
            await second.control("POST", "check", {"keys": [], "toolchain": None})
            if is_record_damaged:
                (second.node.store.data / "private.json").write_text("{")
        await merged(world)
        assert first.node.store.has_rows(SECRET) != is_record_damaged
    async with world.node() as later:
        later.node.store.postpone_proofs({SECRET: 0})
        await responses(world, later, world.publish())
        await later.control("POST", "prove", {"modules": [str(WIDGET), *[str(SECRET)] * (not is_record_damaged)]})
    assert world.request_count(f"lookup/{WIDGET}")
    assert not world.request_count("lookup/corp.example")


async def test_pinned_files_are_shared_in_both_directions(world):
    def pin(node, module):
        content = f"module {module.path}\n".encode()
        checked = check_mod(FileKey(module, FileKind.MOD), content)
        source = Source(SourceKind.PEER, "ab" * 32, node.node.store._core.clock())
        node.node.store.pinned.save(admit(checked, source, [ExpectedHash(checked.h1, Pin("go.sum"))]), content)

    async def get(node, module):
        return (await (await command(node, go_sum(world, module)))(module, "mod")).status_code

    other = ModuleVersion("corp.example/other", "v1.0.0")
    for module in SECRET, other:
        world.publish(module, recorded=False)
    async with world.node(offline=True, private="corp.example") as first:
        pin(first, SECRET)
        async with parallel(world, offline=True, private="corp.example") as second:
            assert await get(second, SECRET) == 200
            pin(second, other)
        await merged(world)
        assert await get(first, other) == 200
        assert (await first.file(other, "mod")).status_code != 200  # It is still served only by its hash.


async def test_damaged_file_of_the_original_is_neither_served_nor_moved(world):
    async with world.node() as first:
        await responses(world, first, world.publish())
    damaged = world.directory / "node" / "modules" / ZIP.url_path
    damaged.write_bytes(b"damaged")
    async with parallel(world) as second:
        assert (await second.get(ZIP)).content == world.zips[WIDGET]
    assert damaged.read_bytes() == b"damaged"


async def test_removal_applies_to_a_parallel_node_until_that_undoes_it(world):
    async with world.node() as first:
        first.node.store.remove(world.publish())
        async with parallel(world) as second:
            assert (await second.get(ZIP)).status_code != 200
        await merged(world)
        assert first.node.store.refusal(ZIP)
        async with parallel(world) as third:
            await third.control("POST", "allow", {"modules": [str(WIDGET)]})
        await merged(world)
        assert (await first.get(ZIP)).status_code == 200


@pytest.mark.parametrize(("state", "is_merged"), [(MarkState.MALWARE, True), (MarkState.BLOCKED, False)])
async def test_malware_is_withdrawn_everywhere_but_a_proxys_block_is_not(world, state, is_merged):
    async with world.node() as first:
        await responses(world, first, world.publish())
        async with parallel(world) as second:
            second.node.store.withdraw(WIDGET, state, "the proxy refuses it")
            assert (await first.get(ZIP)).status_code == 200
        await merged(world)
        assert bool(first.node.store.refusal(ZIP)) == is_merged


async def test_parallel_node_works_beside_a_directory_that_it_cannot_write_to(world, monkeypatch):
    data, mkdir = world.directory / "node", Path.mkdir

    def refuse(path, *arguments, **options):
        if path == data / "parallel":
            raise OSError(errno.ENOSPC, "No space left on device")
        mkdir(path, *arguments, **options)

    monkeypatch.setattr(Path, "mkdir", refuse)
    monkeypatch.setattr(fs, "fallback_directory", lambda path: world.directory / f"fallback-{path.name}")
    async with world.node() as first:
        await responses(world, first, world.publish())
        async with parallel(world, offline=True) as second:
            assert (await second.get(ZIP)).content == world.zips[WIDGET]
        await merged(world)


async def test_data_directory_is_not_deleted_under_a_parallel_node(world):
    async with world.node():
        pass
    async with parallel(world):
        with pytest.raises(StoreInUse):
            lifecycle.delete(world.directory / "node")
    lifecycle.delete(world.directory / "node")
    assert not (world.directory / "node").exists()


@pytest.mark.parametrize("was_blocked", [True, False])
@pytest.mark.parametrize("last", ["rm", "allow"])
async def test_later_of_a_removal_and_a_parallel_nodes_get_wins(world, was_blocked, last):
    body = {"modules": [str(world.publish())]}
    async with world.node() as first:
        if was_blocked:
            await first.control("POST", "rm", body)
        async with parallel(world) as second:
            if last == "allow":
                await first.control("POST", "rm", body)
            await second.control("POST", "allow", body)
            await responses(world, second, WIDGET)
            if last == "rm":
                await first.control("POST", "rm", body)
        await merged(world)
        assert first.node.store.has(ZIP) == (last == "allow")
        assert (await first.get(ZIP)).status_code == (200 if last == "allow" else 403)


@pytest.mark.parametrize("recurs", [True, False])
async def test_cleared_alarm_returns_only_if_the_parallel_node_raises_it_afterward(world, recurs):
    async with world.node() as first:
        first.node.store.alarms.raise_alarm("hash:x", "conflicting hashes")
        async with parallel(world) as second:
            second.node.store.alarms.raise_alarm("hash:x", "conflicting hashes")
            first.node.store.alarms.acknowledge(first.node.store.alarms.all())
            if recurs:
                second.node.store.alarms.raise_alarm("hash:x", "conflicting hashes")
        await merged(world)
        assert [not alarm.acknowledged for alarm in first.node.store.alarms.all()] == [recurs]


@pytest.mark.parametrize("is_unfrozen", [True, False])
async def test_parallel_node_freezes_the_database_unless_the_user_has_unfrozen_it_since(world, is_unfrozen):
    name = "sum.example.org"
    async with world.node(sumdb="off") as first:
        store = first.node.store
        async with parallel(world) as second:
            SumdbFiles(second.node.store.data, name).freeze(SumdbSecurityError(name, b"a", b"b", "a fork"), {})
            if is_unfrozen:
                store.alarms.raise_alarm(f"sumdb:{name}", "a fork")
                store.alarms.acknowledge(store.alarms.all())
        await merged(world)
        assert store.is_frozen(name) != is_unfrozen


@pytest.mark.parametrize("database", ["same", "off", "other"])
async def test_records_of_different_trees_are_merged_whichever_database_the_merging_node_uses(world, database):
    keys = {"same": world.log.verifier_key, "off": "off", "other": ForkableLog("sum.example.net").verifier_key}
    world.publish()
    async with world.node(sumdb=keys[database]):
        async with parallel(world) as early:
            await responses(world, early, WIDGET)
            world.log.grow(600)
            async with parallel(world) as late:
                await responses(world, late, world.publish(GADGET))
            await wait_until(lambda: len(parallel_directories(world.directory / "node")) == 1)
            await connect_trees(early.node.sumdb, world.directory / "node")
        await merged(world)
    async with world.node(offline=True) as later:
        for module in (WIDGET, GADGET):
            assert (await later.get(f"/sumdb/sum.example.org/lookup/{module}")).status_code == 200


async def test_tampered_record_is_not_merged_by_a_node_without_a_checksum_database(world):
    async with world.node(sumdb="off") as first:
        async with parallel(world) as second:
            await responses(world, second, world.publish())
            await responses(world, second, world.publish(GADGET))
            record = SumdbFiles(second.node.store.data, "sum.example.org").lookup_path(GADGET)
            await wait_until(record.exists)
            record.write_bytes(record.read_bytes().replace(b"h1:", b"h1:A", 1))
        await merged(world)
        assert SumdbFiles(first.node.store.data, "sum.example.org").recorded_versions() == [WIDGET]

"""A node puts the private versions that go.sum pins into Go's module cache, and keeps those that `go` has fetched."""

from __future__ import annotations

import random
import shutil
from dataclasses import replace
from itertools import count

import pytest

from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.replication.cache_filler import CacheFiller
from p2pmods.config import off_record
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.module_cache import ModuleCache
from tests.builds.projects.samples import HASH, add_project, project_files, write_files
from tests.builds.replication.replicas import has, start, wait_kept
from tests.mesh.private_modules import LIB, fetch_statuses
from tests.polling import wait_until
from tests.store.module_caches import add_file, fill_module_cache
from tests.world import WIDGET, zip_h1

pytestmark = pytest.mark.slow


@pytest.fixture
def cache(world):
    return ModuleCache(world.directory / "mod")


@pytest.fixture
def settle(monkeypatch):
    """A function that waits for whole rounds of the only filler, which then runs whether or not anything changes."""
    rounds = count()
    started = []

    def new_state(_filler):
        started.append(next(rounds))
        return started[-1]

    async def wait():
        before = len(started)
        await wait_until(lambda: len(started) > before + 4)

    monkeypatch.setattr(CacheFiller, "_state", new_state)
    return wait


def via_git(cache):
    return {"goprivate": "corp.example", "goenv": "off", "module_cache": str(cache.directory)}


def zips(cache):
    return {key.module for key, _ in cache.scan() if key.kind is FileKind.ZIP}


def dated_info(module):
    return f'{{"Version":"{module.version}","Time":"2024-01-02T03:04:05Z"}}'.encode()


async def test_what_go_has_fetched_reaches_the_module_cache_of_a_teammate(world, cluster, cache):
    unlisted = ModuleVersion("corp.example/Unused", "v1.0.0")  # Only `go list -m all` reads its `.info`.
    mod = f"module {LIB.path}\ngo 1.21\nrequire {unlisted.path} {unlisted.version}\n".encode()
    world.publish(LIB, mod=mod, recorded=False)
    world.upstream.remove(LIB)
    files = project_files(world, LIB)
    files["go.sum"] = files["go.sum"].replace(hash_go_mod(f"module {LIB.path}\n".encode()), hash_go_mod(mod))
    own = ModuleCache(fill_module_cache(world, world.directory / "own", LIB))  # not the cache of her node
    add_file(own, FileKey(LIB, FileKind.MOD), mod)
    infos = {FileKey(module, FileKind.INFO): dated_info(module) for module in (LIB, unlisted)}
    for key, content in infos.items():
        add_file(own, key, content)
    ann = await start(cluster, "ann", module_cache=str(world.directory / "usual"))
    bob = await start(cluster, "bob", ann, module_cache=str(cache.directory))
    write_files(await add_project(world, ann, name="anns", mode=via_git(own)), files)
    await wait_kept(ann, LIB)
    await wait_until(lambda: has(ann, unlisted, "info"))
    write_files(await add_project(world, bob, mode=via_git(cache)), files)
    expected = {key: path.read_bytes() for key, path in own.scan()}
    for name in ("cleaned", "cleaned again"):
        await wait_until(lambda: {key: path.read_bytes() for key, path in cache.scan()} == expected)
        cache.directory.rename(world.directory / name)


async def test_a_version_from_git_is_kept_as_soon_as_its_command_ends(world, cache):
    world.limits = replace(world.limits, projects=ProjectLimits(follow_interval=86400, poll_interval=86400))
    world.publish(LIB, recorded=False)
    world.upstream.remove(LIB)
    async with world.node(replicate="own", private="corp.example", module_cache=str(cache.directory)) as node:
        directory = await add_project(world, node, mode=via_git(cache))
        fill_module_cache(world, cache.directory, LIB)
        write_files(directory, project_files(world, LIB))
        node.node.commands.projects.projects.on_git_download.notify()
        await wait_until(lambda: has(node, LIB) and has(node, LIB, "mod"))


async def test_a_teammate_gets_the_credit_only_when_go_unpacks_the_zip(world, cluster, cache):
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann")
    await fetch_statuses(ann, LIB)
    await wait_kept(ann, LIB)
    world.upstream.remove(LIB)
    bob = await start(cluster, "bob", ann, module_cache=str(cache.directory))
    await add_project(world, bob, LIB, mode=via_git(cache))
    savings = bob.node.store.savings
    await wait_until(lambda: savings.count_if_unpacked(FileKey(LIB, FileKind.ZIP)))
    assert savings.last_days(1).background_peers.files == 2
    assert savings.last_days(1).peers.bytes == 0
    cache.unpacked(LIB).mkdir(parents=True)
    await wait_until(lambda: savings.last_days(1).peers.bytes == len(world.zips[LIB]))


@pytest.mark.parametrize("seed", range(2))
async def test_exactly_the_undisputed_and_allowed_pins_are_added(world, cluster, cache, settle, seed):
    choices = random.Random(seed)
    versions = [world.publish(ModuleVersion(f"corp.example/Lib{n}", "v1.0.0"), recorded=False) for n in range(12)]
    world.publish(WIDGET)
    node = await start(cluster, "ann", module_cache=str(cache.directory))
    for module in (WIDGET, *versions):
        assert await fetch_statuses(node, module) == {200}
        await wait_kept(node, module)
    off = node.node.config.data / off_record.FILE_NAME
    projects = [await add_project(world, node, name=name, mode=via_git(cache)) for name in "ab"]
    removed = set()
    for _ in range(2):
        off.touch()
        await settle()
        shutil.rmtree(cache.directory, ignore_errors=True)
        pinned, moved = set(), set()
        for directory in projects:
            used = choices.sample(versions, 7)
            files = project_files(world, WIDGET, *used)
            for module in used[:2]:
                files["go.sum"] = files["go.sum"].replace(zip_h1(module, world.zips[module]), HASH)
            write_files(directory, files)
            pinned.update(used)
            moved.update(used[:2])
        blocked = choices.choice(sorted(pinned - moved - removed))
        await node.control("POST", "rm", {"modules": [str(blocked)]})
        removed.add(blocked)
        await settle()
        assert not cache.directory.exists()
        off.unlink()
        await settle()
        assert zips(cache) == pinned - moved - removed


async def test_a_version_that_go_has_fetched_gets_no_placeholder(world, cluster, cache, settle):
    fill_module_cache(world, cache.directory, world.publish(LIB, recorded=False))
    info = cache.find(FileKey(LIB, FileKind.INFO))
    info.unlink()
    node = await start(cluster, "ann", module_cache=str(cache.directory))
    await add_project(world, node, LIB, mode=via_git(cache))
    await wait_until(lambda: has(node, LIB))
    await settle()
    assert not info.exists()

"""A node puts the private versions that go.sum pins into Go's module cache, and keeps those that `go` has fetched."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
from dataclasses import replace

import psutil
import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.replication import cache_filler
from p2pmods.builds.replication.cache_filler import CacheFiller
from p2pmods.config.state import off_record
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.go.gocmd.arguments import GoCommand
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.protocol.identity.key import node_id
from p2pmods.proxy.maintenance.limits import MaintenanceLimits
from p2pmods.store.module_cache import ModuleCache
from p2pmods.store.trust.evidence import Pin
from p2pmods.store.trust.file_verification import ExpectedHash, admit
from simulations.virtual.git_repos import GitHost, git
from tests.builds.projects.samples import HASH, QUICK, add_project, project_files, write_files
from tests.builds.replication.go_caches import (
    clean,
    dated_info,
    environ,
    start_alone,
    start_with_copies,
    via_git,
    zips,
)
from tests.builds.replication.replicas import AGREED, has, start, wait_kept
from tests.go_commands import link_to_go
from tests.mesh.private_modules import LIB, fetch_statuses
from tests.polling import wait_until
from tests.scripts import require_git
from tests.sessions import command, go_sum
from tests.store.module_caches import add_file, fill_module_cache
from tests.store.samples import UPSTREAM, verified
from tests.world import WIDGET, zip_h1

pytestmark = pytest.mark.slow


@pytest.fixture
def cache(world):
    (world.directory / "mod").mkdir()
    return ModuleCache(world.directory / "mod")


@pytest.fixture
def settle(monkeypatch):
    """A function that waits for whole rounds of the newest filler. All run whether or not anything changes."""
    calls = {}
    create = CacheFiller.__init__

    def register(filler, *arguments, **keywords):
        calls[filler] = 0
        create(filler, *arguments, **keywords)

    def new_state(filler):
        calls[filler] += 1
        return calls[filler]

    async def wait():
        *_, filler = calls
        before = calls[filler]
        await wait_until(lambda: calls[filler] > before + 4)

    monkeypatch.setattr(CacheFiller, "__init__", register)
    monkeypatch.setattr(CacheFiller, "_state", new_state)
    return wait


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
    await wait_until(lambda: {key: path.read_bytes() for key, path in cache.scan()} == expected)


async def test_a_version_from_git_is_kept_as_soon_as_its_command_ends(world, cache):
    world.limits = replace(world.limits, projects=ProjectLimits(follow_interval=86400, poll_interval=86400))
    world.publish(LIB, recorded=False)
    world.upstream.remove(LIB)
    async with world.node(replicate="own", private="corp.example", module_cache=str(cache.directory)) as node:
        directory = await add_project(world, node, mode=via_git(cache))
        fill_module_cache(world, cache.directory, LIB)
        write_files(directory, project_files(world, LIB))
        node.node.commands.projects.projects.on_git_download.notify(GoCommand(directory, ["get"], environ(cache)))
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
    await wait_until(lambda: savings.last_days(1).background_peers.files == 2)  # The go.mod may follow the zip.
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
    removed, had = set(), set()
    for _ in range(2):
        off.touch()
        await settle()
        before = zips(cache)
        pinned, moved, intact = set(), set(), set()
        for directory in projects:
            used = choices.sample(versions, 7)
            files = project_files(world, WIDGET, *used)
            for module in used[:2]:
                files["go.sum"] = files["go.sum"].replace(zip_h1(module, world.zips[module]), HASH)
            write_files(directory, files)
            pinned.update(used)
            moved.update(used[:2])
            intact.update(used[2:])
        blocked = choices.choice(sorted(pinned - moved - removed))
        await node.control("POST", "rm", {"modules": [str(blocked)]})
        removed.add(blocked)
        await settle()
        assert zips(cache) == before
        off.unlink()
        await settle()
        had &= intact | removed  # The node has no copy of a blocked version, so that one stays.
        had |= pinned - moved - removed
        assert zips(cache) == had


async def test_a_version_that_go_has_fetched_gets_no_placeholder(world, cluster, cache, settle):
    fill_module_cache(world, cache.directory, world.publish(LIB, recorded=False))
    info = cache.find(FileKey(LIB, FileKind.INFO))
    info.unlink()
    world.upstream.remove(LIB)
    node = await start(cluster, "ann", module_cache=str(cache.directory))
    await add_project(world, node, LIB, mode=via_git(cache))
    await wait_until(lambda: has(node, LIB))
    await settle()
    assert not info.exists()


@pytest.mark.parametrize("seed", range(2))
async def test_what_the_user_has_deleted_stays_deleted(world, cluster, cache, settle, seed):
    """The user works while the node runs, while it is stopped, and while it has no history, as before an upgrade."""
    choices = random.Random(seed)
    world.limits = replace(world.limits, projects=replace(QUICK, poll_interval=0.03))
    node = await start_alone(cluster, cache)
    history = node.node.config.data / DeclaredFile.CACHE_HISTORY.file_name
    directory = await add_project(world, node, mode=via_git(cache))
    required, deleted = [], set()

    def pull():
        required.append(world.publish(ModuleVersion(f"corp.example/Lib{len(required)}", "v1.0.0"), recorded=False))
        write_files(directory, project_files(world, *required))
        return required[-1]

    def go_get():
        fill_module_cache(world, cache.directory, pull())

    go_get()
    for situation in choices.sample(["running", "running", "stopped", "upgraded", "damaged"], 5):
        await settle()
        if situation != "running":
            await cluster.stop(node)
        go_get()
        deleted |= zips(cache)
        doomed = choices.choice([cache.directory, cache.download, cache.download / "corp.example"])
        doomed.rename(world.directory / f"deleted-{len(required)}")
        if choices.random() < 0.6:
            go_get()
        exists = cache.directory.exists()
        if situation == "upgraded":
            history.unlink()
        elif situation == "damaged":
            history.write_text(choices.choice(["", "[]", '{"anywhere": "", "caches": {}}']))
        if situation != "running":
            node = await start_alone(cluster, cache)
        await wait_until(lambda node=node: all(has(node, module) for module in required))
        await settle()
        assert cache.directory.exists() == exists
        go_get()
        await settle()
        pull()
        await wait_until(lambda: required[-1] in zips(cache))
        assert deleted.isdisjoint(key.module for key, _ in cache.scan())


@pytest.mark.parametrize("is_upgrade", [False, True])
async def test_a_version_that_no_project_needed_at_the_time_stays_deleted(world, cluster, cache, settle, is_upgrade):
    node = await start_alone(cluster, cache)
    directory = await add_project(world, node, mode=via_git(cache))
    fill_module_cache(world, cache.directory, world.publish(LIB, recorded=False))
    await fetch_statuses(node, LIB)
    await settle()
    await cluster.stop(node)
    shutil.rmtree(cache.download)
    if is_upgrade:
        (node.node.config.data / DeclaredFile.CACHE_HISTORY.file_name).unlink()
    await start_alone(cluster, cache)
    await settle()
    write_files(directory, project_files(world, LIB))
    await settle()
    assert not cache.download.exists()


async def test_a_new_version_waits_until_go_has_created_the_cache(world, cluster, cache, settle):
    clean(cache)
    node = await start_alone(cluster, cache)
    await add_project(world, node, world.publish(LIB, recorded=False), mode=via_git(cache))
    await wait_until(lambda: has(node, LIB))
    await settle()
    assert not cache.directory.exists()
    cache.directory.mkdir()
    await wait_until(lambda: zips(cache) == {LIB})


@pytest.mark.parametrize("download", ["from the node", "from Git"])
async def test_a_first_download_that_is_cleaned_at_once_stays_deleted(world, cluster, cache, settle, download):
    clean(cache)  # The node never gets to see the cache with the version.
    node = await start_alone(cluster, cache)
    directory = await add_project(world, node, world.publish(LIB, recorded=False), mode=via_git(cache))
    await wait_until(lambda: has(node, LIB))
    if download == "from Git":
        node.node.commands.projects.projects.on_git_download.notify(GoCommand(directory, ["get"], environ(cache)))
    else:
        await fetch_statuses(node, LIB)
    await settle()
    cache.directory.mkdir()
    await settle()
    assert not cache.download.exists()


@pytest.mark.parametrize(("is_listed", "need"), [(True, 1), (True, 2), (False, 1)])
async def test_only_copies_with_enough_trusted_signatures_are_added(world, cluster, cache, settle, is_listed, need):
    unsigned = world.publish(ModuleVersion("corp.example/draft", "v1.0.0"), recorded=False)
    world.publish(LIB, recorded=False)
    ann = await start(cluster, "ann", module_cache=str(fill_module_cache(world, world.directory / "own", unsigned)))
    await fetch_statuses(ann, LIB)
    await wait_until(lambda: (signed := ann.node.store.manifests.read(LIB)) and signed.manifest.zip_h1)
    for module in (LIB, unsigned):
        world.upstream.remove(module)
    signers = [node_id(Ed25519PrivateKey.generate()), *[ann.node_id] * is_listed]
    bob = await start(cluster, "bob", ann, module_cache=str(cache.directory), signers=signers, need=need)
    await add_project(world, bob, LIB, unsigned, mode=via_git(cache))
    await wait_until(lambda: len(bob.node.store.pinned.all_files()) == 4)
    expected = {LIB} if is_listed and need == 1 else set()
    await wait_until(lambda: zips(cache) >= expected)
    await settle()
    assert {key.module for key, _ in cache.scan()} == expected


async def test_after_a_moved_tag_each_go_sum_gets_its_own_content(world, cluster, cache):
    ann = await start(cluster, "ann", module_cache=str(cache.directory))
    bob = await start(cluster, "bob", ann)
    key, contents = FileKey(LIB, FileKind.ZIP), {}
    for year in (b"2024", b"2025"):
        world.publish(LIB, b"package lib // %s\n" % year, recorded=False)
        world.upstream.remove(LIB)
        contents[go_sum(world, LIB)] = world.zips[LIB]
        clean(cache)
        fill_module_cache(world, cache.directory, LIB)
        info = dated_info(LIB).replace(b"2024", year)
        add_file(cache, FileKey(LIB, FileKind.INFO), info)
        await add_project(world, ann, LIB, name=year.decode(), mode=via_git(cache))
        await wait_until(lambda: bob.node.store.pinned.has(key, zip_h1(LIB, world.zips[LIB])))
        await wait_kept(ann, LIB)
        assert (await ann.file(LIB, "info")).content == info
    clean(cache)
    assert "differ" in (await ann.file(LIB, "zip")).text, "Without a go.sum, only the origin can decide."
    world.upstream.add(LIB, world.zips[LIB])
    assert (await ann.file(LIB, "zip")).content == world.zips[LIB]
    world.upstream.remove(LIB)
    for node in (ann, bob):
        for sums, content in contents.items():
            get = await command(node, sums)
            assert (await get(LIB, "zip")).content == content
        await cluster.stop(node)


@pytest.mark.parametrize("has_moved", [True, False])
async def test_commit_time_is_added_only_for_a_version_with_one_content(world, cluster, cache, settle, has_moved):
    node = await start_with_copies(world, cluster, cache, LIB)
    store, key, info = node.node.store, FileKey(LIB, FileKind.ZIP), FileKey(LIB, FileKind.INFO)
    store.commit(verified(info, dated_info(LIB)), dated_info(LIB))
    if has_moved:
        world.publish(LIB, b"package lib // moved\n", recorded=False)
        checked = verified(key, world.zips[LIB]).file
        store.pinned.save(admit(checked, UPSTREAM, [ExpectedHash(checked.h1, Pin("go.sum"))]), world.zips[LIB])
    await add_project(world, node, LIB, mode=via_git(cache))
    await wait_until(lambda: LIB in zips(cache))
    await settle()
    assert cache.find(key).read_bytes() == world.zips[LIB]
    assert cache.has(info) != has_moved


@pytest.fixture
def wait_for_filler(world, cluster, monkeypatch):
    """A function that waits until the only filler sees no reason for a round. Time alone is never one."""
    world.limits = replace(world.limits, projects=replace(QUICK, poll_interval=0.03, reread_interval=10**9))
    polls = []
    read_state, do_round = CacheFiller._state, CacheFiller._do_round
    monkeypatch.setattr(CacheFiller, "_state", lambda filler: polls.append(None) or read_state(filler))
    monkeypatch.setattr(CacheFiller, "_do_round", lambda *arguments: polls.clear() or do_round(*arguments))

    async def wait():
        polls.clear()
        await wait_until(lambda: len(polls) > 2)

    return wait


@pytest.mark.posix("Git")
async def test_only_the_undisputed_versions_of_the_fetched_upstream_are_added(world, cluster, cache, wait_for_filler):
    require_git()
    moved, unmerged = (ModuleVersion(f"corp.example/{name}", "v1.0.0") for name in ("moved", "unmerged"))
    node = await start_with_copies(world, cluster, cache, LIB, moved, unmerged)
    fetched = project_files(world, LIB, moved)
    fetched["go.sum"] = fetched["go.sum"].replace(zip_h1(moved, world.zips[moved]), HASH)
    host = GitHost(world.directory)
    for branch, files in (("main", fetched), ("other", project_files(world, unmerged))):
        git(host.commit("shop", files), "update-ref", f"refs/remotes/origin/{branch}", "HEAD")
    directory = await add_project(world, node, mode=via_git(cache))
    await wait_until(lambda: LIB in zips(cache))
    write_files(directory, project_files(world, moved))
    await node.node.commands.projects.follower.check()
    await wait_for_filler()
    assert zips(cache) == {LIB}


@pytest.mark.posix("Git")
async def test_a_moved_tag_is_added_once_its_working_tree_has_settled(world, cluster, cache):
    require_git()
    world.limits = replace(world.limits, projects=replace(QUICK, follow_interval=1, reread_interval=3600))
    node = await start_with_copies(world, cluster, cache, LIB)
    moved = project_files(world, LIB)
    moved["go.sum"] = moved["go.sum"].replace(zip_h1(LIB, world.zips[LIB]), HASH)
    host = GitHost(world.directory)
    git(host.commit("shop", moved), "update-ref", "refs/remotes/origin/other", "HEAD")
    host.commit("shop", project_files(world))
    directory = await add_project(world, node, mode=via_git(cache))
    await node.node.commands.projects.follower.check()
    write_files(directory, project_files(world, LIB))
    await wait_until(lambda: LIB in zips(cache))


async def test_a_teammates_tool_gets_a_hint_before_its_first_use(world, cluster, cache):
    tool = world.publish(ModuleVersion("github.com/corp/tool", "v1.0.0"), recorded=False)
    settings = {"team": replace(AGREED, patterns=Patterns("github.com/corp")), "no_sumdb": "github.com/corp"}
    ann = await start(cluster, "ann", **settings)
    await add_project(world, ann, tool)
    shell = environ(cache) | {"GOPRIVATE": "github.com/corp"}
    await start(cluster, "bob", ann, module_cache=str(cache.directory), environ=shell, **settings)
    (label,) = await wait_until(lambda: list(cache.directory.glob("cache/vcs/*.info")))
    assert label.read_text() == f"git3:https://{tool.path}"
    assert not zips(cache)


@pytest.mark.limits(maintenance=MaintenanceLimits(link_interval=3600, scan_delay=3600))  # These cause rounds too.
async def test_each_kind_of_change_causes_a_round(world, cluster, cache, wait_for_filler):
    while_off, late, fetched = (ModuleVersion(f"corp.example/{name}", "v1.0.0") for name in "abc")
    node = await start_with_copies(world, cluster, cache, LIB, while_off)
    for module in (late, fetched):
        world.upstream.remove(world.publish(module, recorded=False))
    await node.control("POST", "pause", {"paused": True})  # The keeper must not link what `go` fetches.
    await wait_for_filler()
    await add_project(world, node, LIB, late, fetched, mode=via_git(cache))
    await wait_until(lambda: LIB in zips(cache))

    off = node.node.config.data / off_record.FILE_NAME
    await wait_for_filler()
    off.touch()
    await add_project(world, node, while_off, name="other", mode=via_git(cache))
    await node.node.commands.projects.follower.check()
    await wait_for_filler()
    off.unlink()
    await wait_until(lambda: while_off in zips(cache))

    await wait_for_filler()
    await fetch_statuses(node, world.publish(late, recorded=False))
    await wait_until(lambda: late in zips(cache))

    await wait_for_filler()
    fill_module_cache(world, cache.directory, fetched)
    await wait_until(lambda: has(node, fetched))

    await wait_for_filler()
    stored = node.node.store.file_rows.get(FileKey(LIB, FileKind.MOD))
    stored.path.chmod(0o600)
    stored.path.write_bytes(bytes(stored.size))
    assert await trio.to_thread.run_sync(node.node.store.find_damaged, [stored])
    await wait_until(lambda: has(node, LIB, "mod"))


async def test_a_build_with_another_cache_does_not_take_the_usual_one_from_its_project(world, cluster, cache):
    other = ModuleCache(world.directory / "other")
    other.directory.mkdir()
    node = await start_alone(cluster, cache)
    await wait_until((node.node.config.data / DeclaredFile.CACHE_HISTORY.file_name).exists)
    await add_project(world, node, world.publish(LIB, recorded=False), mode=via_git(other))
    await wait_until(lambda: zips(cache) == zips(other) == {LIB})


@pytest.mark.parametrize("obstacle", [None, "merge conflict", "other go.mod", "running clean"])
async def test_a_version_is_added_only_if_that_is_safe(world, cluster, cache, settle, monkeypatch, obstacle):
    world.limits = replace(world.limits, projects=replace(QUICK, poll_interval=0.03))
    node = await start_with_copies(world, cluster, cache, LIB)
    off = node.node.config.data / off_record.FILE_NAME
    off.touch()
    directory = await add_project(world, node, LIB, mode=via_git(cache))
    mod = FileKey(LIB, FileKind.MOD)
    await settle()
    if obstacle == "merge conflict":
        write_files(directory, {"go.sum": "<<<<<<< HEAD\n"})
    elif obstacle == "other go.mod":
        add_file(cache, mod, f"module {LIB.path} // moved\n".encode())
    monkeypatch.setattr(cache_filler, "is_cleaning_module_cache", lambda: obstacle == "running clean")
    await settle()
    off.unlink()
    await settle()
    assert zips(cache) == (set() if obstacle else {LIB})


async def test_a_clean_in_the_middle_of_a_round_is_not_undone(world, cluster, cache, wait_for_filler, monkeypatch):
    node = await start_with_copies(world, cluster, cache, LIB)
    fill_module_cache(world, cache.directory, world.publish(ModuleVersion("corp.example/old", "v1.0.0")))
    add = CacheFiller._add

    async def clean_and_add(filler, gap):
        monkeypatch.setattr(CacheFiller, "_add", add)
        clean(cache)
        fill_module_cache(world, cache.directory, world.publish())
        await add(filler, gap)

    monkeypatch.setattr(CacheFiller, "_add", clean_and_add)
    await add_project(world, node, LIB, mode=via_git(cache))
    await wait_until(lambda: WIDGET in zips(cache))
    await wait_for_filler()
    assert zips(cache) == {WIDGET}


@pytest.mark.limits(maintenance=MaintenanceLimits(link_interval=0.02, link_checks=1))
async def test_an_added_zip_shares_its_space_with_the_nodes_copy(world, cluster, cache, wait_for_filler):
    node = await start_with_copies(world, cluster, cache, LIB)
    await wait_for_filler()
    await add_project(world, node, LIB, mode=via_git(cache))
    added = await wait_until(lambda: cache.find(FileKey(LIB, FileKind.ZIP)))
    await wait_until(lambda: added.stat().st_nlink == 2)


@pytest.mark.go
@pytest.mark.posix("a named pipe")
@pytest.mark.parametrize("line", ["clean -modcache", "-C . clean", "-C=. clean", "env clean"])
def test_a_running_clean_is_noticed(tmp_path, monkeypatch, line):
    os.mkfifo(settings := tmp_path / "env")
    arguments = [link_to_go(tmp_path / "go"), *line.split()]
    variables = {"GOENV": str(settings), "HOME": str(tmp_path)}
    # `go` waits for its settings for as long as the pipe is open.
    with subprocess.Popen(arguments, env=variables, cwd=tmp_path) as process, settings.open("w"):
        monkeypatch.setattr(psutil, "pids", lambda: [process.pid])  # Other tests clean too.
        try:
            assert cache_filler.is_cleaning_module_cache() == (line != "env clean")
        finally:
            process.kill()


async def test_other_content_in_gos_cache_does_not_make_a_project_ready(world, cache):
    world.publish(LIB, b"package lib // old\n", recorded=False)
    world.upstream.remove(LIB)
    fill_module_cache(world, cache.directory, LIB)
    async with world.node(module_cache=str(cache.directory), private=LIB.path, replicate="off") as node:
        old = await add_project(world, node, LIB, name="old")
        world.publish(LIB, b"package lib // new\n", recorded=False)
        world.upstream.remove(LIB)
        new = await add_project(world, node, LIB, name="new")
        reports = (await node.control("GET", "projects"))["projects"]
    assert {report["directory"]: report["names"] for report in reports} == {str(old): [], str(new): [f"{LIB}.zip"]}

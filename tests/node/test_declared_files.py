"""A full disk, or a damaged or deleted state file, reveals no private path, and costs no last copy."""

from __future__ import annotations

import errno
import os
import shutil
import time
from contextlib import contextmanager
from functools import partial

import pytest

from p2pmods.base.errors import P2pmodsError, UserError
from p2pmods.base.system import files, state_files
from p2pmods.builds.projects.git.location import locate
from p2pmods.builds.projects.go_cache.cache_history import CacheHistory, CacheRecord
from p2pmods.builds.projects.known.registry import BuildSettings, Projects
from p2pmods.builds.projects.requirements.needs import Needs
from p2pmods.config import load_config
from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.state import state_file
from p2pmods.config.state.declared_files import Care, DeclaredFile
from p2pmods.config.state.state_file import StateFile
from p2pmods.config.values.private_lists import lists_from_go_env
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.sources.upstream.net.login_history import LoginHistory
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.datadir.lifecycle import reason_not_to_delete
from p2pmods.store.datadir.vanished import VanishedZips
from tests.builds.projects.samples import QUICK, add_project, make_quick
from tests.builds.replication.replicas import AGREED, GADGET, evict_quickly, has, has_copy
from tests.mesh.private_modules import LIB
from tests.mesh.private_swarms import join
from tests.polling import wait_until
from tests.world import SWARM, WIDGET

PUBLIC = "example.net/open"
NEW = ModuleVersion("example.org/new", "v1.0.0")
HIDE = {
    DeclaredFile.PRIVATE: lambda privacy, path: privacy.remember([lists_from_go_env({"GOPRIVATE": path})]),
    DeclaredFile.UNCHECKED: lambda privacy, path: privacy.remember_unchecked([path]),
    DeclaredFile.WITHHELD: lambda privacy, path: privacy.withhold([path]),
    DeclaredFile.SUSPECTED: lambda privacy, path: privacy.suspected.add([path]),
    DeclaredFile.FIRMLY_WITHHELD: lambda privacy, path: privacy.withhold_firmly({path}),
}
SECRET, OTHER_SECRET = "git.corp.example/secret", "git.lab.example/secret"
each_privacy_file = pytest.mark.parametrize("declared", [file for file in DeclaredFile if file.care is Care.PRIVACY])


class Disk:
    """A data directory and its fallback. Those that are in `full` refuse to replace a file."""

    def __init__(self, directory, monkeypatch):
        self.data, self.fallback = directory / "node", directory / "fallback"
        self.data.mkdir(mode=0o700)
        self.full = set()
        self.refused = set()
        self._rename = files.rename
        self._monkeypatch = monkeypatch
        monkeypatch.setattr(files, "rename", self._replace)
        monkeypatch.setattr(state_file, "fallback_directory", lambda _data: self.fallback)

    def _replace(self, temporary, path):
        if not self.full.isdisjoint(path.parents) and path.stem != "node":  # `World` reads node.json only there.
            self.refused.add(path)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._rename(temporary, path)
        self.refused.discard(path)

    @contextmanager
    def failing_reads(self):
        def read(path, limit):
            if self.data in path.parents:
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            return files.read_regular(path, limit)

        with self._monkeypatch.context() as patch:
            patch.setattr(state_files, "read_regular", read)
            yield

    def path(self, declared):
        if declared is DeclaredFile.MEMBERS:
            return self.data / declared.top_name  # It has a file for each discovery tag.
        return self.data / declared.file_name.format(AGREED.name)

    def damage(self, declared):
        path = self.path(declared)
        if "." not in path.name and declared is not DeclaredFile.LOCK:
            path.mkdir(exist_ok=True)
            (path / "stray").touch()
        for file in [file for file in (path, *path.rglob("*")) if not file.is_dir()]:
            file.unlink(missing_ok=True)
            file.write_text("{")

    def delete(self, *lost):
        for path in map(self.path, lost):
            shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)

    def restore(self, backup):
        shutil.rmtree(self.data)
        shutil.copytree(backup, self.data)

    def privacy(self):
        """Return the rules with which a node would start after a kill at this moment."""
        environ = {"GOENV": "off", "PATH": "", "P2PMODS_DATA": str(self.data)}
        return Privacy(load_config({}, environ, lambda: None), GoSettings(environ))

    def traces(self):
        return [*self.data.glob("*.behind"), *self.fallback.glob("*")]


@pytest.fixture
def disk(tmp_path, monkeypatch):
    return Disk(tmp_path, monkeypatch)


def is_hidden(privacy, declared, path=SECRET):
    if declared is DeclaredFile.SUSPECTED:
        return not privacy.may_tell_public_swarm(path)
    may_prefetch = declared is not DeclaredFile.UNCHECKED and privacy.may_prefetch(path)
    return not (may_prefetch or privacy.may_ask_sumdb(path) or privacy.may_tell_peers(path))


def named(names):
    return [DeclaredFile[name] for name in names.split()]


# The files of one case are lost together. A guarded file is lost alone, because another's loss might cover for it.
GUARDED = named("PRIVATE UNCHECKED WITHHELD FIRMLY_WITHHELD SUSPECTED PROJECTS LAST_NEEDS")
RETRIED = named("CATALOGS CACHE_HISTORY ROSTER USED VANISHED NAMES LOGINS")
ESSENTIAL = named("CONFIG IDENTITY SETUP TOKENS")  # No node starts while one of these is damaged.
CONTENT = named("MODULES PINNED")  # These are the protected files themselves.
CASES = [
    *([declared] for declared in GUARDED + ESSENTIAL),
    RETRIED,
    [DeclaredFile.SEED],  # A seed has no cache history.
    CONTENT,
    named("SWARMS PUBLISH GO_PRIVATE OFF BUILD_CACHE SERVICE SERVICE_LOG SERVICE_STARTS LISTEN_PORT"),
    named(
        "REPLICATE_HINTED LAST_COPIES GITIGNORE HOME TEAM_DOCUMENT TEAM_POLICY NODE NODE_COPY PROJECTS_JOURNAL "
        "PEER_PORT TEAM_PORTS MEMBERS CONTAINERS LEASES PARALLEL LOCK LOCK_OWNER GIT_HINT GIT_HOSTS COMPILED "
        "WITNESSES SUMDB INDEX AUDIT OLD_AUDIT EVIDENCE QUARANTINE CLONES TMP CACHE_ADDITIONS"
    ),
]


def test_each_declared_file_has_a_case():
    assert {declared for case in CASES for declared in case} == set(DeclaredFile)
    assert set(GUARDED) == {declared for declared in DeclaredFile if declared.care >= Care.GUARDED}
    assert {*RETRIED, *named("SEED MEMBERS")} == {
        declared for declared in DeclaredFile if declared.care is Care.RETRIED
    }


def secret_of(declared):
    return f"{SECRET}-{declared.name.lower()}"


def running(world, disk, *, seed=False):
    cache = str(world.directory / "cache")
    return world.node(data=str(disk.data), module_cache=cache, replicate="auto", seed=seed, **world.meshed())


def open_history(histories, data):
    histories[data] = LoginHistory(data)
    return histories[data]


async def check_restart(world, disk, lost):
    async with running(world, disk, seed=DeclaredFile.SEED in lost) as node:
        commands = node.node.commands
        for declared in HIDE:
            assert is_hidden(commands.privacy, declared, secret_of(declared)), (lost, declared)
        assert not commands.privacy.may_ask_sumdb(LIB.path), lost
        assert not commands.privacy.may_tell_peers(LIB.path), lost
        exclusions = commands.projects.projects.locate_exclusions()
        assert exclusions.may_cover(locate(str(world.directory / "local"))), lost
        assert exclusions.may_cover(locate(str(world.directory / "cache"))) == (DeclaredFile.PROJECTS in lost)
        await node.control("POST", "clean")
        if lost != CONTENT:
            assert has(node, WIDGET), lost
            assert f"{WIDGET}.zip" in commands.projects.last_copies.record().names, lost
        if HIDE.keys().isdisjoint(lost):
            assert commands.privacy.may_tell_peers(PUBLIC), lost
        assert (await node.file(NEW, "zip")).status_code == 200, lost
        assert reason_not_to_delete(disk.data) is None  # The node has written no undeclared file.


@pytest.mark.slow
async def test_every_file_goes_through_a_full_disk_a_restart_damage_and_deletion(world, disk, monkeypatch):
    world.publish(), world.publish(GADGET), world.publish(NEW)
    (world.directory / "cache").mkdir()
    make_quick(world), evict_quickly(world)
    monkeypatch.setattr("p2pmods.mesh.team.rotation.ROSTER_REFRESH_INTERVAL", 0.1)
    histories = {}
    monkeypatch.setattr("p2pmods.node.builders.upstream.LoginHistory", partial(open_history, histories))
    async with running(world, disk) as node:
        await join(node, swarm=AGREED)
        old = await add_project(world, node, WIDGET, name="old")
        await add_project(world, node, name="local", local=True)
        assert (await node.file(GADGET, "zip")).status_code == 200
        await wait_until(lambda: has_copy(node, WIDGET) and node.node.commands.projects.last_copies.needed())
        await node.wait_proven()
    world.upstream.remove(WIDGET)

    saved = set(map(disk.path, GUARDED + RETRIED))
    disk.delete(*RETRIED)
    disk.full = {disk.data}
    async with running(world, disk) as node, world.node("peer", name="peer", **world.meshed(node)) as peer:
        await join(peer, node, swarm=AGREED)
        for declared, hide in HIDE.items():
            hide(node.node.commands.privacy, secret_of(declared))
        projects = node.node.commands.projects.projects
        with projects.file.lock:  # The list overflows. From now on, only last-needs.json protects WIDGET.
            projects._forget({str(old)})
        (unwanted := world.directory / "unwanted").mkdir()
        with pytest.raises(UserError, match="cannot write"):
            projects.remove(str(unwanted))
        node.node.store.vanished.add([f"{GADGET}.zip"])
        node.node.store.vanished.save()
        histories[disk.data].record_served("https://proxy.example", GADGET.path)
        await node.file(GADGET, "zip")
        await wait_until(lambda: disk.refused >= saved)
        await node.control("POST", "clean")
        assert reason_not_to_delete(disk.data) is None
        disk.full = set()
        await wait_until(lambda: disk.refused.isdisjoint(saved) and not disk.traces())

    async with running(world, disk, seed=True) as node, world.node("peer", **world.meshed(node)) as peer:
        disk.full = {disk.data}
        await peer.file(world.publish(ModuleVersion("example.org/seeded", "v1.0.0")), "zip")
        await wait_until(lambda: disk.path(DeclaredFile.SEED) in disk.refused)
        disk.full = set()
        await wait_until(disk.path(DeclaredFile.SEED).exists)

    async with running(world, disk) as node:
        node.node.commands.projects.last_copies.needed()
        disk.delete(*GUARDED)
        await wait_until(lambda: all(disk.path(declared).exists() for declared in GUARDED))
    intact = shutil.copytree(disk.data, world.directory / "intact")
    team_files = {declared.file_name.format(team.name) for declared in DeclaredFile for team in (AGREED, SWARM)}
    assert {f"rosters/{path.name}" for path in intact.glob("rosters/*")} <= team_files
    await check_restart(world, disk, [])

    for case in CASES:
        disk.restore(intact)
        for declared in case:
            disk.damage(declared)
        if case[0] in ESSENTIAL:
            with pytest.RaisesGroup(P2pmodsError, allow_unwrapped=True, flatten_subgroups=True):
                await check_restart(world, disk, case)
        else:
            await check_restart(world, disk, case)
        for path in saved.intersection(map(disk.path, case)):
            assert "{" in [copy.read_text() for copy in path.parent.glob(f"{path.name}*")], path
        disk.restore(intact)
        disk.delete(*case)
        await check_restart(world, disk, case)


@each_privacy_file
def test_deleted_paths_stay_hidden_until_the_user_follows_the_hint(disk, declared):
    HIDE[declared](disk.privacy(), SECRET)
    disk.delete(declared)
    HIDE[declared](disk.privacy(), OTHER_SECRET)
    privacy, receipt = disk.privacy(), disk.data / declared.receipt_name
    assert is_hidden(privacy, declared)
    (problem,) = privacy.to_json()["problems"]
    assert f"delete {receipt}" in problem
    receipt.unlink()
    privacy = disk.privacy()
    assert is_hidden(privacy, declared, OTHER_SECRET)
    assert (privacy.may_tell_peers(PUBLIC), privacy.to_json()["problems"]) == (True, [])


@pytest.mark.parametrize("declared", GUARDED)
def test_only_a_file_that_has_existed_counts_as_deleted(disk, declared):
    def damage_at_start():
        file = StateFile(disk.data, declared)
        file.load(list)
        file.flush()
        return file.damage

    assert (damage_at_start(), list(disk.data.iterdir())) == (None, [])
    disk.path(declared).write_text("[]")  # An earlier release leaves no receipt.
    assert damage_at_start() is None
    disk.delete(declared)
    assert "was deleted" in str(damage_at_start())
    disk.path(declared).write_text("[]")
    assert damage_at_start() is None


@each_privacy_file
def test_a_read_error_loses_no_path_and_hides_the_others_only_until_a_restart(disk, declared):
    HIDE[declared](disk.privacy(), SECRET)
    with disk.failing_reads():
        privacy = disk.privacy()
    assert is_hidden(privacy, declared)
    HIDE[declared](privacy, OTHER_SECRET)
    privacy = disk.privacy()
    assert all(is_hidden(privacy, declared, path) for path in (SECRET, OTHER_SECRET))
    assert privacy.may_tell_peers(PUBLIC)


def test_a_read_error_does_not_replace_the_projects(disk, tmp_path):
    def add(name):
        Projects(disk.data, time.time, QUICK).add(str(tmp_path / name), BuildSettings(), Needs(), is_local=True)

    add("first")
    with disk.failing_reads(), pytest.raises(UserError, match="could not be read"):
        add("second")
    projects = Projects(disk.data, time.time, QUICK)
    assert [project.directory for project in projects.all()] == [str(tmp_path / "first")]
    assert projects.unconfirmed() is None


def test_the_vanished_zips_and_the_cache_history_are_read_again_after_an_error(disk):
    disk.path(DeclaredFile.VANISHED).write_text(f'{{"zips": ["{WIDGET}.zip"]}}')
    CacheHistory(disk.data, lambda: [f"{WIDGET}.zip"]).save()
    with disk.failing_reads():
        vanished, history = VanishedZips(Layout(disk.data)), CacheHistory(disk.data, lambda: [f"{GADGET}.zip"])
        vanished.add([f"{GADGET}.zip"])
        vanished.save()
    vanished.save(), history.save()
    for module in (WIDGET, GADGET):
        assert f"{module}.zip" in VanishedZips(Layout(disk.data)).names()
        assert CacheHistory(disk.data, list).has_had(CacheRecord(), FileKey(module, FileKind.ZIP))


async def test_a_reader_writes_nothing_and_a_stopping_node_saves_what_is_pending(world, disk, monkeypatch):
    monkeypatch.setattr("p2pmods.node.pending_saves.next_tick", lambda _interval: float("inf"))
    file = disk.data / "last-needs.json"
    file.write_text("{")
    async with world.node(data=str(disk.data)) as node:
        await node.control("POST", "clean")
        assert file.read_text() == "{"
    assert "entries" in file.read_text()


@each_privacy_file
def test_exactly_the_unsaved_paths_stay_hidden_after_kills(disk, declared):
    disk.full = {disk.data}
    for path in (SECRET, OTHER_SECRET):
        HIDE[declared](disk.privacy(), path)
    disk.full = set()
    for has_traces in (True, False):
        privacy = disk.privacy()
        assert bool(disk.traces()) == has_traces
        assert all(is_hidden(privacy, declared, path) for path in (SECRET, OTHER_SECRET))
        assert privacy.may_tell_peers(PUBLIC)
        assert {file.flush() for file in privacy.files} == {None}


@each_privacy_file
@pytest.mark.parametrize("loss", ["reboot", "full", pytest.param("open", marks=pytest.mark.posix("file modes"))])
def test_unsaved_paths_stay_hidden_without_their_copy_until_the_user_follows_the_hint(disk, declared, loss):
    disk.full = {disk.data}
    HIDE[declared](disk.privacy(), OTHER_SECRET)
    if loss == "full":
        disk.full.add(disk.fallback)
    HIDE[declared](disk.privacy(), SECRET)
    if loss == "reboot":
        shutil.rmtree(disk.fallback)
    if loss == "open":
        disk.fallback.chmod(0o777)
    privacy = disk.privacy()
    assert is_hidden(privacy, declared)
    for marker in disk.data.glob("*.behind"):
        assert any(marker.name in problem for problem in privacy.to_json()["problems"])
        marker.unlink()
    assert disk.privacy().may_tell_peers(PUBLIC)


def test_a_copy_does_not_replace_what_an_earlier_release_has_saved_since(disk):
    disk.full = {disk.data}
    disk.privacy().remember_unchecked([SECRET])
    (disk.data / "unchecked.json").write_text(f'["{OTHER_SECRET}"]')
    assert disk.privacy().unchecked.all() == {SECRET, OTHER_SECRET}
    (disk.data / "unchecked.json").write_text('["*"]')
    assert disk.privacy().is_unchecked(PUBLIC)


def test_an_unsaved_release_hides_no_other_path(disk):
    privacy = disk.privacy()
    privacy.withhold([SECRET])
    disk.full = {disk.data, disk.fallback}
    privacy.evidence.record_public([SECRET])
    privacy.withhold([])
    assert disk.refused
    assert disk.privacy().may_tell_peers(PUBLIC)


@pytest.mark.parametrize("loss", ["damage", "reboot"])
def test_lost_patterns_are_reported_for_as_long_as_they_hide_everything(disk, loss):
    file, hide = disk.path(DeclaredFile.PRIVATE), HIDE[DeclaredFile.PRIVATE]
    if loss == "damage":
        file.write_text("{")
    else:
        file.with_suffix(".json.behind").touch()
    first = disk.privacy()
    hide(first, OTHER_SECRET)  # A team member's node does this as it starts.
    for privacy in (first, disk.privacy()):
        assert is_hidden(privacy, DeclaredFile.PRIVATE)
        (problem,) = privacy.to_json()["problems"]
        assert "`[]`" in problem
    file.write_text("[]")
    assert disk.privacy().may_tell_peers(PUBLIC)
    hide(disk.privacy(), "*")
    assert disk.privacy().to_json()["problems"] == []


@each_privacy_file
def test_the_hint_for_a_deleted_file_is_enough_after_a_reboot(disk, declared):
    HIDE[declared](disk.privacy(), SECRET)
    disk.delete(declared)
    HIDE[declared](disk.privacy(), OTHER_SECRET)
    shutil.rmtree(disk.fallback)
    (problem,) = disk.privacy().to_json()["problems"]
    for path in [path for path in disk.data.iterdir() if f"{path} " in problem]:
        path.unlink()
    privacy = disk.privacy()
    assert (privacy.may_tell_peers(PUBLIC), privacy.to_json()["problems"]) == (True, [])


def test_an_unguarded_file_that_is_read_only_once_is_still_saved_after_a_read_error(disk):
    file = StateFile(disk.data, DeclaredFile.ROSTER, AGREED.name)
    file.save([1])
    with disk.failing_reads():
        assert file.load(list) is None
    assert file.save([2]) is None
    assert [path.read_text() for path in sorted(file.path.parent.iterdir())] == ["[2]", "[1]"]

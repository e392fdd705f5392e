"""A full disk or a damaged state file reveals no private path, and costs no last copy."""

from __future__ import annotations

import errno
import os
import shutil
from contextlib import asynccontextmanager

import pytest

from p2pmods.config import load_config
from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.state import state_file
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.values.private_lists import lists_from_go_env
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.store.datadir.lifecycle import reason_not_to_delete
from tests.builds.projects.samples import add_project, make_quick
from tests.builds.replication.replicas import GADGET, evict_quickly, has_copy
from tests.polling import wait_until
from tests.world import WIDGET

PUBLIC = "example.net/open"
HIDE = {
    DeclaredFile.PRIVATE: lambda privacy, path: privacy.remember([lists_from_go_env({"GOPRIVATE": path})]),
    DeclaredFile.UNCHECKED: lambda privacy, path: privacy.remember_unchecked([path]),
    DeclaredFile.WITHHELD: lambda privacy, path: privacy.withhold([path]),
    DeclaredFile.FIRMLY_WITHHELD: lambda privacy, path: privacy.withhold_firmly({path}),
}
SECRET, OTHER_SECRET = "git.corp.example/secret", "git.lab.example/secret"
each_privacy_file = pytest.mark.parametrize("declared", [file for file in DeclaredFile if file.guards_privacy])


class Disk:
    """A data directory and its fallback. Those that are in `full` refuse the contents of state files."""

    def __init__(self, directory, monkeypatch):
        self.data, self.fallback = directory / "node", directory / "fallback"
        self.data.mkdir(mode=0o700)
        self.full = set()
        self.refused = set()
        self._write_atomic = state_file.write_atomic
        monkeypatch.setattr(state_file, "write_atomic", self._write)
        monkeypatch.setattr(state_file, "fallback_directory", lambda _data: self.fallback)

    def _write(self, path, data, **options):
        if path.parent in self.full:
            self.refused.add(path.name)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._write_atomic(path, data, **options)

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
    may_prefetch = declared is not DeclaredFile.UNCHECKED and privacy.may_prefetch(path)
    return not (may_prefetch or privacy.may_ask_sumdb(path) or privacy.may_tell_peers(path))


def is_remembered(node, declared):
    commands = node.node.commands
    if declared.guards_privacy:
        return is_hidden(commands.privacy, declared)
    needs = {
        DeclaredFile.USED: [need for _, need in commands.projects.used_files.recent()],
        DeclaredFile.LAST_NEEDS: commands.projects.last_copies.needed(),
    }
    return f"{GADGET}.zip" in {need.name for need in needs[declared]}


@pytest.mark.slow
@pytest.mark.parametrize("declared", DeclaredFile)
async def test_each_file_goes_through_a_full_disk_a_restart_damage_and_deletion(world, disk, declared):
    @asynccontextmanager
    async def running():
        """Run a node, which must end up serving a new public module and keeping the project's last copy."""
        async with world.node(data=str(disk.data), replicate="own") as node:
            yield node
            module = world.publish(ModuleVersion(f"example.org/new{len(world.zips)}", "v1.0.0"))
            assert (await node.file(module, "zip")).status_code == 200
            await node.control("POST", "clean")
            assert has_copy(node, WIDGET)
        assert reason_not_to_delete(disk.data) is None

    file = disk.data / declared.file_name
    world.publish(), world.publish(GADGET)
    make_quick(world), evict_quickly(world)
    disk.full = {disk.data}
    async with running() as node:
        for module in (WIDGET, GADGET):
            assert (await node.file(module, "zip")).status_code == 200
        await add_project(world, node, WIDGET)
        old = await add_project(world, node, GADGET, name="old")
        await wait_until(lambda: has_copy(node, WIDGET) and has_copy(node, GADGET))
        world.upstream.remove(WIDGET)
        if declared.guards_privacy:
            HIDE[declared](node.node.commands.privacy, SECRET)
        await node.control("POST", "clean")
        await wait_until(lambda: file.name in disk.refused and is_remembered(node, declared))
        assert reason_not_to_delete(disk.data) is None
        await node.control("POST", "projects", {"action": "remove", "project": str(old)})
        disk.full = set()
        await wait_until(lambda: file.exists() and not disk.traces())
    async with running() as node:
        assert is_remembered(node, declared)
        assert node.node.commands.privacy.may_tell_peers(PUBLIC)
    file.write_text("{")
    async with running() as node:
        assert is_remembered(node, declared) == (declared is not DeclaredFile.USED)
    assert "{" in [path.read_text() for path in disk.data.glob(f"{file.name}*")]
    file.unlink()
    async with running() as node:
        assert node.node.commands.privacy.may_tell_peers(PUBLIC)
        assert (await node.status())["private"]["problems"] == []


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
    privacy.assume_public([SECRET])
    privacy.withhold([])
    assert disk.refused
    assert disk.privacy().may_tell_peers(PUBLIC)

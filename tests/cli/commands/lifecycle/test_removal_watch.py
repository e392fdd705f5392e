"""A node ends and cleans up once its program and its data are both deleted, and in no other case."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from types import SimpleNamespace

import psutil
import pytest
import trio

from p2pmods.builds.projects.go_cache.cache_history import CacheHistory
from p2pmods.builds.projects.go_cache.cache_writer import CacheWriter
from p2pmods.builds.projects.go_cache.clone_hints import CloneHints, has_hints
from p2pmods.builds.sessions.client_process import is_alive
from p2pmods.cli.client.settings_and_store import load_settings
from p2pmods.cli.commands.lifecycle import removal_watch
from p2pmods.cli.commands.lifecycle.removal_watch import RemovalWatch, WatchedFile
from p2pmods.cli.installer.go.editor import ADDED_FILE, read_env_file
from p2pmods.cli.installer.service import managers
from p2pmods.cli.installer.service.settings import ServiceSettings, find_restarter, settings_file, write_settings
from p2pmods.config.state.setup_record import SetupRecord, write_setup_record
from p2pmods.store.module_cache import ModuleCache
from simulations.ports import free_port
from tests.polling import wait_until_sync
from tests.product_source import ROOT
from tests.scripts import script

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("deleting a running program")]

OWN_PROXY = "http://127.0.0.1:1/corp"
NODE, TOKEN = "http://127.0.0.1:2", "a" * 32
LASTING = ("lock", "index.sqlite", "identity.key")
STRICT = f"GOPROXY={NODE}/{TOKEN}\nGOPRIVATE=corp.example\nGONOPROXY=p2pmods\n"


def add_hint(home, data):
    cache = ModuleCache(home / "other-cache")
    cache.directory.mkdir(mode=0o755)
    history = CacheHistory(data, list)
    history.record(cache)
    history.save()
    CloneHints(data).add(cache, CacheWriter(cache, lambda: False), ["github.com/acme/lib"])
    return cache.directory


@pytest.fixture
async def machine(home, monkeypatch, nursery, autojump_clock):
    """A strict setup under systemd, whose node has been running for a minute."""

    async def run_inline(function, *arguments, **_options):
        return function(*arguments)

    machine = SimpleNamespace(data=home / "data", program=home / "program", goenv=home / "goenv")
    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    monkeypatch.setenv("GOENV", str(machine.goenv))
    machine.goenv.write_text(STRICT)
    write_setup_record(machine.data, SetupRecord(NODE, f"{NODE}/{TOKEN}", OWN_PROXY, OWN_PROXY, TOKEN))
    (machine.data / ADDED_FILE).write_text('{"GOPRIVATE": ["corp.example"]}')
    for file in (machine.program, *(machine.data / name for name in LASTING)):
        file.touch()
    machine.cache = add_hint(home, machine.data)
    machine.calls = []
    monkeypatch.setattr(managers, "_run", lambda *words: machine.calls.append(" ".join(words[2:])))
    monkeypatch.setattr(managers, "service_manager", managers.Systemd)
    machine.units = managers.Systemd()._unit.parent
    machine.units.mkdir(parents=True)
    for name in ("p2pmods.service", "p2pmods.socket"):
        (machine.units / name).write_text(managers.UNIT_MARKER)
    write_settings(ServiceSettings({"data": str(machine.data)}, {}))
    config = load_settings({"data": str(machine.data), "listen": "127.0.0.1:2"})
    machine.watch = RemovalWatch([machine.program], config, is_service=True)
    nursery.start_soon(machine.watch.wait)
    await trio.sleep(60)
    return machine


async def ends_within(machine, seconds):
    await trio.sleep(seconds)
    return machine.watch.is_removed


@pytest.mark.parametrize("order", [list, reversed])
async def test_only_both_deletions_end_the_node_and_undo_the_setup(machine, order, autojump_clock):
    first, second = order([machine.program.unlink, lambda: shutil.rmtree(machine.data)])
    first()
    assert not await ends_within(machine, 600)
    assert (machine.goenv.read_text() == STRICT) == machine.data.exists()
    second()
    (machine.data / "tmp" / "sumdb").mkdir(parents=True)
    assert await ends_within(machine, 30)
    assert read_env_file(machine.goenv) == {"GOPROXY": OWN_PROXY, "GOPRIVATE": "corp.example"}
    machine.watch.clean_up()
    assert not has_hints(machine.cache)
    assert not any(path.exists() for path in (machine.data, machine.units, settings_file()))
    assert machine.calls == ["stop p2pmods.socket", "daemon-reload"]


async def test_a_program_that_is_replaced_for_a_moment_does_not_count(machine, autojump_clock):
    shutil.rmtree(machine.data)
    for _ in range(5):
        machine.program.unlink()
        await trio.sleep(9)
        machine.program.touch()
        assert not await ends_within(machine, 6)


async def test_a_node_that_is_stopped_keeps_its_service_and_with_its_data_also_the_hint(machine, autojump_clock):
    machine.watch.clean_up()
    assert has_hints(machine.cache)
    shutil.rmtree(machine.data)
    machine.watch.clean_up()
    assert not has_hints(machine.cache)
    assert settings_file().exists()
    assert not machine.calls


async def test_modules_that_the_user_has_spared_stay(machine, autojump_clock):
    (machine.data / "modules").mkdir()
    for file in (machine.program, *(machine.data / name for name in LASTING)):
        file.unlink()
    assert await ends_within(machine, 30)
    machine.watch.clean_up()
    assert (machine.data / "modules").exists()


async def test_a_proxy_that_the_user_has_chosen_since_stays(machine, autojump_clock):
    machine.goenv.write_text("GOPROXY=off\n")
    machine.program.unlink()
    shutil.rmtree(machine.data)
    assert await ends_within(machine, 30)
    assert machine.goenv.read_text() == "GOPROXY=off\n"


async def test_the_only_proxy_stays_until_gos_settings_can_be_restored(machine, home, monkeypatch, autojump_clock):
    with monkeypatch.context() as patch:
        (home / "broken").mkdir()
        script(home / "broken" / "go", "raise SystemExit(1)")
        patch.setenv("PATH", str(home / "broken"))
        machine.program.unlink()
        shutil.rmtree(machine.data)
        assert not await ends_within(machine, 30)
    assert await ends_within(machine, 120)


def test_a_file_on_a_lost_disk_is_not_deleted(tmp_path, monkeypatch):
    disk = tmp_path / "disk"
    monkeypatch.setattr(removal_watch, "listed_mounts", lambda: {"/", str(disk)})
    (disk / "data").mkdir(parents=True)
    (disk / "data" / "lock").touch()
    file = WatchedFile(disk / "data" / "lock")
    disk.rename(tmp_path / "unmounted")
    assert not file.is_deleted()
    disk.mkdir()
    assert not file.is_deleted()
    (tmp_path / "unmounted").rename(disk)
    shutil.rmtree(disk / "data")
    assert file.is_deleted()
    (disk / "data").symlink_to("data")  # This fails with another error than a missing file does.
    assert not file.is_deleted()


@pytest.mark.waits
@pytest.mark.usefixtures("node_processes")
@pytest.mark.parametrize("is_killed", [False, True])
def test_the_three_processes_of_a_background_node_exit(home, is_killed):
    package, data = home / "site" / "p2pmods", home / "data"
    shutil.copytree(ROOT, package)
    data.mkdir()
    (data / "config.toml").write_text(f'listen = "127.0.0.1:{free_port()}"\nmesh = false\nupstream = "off"\n')
    cache = add_hint(home, data)
    environ = {**os.environ, "PYTHONPATH": str(package.parent), "P2PMODS_DATA": str(data)}
    subprocess.run([sys.executable, "-P", "-m", "p2pmods", "start"], env=environ, check=True, capture_output=True)
    restarter = find_restarter()
    processes = [restarter, *restarter.children(recursive=True)]
    try:
        assert len(processes) >= 3
        # Without `__main__.py`, the copy still hides the package that the tests use.
        for path in package.iterdir():
            if path.name != "__init__.py":
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        shutil.rmtree(data)
        if is_killed:
            processes[1].kill()
        wait_until_sync(lambda: not any(map(is_alive, processes)), timeout=90)
    finally:
        for process in filter(is_alive, processes):
            process.kill()
        psutil.wait_procs(processes, timeout=0)
    assert not data.exists()
    assert is_killed or not (has_hints(cache) or list(settings_file().parent.glob("service.*")))

"""The watcher adapts to changes that give no sign of a new command."""

from __future__ import annotations

import os
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import psutil
import pytest
import trio
import trio.testing

from p2pmods.builds.sessions import build_processes, build_watcher
from p2pmods.builds.sessions.build_processes import BuildScanner
from p2pmods.builds.sessions.build_start_detector import PollingWatcher
from p2pmods.builds.sessions.build_watcher import BuildWatcher, Subscription
from tests.polling import wait_until

HOUR = 3600.0


@asynccontextmanager
async def running_watcher(monkeypatch, directory, open_detector, scan):
    """Run a watcher of `directory` that gets its commands from `scan`, with a subscriber that is in no hurry."""
    monkeypatch.setattr(build_watcher, "open_watcher", open_detector)
    monkeypatch.setattr(build_watcher, "_scan", lambda *_: (scan(), None))
    monkeypatch.setattr(build_watcher, "next_tick", lambda interval: trio.current_time() + interval)
    monkeypatch.setattr(BuildWatcher, "_default_directories", lambda _: ([directory], directory / "clones"))
    monkeypatch.setattr(BuildWatcher, "_track", AsyncMock())
    watcher = BuildWatcher(Mock(), {"GOENV": "off"}, Mock(), HOUR)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watcher.run)
        await trio.testing.wait_all_tasks_blocked()
        with watcher.subscribed(Subscription(AsyncMock(), HOUR, HOUR)):
            yield watcher
            nursery.cancel_scope.cancel()


async def test_later_subscriber_shortens_the_polling_interval(tmp_path, monkeypatch):
    def open_resting(interval):
        detector = PollingWatcher(interval)
        detector._rest = HOUR  # as after listing a huge directory
        detector._wait_for_change = check
        return detector

    scan, check = Mock(return_value=[]), AsyncMock(side_effect=trio.sleep_forever)
    async with running_watcher(monkeypatch, tmp_path, open_resting, scan) as watcher:
        await wait_until(lambda: scan.called)
        assert not check.called
        with watcher.subscribed(Subscription(AsyncMock(), 0.001, HOUR)):
            await wait_until(lambda: check.called)


async def test_new_temporary_directory_causes_one_more_scan(tmp_path, monkeypatch):
    own = str(tmp_path / "own")
    build = SimpleNamespace(command=SimpleNamespace(settings={}, environment={"TMPDIR": own, "TMP": own}))
    scan, wait = Mock(side_effect=[[build], [build]]), AsyncMock(side_effect=trio.sleep_forever)
    monkeypatch.setattr(PollingWatcher, "_wait_for_change", wait)
    async with running_watcher(monkeypatch, tmp_path, PollingWatcher, scan):
        await wait_until(lambda: wait.called)
    assert scan.call_count == 2


def test_known_command_is_reported_again_after_a_toolchain_switch(monkeypatch):
    executable = Mock()
    monkeypatch.setattr(psutil, "pids", lambda: [os.getpid()])
    monkeypatch.setattr(build_processes, "process_name", lambda _: "go")
    monkeypatch.setattr(build_processes, "go_executable", executable)
    monkeypatch.setattr(build_processes, "_is_fork", lambda _: False)
    monkeypatch.setattr(build_processes, "_may_download", lambda _: True)
    monkeypatch.setattr(build_processes, "_inspect", lambda process, path, _: Mock(process=process, program=path))
    scanner = BuildScanner({}, HOUR)
    for program in (Path("installed/go"), Path("downloaded/go")):
        executable.return_value = program
        assert [running.program for running in scanner.scan(is_full=False)] == [program]
        assert scanner.scan(is_full=False) == []


@pytest.fixture
def machine(monkeypatch):
    """A scanner that has seen the processes in `names`. The newest of them is the last one."""
    names = {7: "sh", 103: "sh", 100: "sh"}
    listing = Mock(side_effect=lambda: list(names))
    monkeypatch.setattr(psutil, "pids", listing)
    monkeypatch.setattr(psutil, "Process", lambda pid: Mock(pid=pid))
    monkeypatch.setattr(build_processes, "last_pid", lambda: list(names)[-1])
    monkeypatch.setattr(build_processes, "process_name", lambda pid: names.get(pid, ""))
    monkeypatch.setattr(build_processes, "go_executable", lambda _: Path("go"))
    monkeypatch.setattr(build_processes, "_is_fork", lambda _: False)
    monkeypatch.setattr(build_processes, "_may_download", lambda _: True)
    monkeypatch.setattr(build_processes, "_inspect", lambda process, path, _: Mock(process=process, program=path))
    scanner = BuildScanner({}, HOUR)
    assert not scanner.is_current()
    assert scanner.scan(is_full=False) == []
    listing.reset_mock()
    return SimpleNamespace(names=names, listing=listing, scanner=scanner)


def test_other_programs_do_not_make_the_scanner_list_all_processes(machine):
    assert machine.scanner.is_current()
    machine.names[102] = "ls"
    assert machine.scanner.is_current()
    assert not machine.listing.called
    machine.names[104] = "compile"
    assert not machine.scanner.is_current()


@pytest.mark.parametrize("pid", [101, 103, 5, 9000], ids=["next", "reused", "wrapped", "distant"])
def test_new_command_is_found_whatever_its_process_id(machine, pid):
    machine.names.pop(pid, None)
    machine.names[pid] = "go"
    assert not machine.scanner.is_current()
    assert [running.process.pid for running in machine.scanner.scan(is_full=False)] == [pid]
    assert machine.scanner.is_current()


def test_recent_process_that_becomes_go_is_found(machine):
    machine.names[100] = "go"
    machine.scanner.recheck_recent()
    assert not machine.scanner.is_current()
    assert len(machine.scanner.scan(is_full=False)) == 1


def test_processes_are_listed_if_the_system_hides_its_last_id(machine, monkeypatch):
    monkeypatch.setattr(build_processes, "last_pid", lambda: None)
    assert machine.scanner.is_current()
    machine.names[101] = "go"
    assert not machine.scanner.is_current()

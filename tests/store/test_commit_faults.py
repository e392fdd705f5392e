"""A commit that fails or is killed at any step leaves the old state or the new one, and no stray files."""

from __future__ import annotations

import errno
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.base.errors import StoreError
from tests.disks import Fault
from tests.store.crashing import ERRORS, FAULTY_CALL, IDLE_CALLS, STEPS
from tests.store.opening import open_store
from tests.store.samples import content_of, key, put, put_all, verified

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.store.store import Store

REPOSITORY = Path(__file__).parents[2]


@pytest.fixture
def template(tmp_path: Path) -> Path:
    """A data directory that contains one `.mod` file."""
    data = tmp_path / "template"
    store = open_store(data)
    put(store, key("mod"), proven=True)
    store.close()
    return data


def check_old_or_new(data: Path) -> bool:
    """Check the store after a crash, and return whether the zip was committed.

    The `.mod` must be present, the zip must be complete or absent, and a new commit must succeed.
    """
    store = open_store(data)
    try:
        assert not list((data / "tmp").iterdir())
        mod = trio.run(store.get, key("mod"))
        assert mod is not None
        zipped = trio.run(store.get, key("zip"))
        path = store.modules / key("zip").url_path
        assert (zipped is not None) == path.exists()
        if zipped is not None:
            assert path.read_bytes() == content_of(key("zip"))
        assert not list((data / "quarantine").iterdir())
        assert put(store, key("zip"), proven=True).proven
        put(store, key("info"))
        assert (path.parent / "list").read_text() == "v1.2.3\n"
        return zipped is not None
    finally:
        store.close()


def break_commits(template: Path, mode: str, *wrapper: str) -> tuple[dict[str, bool], str]:
    """Run `crashing.py` and check every store that it leaves. Return whether each has the zip, and the output."""
    results = template.with_name("results")
    results.mkdir()
    done = subprocess.run(
        [*wrapper, sys.executable, "-B", "-m", "tests.store.crashing", mode, str(template), str(results)],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return {path.name: check_old_or_new(path) for path in results.iterdir()}, done.stdout


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="kills forked processes")
def test_kill_at_every_step_of_a_commit_leaves_the_old_or_the_new(template: Path) -> None:
    outcomes, _ = break_commits(template, "steps")
    assert len(outcomes) > 30
    assert not outcomes["replace-1-before"]
    assert outcomes["replace-1-after"]


# Faults injected into system calls with strace, including SQLite's calls


def strace(faults: dict[str, str]) -> list[str]:
    """Return the start of a command line that injects a fault into each of these system calls."""
    command = ["strace", "-f", "-o", os.devnull, f"--trace={','.join(faults)}"]
    command += [f"--inject={call}:{fault}:when={FAULTY_CALL}" for call, fault in faults.items()]
    if shutil.which("strace") is None:
        pytest.skip("strace is missing")
    trial = subprocess.run([*command, "true"], capture_output=True, text=True, check=False)
    if trial.returncode != 0:
        pytest.skip(f"strace does not work here: {trial.stderr[:200]}")
    return command


@pytest.mark.slow
def test_kill_at_every_disk_system_call_leaves_a_consistent_store(template: Path) -> None:
    outcomes, _ = break_commits(template, "kills", *strace(dict.fromkeys(IDLE_CALLS, "signal=KILL")))
    assert not outcomes["fsync-1"]
    assert {"rename-1", "pwrite64-1"} <= set(outcomes)
    assert any(outcomes.values())


@pytest.mark.slow
def test_disk_error_in_any_system_call_is_reported_clearly(template: Path) -> None:
    faults = {call: f"error={name}" for call, name in ERRORS.items()}
    outcomes, output = break_commits(template, "errors", *strace(faults))
    reports = dict(re.findall(r"^(\w+-\d+) (.*)$", output, re.MULTILINE))
    assert {f"{call}-1" for call in ERRORS} <= set(reports) == set(outcomes)
    for name, report in reports.items():
        assert report == "committed" or ("I/O error" if name.startswith("fsync") else "full") in report, name


# Faults injected without strace, which works on every operating system


def faults(store: Store, step: str, number: int) -> Iterator[tuple[Fault, StoreError | None]]:
    """Commit the zip once for each call of `os.<step>` that a commit makes, failing that call."""
    for count in range(1, 100):
        with pytest.MonkeyPatch.context() as monkeypatch:
            fault = Fault(monkeypatch, step, count, number)
            raised = None
            try:
                put(store, key("zip"), proven=True)
            except StoreError as error:
                raised = error
        yield fault, raised
        store.remove(key("zip").module)
        store.lift_tombstone(key("zip").module)
        if not fault.hit:
            return


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO, errno.EDQUOT])
@pytest.mark.parametrize("step", [step for step in STEPS if step not in ("close", "unlink")])
async def test_a_failing_step_is_a_clear_error_and_leaves_nothing_behind(
    store: Store, data: Path, step: str, number: int
) -> None:
    failures = 0
    for fault, raised in faults(store, step, number):
        assert not list((data / "tmp").iterdir())
        found = await store.get(key("zip"))
        if raised is not None:
            failures += 1
            assert fault.hit
            assert re.search("full|I/O error|quota", str(raised)), raised
            assert found is None
        else:
            assert found is not None
    assert failures > 0 or step in ("fstat", "lstat", "mkdir")


def test_short_writes_are_continued(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    real = os.write
    monkeypatch.setattr(os, "write", lambda descriptor, data: real(descriptor, bytes(data)[:7]))
    stored = put(store, key("zip"))
    monkeypatch.undo()
    assert stored.path.read_bytes() == content_of(key("zip"))


def test_failed_fsync_is_not_retried(store: Store, data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    temp = store.temp()
    temp.write(content_of(key("zip")))
    fault = Fault(monkeypatch, "fsync", 1, errno.EIO)
    with pytest.raises(StoreError, match="I/O error"):
        temp.sync()
    assert fault.hit
    assert not list((data / "tmp").iterdir())
    with pytest.raises(StoreError):
        store.commit(verified(key("zip"), content_of(key("zip"))), temp)
    assert store.get_nowait(key("zip")) is None


def test_verified_file_is_still_readable_when_the_disk_is_full(
    store: Store, data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    content = content_of(key("zip"))
    with store.temp() as temp:
        temp.write(content[:50])
        Fault(monkeypatch, "write", 1, errno.ENOSPC)
        temp.write(content[50:])
        monkeypatch.undo()
        assert not list((data / "tmp").iterdir())  # The partial file's space was freed.
        assert temp.pread(0, 1 << 20) == content
        temp.sync()
        with pytest.raises(StoreError, match="disk is full"):
            store.commit(verified(key("zip"), content), temp)
        descriptor = temp.open()
    with os.fdopen(descriptor, "rb") as stream:
        stream.seek(0)
        assert stream.read() == content
    assert store.get_nowait(key("zip")) is None


def test_error_names_the_cause_when_every_spill_location_is_full(
    store: Store, data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_disk_full(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(tempfile, "TemporaryFile", fail_disk_full)
    monkeypatch.setattr(os, "memfd_create", fail_disk_full, raising=False)
    with store.temp() as temp:
        Fault(monkeypatch, "write", 1, errno.ENOSPC)
        with pytest.raises(StoreError, match="disk is full"):
            temp.write(b"x")
    assert not list((data / "tmp").iterdir())


async def test_descriptor_exhaustion_is_not_treated_as_corruption(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    stored = put(store, key("zip"))
    os.utime(stored.path, (1, 1))
    Fault(monkeypatch, "open", 1, errno.EMFILE)
    assert await store.get(key("zip")) is None
    monkeypatch.undo()
    assert await store.get(key("zip")) is not None
    assert store.counts.statistics().quarantined == 0


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    path = tmp_path / "small"
    path.mkdir()
    options = "size=600k,nr_inodes=60,mode=0700"
    if os.name == "nt" or shutil.which("mount") is None:
        pytest.skip("no mount command")
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", options, "none", str(path)], capture_output=True, check=False
    )
    if mounted.returncode != 0:
        pytest.skip("may not mount a tmpfs")
    yield path
    subprocess.run(["umount", str(path)], check=True)


@pytest.mark.parametrize("what", ["bytes", "inodes"])
async def test_store_works_on_a_real_full_disk(small_disk: Path, what: str) -> None:
    data = small_disk / "data"
    store = open_store(data)
    put_all(store)
    fillers = []
    try:
        for number in range(1000):
            filler = small_disk / f"filler{number}"
            fillers.append(filler)
            filler.write_bytes(bytes(4096 if what == "bytes" else 0))
    except OSError:
        pass  # The disk is now full, as intended.
    other = key("zip", key("zip").module.__class__("example.com/other", "v1.0.0"))
    with store.temp() as temp:
        temp.write(content_of(other))
        with pytest.raises(StoreError, match="disk is full"):
            store.commit(verified(other, content_of(other)), temp)
        assert temp.pread(0, 1 << 20) == content_of(other)
    assert await store.get(key("zip")) is not None
    for filler in fillers:
        filler.unlink(missing_ok=True)
    assert put(store, other) == await store.get(other)
    store.close()


@pytest.mark.posix("there is no fsync of a directory")
@pytest.mark.parametrize("kind", ["mod", "zip"])
def test_commit_syncs_the_file_then_renames_then_syncs_the_directory(
    store: Store, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    put(store, key("info"))  # This creates the directories.
    events: list[tuple[str, int]] = []
    fsync, replace = os.fsync, os.replace

    def synced(descriptor: int) -> None:
        fsync(descriptor)
        events.append(("sync", os.fstat(descriptor).st_ino))

    def renamed(source: Path, target: Path) -> None:
        replace(source, target)
        events.append(("rename", os.lstat(target).st_ino))

    monkeypatch.setattr(os, "fsync", synced)
    monkeypatch.setattr(os, "replace", renamed)
    content = content_of(key(kind))
    if kind == "mod":
        stored = store.commit(verified(key(kind), content), content)
    else:
        with store.temp() as temp:
            temp.write(content)
            stored = store.commit(verified(key(kind), content), temp)
    file, directory = stored.path.stat().st_ino, stored.path.parent.stat().st_ino
    assert events[:3] == [("sync", file), ("rename", file), ("sync", directory)]

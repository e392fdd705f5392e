"""Background work adds nothing to a module cache that any program is deleting, but keeps up with `go`."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from contextlib import suppress
from types import SimpleNamespace

import pytest

from p2pmods.base.system import deletion_watch
from p2pmods.builds.projects.go_cache.cache_writer import CacheBeingCleaned, CacheWriter
from p2pmods.builds.projects.go_cache.clone_hints import CloneHints
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.module_cache import ModuleCache

DELETIONS = {
    "rm": 'rm -rf "$0"',
    "chmod and rm": 'chmod -R u+w "$0" && rm -r "$0"',
    "find": 'find "$0" -delete',
    "go clean": 'GOMODCACHE="$0" GOFLAGS= go clean -modcache',
    "Python": f'"{sys.executable}" -S -c "import shutil, sys; shutil.rmtree(sys.argv[1])" "$0"',
}


def make_cache(directory, files=2):
    for top in ("a.example", "z.example", "cache/download/corp.example", "cache/vcs/clone"):
        for name in "abc":
            (directory / top / name).mkdir(parents=True)
            for number in range(files):
                (directory / top / name / str(number)).touch()
    directory.chmod(0o755)
    return ModuleCache(directory)


def add_module(cache, name="new"):
    key = FileKey(ModuleVersion(f"corp.example/{name}", "v1.0.0"), FileKind.MOD)
    return CacheWriter(cache, lambda: False, may_create=False).add(key, [b"module new\n"], None)


def add_stub(cache):
    writer = CacheWriter(cache, lambda: False, may_create=False)
    CloneHints(cache.directory.parent).add(cache, writer, ["github.com/acme/lib"])


@pytest.fixture
def waits(monkeypatch):
    """Make every change count as recent, and call `waits.meanwhile` in place of each wait."""
    waits = SimpleNamespace(count=0, meanwhile=lambda: None)

    def sleep(_seconds):
        waits.count += 1
        waits.meanwhile()

    clock = SimpleNamespace(time=float, monotonic=lambda: waits.count, sleep=sleep)
    monkeypatch.setattr(deletion_watch, "time", clock)
    return waits


def delete_in_steps(directory, arrange):
    for name in arrange(os.listdir(directory)):
        if (directory / name).is_dir():
            yield from delete_in_steps(directory / name, arrange)
        else:
            yield (directory / name).unlink()
    yield directory.rmdir()


@pytest.mark.slow
@pytest.mark.parametrize("add", [add_module, add_stub])
@pytest.mark.parametrize("arrange", [list, sorted, reversed])
@pytest.mark.parametrize("part", ["", "cache"])
def test_a_deletion_succeeds_at_whichever_step_the_node_comes(tmp_path, waits, add, arrange, part):
    for done in range(1, 21 if part else 43, 2):
        cache = make_cache(tmp_path / str(done))
        steps = delete_in_steps(cache.directory / part, arrange)
        for _ in range(done):
            next(steps)
        waits.meanwhile = lambda steps=steps: [next(steps, None) for _ in range(2)]
        with suppress(CacheBeingCleaned, FileNotFoundError):
            add(cache)
        list(steps)
        assert not (cache.directory / part).exists()


def test_many_files_wait_only_once_and_a_download_does_not_stop_them(tmp_path, waits):
    cache = make_cache(tmp_path / "mod")
    temporary = cache.download / "corp.example" / "list123.tmp"
    temporary.touch()
    waits.meanwhile = lambda: temporary.exists() and temporary.rename(temporary.with_name("list"))
    assert all(add_module(cache, f"new{number}") for number in range(10))
    assert waits.count <= 3, "The download has changed the front once, and one directory was new to the watch."


@pytest.mark.slow
@pytest.mark.go
@pytest.mark.posix("a shell")
@pytest.mark.parametrize("deletion", DELETIONS)
def test_real_deletions_succeed(tmp_path, deletion):
    chance = random.Random(deletion)
    for add in (add_module, add_stub) * 3:
        cache = make_cache(tmp_path / "mod", files=100)
        directories = [path for path in cache.directory.rglob("[a-c]") if path.is_dir()]
        reached = chance.choice(directories)
        with subprocess.Popen(["sh", "-c", DELETIONS[deletion], cache.directory], cwd=tmp_path) as process:
            while reached.exists() and process.poll() is None:
                pass
            with suppress(CacheBeingCleaned, FileNotFoundError):
                add(cache)
        assert process.returncode == 0
        assert not cache.directory.exists()

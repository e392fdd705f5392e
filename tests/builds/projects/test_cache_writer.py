"""Additions to Go's module cache disturb neither its files, nor its owner, nor `go clean -modcache`."""

from __future__ import annotations

import os
from itertools import count, pairwise
from types import SimpleNamespace

import pytest

from p2pmods.builds.projects.go_cache import cache_writer
from p2pmods.builds.projects.go_cache.cache_writer import CacheBeingCleaned, CacheWriter
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.store.module_cache import ModuleCache
from tests.builds.projects.samples import HASH
from tests.store.module_caches import add_file
from tests.world import WIDGET, quick_zip

ZIP = FileKey(WIDGET, FileKind.ZIP)
CONTENT = quick_zip(WIDGET, {"widget.go": b"package widget\n"})


@pytest.fixture(params=["unnamed files", "temporary names"])
def cache(tmp_path, request, monkeypatch):
    if request.param == "temporary names":
        monkeypatch.setattr(cache_writer, "_open_unnamed", lambda _directory: None)
    return ModuleCache(tmp_path / "mod")


def test_content_with_another_hash_leaves_no_file(cache):
    CacheWriter(cache, lambda: False).add(ZIP, [CONTENT], HASH)
    assert not list(cache.directory.rglob("v1*"))


def test_a_file_that_go_writes_meanwhile_stays(cache):
    key = FileKey(WIDGET, FileKind.MOD)

    def content():
        add_file(cache, key, b"module theirs\n")
        yield b"module ours\n"

    CacheWriter(cache, lambda: False).add(key, content(), None)
    assert cache.find(key).read_bytes() == b"module theirs\n"


def test_the_background_creates_no_cache(cache):
    with pytest.raises(FileNotFoundError):
        CacheWriter(cache, lambda: False, may_create=False).add(ZIP, [CONTENT], None)
    assert not cache.directory.exists()


def test_a_leftover_directory_does_not_become_trusted(cache):
    cache.unpacked(WIDGET).mkdir(parents=True)
    CacheWriter(cache, lambda: False).add(ZIP, [CONTENT], None)
    assert (cache.has(ZIP), cache.recorded_h1(ZIP)) == (True, None)


@pytest.mark.posix("user IDs")
def test_the_cache_of_another_user_is_refused(cache, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(PermissionError):
        CacheWriter(cache, lambda: False).add(ZIP, [CONTENT], None)
    assert not cache.directory.exists()


@pytest.mark.parametrize("step", range(10))
def test_no_name_appears_once_a_clean_has_started(cache, tmp_path, monkeypatch, step):
    monkeypatch.setattr(cache_writer, "time", SimpleNamespace(monotonic=count().__next__, thread_time=float))
    seen = []

    def is_cleaning():
        seen.append(set(tmp_path.rglob("*")))
        return len(seen) > step

    with pytest.raises(CacheBeingCleaned):
        CacheWriter(cache, is_cleaning).add(ZIP, [CONTENT], None)
    assert set(tmp_path.rglob("*")) <= seen[-1]
    assert all(len(after - before) <= 1 for before, after in pairwise(seen))

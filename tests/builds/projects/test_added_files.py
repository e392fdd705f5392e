"""Deleting a file that the node has added to Go's module cache removes its traces, and nothing else."""

from __future__ import annotations

import os

import pytest

from p2pmods.builds.projects.go_cache import added_files
from p2pmods.builds.projects.go_cache.added_files import delete_addition, new_addition
from p2pmods.store.module_cache import ModuleCache
from tests.store.module_caches import add_file
from tests.store.samples import WIDGET, key

MAX_LIST_SIZE = 32


@pytest.fixture
def cache(tmp_path):
    return ModuleCache(tmp_path)


def add(cache, file):
    addition = new_addition(cache, file, None)
    path = add_file(cache, file)
    os.utime(path, ns=(addition.modified, addition.modified))
    return path, addition


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(f"v0.1.0\n{WIDGET.version}\nv1.2.30\n", "v0.1.0\nv1.2.30\n", id="listed"),
        pytest.param("v0.1.0\n", None, id="not listed"),
        pytest.param(f"{WIDGET.version}\n".ljust(MAX_LIST_SIZE, "v"), None, id="too long to be read whole"),
    ],
)
def test_list_of_versions_is_written_only_to_remove_the_deleted_one(cache, monkeypatch, before, after):
    monkeypatch.setattr(added_files, "_MAX_LIST_SIZE", MAX_LIST_SIZE)
    path, addition = add(cache, key("mod"))
    listing = path.with_name("list")
    listing.write_bytes(before.encode())
    os.utime(listing, (1000, 1000))
    delete_addition(cache, key("mod"), addition)
    assert not path.exists()
    assert listing.read_text() == (after or before)
    assert (listing.stat().st_mtime == 1000) is (after is None)


@pytest.mark.parametrize("seconds", [-2, 2])
def test_file_with_another_time_stays(cache, seconds):
    path, addition = add(cache, key("mod"))
    modified = addition.modified + seconds * 10**9
    os.utime(path, ns=(modified, modified))
    delete_addition(cache, key("mod"), addition)
    assert path.exists()


def test_empty_directories_are_removed_up_to_the_download_directory(cache):
    _, addition = add(cache, key("zip"))
    delete_addition(cache, key("zip"), addition)
    assert list(cache.download.iterdir()) == []

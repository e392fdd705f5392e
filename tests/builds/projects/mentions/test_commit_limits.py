"""The search of a commit stays within its limits, and is complete whenever they allow that."""

from __future__ import annotations

import os

import pytest

from p2pmods.builds.projects.git.commits import CommitReader
from p2pmods.builds.projects.git.repository import Repository
from p2pmods.builds.projects.mentions import commit_search
from p2pmods.builds.projects.mentions.commit_search import CommitSearch
from simulations.virtual.git_repos import git
from tests.builds.projects.samples import write_files

pytestmark = pytest.mark.posix("the tests run Git with a Unix PATH")

SIZE = 100
FILES = {f"{number}.sh": f"GOPRIVATE=corp{number}.example\n".rjust(SIZE, "#") for number in range(4)}
TOTAL_SIZE = SIZE * len(FILES)


async def is_complete(directory, search):
    git(directory, "init", "-q")
    git(write_files(directory, FILES), "add", ".")
    git(directory, "commit", "-qm", "change")
    [commit] = (branch.read_text().strip() for branch in (directory / ".git/refs/heads").iterdir())
    reader = CommitReader(Repository.at(directory), {"PATH": os.environ["PATH"]}, 60)
    results = await search.search(reader, [commit])
    return results[commit].is_complete


@pytest.mark.parametrize(("limit", "expected"), [(TOTAL_SIZE - 1, False), (TOTAL_SIZE, True)])
async def test_one_call_reads_up_to_its_limit(tmp_path, monkeypatch, limit, expected):
    monkeypatch.setattr(commit_search, "MAX_SEARCHED_SIZE", limit)
    assert await is_complete(tmp_path, CommitSearch()) is expected


@pytest.mark.parametrize(
    ("limit", "value", "expected"),
    [("_BATCH_SIZE", 2 * SIZE, [2, 2]), ("_BATCH_SIZE", TOTAL_SIZE, [4]), ("_MAX_BATCH_BLOBS", 3, [3, 1])],
)
async def test_each_git_command_returns_as_many_blobs_as_fit(tmp_path, monkeypatch, limit, value, expected):
    counts, read_objects = [], CommitReader.objects

    async def count(reader, names):
        counts.append(len(names))
        return await read_objects(reader, names)

    monkeypatch.setattr(CommitReader, "objects", count)
    monkeypatch.setattr(commit_search, limit, value)
    assert await is_complete(tmp_path, CommitSearch())
    assert counts == expected


async def test_texts_of_all_batches_share_one_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(commit_search, "_BATCH_SIZE", SIZE)
    monkeypatch.setattr(commit_search, "MAX_TOTAL_TEXT_SIZE", 2 * SIZE)
    search = CommitSearch()
    assert not await is_complete(tmp_path, search)
    assert sum(map(len, search._texts.values())) == 2 * SIZE

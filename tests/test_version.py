"""Every commit has its own version, however the sources were obtained."""

from __future__ import annotations

import os
import random
import re
import shutil
import subprocess
from itertools import combinations
from pathlib import Path

import pytest
from packaging.version import Version

import p2pmods.version
from p2pmods.mesh.messages import Identify
from p2pmods.version import ARCHIVE_FILE, LAST_RELEASE, STAMP_FILE, find_version, is_older, short_version

ROOT = Path(__file__).parents[1]
ARCHIVE_FORMAT = "$Format:%ct %H %(describe:tags,match=v[0-9]*.[0-9]*.[0-9]*,exclude=v*[!0-9.]*)$\n"

pytestmark = pytest.mark.skipif(shutil.which("git") is None, reason="needs git")


def git(directory: Path, *arguments: str | Path, at: int = 1_800_000_000) -> None:
    environ = {**os.environ, "GIT_COMMITTER_DATE": f"{at} +0900", "GIT_CONFIG_GLOBAL": os.devnull}
    command = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", *arguments]
    subprocess.run(command, cwd=directory, env=environ, check=True, capture_output=True)


def commit(root: Path, at: int = 1_800_000_000) -> str:
    git(root, "add", ".")
    git(root, "commit", "--allow-empty", "-m", "Change", at=at)
    return find_version(root / "p2pmods")


def is_older_in_1c2a612(version: str, other: str) -> bool:
    """Compare two versions as the nodes from before the first tag do."""
    first, second = (re.match(r"(\d+)\.(\d+)\.(\d+)", text).groups() for text in (version, other))
    return tuple(map(int, first)) < tuple(map(int, second))


def version_of_archive(root: Path, directory: Path) -> str:
    git(root, "archive", "--output", f"{directory}.zip", "HEAD")
    shutil.unpack_archive(f"{directory}.zip", directory)
    return find_version(directory / "p2pmods")


@pytest.fixture
def checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(p2pmods.version, "LAST_RELEASE", "0.1")
    root = tmp_path / "checkout"
    (root / "p2pmods").mkdir(parents=True)
    (root / "p2pmods" / "code.py").write_text("one = 1\n")
    (root / ARCHIVE_FILE).write_text(ARCHIVE_FORMAT)
    shutil.copy(ROOT / ".gitattributes", root)
    git(root, "init")
    return root


def test_commits_have_distinct_increasing_versions_that_peers_accept(checkout: Path) -> None:
    first, same_second, later = commit(checkout), commit(checkout), commit(checkout, at=1_800_000_001)
    assert first.startswith("0.1.20270115080000+g")
    assert first != same_second
    assert Version("0.1.0") < Version(first) < Version(later)
    assert str(Version(later)) == Identify(later, None).version
    assert is_older("0.1.0", first)
    assert is_older(first, later)
    assert not is_older(later, first)
    assert not is_older(first, same_second)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_versions_of_a_history_with_releases_sort_in_its_order(checkout: Path, tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    releases = ["0.2.0", "0.2.1", "0.2.10", "0.10.0", "1.0.0", "100.200.300"]
    other_tags = ["v9.0.0-rc1", "v9.0.0rc1", "v9.0", "nightly", "v9.0.0+build"]
    versions = [commit(checkout)]
    while releases:
        commit(checkout, at=1_800_000_000 + len(versions))
        if other_tags and rng.random() < 0.5:
            git(checkout, "tag", other_tags.pop())
        release = releases.pop(0) if rng.random() < 0.6 else None
        if release:
            git(checkout, "tag", *rng.choice([(), ("--message", "Release")]), f"v{release}")
        version = find_version(checkout / "p2pmods")
        assert version == release if release else "+g" in version
        assert version == version_of_archive(checkout, tmp_path / str(len(versions)))
        assert version == str(Version(version)) == Identify(version, None).version
        versions.append(version)
    for earlier, later in combinations(versions, 2):
        assert Version(earlier) < Version(later)
        assert is_older(earlier, later)
        assert not is_older(later, earlier)
        assert not is_older_in_1c2a612(later, earlier)
        assert short_version(earlier) != short_version(later)
    assert all(is_older_in_1c2a612(versions[0], later) for later in versions[1:])


def test_a_clone_without_the_last_tag_still_sorts_after_it(checkout: Path, tmp_path: Path, monkeypatch) -> None:
    commit(checkout)
    git(checkout, "tag", "v0.2.0")
    monkeypatch.setattr(p2pmods.version, "LAST_RELEASE", "0.2.0")
    version = commit(checkout, at=1_800_000_001)
    git(tmp_path, "clone", "--depth=1", checkout.as_uri(), "shallow")
    assert version.startswith("0.2.0.20270115080001+g")
    assert find_version(tmp_path / "shallow" / "p2pmods") == version


def test_an_untagged_commit_has_the_newest_release_of_the_changelog(checkout: Path, monkeypatch) -> None:
    earlier = commit(checkout)
    monkeypatch.setattr(p2pmods.version, "LAST_RELEASE", LAST_RELEASE)
    version = commit(checkout, at=1_800_000_001)
    newest, *older = re.findall(r"^## (.+)$", (ROOT / "CHANGELOG.md").read_text("utf-8"), re.MULTILINE)
    assert version.startswith(f"{newest}.20270115080001+g")
    assert version == Identify(version, None).version
    assert Version(earlier) < Version(version)
    assert is_older(earlier, version)
    assert is_older_in_1c2a612(earlier, version)
    assert Version(older[0]) < Version(newest)


def test_an_archive_from_a_git_that_cannot_describe_has_a_version(tmp_path: Path) -> None:
    (tmp_path / ARCHIVE_FILE).write_text(f"1800000000 {'a' * 40} %(describe:tags)\n")
    assert find_version(tmp_path / "p2pmods").endswith(".20270115080000+gaaaaaaaaaa")


def test_the_project_has_the_tested_archive_format() -> None:
    text = (ROOT / ARCHIVE_FILE).read_text()
    assert text == ARCHIVE_FORMAT or not text.startswith("$Format")  # In an archive, it has been filled in.


@pytest.mark.parametrize(
    ("version", "short"),
    [
        ("0.2.0", "0.2.0"),
        ("0.1.20261226072154+g51da7b7c01", "0.1+51da7b7"),
        ("0.2.0.20270115080000+g51da7b7c01", "0.2.0+51da7b7"),
        ("0.2.0.0+src0123456789ab", "0.2.0+src0123"),
        ("anything else", "anything else"),
    ],
)
def test_tables_show_the_release_and_the_commit(version: str, short: str) -> None:
    assert short_version(version) == short


def test_a_shallow_clone_a_worktree_and_an_archive_report_the_same_version(checkout: Path, tmp_path: Path) -> None:
    commit(checkout)
    version = commit(checkout, at=1_800_000_001)
    git(tmp_path, "clone", "--depth=1", checkout.as_uri(), "shallow")
    git(checkout, "worktree", "add", tmp_path / "worktree")
    assert {find_version(tmp_path / name / "p2pmods") for name in ("shallow", "worktree")} == {version}
    assert version_of_archive(checkout, tmp_path / "archive") == version
    git(tmp_path / "archive", "init")
    assert commit(tmp_path / "archive") != version


def test_an_installed_package_ignores_the_repository_around_it(checkout: Path) -> None:
    commit(checkout)
    (checkout / ARCHIVE_FILE).unlink()
    (checkout / "p2pmods" / STAMP_FILE).write_text("0.1.20260101000000+g0123456789\n")
    assert find_version(checkout / "p2pmods") == "0.1.20260101000000+g0123456789"


def test_git_variables_of_another_repository_are_ignored(checkout: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    version = commit(checkout)
    monkeypatch.setenv("GIT_OBJECT_DIRECTORY", str(checkout / "p2pmods"))
    assert find_version(checkout / "p2pmods") == version


def test_without_git_the_version_follows_the_content(checkout: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    committed = commit(checkout)
    monkeypatch.setenv("PATH", "")
    before = find_version(checkout / "p2pmods")
    (checkout / "p2pmods" / "code.py").write_text("one = 2\n")
    after = find_version(checkout / "p2pmods")
    assert before != after
    assert str(Version(after)) == Identify(after, None).version
    assert not is_older(after, committed)

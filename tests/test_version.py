"""Every commit has its own version, however the sources were obtained."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from packaging.version import Version

from p2pmods.mesh.messages import Identify
from p2pmods.version import ARCHIVE_FILE, STAMP_FILE, find_version, is_older

ROOT = Path(__file__).parents[1]

pytestmark = pytest.mark.skipif(shutil.which("git") is None, reason="needs git")


def git(directory: Path, *arguments: str | Path, at: int = 1_800_000_000) -> None:
    environ = {**os.environ, "GIT_COMMITTER_DATE": f"{at} +0900", "GIT_CONFIG_GLOBAL": os.devnull}
    command = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", *arguments]
    subprocess.run(command, cwd=directory, env=environ, check=True, capture_output=True)


def commit(root: Path, at: int = 1_800_000_000) -> str:
    git(root, "add", ".")
    git(root, "commit", "--allow-empty", "-m", "Change", at=at)
    return find_version(root / "p2pmods")


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    root = tmp_path / "checkout"
    (root / "p2pmods").mkdir(parents=True)
    (root / "p2pmods" / "code.py").write_text("one = 1\n")
    (root / ARCHIVE_FILE).write_text("$Format:%ct %H$\n")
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


def test_a_shallow_clone_a_worktree_and_an_archive_report_the_same_version(checkout: Path, tmp_path: Path) -> None:
    commit(checkout)
    version = commit(checkout, at=1_800_000_001)
    git(tmp_path, "clone", "--depth=1", checkout.as_uri(), "shallow")
    git(checkout, "worktree", "add", tmp_path / "worktree")
    git(checkout, "archive", "--output", tmp_path / "archive.zip", "HEAD")
    shutil.unpack_archive(tmp_path / "archive.zip", tmp_path / "archive")
    assert {find_version(tmp_path / name / "p2pmods") for name in ("shallow", "worktree", "archive")} == {version}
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

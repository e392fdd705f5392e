"""A Git repository with a project's go.mod and go.sum, and clones of it."""

from __future__ import annotations

import os
import shutil
import subprocess
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pathlib import Path

_SETTINGS: Final = ("-c", "user.name=bench", "-c", "user.email=bench@example.com")


def git(directory: Path, *arguments: str, check: bool = True, stdin: str = "") -> str:
    """Run Git without the user's settings, and return its output."""
    environ = {**os.environ, "GIT_CONFIG_GLOBAL": os.devnull}
    command = ["git", *_SETTINGS, "-c", "core.quotePath=false", *arguments]
    done = subprocess.run(command, cwd=directory, env=environ, input=stdin.encode(), check=check, capture_output=True)
    return done.stdout.decode(errors="replace").strip()


def commit_release(repository: Path, release: Path) -> None:
    """Commit the go.mod and go.sum in `release` to `repository`, which is created if necessary."""
    repository.mkdir(parents=True, exist_ok=True)
    git(repository, "init", "-b", "main")
    for name in ("go.mod", "go.sum"):
        shutil.copyfile(release / name, repository / name)
    git(repository, "add", "-A")
    git(repository, "commit", "-m", "release")


def clone(repository: Path, directory: Path) -> Path:
    git(repository, "clone", ".", str(directory))
    return directory

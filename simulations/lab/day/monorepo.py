"""A private repository with several modules and a long history, which changes during the day."""

from __future__ import annotations

import random
import subprocess
from typing import TYPE_CHECKING, Final

from simulations.lab.day.catalog import go_mod, go_source
from simulations.virtual.git_repos import git

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

_FIRST_VERSION: Final = "v1.0.0"
_TAGGED: Final = ("", "/api", "/sdk")
_UNTAGGED: Final = ("/auth", "/log", "/store")
HISTORY_MB: Final = 20
_FIRST_COMMIT_TIME: Final = 1_750_000_000


class Monorepo:
    """Creates the repository `path` on the Git host. `latest` has each module's newest tag that is not retracted.

    The large files are only in old commits, so the modules' zips are tiny.
    """

    def __init__(self, repositories: Path, path: str) -> None:
        self.tagged = [path + suffix for suffix in _TAGGED]
        self.untagged = [path + suffix for suffix in _UNTAGGED]
        self.modules = [*self.tagged, *self.untagged]
        self.latest = dict.fromkeys(self.tagged, _FIRST_VERSION)
        self._directory = repositories / path / ".git"
        self._go_mods = {module: go_mod(module) for module in self.modules}
        self._commits = 0
        self._releases = 0
        self._directory.mkdir(parents=True)
        git(self._directory, "init", "-q", "--bare", "-b", "main")
        git(self._directory, "config", "core.compression", "0")
        git(self._directory, "config", "core.bigFileThreshold", "100k")  # Git does not look for deltas above this.
        git(self._directory, "config", "fastimport.unpackLimit", "0")
        rng = random.Random(path)
        for _ in range(HISTORY_MB):
            self._commit("main", {"assets.bin": rng.randbytes(1_000_000)})
        self.push()
        for module in self.tagged:
            self._tag(module, _FIRST_VERSION)

    def push(self, branch: str = "main") -> str:
        """Change every module on `main`, or on a new branch. Return the hash as a pseudo-version has it."""
        files = {}
        for module, text in self._go_mods.items():
            files[f"{self._prefix(module)}go.mod"] = text.encode()
            files[f"{self._prefix(module)}lib.go"] = f"{go_source('lib')}// Change {self._commits}\n".encode()
        return self._commit(branch, files)[:12]

    def release(self, module: str) -> str:
        """Tag a new commit, and return its version."""
        self._releases += 1
        self.latest[module] = f"v1.{self._releases}.0"
        self.push()
        self._tag(module, self.latest[module])
        return self.latest[module]

    def retract_after(self, module: str, version: str) -> None:
        """Make a release that retracts itself and the one before it, so that `version` is the latest again."""
        self._go_mods[module] += f"retract [{self.latest[module]}, v1.{self._releases + 1}.0]\n"
        self.release(module)
        self.latest[module] = version

    def _prefix(self, module: str) -> str:
        return f"{module}/".removeprefix(f"{self.modules[0]}/")

    def _tag(self, module: str, version: str) -> None:
        git(self._directory, "tag", self._prefix(module) + version, "main")

    def _commit(self, branch: str, files: Mapping[str, bytes]) -> str:
        """Commit a tree. Commits are a minute apart, because pseudo-versions are ordered by their time."""
        committer = f"committer A <a@example.com> {_FIRST_COMMIT_TIME + 60 * self._commits} +0000"
        parent = "from refs/heads/main^0\n" if self._commits else ""
        stream = f"commit refs/heads/{branch}\nmark :1\n{committer}\ndata 0\n{parent}deleteall\n".encode()
        for name, data in files.items():
            stream += b"M 644 inline %s\ndata %d\n%s\n" % (name.encode(), len(data), data)
        self._commits += 1
        command = ["git", f"--git-dir={self._directory}", "fast-import", "--quiet"]
        return subprocess.check_output(command, input=stream + b"\nget-mark :1\n").decode()

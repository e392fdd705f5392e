"""The repositories of one action, and the work that was done in them before the outage."""

from __future__ import annotations

import shlex
import subprocess
from typing import TYPE_CHECKING, Final

from simulations.lab.day.catalog import go_mod, go_source
from simulations.lab.day.git_down.actions import CURRENT, MAIN, NEW, OLD, constant, use
from simulations.lab.day.library import Library
from simulations.virtual.git_repos import git

if TYPE_CHECKING:
    from pathlib import Path

    from simulations.lab.day.catalog import Package
    from simulations.lab.day.git_down.actions import Action
    from simulations.lab.day.site import Site
    from simulations.lab.workstation import Workstation

_SHORT_HASH_LENGTH: Final = 12  # As in a pseudo-version.


class Project:
    """Creates an action's libraries and its empty project on the Git host. Their paths begin with `prefix`."""

    def __init__(self, site: Site, action: Action, prefix: str) -> None:
        self.action = action
        self._site = site
        self._path = f"{prefix}-app"
        self._hosted = site.repositories / self._path / ".git"
        self._library = _create_library(site.repositories, f"{prefix}-lib")
        self._libraries = [self._library]
        self._variables = {"LIB": self._library.path, "HOSTED": str(site.repositories)}
        if action.needs_other_library:
            other = _create_library(site.repositories, f"{prefix}-other")
            self._libraries.append(other)
            self._variables["OTHER"] = other.path
        self._hosted.mkdir(parents=True)
        git(self._hosted, "init", "-q", "--bare", "-b", MAIN)

    def clone_of(self, machine: Workstation) -> Path:
        return machine.directory / "src" / self._path.rpartition("/")[2]

    def own_commit(self, machine: Workstation) -> str:
        """Return the commit that a user has pushed to the library, or an empty string."""
        return _commit_of(self._library, machine.name)

    def script(self, machine: Workstation, line: str) -> str:
        """Return a shell script that runs one of the action's lines with its variables."""
        variables = {**self._variables, "OWN_COMMIT": self.own_commit(machine)}
        exports = " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items())
        return f"export {exports}; {line}"

    def create(self, public: Package) -> None:
        """Let the teammate create the project, which also needs a public module."""
        teammate = self._site.desktop
        clone = self.clone_of(teammate)
        clone.mkdir(parents=True)
        (clone / "go.mod").write_text(go_mod(self._path))
        (clone / "public.go").write_text(go_source("app", public.path))
        self._run(teammate, f"git init -q -b {MAIN} && git remote add origin https://{self._path}.git")
        self._run(teammate, f"go get {public.path}@{CURRENT} && {self.action.past or use(CURRENT)}")
        self._push(teammate)

    def take_up(self, machine: Workstation) -> None:
        """Let a user clone the project and work in it."""
        self._clone(machine)
        if self.action.habit:
            self._run(machine, self.action.habit)

    def push_news(self) -> None:
        """Release the newer versions only now, because `go` fetches the latest release along with any other."""
        for library in self._libraries:
            _release(library, NEW)
            _release(library, MAIN)
            library.git("tag", "-d", MAIN)
        self._variables["MAIN_COMMIT"] = _commit_of(self._library, MAIN)
        if not self.action.news:
            return
        author = self._site.contributor if self.action.by_bot else self._site.desktop
        if self.action.by_bot:
            self._clone(author)
        self._run(author, self.action.news)
        self._push(author)

    def fetch(self, machine: Workstation) -> None:
        if self.action.news:
            self._run(machine, "git fetch -q")

    def switch(self, machine: Workstation, number: int) -> None:
        """Make the action's change of branch with this index, if it has that many."""
        if number < len(self.action.switches):
            self._run(machine, self.action.switches[number])

    def _clone(self, machine: Workstation) -> None:
        machine.shell(f"git clone -q https://{self._path}.git {self.clone_of(machine)}", machine.directory)

    def _push(self, machine: Workstation) -> None:
        """Push through the file system, because the SSH host serves only fetches."""
        self._run(machine, f"git push -q --tags {self._hosted} HEAD")

    def _run(self, machine: Workstation, line: str) -> None:
        machine.shell(self.script(machine, line), self.clone_of(machine))


def _create_library(repositories: Path, path: str) -> Library:
    library = Library(repositories, path)
    _release(library, OLD)
    _release(library, CURRENT)
    library.git("branch", "-m", MAIN)
    return library


def _release(library: Library, version: str) -> None:
    files = {
        "go.mod": go_mod(library.path),
        "lib.go": f"package lib\n\nconst {constant(version)} = 1\n",
        "cmd/tool/main.go": f'package main\n\nfunc main() {{ println("tool {version}") }}\n',
    }
    library.commit({name: text.encode() for name, text in files.items()}, version)


def _commit_of(library: Library, branch: str) -> str:
    command = ["git", "for-each-ref", "--format=%(objectname)", f"refs/heads/{branch}"]
    done = subprocess.run(command, cwd=library.directory, capture_output=True, text=True, check=True)
    return done.stdout.strip()[:_SHORT_HASH_LENGTH]

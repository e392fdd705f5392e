"""A workshop's modules, its repository and its handout."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from typing import TYPE_CHECKING

from simulations.lab.day.catalog import go_source

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path


@dataclass(frozen=True, slots=True)
class Step:
    """A command line, and the directory below the home directory in which it is typed."""

    directory: str
    command: str

    def __str__(self) -> str:
        return f"{self.directory}$ {self.command}"


@dataclass(frozen=True, slots=True)
class Course:
    """The modules that a workshop uses. `modules` is the directory that `growing_upstream.py` serves."""

    modules: Path
    exercises: Sequence[str]  # MODULE@VERSION for the repository's root module, and then for each nested one.
    solution: str  # The MODULE@VERSION that only the solution branch requires.
    added: str  # The module that students add with `go get`.
    imported: str  # The module that students import, and leave to `go mod tidy`.
    tools: Sequence[str]  # Arguments of `go install`.
    release: str  # The version of `added` that is released after the instructor has prepared.
    unprepared: str  # A module that the handout does not mention.
    unrelated: str  # The module that students used before the workshop.

    @property
    def targets(self) -> list[str]:
        """The modules and tools that the handout uses outside the repository."""
        return [self.added, self.imported, *self.tools]

    def authoring(self) -> list[Step]:
        """Return the steps that create the repository in `course`."""
        steps = [Step("course", "git init -q -b main")]
        for directory, module in zip(self._directories(), self.exercises, strict=True):
            steps.append(Step(directory, f"go mod init example.com/{directory} && {require(module, 'main.go')}"))
        return [
            *steps,
            Step("course", "git add . && git commit -qm Exercises && git checkout -qb solution"),
            Step("course/exercise1", require(self.solution, "solution.go")),
            Step("course", "git add . && git commit -qm Solution && git checkout -q main"),
        ]

    def handout(self) -> list[Step]:
        """Return what everyone types. With `-n`, `go` downloads and loads every package but compiles none."""
        return [
            *(Step(directory, "go build -n ./...") for directory in self._directories()),
            Step("course/exercise1", "go list -m all"),
            Step("course/exercise2", "go mod tidy"),
            Step("course/exercise1", "git checkout -q solution && go build -n ./..."),
            *self.new_project(),
            *(Step(".", f"go install -n {tool}") for tool in self.tools),
        ]

    def new_project(self) -> list[Step]:
        """Return the part of the handout that starts from an empty directory."""
        return [
            first_get("mine", self.added),
            Step("mine", f"{_write_imports('main.go', self.added, self.imported)} && go mod tidy"),
            Step("mine", "go list -m all"),
        ]

    def detour(self) -> Step:
        """Return a step that is not in the handout."""
        return first_get("detour", self.unprepared)

    def _directories(self) -> list[str]:
        return ["course", *(f"course/exercise{number}" for number in range(1, len(self.exercises)))]


def first_get(directory: str, module: str) -> Step:
    """Return a step that creates a project and adds one dependency."""
    return Step(directory, f"go mod init example.com/{directory} && go get {module}")


def require(target: str, file: str) -> str:
    """Return a command line that imports PACKAGE@VERSION in a new file of the current module."""
    package = target.partition("@")[0]
    return f"{_write_imports(file, package)} && go get {target} && go mod tidy"


def _write_imports(file: str, *packages: str) -> str:
    source = go_source("lesson", *packages).replace("\n", r"\n")
    return f"printf {shlex.quote(source)} >{file}"

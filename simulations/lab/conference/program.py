"""The projects that attendees work on: fzf and Caddy, or tiny generated ones."""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from simulations.lab.workshop.course import Step, first_get, require
from simulations.lab.workshop.mirror import write_metadata
from simulations.lab.workshop.real_course import record_downloads
from simulations.lab.workshop.synthetic_course import synthetic_course

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

CLONE: Final = "project"  # The directory of every attendee's clone.
BUILD: Final = Step(CLONE, "go build -n ./...")  # With `-n`, `go` loads every package but compiles none.
TIDY: Final = Step(CLONE, "go mod tidy")
# Without go.sum, `go` also looks up the checksum records that nodes need.
LOOK_UP_ALL: Final = Step(CLONE, "rm go.sum && go mod tidy && go list -m all")


@dataclass(frozen=True, slots=True)
class Program:
    """`modules` is the directory that `growing_upstream.py` serves."""

    modules: Path
    project: str  # The MODULE@VERSION whose source everyone clones on the hack day.
    large_project: str  # The MODULE@VERSION whose source is built with a dead uplink.
    library: str  # The module that attendees add.
    tool: str  # The argument of `go install`.
    unrelated: str  # The module that attendees used before the conference.
    is_real: bool = False  # With tiny modules, checksum data is most of the traffic.

    @property
    def lid_seconds(self) -> float:
        """The time for which a lid stays closed."""
        return 30.0 if self.is_real else 2.0

    @property
    def capture_seconds(self) -> float:
        """The length of a capture that must stay empty. A node in a swarm announces itself every 30 s."""
        return 45.0 if self.is_real else 5.0

    def hack_day(self) -> list[Step]:
        """Return what everyone types after cloning the project."""
        add = Step(CLONE, f"mkdir added && cd added && {require(self.library, 'added.go')}")
        return [BUILD, add, Step(".", f"go install -n {self.tool}")]

    def earlier_work(self) -> Step:
        return first_get("earlier", self.unrelated)


def copy_source(module: str, directory: str) -> Step:
    """Return a step that puts the source of MODULE@VERSION in `directory`, with a complete go.sum."""
    source = f"$(go list -m -f '{{{{.Dir}}}}' {module})"
    return Step(directory, f'go mod download {module} && cp -r --no-preserve=mode "{source}/." . && go mod tidy')


def tiny_program(directory: Path, go: Path) -> Program:
    course = synthetic_course(directory, go)
    _, project, large_project = course.exercises
    return Program(course.modules, project, large_project, course.added, course.tools[-1], course.unrelated)


def real_program(cache: Path, upstream: str | None) -> Program:
    """Return the program from `cache`, downloading it from the user's upstream the first time."""
    program = Program(
        cache / "conference",
        project="github.com/junegunn/fzf@v0.65.2",
        large_project="github.com/caddyserver/caddy/v2@v2.9.1",  # 377 versions have only a go.mod.
        library="github.com/spf13/cobra",
        tool="google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.6",
        unrelated="github.com/julienschmidt/httprouter",
        is_real=True,
    )
    if not program.modules.exists():
        draft = cache / "conference-draft"
        shutil.rmtree(draft, ignore_errors=True)
        record_downloads(_download_steps(program), upstream, draft)
        write_metadata(draft)
        draft.rename(program.modules)
    return program


def _download_steps(program: Program) -> Iterator[Step]:
    """Yield everything that attendees type, and the steps that download what their nodes may request too."""
    for module, directory in ((program.project, CLONE), (program.large_project, "large")):
        yield copy_source(module, directory)
        yield Step(directory, LOOK_UP_ALL.command)
    yield from program.hack_day()
    yield Step(CLONE, "go mod download all")
    yield program.earlier_work()

"""A shell that stays open while someone types the handout, and the comparison of its results with `go` alone."""

from __future__ import annotations

import re
import shlex
import time
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed, Child
from simulations.bench.workspace import LAPTOP_CORES
from simulations.lab.checks import Check
from simulations.lab.machines import PROCESS_TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from simulations.lab.workshop.course import Step
    from simulations.lab.workstation import Workstation

# A module version in the output of `go list -m`, or in the build information that `go install -n` prints.
_VERSION: Final = re.compile(r"^(\S+) (v\d\S+)$|\\n(?:mod|dep)\\t([^\\]+)\\t([^\\]+)", re.MULTILINE)
_PROGRESS: Final = re.compile(r"go: (downloading|finding|found|creating) .*\n")
_NO_INDEX: Final = {"GODEBUG": "goindex=0"}  # Indexing each laptop's modules would only cost CPU time.


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a step. `error` is empty if its exit status was 0. `effects` must be the same for everyone."""

    step: Step
    seconds: float
    error: str
    effects: Mapping[str, str]

    def failure(self, expected: Outcome) -> str:
        """Return how this differs from the successful outcome with `go` alone, or "" if it does not."""
        if self.error:
            return f"{self.step}: {self.error}"
        for name, text in expected.effects.items():
            if self.effects[name] != text:
                lines = set(text.splitlines()) ^ set(self.effects[name].splitlines())
                return f"{self.step}: not the same {name} as with `go` alone: {sorted(lines)[:4]}"
        return ""


def failed_commands(laptops: Iterable[Sequence[Outcome]], expected: Sequence[Outcome]) -> Check:
    """Compare each laptop's outcomes with those of `go` alone, and print the distinct failures."""
    pairs = [pair for outcomes in laptops for pair in zip(outcomes, expected, strict=True)]
    failures = [failure for outcome, wanted in pairs if (failure := outcome.failure(wanted))]
    for failure in dict.fromkeys(failures):
        print(f"FAILED: {failure}")
    return Check.of(f"failed commands, of {len(pairs)}", len(failures), 0)


class Terminal:
    """A running bash. `between_steps` is called before each step."""

    def __init__(self, laptop: Workstation, shell: Child, between_steps: Callable[[], None]) -> None:
        self._home = laptop.directory
        self._shell = shell
        self._between_steps = between_steps

    def run(self, step: Step) -> Outcome:
        self._between_steps()
        directory = self._home / step.directory
        directory.mkdir(exist_ok=True)
        start = time.monotonic()
        command = f"cd {shlex.quote(str(directory))} && eval {shlex.quote(step.command)}"
        self._shell.write_line(f"{command} </dev/null >~/tmp/screen 2>&1; echo $?")
        status = int(self._shell.read_line())
        seconds = time.monotonic() - start
        output = (self._home / "tmp/screen").read_text(errors="replace")
        error = f"exit status {status}: {_PROGRESS.sub('', output).strip()[-700:]}" if status else ""
        files = [directory / "go.mod", directory / "go.sum"]
        effects = {file.name: file.read_text() if file.exists() else "" for file in files}
        effects["versions"] = "\n".join(" ".join(filter(None, found)) for found in _VERSION.findall(output))
        return Outcome(step, seconds, error, effects)

    def complete(self, steps: Iterable[Step]) -> list[Outcome]:
        """Run steps that must succeed. Raises BenchFailed."""
        outcomes = [self.run(step) for step in steps]
        for outcome in outcomes:
            if outcome.error:
                raise BenchFailed(f"{self._home.name}: {outcome.step}: {outcome.error}")
        return outcomes


@contextmanager
def open_terminal(laptop: Workstation, between_steps: Callable[[], None] = lambda: None) -> Iterator[Terminal]:
    command = laptop.host.command("bash", "--norc")
    environ = laptop.settings() | LAPTOP_CORES | _NO_INDEX
    with Child(command, directory=laptop.directory, environ=environ, deadline=PROCESS_TIMEOUT) as shell:
        yield Terminal(laptop, shell, between_steps)

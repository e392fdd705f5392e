"""A Go program that reports its variables and the `go` on its PATH, and the ways in which a user starts it."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from simulations.lab.workstation import Workstation

HOME: Final = "~"  # Stands for the home directory in a report, so that two machines can be compared.
PROBE_SOURCE: Final = """\
package main

import (
	"encoding/json"
	"os"
	"path/filepath"
)

// findGo keeps the spelling of the directory in PATH, as pre-commit does. exec.LookPath would clean it.
func findGo() string {
	for _, directory := range filepath.SplitList(os.Getenv("PATH")) {
		if _, err := os.Stat(directory + "/go"); err == nil {
			return directory + "/go"
		}
	}
	return ""
}

func main() {
	report, _ := json.Marshal(map[string]any{"variables": os.Environ(), "go": findGo()})
	os.WriteFile("seen.json", report, 0o600)
}
"""
BUILD_PROBE: Final = "go build -o probe.bin ./probe"
# `env` stands for `make`, or any other program that finds `go` on its PATH.
PROBE_LINES: Final = ("./probe.bin", "go run ./probe", "env go run ./probe")
_REPORT_FILE: Final = "seen.json"
_UNUSUAL_VARIABLES: Final = "app.mode=test log-level=debug EMPTY= 'SPACED= a  b'"  # A shell may drop the first two.


@dataclass(frozen=True, slots=True)
class Environment:
    """What a program has seen. `go` is the path of that command, or empty if it has none."""

    variables: Mapping[str, str]
    go: str


def observe_environment(machine: Workstation, project: Path, prelude: str, line: str) -> Environment:
    """Run the shell code `prelude`, and then the probe with `line`. Raises BenchFailed if that fails."""
    file = project / _REPORT_FILE
    file.unlink(missing_ok=True)
    machine.shell(f"{prelude}; env {_UNUSUAL_VARIABLES} {line}", project)
    if not file.exists():
        raise BenchFailed(f"{machine.name}: {line}: the program has not run")
    report = json.loads(file.read_text().replace(f"{machine.directory}/", f"{HOME}/"))
    variables = dict(entry.split("=", 1) for entry in report["variables"])
    return Environment({name: _without_user(machine, value) for name, value in variables.items()}, report["go"])


def _without_user(machine: Workstation, value: str) -> str:
    """Remove the user's name from values such as those of USER, HOME and TMPDIR."""
    is_personal = value.rpartition("/")[2] == machine.name
    return value.removesuffix(machine.name) if is_personal else value

"""A developer's machine, on which p2pmods and `go` have their default settings and are run from a shell."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import signal
import subprocess
from typing import TYPE_CHECKING, Any, Final

from p2pmods.config.state.joined_swarms import read_joined_swarms
from simulations.bench.children import BenchFailed
from simulations.bench.workspace import ROOT, python
from simulations.lab.machines import UPSTREAM_URL, Machine, control

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from simulations.lab.netns import Host

TEAM: Final = "office"
COMMAND_TIMEOUT: Final = 600.0  # Seconds. The first build compiles part of the standard library.
_EXCLUDED_PREFIXES: Final = ("GO", "XDG_", "DBUS_")  # The real user's Go settings, directories and service manager.


class Workstation(Machine):
    """A machine with an empty home directory. Its p2pmods commands and their output are appended to `transcript`."""

    # The user's Go settings before p2pmods is installed.
    go_env_file = f"GOPROXY={UPSTREAM_URL},direct\nGOFLAGS=-modcacherw\nGOTOOLCHAIN=local\nCGO_ENABLED=0\n"

    def __init__(
        self, host: Host, directory: Path, go: Path, environ: Mapping[str, str], checkout: Path = ROOT
    ) -> None:
        super().__init__(host, directory, go, environ, checkout)
        self.name = directory.name
        self.transcript = directory.parent / "transcript.txt"
        (directory / "tmp").mkdir()
        (directory / ".config/go").mkdir(parents=True)
        (directory / ".config/go/env").write_text(self.go_env_file)
        (directory / ".gitconfig").write_text(f"[user]\nname = {self.name}\nemail = {self.name}@example.com\n")

    @property
    def data(self) -> Path:
        return self.directory / ".local/share/p2pmods"

    @property
    def node_id(self) -> str:
        return str(self.status()["node_id"])

    def settings(self) -> dict[str, str]:
        inherited = {name: value for name, value in self._environ.items() if not name.startswith(_EXCLUDED_PREFIXES)}
        places = {"HOME": self.directory, "TMPDIR": self.directory / "tmp", "PYTHONPATH": self.checkout}
        return {**inherited, **{name: str(path) for name, path in places.items()}, "P2PMODS_LOG": "debug"}

    def command(self, *arguments: str) -> list[str]:
        """Return the command line that runs `arguments` as the machine's user."""
        return self.host.command(*arguments)

    def go(self, *arguments: str) -> list[str]:
        """Return the command line that runs `go` as a shell's child.

        Older nodes examine each process only once, and would miss one that becomes `go` after a series of execs.
        """
        return self.command("sh", "-c", '"$@"; exit', "sh", str(self._go), *arguments)

    def p2pmods(
        self,
        *arguments: str,
        check: bool = True,
        program: Path | None = None,
        environ: Mapping[str, str] | None = None,
    ) -> str:
        """Run p2pmods with the additional variables `environ`, in a copy of `program` if given. Return its output.

        If `check` is true, raises BenchFailed if the command fails.
        """
        command = self.command(*python("-m", "p2pmods", *arguments))
        done = self._run(command, self.directory if program is None else self._copy(program), environ)
        status = f"[exit status {done.returncode}]\n" if done.returncode else ""
        with self.transcript.open("a") as file:
            file.write(f"{self.name}$ {shlex.join(['p2pmods', *arguments])}\n{done.stdout}{status}\n")
        if check and done.returncode:
            raise BenchFailed(f"{self.name}: p2pmods {arguments[0]}: {done.stdout.strip()[-600:]}")
        return done.stdout

    def succeeds(self, *arguments: str, directory: Path) -> bool:
        """Return whether p2pmods exits with status 0 in `directory`."""
        return self._run(self.command(*python("-m", "p2pmods", *arguments)), directory).returncode == 0

    def run_go(self, *arguments: str) -> None:
        """Run `go` outside any module. Raises BenchFailed if it fails."""
        done = self._run(self.go(*arguments), self.directory)
        if done.returncode:
            raise BenchFailed(f"{self.name}: go {' '.join(arguments)}: {done.stdout.strip()[-600:]}")

    def shell(self, line: str, directory: Path, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a command line in `directory`. If `check` is true, raises BenchFailed if it fails."""
        done = self._run(self.command("sh", "-c", f"{line}; exit"), directory)
        if check and done.returncode:
            raise BenchFailed(f"{self.name}: {line}: {done.stdout.strip()[-600:]}")
        return done

    def build(self, program: Path) -> subprocess.CompletedProcess[str]:
        """Run `go build -v` in this machine's copy of `program`."""
        return self._run(self.go("build", "-v", "-o", os.devnull, "."), self._copy(program))

    def count_packages(self, program: Path) -> int:
        """Return the number of packages that `go build` compiles for `program` when the build cache is empty."""
        listed = self._run(self.go("list", "-deps", "."), self._copy(program)).stdout.split()
        return sum(package != "unsafe" for package in listed)

    def status(self) -> Any:
        """Return the running node's status."""
        return control(self, "status")

    def teammates(self) -> set[str]:
        """Return the IDs of the teammates that the running node is connected to."""
        teams = [swarm for swarm in control(self, "swarms")["swarms"] if swarm["name"] == TEAM]
        return {node["node_id"] for team in teams for node in team["nodes"]}

    def secret(self) -> bytes | None:
        """Return the team's secret as this machine has saved it, or None if it is not in the team."""
        team = read_joined_swarms(self.data).get(TEAM)
        return None if team is None else team.secret

    def kill_node(self) -> None:
        os.kill(json.loads((self.data / "node.json").read_text())["pid"], signal.SIGKILL)

    def _copy(self, program: Path) -> Path:
        copy = self.directory / "src" / program.name
        if not copy.exists():
            shutil.copytree(program, copy)
        return copy

    def _run(
        self, command: list[str], directory: Path, environ: Mapping[str, str] | None = None
    ) -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run(
                command,
                cwd=directory,
                env={**self.settings(), **(environ or {})},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=COMMAND_TIMEOUT,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise BenchFailed(f"{self.name}: a command did not finish within {COMMAND_TIMEOUT:.0f} s") from error

"""A developer's machine, on which p2pmods and `go` have their default settings and are run from a shell."""

from __future__ import annotations

import re
import shlex
import subprocess
from typing import TYPE_CHECKING, Any, Final

from simulations.bench.children import BenchFailed
from simulations.bench.workspace import ROOT, python
from simulations.internal_errors import watched_python_path
from simulations.lab.machines import UPSTREAM_URL, Machine, control

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from simulations.lab.netns import Host

TEAM: Final = "office"
COMMAND_TIMEOUT: Final = 600.0  # Seconds. The first build compiles part of the standard library.
_EXCLUDED_PREFIXES: Final = ("GO", "XDG_", "DBUS_")  # The real user's Go settings, directories and service manager.
_INVITE: Final = re.compile(r"\b[a-z]+:[a-z2-7]{40,}")
_RECOVERY_CODE: Final = re.compile(r"\b(?:[A-Z2-7]{4}-){7}[A-Z2-7]{4}\b")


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
        places = {
            "HOME": self.directory,
            "TMPDIR": self.directory / "tmp",
            "PYTHONPATH": watched_python_path(self.checkout),
        }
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
        environ: Mapping[str, str] | None = None,
    ) -> str:
        """Run p2pmods with the additional variables `environ`, and return its output.

        If `check` is true, raises BenchFailed if the command fails.
        """
        command = self.command(*python("-m", "p2pmods", *arguments))
        done = self._run(command, self.directory, environ)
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

    def status(self) -> Any:
        """Return the running node's status."""
        return control(self, "status")

    def teammates(self) -> set[str]:
        """Return the IDs of the teammates that the running node is connected to."""
        teams = [swarm for swarm in control(self, "swarms")["swarms"] if swarm["name"] == TEAM]
        return {node["node_id"] for team in teams for node in team["nodes"]}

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


def find_invite(output: str) -> str:
    found = _INVITE.search(output)
    if found is None:
        raise BenchFailed(f"no invite in the output: {output[-600:]}")
    return found[0]


def find_recovery_code(output: str) -> str:
    return str(_RECOVERY_CODE.findall(output)[0])

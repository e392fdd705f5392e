"""A laptop of the company, with its own user and network namespace."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.config.settings.settings import LOG_VARIABLE
from p2pmods.config.state.data_directory import NODE_FILE
from simulations.bench.children import BenchFailed
from simulations.bench.clones.commands import first_error
from simulations.bench.clones.history import checkout_line
from simulations.bench.clones.results import NodeCost
from simulations.bench.process_usage import read_usage
from simulations.bench.workspace import LAPTOP_CORES, python
from simulations.lab.workstation import Workstation

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

    from simulations.bench.clones.commands import Command
    from simulations.bench.clones.history import Clone

_FIRST_USER_ID: Final = 1_000_000


def are_readable(paths: Iterable[Path]) -> bool:
    """Return whether the laptops' users can read these paths."""
    command = [*_as_user(_FIRST_USER_ID), "ls", "-L", *map(str, paths)]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def _as_user(user_id: int) -> list[str]:
    return ["setpriv", f"--reuid={user_id}", f"--regid={user_id}", "--clear-groups"]


class DeveloperLaptop(Workstation):
    """A workstation with Go's default settings, except for a saved GOPRIVATE."""

    go_env_file = ""

    @property
    def _user_id(self) -> int:
        """A node watches all builds of its user, so that user must run nothing else on this machine."""
        return _FIRST_USER_ID + 256 * os.getpid() + int(self.host.address.rpartition(".")[2])

    @property
    def go_downloads(self) -> Path:
        return self.directory / "go/pkg/mod/cache/download"

    def prepare(self, clones: Sequence[Clone], gosumdb: str, owners: Iterable[str]) -> None:
        with (self.directory / ".gitconfig").open("a") as file:
            file.write("[safe]\ndirectory = *\n[gc]\nauto = 0\n")
        (self.directory / "src").mkdir()
        for clone in clones:
            clone.create_copy(self.directory / "src")
        self.host.run("chown", "-R", f"{self._user_id}:{self._user_id}", str(self.directory))
        self.run_go("telemetry", "off")
        self.run_go("env", "-w", f"GOSUMDB={gosumdb}", f"GOPRIVATE={','.join(owners)}")

    def remove_checksum_records(self) -> None:
        for directory in (self.go_downloads / "sumdb", self.directory / "go/pkg/sumdb"):
            if directory.exists():
                shutil.rmtree(directory)

    def settings(self) -> dict[str, str]:
        return {**super().settings(), **LAPTOP_CORES, LOG_VARIABLE: os.environ.get(LOG_VARIABLE, "")}

    def command(self, *arguments: str) -> list[str]:
        return super().command(*_as_user(self._user_id), *arguments)

    def copy_of(self, clone: Clone) -> Path:
        return self.directory / "src" / clone.name

    def error_of(self, command: Command, *, with_run: bool = False) -> str:
        """Run a command in a clean working tree. Return its first error, or "" if it works."""
        self.shell(checkout_line(command.commit), self.copy_of(command.clone))
        prefix = shlex.join(python("-m", "p2pmods", "run", "--"))
        for plain in command.lines:
            line = plain.replace(" go ", f" {prefix} go ", 1) if with_run else plain
            start = time.time()
            done = self.shell(line, self.copy_of(command.clone), check=False)
            with self.transcript.open("a") as file:
                file.write(f"{start:.1f} to {time.time():.1f}, {command}$ {line}\n")
                if done.returncode:
                    file.write(done.stdout)
                    return first_error(done.stdout).replace(str(self.directory), "~")
        return ""

    def node_cost(self, last_download: float) -> NodeCost:
        """Return what the node has cost so far."""
        usage = read_usage(json.loads((self.data / NODE_FILE).read_text())["pid"])
        if usage is None:
            raise BenchFailed("the node has exited")
        used = {name: stat.st_ino for name, stat in _files(self.go_downloads).items()}
        stored = {name: stat.st_ino for name, stat in _files(self.data / "modules").items()}
        zips = [name for name in used if name.suffix == ".zip"]
        blocks = {stat.st_ino: stat.st_blocks for stat in _files(self.data).values()}
        return NodeCost(
            cpu=usage.cpu + usage.children_cpu,
            usage=usage,
            disk=512 * sum(blocks[inode] for inode in blocks.keys() - used.values()),
            used_zips=len(zips),
            duplicate_zips=sum(name in stored and stored[name] != used[name] for name in zips),
            from_peers=self.status()["mesh"]["received"]["bytes"],
            last_download=last_download,
        )


def _files(directory: Path) -> dict[Path, os.stat_result]:
    found = {}
    for file in directory.rglob("*"):
        with suppress(FileNotFoundError):  # The node is running.
            found[file.relative_to(directory)] = file.lstat()
    return found

"""A user's home directory, shell and project, in which the steps of a history run."""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import subprocess
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.go.gomod.module import ModuleVersion
from simulations.go_settings import node_clock
from simulations.go_settings.histories import PLACES, PRIVATE_HOST

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from simulations.go_settings.servers import Servers

# Each step's command with p2pmods, and without it. `on` refuses to run until the user unsets GOPROXY.
COMMANDS: Final = {
    "on": ("cd && env -u GOPROXY p2pmods on --yes", "true"),
    "on-here": ("env -u GOPROXY p2pmods on --yes", "true"),
    "restart": ("p2pmods restart", "true"),
    "merge": ("git merge -q", "git merge -q"),
    "get": ("p2pmods get .", "go mod download"),
    "run": ("p2pmods run -- go build", "go build"),
    "make": ("make", "make"),
    "make-get": ("make DO='p2pmods get .'", "make DO='go mod download'"),
    "make-run": ("make DO='p2pmods run -- go build'", "make"),
    "run-make": ("p2pmods run -- make", "make"),
}
_HOSTS: Final = {"public": "git.open.example", "private": PRIVATE_HOST}
_GIT_COMMANDS: Final = {"clone": "git clone -q {} .", "fetch": "git fetch -q", "pull": "git pull -q"}
_PROGRAMS: Final = {
    "systemctl": "exit 1",
    "loginctl": "exit 1",
    "held": ': >~/compiling; while [ -e ~/hold ]; do sleep 0.05; done; exec "$@"',
}


class CommandFailed(Exception):
    """A command has exited with an error. The message has its output."""


class Laptop:
    """A laptop whose `go` has PUBLIC and SUMDB as its defaults. `p2pmods` is None if it has only `go`."""

    def __init__(self, home: Path, servers: Servers, goroot: Path, p2pmods: Path | None) -> None:
        self._home = home
        self._servers = servers
        self._has_p2pmods = p2pmods is not None
        self._modules: list[ModuleVersion] = []
        self._project = home / "app"
        self._project.mkdir(parents=True)
        programs = self._install(goroot)
        if p2pmods is not None:
            (programs / "p2pmods").symlink_to(p2pmods)
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        self._env = {
            "HOME": str(home),
            "TMPDIR": str(home / "tmp"),
            "PATH": f"{programs}:{os.defpath}",
            "PYTHONPATH": str(node_clock.SITE),
            "HTTP_PROXY": servers.urls["INTERNET"],
            "HTTPS_PROXY": servers.urls["INTERNET"],
            "GIT_ALLOW_PROTOCOL": "https:file",
            "P2PMODS_LISTEN": f"127.0.0.1:{port}",
        }

    def _install(self, goroot: Path) -> Path:
        """Install Go and configure Git, and return the directory of the programs."""
        servers, programs = self._servers, self._home / "goroot/bin"
        programs.mkdir(parents=True)
        (self._home / "tmp").mkdir()
        shutil.copy(goroot / "bin/go", programs)
        for name in "src", "pkg", "lib", "VERSION":
            (programs.parent / name).symlink_to(goroot / name)
        (programs.parent / "go.env").write_text(
            f"GOPROXY={servers.urls['PUBLIC']},direct\nGOTOOLCHAIN=auto\n"
            f"GOSUMDB={servers.sumdb.verifier_key} {servers.urls['SUMDB']}/sumdb/{servers.sumdb.name}\n"
        )
        (self._home / ".config/go/telemetry").mkdir(parents=True)
        (self._home / ".config/go/telemetry/mode").write_text("off")
        (self._home / ".gitconfig").write_text(
            f'[url "{servers.git.root.as_uri()}/"]\ninsteadOf = https://\n'
            f"[core]\nsshCommand = false\n[trace2]\nnormalTarget = {servers.git_trace}\n"
        )
        for name, line in _PROGRAMS.items():
            (programs / name).write_text(f"#!/bin/sh\n{line}\n")
            (programs / name).chmod(0o700)
        return programs

    async def play(self, step: str, history: Sequence[str] = ()) -> None:
        """Run one step of `history`. Raises CommandFailed."""
        verb, _, argument = step.partition(" ")
        if verb in PLACES:
            await self._set(verb, argument)
        elif verb in _GIT_COMMANDS:
            await self._shell(_GIT_COMMANDS[verb].format(self._push(argument.split())))
        elif verb == "fill":
            settings = [other.split()[1] for place in PLACES for other in history if other.startswith(f"{place} ")]
            exports = "".join(f'export "{self._expand(setting)}"; ' for setting in settings)
            await self._shell(f"{exports}go mod download")
        elif verb == "build":
            await self._build_slowly()
        else:
            with_p2pmods, without = COMMANDS[verb]
            await self._shell(with_p2pmods if self._has_p2pmods else without)

    async def download_everything(self) -> None:
        """Download all modules so far into an empty cache, with the project's settings. Raises CommandFailed.

        This runs outside the project, so that one failure does not hide the other requests. It also makes `go` look
        up the paths that no pattern keeps from the checksum database, as it does when a user adds such a module.
        """
        modules = " ".join(map(str, self._modules))
        await self._shell(f"GOMODCACHE=~/empty make DO='go -C .. mod download {modules}'")

    async def pass_time(self, seconds: int) -> None:
        """Let the node, if one is running, do the background work of this many seconds."""
        file = self._home / ".local/share/p2pmods/node.json"
        if file.exists():
            await node_clock.advance(json.loads(file.read_text())["pid"], seconds)

    async def aclose(self) -> None:
        with trio.CancelScope(shield=True):
            await self._shell("p2pmods stop || true")

    async def _set(self, place: str, setting: str) -> None:
        name, _, value = self._expand(setting).partition("=")
        if place == "save":
            await self._shell(f'go env -w {name}="{value}"')
        elif place == "export":
            self._env[name] = await self._shell(f'printf %s "{value}"')
        else:
            with (self._project / "Makefile").open("a") as makefile:
                makefile.write(f"export {name} := {value.replace('$(', '$(shell ')}\n")

    def _expand(self, setting: str) -> str:
        values = self._servers.urls | {"CURRENT": "$(go env GOPROXY)"}
        return re.sub("[A-Z]+", lambda word: values.get(word[0], word[0]), setting)

    def _push(self, kinds: list[str]) -> Path:
        """Commit an import of a new module of each kind, as a teammate would, and return the remote repository."""
        for kind in kinds:
            self._modules.append(ModuleVersion(f"{_HOSTS[kind]}/lib{len(self._modules)}.git", "v1.0.0"))
            self._servers.publish(self._modules[-1])
        modules = sorted(self._modules, key=str)
        requires = "".join(f"require {module.path} {module.version}\n" for module in modules)
        files = {
            "go.mod": f"module app\n\ngo 1.21\n\n{requires}",
            "go.sum": "".join(self._servers.sums[module] for module in modules),
            "app.go": "package app\n" + "".join(f'import _ "{module.path}"\n' for module in modules),
            "Makefile": "DO = go build\nall:\n\t@$(DO)\n",
        }
        return self._servers.git.commit(self._home.name, files)

    async def _build_slowly(self) -> None:
        """Run a build whose compiler waits until the node has had time to notice it."""
        await self._shell(
            "rm -f ~/compiling; touch ~/hold; mkfifo ~/status; "
            "(go build -toolexec held; status=$?; touch ~/compiling; echo $status >~/status) >~/output 2>&1 & "
            "until [ -e ~/compiling ]; do sleep 0.05; done"
        )
        try:
            await self.pass_time(2)
        finally:
            with trio.CancelScope(shield=True):
                await self._shell("rm ~/hold; read status <~/status; rm ~/status; cat ~/output; exit $status")

    async def _shell(self, line: str) -> str:
        done = await trio.run_process(
            ["sh", "-c", line],
            cwd=self._project,
            env=self._env,
            capture_stdout=True,
            stderr=subprocess.STDOUT,
            check=False,
        )
        if done.returncode:
            raise CommandFailed(done.stdout.decode().strip())
        return done.stdout.decode()

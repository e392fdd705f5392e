"""Puts `go_wrapper.sh` first on the PATH of a command under `p2pmods run`.

GONOPROXY=none makes `go` request private modules from the node. But every program inherits it, and one that sets
GOPROXY would send the private paths to that proxy. The script stands in for `go`, so it sees the GOPROXY of each `go`
command, and decides for that command alone. It works in one of two ways:

| The command's own GONOPROXY | The script                                                                         |
| --------------------------- | ---------------------------------------------------------------------------------- |
| is the user's               | replaces it while GOPROXY is the node, and hides that from programs that `go` runs |
| has been replaced           | puts the user's back if GOPROXY has another proxy                                  |

A `go` command that is not found through PATH bypasses the script. It then goes to Git in the first case, which leaks
nothing, and to its GOPROXY in the second. The script stays in the data directory, because tools save the path of
`go`. In a temporary directory, it would disappear, and another user could then put a program in its place.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from dataclasses import dataclass
from importlib import resources
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.system.files import hand_over, read_regular, write_atomic
from p2pmods.base.system.programs import look_path
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.go.gocmd.routing import OWN_GONOPROXY, ROUTED

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

GO_VARIABLE: Final = "_P2PMODS_GO"  # names the `go` command that the script runs, instead of the one on PATH
_BASH_PATHS: Final = ("/bin/bash", "/usr/bin/bash")
_MISE_FLAGS_WITH_VALUE: Final = frozenset({"-C", "--cd", "-E", "--env", "-j", "--jobs"})


def path_entry(directory: Path, go: str) -> str:
    """Return the name under which `directory` goes on PATH in front of the program `go`.

    Tools judge a Go installation by the text of its path. For example, pre-commit downloads its own Go if the path is
    below HOME or has a `shims` directory, and sets its hooks up again whenever that verdict changes. The name
    therefore starts like that of the real `go`, and then climbs to the root, as in `/usr/bin/./../../home/ada/…`.
    """
    start = Path(go).parent
    depth = max(len(start.parents), len(start.resolve().parents))  # Some programs resolve `..` only in the text.
    return f"{start}/.{'/..' * depth}{directory}"


def _launched_command_index(command: Sequence[str]) -> int | None:
    """Return where the inner command starts in `mise exec … -- CMD` or `direnv exec DIR CMD`, or else None."""
    launcher = Path(command[0]).name
    if launcher == "direnv" and "exec" in command[1:2]:
        index = 3
    elif launcher == "mise" and "--" in command and _mise_subcommand(command) in ("exec", "x"):
        index = command.index("--") + 1
    else:
        return None
    return index if index < len(command) else None


def _mise_subcommand(command: Sequence[str]) -> str | None:
    for previous, word in pairwise(command[: command.index("--")]):
        if not word.startswith("-") and previous not in _MISE_FLAGS_WITH_VALUE:
            return word
    return None


def _script_content() -> bytes:
    """Return the script, with Bash as its interpreter if the system has it.

    Dash, which is Debian's `sh`, drops variables such as `app.mode` and exported functions. With `-p`, Bash passes
    functions on without defining them, and ignores BASH_ENV and SHELLOPTS.
    """
    content = resources.files("p2pmods.cli.commands.building").joinpath("go_wrapper.sh").read_bytes()
    bash = next((path for path in _BASH_PATHS if os.access(path, os.X_OK)), None)
    return content if bash is None else content.replace(b"#!/bin/sh", f"#!{bash} -p".encode(), 1)


@dataclass(frozen=True, slots=True)
class GoWrapper:
    """The installed `script`, for one command that has the directory `scratch` to itself."""

    script: Path
    scratch: Path

    @classmethod
    def install(cls, data: Path, scratch: Path) -> GoWrapper | None:
        """Write the script to the data directory. Return None where it cannot run, as on Windows."""
        script = data.absolute() / DeclaredFile.HOME.file_name / "go-wrapper" / "go"
        is_quotable = not {os.pathsep, "'"}.intersection(str(script))
        if sys.platform == "win32" or not is_quotable or not os.access("/bin/sh", os.X_OK):
            return None
        content = _script_content()
        with suppress(OSError):
            if not script.is_file() or read_regular(script, len(content) + 1) != content:
                for directory in (script.parent.parent, script.parent):
                    directory.mkdir(mode=0o700, exist_ok=True)
                    hand_over(directory, data)
                write_atomic(script, content, finish=lambda descriptor: os.fchmod(descriptor, 0o700))
            if os.access(script, os.X_OK):  # The file system may be mounted with `noexec`.
                return cls(script, scratch)
        return None

    def routing(self, environ: Mapping[str, str], proxy: str, patterns: str) -> dict[str, str]:
        """Return the variables that send `go` to the node at `proxy`, if it has no other private `patterns`."""
        go = look_path("go", environ)  # Without one, PATH stays as it is, because a script may then install Go.
        path = environ.get("PATH", os.defpath)
        return {
            "PATH": path if go is None else f"{path_entry(self.script.parent, go)}{os.pathsep}{path}",
            "_P2PMODS_WRAPPER": str(self.script),
            "_P2PMODS_FALLBACK": environ.get("_P2PMODS_FALLBACK") or go or "",
            "_P2PMODS_SCRATCH": str(self.scratch),
            "_P2PMODS_PROXY": proxy,
            "_P2PMODS_PATTERNS": patterns,
        }

    def guarding(self, environ: Mapping[str, str], proxy: str) -> dict[str, str]:
        """Return the variables that replace the GONOPROXY of `environ`, unless GOPROXY is no longer `proxy`."""
        return {**self.routing(environ, proxy, ""), "GONOPROXY": ROUTED, OWN_GONOPROXY: environ.get("GONOPROXY", "")}

    def inserted_into(self, command: Sequence[str]) -> Sequence[str]:
        """Return `command` with the script after its launcher, if any, which may put another Go first on PATH."""
        if (index := _launched_command_index(command)) is None:
            return command
        return [*command[:index], str(self.script), "--start-command", *command[index:]]

    @property
    def was_bypassed(self) -> bool:
        """Whether the script has had to let a `go` command get its private modules without the node."""
        return (self.scratch / "bypassed").exists()

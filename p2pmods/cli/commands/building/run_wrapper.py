"""Puts `go_wrapper.sh` first on the PATH of a command under `p2pmods run`.

GONOPROXY=none makes `go` request private modules from the node. But every program inherits it, and one that sets
GOPROXY would send the private paths to that proxy. The script stands in for `go`, so it sees the GOPROXY of each `go`
command, and decides for that command alone. It works in one of two ways:

| The command's own GONOPROXY | The script                                                                         |
| --------------------------- | ---------------------------------------------------------------------------------- |
| is the user's               | replaces it while GOPROXY is the node, and hides that from programs that `go` runs |
| has been replaced           | puts the user's back if GOPROXY has another proxy                                  |

A `go` command that is not found through PATH bypasses the script. It then goes to Git in the first case, which leaks
nothing, and to its GOPROXY in the second. The script's path never changes, because tools save the path of `go`.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from dataclasses import dataclass
from importlib import resources
from typing import TYPE_CHECKING, Final

from p2pmods.base.system.files import hand_over, read_regular, write_atomic
from p2pmods.base.system.programs import look_path
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.go.gocmd.routing import OWN_GONOPROXY, ROUTED

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

GO_VARIABLE: Final = "_P2PMODS_GO"  # names the `go` command that the script runs, instead of the one on PATH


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
        content = resources.files("p2pmods.cli.commands.building").joinpath("go_wrapper.sh").read_bytes()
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
        return {
            "PATH": f"{self.script.parent}{os.pathsep}{environ.get('PATH', os.defpath)}",
            "_P2PMODS_WRAPPER": str(self.script),
            "_P2PMODS_FALLBACK": environ.get("_P2PMODS_FALLBACK") or str(look_path("go", environ) or ""),
            "_P2PMODS_SCRATCH": str(self.scratch),
            "_P2PMODS_PROXY": proxy,
            "_P2PMODS_PATTERNS": patterns,
        }

    def guarding(self, environ: Mapping[str, str], proxy: str) -> dict[str, str]:
        """Return the variables that replace the GONOPROXY of `environ`, unless GOPROXY is no longer `proxy`."""
        return {**self.routing(environ, proxy, ""), "GONOPROXY": ROUTED, OWN_GONOPROXY: environ.get("GONOPROXY", "")}

    @property
    def was_bypassed(self) -> bool:
        """Whether the script has had to let a `go` command get its private modules without the node."""
        return (self.scratch / "bypassed").exists()

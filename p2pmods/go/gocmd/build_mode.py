"""Records how a project was built, so that the same files can be found again after the command has exited.

A directory does not say what a build reads. Flags and settings choose the go.mod, the go.work and the use of
`vendor/`, a version manager chooses the Go release, and GONOPROXY decides which files `go` requests from a proxy.
"""

from __future__ import annotations

import os
import re
from dataclasses import asdict, dataclass, field, fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from p2pmods.go.gocmd.download_settings import DownloadSettings
from p2pmods.go.gocmd.project import find_go_files
from p2pmods.go.gocmd.release import go_in
from p2pmods.go.gocmd.run_go import find_go, guess_goroot
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gocmd.toolchain_pin import ToolchainPin, find_pin
from p2pmods.go.gocmd.toolchain_selection import FIRST_SWITCHING_GO, LocalGo, newest
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.go.gocmd.arguments import GoCommand
    from p2pmods.go.gocmd.project import GoFiles

MAX_VALUE_LENGTH: Final = 64 << 10  # characters
WRAPPER_PROXY: Final = "run"  # stands for the URL that `p2pmods run` gives to its command
_LOCAL_PROXY: Final = re.compile(r"http://((?:127\.[\d.]+|localhost|\[::1\]):\d+)(/run-)?")


@dataclass(frozen=True, slots=True, order=True)
class BuildMode:
    """One way in which a project was built, last at the Unix time `at`. The default is a plain `go build`."""

    work: str = ""  # "off", the name of the workspace file, or empty for the project's go.work if it has one
    modfile: str = ""  # relative to the project's directory, unless it is outside
    mod: str = ""  # the value of `-mod`
    toolchain: str = ""  # GOTOOLCHAIN
    go: str = ""  # the version of the `go` command, or empty if it is unknown
    platform: str = ""  # its GOHOSTOS_GOHOSTARCH
    goroot: str = ""  # where it is installed, or empty if that is unknown
    # These three come from the command's environment alone, because a later `go env -w` applies to the next build.
    goprivate: str = ""
    gonoproxy: str = ""
    goenv: str = ""
    pin_file: str = ""  # see `pin`
    pin_prefix: str = ""
    proxies: str = field(default="", compare=False)  # see `recorded_proxies`
    module_cache: str = field(default="", compare=False)
    at: float = field(default=0.0, compare=False)

    @classmethod
    def of(cls, command: GoCommand, files: GoFiles, program: Path | None = None) -> BuildMode:
        """Describe a command that uses `files`. `program` is the executable of a running command. Blocks."""
        environ = command.environment
        go, goroot = _started_go(program, environ)
        work = "off" if command.gowork == "off" else ""
        if files.work is not None and files.work.name != "go.work":
            work = files.work.name
        modfile = ""
        if files.module_root is not None:
            modfile = os.path.normpath(files.root.absolute()).removeprefix(f"{files.directory}{os.sep}")
        route = cls.of_shell(environ)
        pin = find_pin(files.directory, environ.get("GOTOOLCHAIN", "")) or ToolchainPin()
        return replace(
            route,
            work=work,
            modfile=modfile,
            mod=files.mod_flag,
            toolchain=command.settings.get("GOTOOLCHAIN", ""),
            go="" if go is None else go.version,
            platform="" if go is None else f"{go.system}_{go.machine}",
            goroot=goroot,
            pin_file=pin.file,
            pin_prefix=pin.prefix,
            proxies="" if route.proxies == WRAPPER_PROXY else route.proxies,  # The next build may lack the wrapper.
        )

    @classmethod
    def of_shell(cls, environ: Mapping[str, str]) -> BuildMode:
        """Return a mode with only those variables of `environ` that decide the route. Blocks."""
        return cls(
            goprivate=environ.get("GOPRIVATE", ""),
            gonoproxy=environ.get("GONOPROXY", ""),
            goenv=environ.get("GOENV", ""),
            proxies=recorded_proxies(environ),
            module_cache=GoSettings(environ).downloads().module_cache,
        )

    def to_json(self) -> dict[str, Any]:
        return {name: value for name, value in asdict(self).items() if value}

    @classmethod
    def from_json(cls, table: Any) -> BuildMode:
        """Decode the output of `to_json`, ignoring unknown keys. Raises ValueError."""
        if not isinstance(table, dict) or not isinstance(at := table.get("at", 0.0), float):
            raise ValueError("a build mode must be an object")  # noqa: TRY004  # It is malformed input.
        texts = {item.name: table.get(item.name, "") for item in fields(cls) if item.name != "at"}
        if not all(
            isinstance(text, str) and len(text) <= MAX_VALUE_LENGTH and "\0" not in text for text in texts.values()
        ):
            raise ValueError(f"each value of a build mode must be text of at most {MAX_VALUE_LENGTH} characters")
        return cls(**texts, at=at)

    def __str__(self) -> str:
        """Return what a user would type to choose the same files, such as `GOWORK=off -mod=mod`."""
        values = {"GOWORK": self.work, "-modfile": self.modfile, "-mod": self.mod}
        return " ".join(f"{name}={value}" for name, value in values.items() if value)

    @property
    def route_variables(self) -> dict[str, str]:
        """Its environment variables, other than GOPROXY, that decide where `go` looks for a module."""
        return {
            "GOPRIVATE": self.goprivate,
            "GONOPROXY": self.gonoproxy,
            "GOENV": self.goenv,
            "GOMODCACHE": self.module_cache,
        }

    @property
    def pin(self) -> ToolchainPin | None:
        """The line from which a script seems to have taken GOTOOLCHAIN."""
        return ToolchainPin(self.pin_file, self.pin_prefix) if self.pin_file else None

    def local_go(self) -> LocalGo | None:
        """Return the `go` command of such a build, which may have been upgraded or removed since. Blocks."""
        if self.goroot:
            return go_in(Path(self.goroot))
        system, _, machine = self.platform.partition("_")
        return LocalGo(self.go, system, machine) if self.go else None

    def environ(self, base: Mapping[str, str]) -> Mapping[str, str]:
        """Return `base` with this mode's GOTOOLCHAIN."""
        return {**base, "GOTOOLCHAIN": self.toolchain} if self.toolchain else base

    def find_files(self, directory: Path) -> GoFiles | None:
        """Return the files that such a build of the project in `directory` uses now. Raises UserError or OSError.

        Return None if the project can no longer be built in this way, because a file that the command named is gone.
        """
        work = directory / (self.work or "go.work")
        if self.work != "off" and work.is_file():
            files = find_go_files(directory, {"GOWORK": str(work)})
        elif self.work in ("", "off") and (directory / "go.mod").is_file():
            files = find_go_files(directory, {"GOWORK": "off"})
        else:
            return None
        if self.modfile and not (directory / self.modfile).is_file():
            return None
        if files is None or (self.mod == "vendor" and not (directory / "vendor").is_dir()):
            return None
        return files.with_flags(directory / self.modfile if self.modfile else None, self.mod)


def recorded_proxies(environ: Mapping[str, str]) -> str:
    """Return what is saved of a GOPROXY variable: the local proxies that `go` tries offline, without their secrets.

    They are separated by `|`. The result is "off" if there are none, and empty if the variable is unset.
    """
    if not environ.get("GOPROXY"):
        return ""
    local = (_LOCAL_PROXY.match(step.redacted) for step in DownloadSettings.of(environ).tried_offline)
    return "|".join(WRAPPER_PROXY if found[2] else f"http://{found[1]}" for found in local if found) or "off"


def _started_go(program: Path | None, environ: Mapping[str, str]) -> tuple[LocalGo | None, str]:
    """Return the `go` command that the user started and its GOROOT, each as far as it is known."""
    running = None
    if program is not None:
        running = go_in(program.parent.parent)
        if running is not None and f"/{TOOLCHAIN_PATH}@" not in program.as_posix():
            return running, str(program.parent.parent)
    go = find_go(environ)
    on_path = go and go_in(guess_goroot(go))
    if go and on_path and (running is None or newest([on_path.version, running.version]) != on_path.version):
        return on_path, str(guess_goroot(go))
    # If it is running, it has switched to a downloaded toolchain, from a release that left no trace.
    return running and replace(running, version=FIRST_SWITCHING_GO), ""

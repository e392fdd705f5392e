"""Find the Go toolchain that a main module needs, as cmd/go's toolchain.Select and internal/gover do."""

from __future__ import annotations

import platform
import re
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.go_line import GoLine
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from p2pmods.go.gomod.modfile import ModFile

FIRST_SWITCHING_GO: Final = "1.21.0"  # the first release that can run another toolchain
_VERSION: Final = re.compile(r"([0-9]+)(?:\.([0-9]+))?(?:\.([0-9]+))?(?:(alpha|beta|rc)([0-9]+))?")
_KINDS: Final = {"": 0, "alpha": 1, "beta": 2, "rc": 3}  # 1.25 sorts before 1.25rc1, which sorts before 1.25.0.
_MACHINES: Final = {"x86_64": "amd64", "amd64": "amd64", "aarch64": "arm64", "arm64": "arm64", "i686": "386"}
_SYSTEMS: Final = {"linux": "linux", "darwin": "darwin", "win32": "windows", "cygwin": "windows"}


@dataclass(frozen=True, slots=True)
class LocalGo:
    """This machine's `go` command: its `version`, such as `1.26.8`, and the host's GOOS and GOARCH."""

    version: str
    system: str
    machine: str


def local_go(values: Mapping[str, str]) -> LocalGo:
    """Build a LocalGo from the `go env` values GOVERSION, GOHOSTOS and GOHOSTARCH."""
    version = values.get("GOVERSION", "").removeprefix("go").split(" ")[0].split("-")[0]
    return LocalGo(version, values.get("GOHOSTOS", ""), values.get("GOHOSTARCH", ""))


def no_go() -> LocalGo:
    """Return the LocalGo of a machine without a `go` command: no version, and GOOS and GOARCH from Python."""
    machine = platform.machine().lower()
    return LocalGo("", _SYSTEMS.get(sys.platform, sys.platform), _MACHINES.get(machine, machine))


def can_switch(local: LocalGo) -> bool:
    """Return whether there is a `go` command, and whether it is new enough to run another toolchain."""
    return version_key(local.version) >= version_key(FIRST_SWITCHING_GO)


def may_cause_switch(line: GoLine) -> bool:
    """Return whether some `go` command that `can_switch` is too old for `line`."""
    return version_key(line.version) > version_key(FIRST_SWITCHING_GO)


def deciding_line(work: ModFile | None, mods: Sequence[ModFile]) -> GoLine | None:
    """Return the line that asks for the newest release, or None if no line can make `go` switch.

    In a workspace, only the `toolchain` line of go.work counts. The `go` lines of its modules count too, because
    nothing builds until `go work use` has copied the highest one to go.work.
    """
    roots = [root for root in (mods if work is None else [work]) if root.toolchain != "default"]
    if not roots:
        return None
    lines = [GoLine("toolchain", root.toolchain.removeprefix("go")) for root in roots if root.toolchain]
    lines += [GoLine("go", mod.go) for mod in (*roots, *mods) if mod.go]
    return max(lines, key=lambda line: version_key(line.version), default=None)


def needed_toolchain(line: GoLine | None, local: LocalGo, setting: str = "auto") -> str | None:
    """Return the toolchain that `go` would switch to, such as `go1.25.1`, or None if the local one suffices.

    `setting` is GOTOOLCHAIN: `auto`, `path`, `local`, a name, or a name followed by `+auto` or `+path`.
    """
    minimum, _, mode = setting.partition("+")
    if minimum in ("", "auto", "path"):
        minimum, mode = "local", "auto"
    version = local.version if minimum == "local" else minimum.removeprefix("go")
    if mode and line is not None and version_key(line.version) > version_key(version):
        version = _downloadable(line.version) if line.directive == "go" else line.version
    return None if version_key(version) == version_key(local.version) else f"go{version}"


def toolchain_module(name: str, local: LocalGo) -> ModuleVersion:
    """Return the module version of the toolchain `name` for this machine. `go` requests only its zip."""
    return ModuleVersion(TOOLCHAIN_PATH, f"v0.0.1-{name}.{local.system}-{local.machine}")


def newest(versions: Iterable[str]) -> str:
    """Return the highest of these Go versions."""
    return max(versions, key=version_key)


def toolchain_name(module: ModuleVersion) -> str:
    """Return the toolchain's name, such as `go1.25.1`. This is the inverse of `toolchain_module`."""
    return module.version.removeprefix("v0.0.1-").rpartition(".")[0]


def _downloadable(version: str) -> str:
    """Convert `1.21` to `1.21.0`, which since Go 1.21 is the name of the first release (golang.org/issue/62278)."""
    is_language = re.fullmatch(r"[0-9]+\.[0-9]+", version) is not None
    return f"{version}.0" if is_language and version_key(version) >= version_key("1.21") else version


def version_key(version: str) -> tuple[int, int, int, int, int]:
    """Return a sort key like gover.Compare: 1.21 < 1.21rc1 < 1.21.0. Invalid versions sort first."""
    match = _VERSION.match(version)
    if match is None:
        return (-1, 0, 0, 0, 0)
    major, minor, patch, kind, number = match.groups(default="")
    if patch:
        return (int(major), int(minor or 0), 1, int(patch), 0)
    if not kind and int(major) == 1 and int(minor or 0) < 21:
        # Before Go 1.21, `1.20` was also the name of the first release.
        return (int(major), int(minor or 0), 1, 0, 0)
    return (int(major), int(minor or 0), 0, _KINDS[kind], int(number or 0))

"""Find the Go toolchain that a main module needs, as cmd/go's toolchain.Select and internal/gover do."""

from __future__ import annotations

import platform
import re
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from p2pmods.go.gomod.modfile import ModFile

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


def needed_toolchain(mods: Iterable[ModFile], local: LocalGo, setting: str = "auto") -> str | None:
    """Return the toolchain that `go` would switch to, such as `go1.25.1`, or None if the local one suffices.

    `setting` is GOTOOLCHAIN: `auto`, `path`, `local`, a name, or a name followed by `+auto` or `+path`.
    """
    minimum, _, mode = setting.partition("+")
    needed, newest = None, local.version
    if minimum not in ("", "auto", "path", "local"):
        version = minimum.removeprefix("go")
        needed, newest = (
            (minimum, version) if _version_key(version) != _version_key(local.version) else (None, newest)
        )
        if not mode:
            return needed
    elif minimum == "local" and not mode:
        return None
    for mod in mods:
        version = (mod.toolchain or "").removeprefix("go")
        if mod.toolchain not in (None, "default") and _version_key(version) > _version_key(newest):
            needed, newest = mod.toolchain, version
        if mod.go is not None and _version_key(mod.go) > _version_key(newest):
            needed, newest = f"go{_downloadable(mod.go)}", mod.go
    return needed


def toolchain_module(name: str, local: LocalGo) -> ModuleVersion:
    """Return the module version of the toolchain `name` for this machine. `go` requests only its zip."""
    return ModuleVersion(TOOLCHAIN_PATH, f"v0.0.1-{name}.{local.system}-{local.machine}")


def newest(versions: Iterable[str]) -> str:
    """Return the highest of these Go versions."""
    return max(versions, key=_version_key)


def toolchain_name(module: ModuleVersion) -> str:
    """Return the toolchain's name, such as `go1.25.1`. This is the inverse of `toolchain_module`."""
    return module.version.removeprefix("v0.0.1-").rpartition(".")[0]


def _downloadable(version: str) -> str:
    """Convert `1.21` to `1.21.0`, which since Go 1.21 is the name of the first release (golang.org/issue/62278)."""
    is_language = re.fullmatch(r"[0-9]+\.[0-9]+", version) is not None
    return f"{version}.0" if is_language and _version_key(version) >= _version_key("1.21") else version


def _version_key(version: str) -> tuple[int, int, int, int, int]:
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

"""Finds the Go release behind a command without running it, and lists the rules that differ between releases.

With GOTOOLCHAIN=auto the release depends on the project, so one node serves several at the same time.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.go.gocmd.project import find_go_files, load_go_mod, read_bounded
from p2pmods.go.gocmd.run_go import find_go, guess_goroot
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gocmd.toolchain_selection import LocalGo, deciding_line, local_go, needed_toolchain, version_key

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from p2pmods.go.gocmd.arguments import GoCommand

_MAX_VERSION_FILE_SIZE: Final = 4096  # bytes


@dataclass(frozen=True, slots=True)
class GoRelease:
    """A release such as `1.28rc1`. An unknown one has an empty `version`, and gets the oldest rules."""

    version: str = ""

    @property
    def logs_in_on_any_port(self) -> bool:
        """Whether credentials for a host without a port are sent to all of its ports (auth.loadCredential)."""
        return self._is_at_least("1.28")

    @property
    def prefers_lowercase_proxies(self) -> bool:
        """Whether `https_proxy` overrides HTTPS_PROXY, and likewise for the others (httpproxy.FromEnvironment)."""
        return self._is_at_least("1.28")

    @property
    def separates_export_data(self) -> bool:
        """Whether a package's export data has its own action and hash, and `go list -export` compiles nothing."""
        return self._is_at_least("1.28")

    def restricts(self, command: GoCommand) -> bool:
        """Return whether the command may run neither version control nor a C compiler (cfg.RestrictedBuild)."""
        is_requested = command.name == "build" and command.settings.get("GORESTRICTEDBUILD") == "1"
        return is_requested and self._is_at_least("1.28")

    def _is_at_least(self, version: str) -> bool:
        return version_key(self.version) >= version_key(version)


def release_of(program: Path | None) -> GoRelease:
    """Return the release of the executable `program`. Blocks."""
    return GoRelease("" if program is None else _read_version(guess_goroot(program)))


def selected_release(environ: Mapping[str, str], directory: Path | None = None) -> GoRelease:
    """Return the release that `go` would switch to with `environ`, in `directory` or outside a project. Blocks."""
    with suppress(UserError, OSError):
        installed = release_of(find_go(environ))
        line = None
        if directory is not None and (files := find_go_files(directory, environ)) is not None:
            work = None if files.work is None else load_go_mod(files.work)
            line = deciding_line(work, [load_go_mod(mod) for mod in files.mods])
        name = needed_toolchain(line, LocalGo(installed.version, "", ""), GoSettings(environ).get("GOTOOLCHAIN"))
        return installed if name is None else GoRelease(name.removeprefix("go"))
    return GoRelease()


def go_in(goroot: Path) -> LocalGo | None:
    """Return the release in `goroot` with its platform, or None if it has none, as for a version manager's script."""
    with suppress(OSError):
        tools = list(goroot.glob("pkg/tool/*_*"))
        if (version := _read_version(goroot)) and len(tools) == 1:
            system, _, machine = tools[0].name.partition("_")
            return LocalGo(version, system, machine)
    return None


def _read_version(goroot: Path) -> str:
    with suppress(UserError, OSError):
        name = read_bounded(goroot / "VERSION", _MAX_VERSION_FILE_SIZE).decode(errors="replace").partition("\n")[0]
        if name.startswith("go1"):
            return local_go({"GOVERSION": name.strip()}).version
    return ""

"""Find or download a newer Go toolchain, because `go` builds no zip of a module that requires a later release.

An unpacked toolchain takes about 300 MB. A command that gets such a module switches toolchains next, so the node lets
`go` choose the same release, and unpack it in that command's module cache.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency.subprocesses import LimitExceeded, run_bounded
from p2pmods.base.errors import describe_error, printable
from p2pmods.base.system.programs import look_path
from p2pmods.go.gocmd.run_go import MAX_OUTPUT, go_in_goroot
from p2pmods.go.gocmd.toolchain_selection import newest
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH
from p2pmods.sources.upstream.errors import UpstreamUnavailable
from p2pmods.sources.upstream.vcs.errors import SOURCE

if TYPE_CHECKING:
    from collections.abc import Mapping

DOWNLOAD_TIMEOUT: Final = 600.0  # seconds, while no client is waiting
_PREFIX: Final = "v0.0.1-go"
_SWITCH: Final = re.compile(r"; switching to (go[0-9][\w.+-]*)")


def may_switch(settings: Mapping[str, str]) -> bool:
    """Return whether GOTOOLCHAIN lets `go` switch to the release that a module requires."""
    return (settings.get("GOTOOLCHAIN") or "auto").endswith(("auto", "path"))


def find_toolchain(module_cache: str, needed: str) -> Path | None:
    """Return a `go` command of at least version `needed` from `module_cache`, or None.

    `go` makes the command executable only if it is for this platform, and keeps a `.partial` file while it unpacks.
    """
    root = Path(module_cache or "/nowhere")
    for goroot in root.glob(f"{TOOLCHAIN_PATH}@{_PREFIX}*"):
        module_version = goroot.name.partition("@")[2]
        version = module_version.removeprefix(_PREFIX).rpartition(".")[0]
        command = go_in_goroot(str(goroot))
        is_partial = (root / "cache" / "download" / TOOLCHAIN_PATH / "@v" / f"{module_version}.partial").exists()
        is_usable = command is not None and os.access(command, os.X_OK) and not is_partial
        if is_usable and newest([version, needed]) == version:
            return command
    return None


async def download_toolchain(
    go: Path, needed: str, *, directory: Path, environ: Mapping[str, str], settings: Mapping[str, str], proxy: str
) -> Path:
    """Return the command that `go` switches to for a module that requires version `needed`.

    Unless that is on PATH, it is downloaded from `proxy` into the GOMODCACHE of `environ`. `directory` is for
    temporary files. Raises UpstreamUnavailable.
    """
    environ = {
        **environ,
        "GOTOOLCHAIN": "path" if settings.get("GOTOOLCHAIN", "").endswith("path") else "auto",
        "GOPROXY": proxy,
        "GOSUMDB": settings.get("GOSUMDB") or "sum.golang.org",  # `go` requires one for toolchains.
        "GOFLAGS": "-modcacherw" if "-modcacherw" in settings.get("GOFLAGS", "").split() else "-modcacherw=false",
    }
    failure = f"the module requires go >= {needed}, and that toolchain is unavailable"
    try:
        _write_project(directory, needed)
        result = await run_bounded(
            [go, "mod", "download"], cwd=directory, env=environ, timeout=DOWNLOAD_TIMEOUT, max_output=MAX_OUTPUT
        )
    except (OSError, LimitExceeded) as error:
        raise UpstreamUnavailable(SOURCE, f"{failure}: {describe_error(error)}") from error
    output = result.stderr.decode("utf-8", "replace").replace(proxy, "")  # The URL may have a token.
    if (switch := _SWITCH.search(output)) and (on_path := look_path(switch[1], environ)):
        return Path(on_path)
    if (command := find_toolchain(environ["GOMODCACHE"], needed)) is None:
        raise UpstreamUnavailable(SOURCE, f"{failure}: {printable(output.rpartition('go: ')[2].strip())}")
    return command


def _write_project(directory: Path, needed: str) -> None:
    """Write a module whose only dependency is local, and requires version `needed`. Raises OSError."""
    (directory / "newer").mkdir(exist_ok=True)
    (directory / "newer" / "go.mod").write_text(f"module newer\ngo {needed}\n")
    (directory / "go.mod").write_text("module main\ngo 1.21\nrequire newer v0.0.0\nreplace newer => ./newer\n")

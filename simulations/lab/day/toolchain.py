"""A newer release of Go for the lab's proxy, to which the installed `go` really switches."""

from __future__ import annotations

import os
import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.go.gocmd.run_go import read_go_env
from p2pmods.go.gomod.gosumdb import PUBLIC_NAME
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH
from simulations.lab.machines import PORT
from simulations.lab.second_key import with_keys

if TYPE_CHECKING:
    from collections.abc import Mapping

PROXY_NAME: Final = "proxy.lab.example"
PROXY_URL: Final = f"http://{PROXY_NAME}:{PORT}"
# The defaults of an official release, with the lab's proxy. An installed go.env may have others.
STOCK_GO_ENV: Final = f"GOPROXY={PROXY_URL},direct\nGOSUMDB={PUBLIC_NAME}\nGOTOOLCHAIN=auto\n"
_NEWER_RELEASE: Final = "go1.99"
# The installed compiler would refuse the arguments that name the newer release.
_COMPILER: Final = """\
#!/bin/sh
for argument; do
    shift
    case $argument in -goversion | {release}* | -lang={release}) ;; *) set -- "$@" "$argument" ;; esac
done
exec {installed} "$@"
"""


@dataclass(frozen=True, slots=True)
class Toolchain:
    """`version` is the `go` line that selects the toolchain."""

    version: str
    module: ModuleVersion
    files: Mapping[str, bytes]


def newer_toolchain(go: Path, sumdb_key: str) -> Toolchain:
    """Return the executable of `go` with a higher version number, as a toolchain without a standard library."""
    settings = read_go_env(go, ["GOVERSION", "GOROOT", "GOTOOLDIR"], os.environ)
    installed = settings["GOVERSION"].split()[0]
    newer = _NEWER_RELEASE + installed[len(_NEWER_RELEASE) :]
    executable = Path(settings["GOROOT"], "bin/go").read_bytes()
    executable = executable.replace(installed.encode(), newer.encode())
    executable = with_keys(executable, sumdb_key)
    tools = Path(settings["GOTOOLDIR"])
    compiler = _COMPILER.format(release=_NEWER_RELEASE, installed=shlex.quote(str(tools / "compile")))
    files = {
        "VERSION": newer.encode(),
        "go.env": STOCK_GO_ENV.encode(),
        "bin/go": executable,
        "bin/gofmt": b"",
        "lib/README": b"",
        "src/README": b"",
        f"pkg/tool/{tools.name}/compile": compiler.encode(),
    }
    platform = tools.name.replace("_", "-")
    return Toolchain(newer.removeprefix("go"), ModuleVersion(TOOLCHAIN_PATH, f"v0.0.1-{newer}.{platform}"), files)

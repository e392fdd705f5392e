"""A course of tiny generated modules, which needs no network."""

from __future__ import annotations

import itertools
import os
import shlex
from typing import TYPE_CHECKING, Final

from p2pmods.go.gocmd.run_go import read_go_env
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH
from simulations.lab.day.catalog import go_source
from simulations.lab.workshop.course import Course
from simulations.lab.workshop.keys import trusting_go
from simulations.lab.workshop.mirror import publish, write_metadata

if TYPE_CHECKING:
    from pathlib import Path

_HOST: Final = "example.org"
_VERSIONS: Final = ("v1.0.0", "v1.1.0", "v1.2.0")
_NEWER_GO: Final = "1.99"
# The `go` line of each module. Before Go 1.17, the module graph is not pruned.
_GO_LINES: Final = {
    **dict.fromkeys(("cli", "web", "sql", "ids", "debugger"), "1.21"),
    "generator": "1.11",
    "editor": f"{_NEWER_GO}.0",
}


def synthetic_course(directory: Path, go: Path) -> Course:
    """Generate the modules. Each in the handout imports one dependency, and requires another without importing it."""
    modules = directory / "modules"
    for (name, go_line), version in itertools.product(_GO_LINES.items(), _VERSIONS):
        required = [f"{name}-dep", f"{name}-unused"]
        _publish(modules, name, version, go_line, *required)
        for dependency in required:
            _publish(modules, dependency, version, "1.21")
    for name in ("unprepared", "unrelated"):
        _publish(modules, name, _VERSIONS[0], "1.21")
    _publish_toolchains(modules, trusting_go(go, directory / "newer-go"))
    write_metadata(modules)
    tools = ("editor@latest", "debugger/cmd/tool@latest", "generator/cmd/tool@v1.1.0")
    return Course(
        modules,
        exercises=[f"{_HOST}/{name}@v1.0.0" for name in ("cli", "web", "sql")],
        solution=f"{_HOST}/ids@v1.0.0",
        added=f"{_HOST}/cli",
        imported=f"{_HOST}/web",
        tools=[f"{_HOST}/{tool}" for tool in tools],
        release=_VERSIONS[-1],
        unprepared=f"{_HOST}/unprepared",
        unrelated=f"{_HOST}/unrelated",
    )


def _publish(modules: Path, name: str, version: str, go_line: str, *required: str) -> None:
    module = ModuleVersion(f"{_HOST}/{name}", version)
    paths = [f"{_HOST}/{dependency}" for dependency in required]
    requirements = "".join(f"require {path} {version}\n" for path in paths)
    files = {
        "go.mod": f"module {module.path}\n\ngo {go_line}\n{requirements}",
        "root.go": go_source("main" if name == "editor" else "lib", *paths[:1]),
        "cmd/tool/main.go": go_source("main", *paths[:1]),
    }
    publish(modules, module, {file: text.encode() for file, text in files.items()})


def _publish_toolchains(modules: Path, go: Path) -> None:
    """Give this copy of `go` a newer version number, and publish tiny toolchains that run it."""
    installed = read_go_env(go, ["GOVERSION"], os.environ)["GOVERSION"].split()[0]
    newer = f"go{_NEWER_GO}" + installed[len(f"go{_NEWER_GO}") :]
    go.write_bytes(go.read_bytes().replace(installed.encode(), newer.encode()))
    script = f'#!/bin/sh\nunset GOROOT GOTOOLCHAIN_INTERNAL_SWITCH_VERSION\nexec {shlex.quote(str(go))} "$@"\n'
    files = {"bin/go": script.encode(), "bin/gofmt": b"", "pkg/tool/README": b"", "lib/README": b""}
    releases = (f"go{_NEWER_GO}.0", newer)
    for release, system, processor in itertools.product(releases, ("linux", "darwin", "windows"), ("amd64", "arm64")):
        publish(modules, ModuleVersion(TOOLCHAIN_PATH, f"v0.0.1-{release}.{system}-{processor}"), files)

"""The public modules that the team works with: tiny generated ones, or Gin, Cobra, stringer and a few others."""

from __future__ import annotations

import random
import shutil
from collections import defaultdict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.gosumdb import PUBLIC_KEY
from p2pmods.go.gomod.module import ModuleVersion
from simulations.bench.children import Child
from simulations.bench.nodes import running_node
from simulations.bench.plan import FULL
from simulations.bench.upstream import Publisher
from simulations.bench.workspace import Proxy, open_workspace, users_proxy
from simulations.lab.day.toolchain import newer_toolchain
from simulations.lab.github import GITHUB
from simulations.lab.projects import VERIFICATION_TIMEOUT
from simulations.lab.second_key import public_log
from simulations.lab.synthetic_projects import write_project
from simulations.modzips import make_module_zip

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from pathlib import Path

VERSIONS: Final = ("v1.0.0", "v1.1.0", "v1.2.0")  # Of every generated module.
GO_LINE: Final = "go 1.25.0"  # In the go.mod of almost every project.
LARGE_SIZE: Final = 1_000_000  # The bytes in a module whose download can stall halfway.
_LIBRARIES: Final = 20
_LIBRARIES_ON_GITHUB: Final = 4
_TOOLS: Final = 6
_SPARES: Final = 12


@dataclass(frozen=True, slots=True)
class Package:
    """An import path, and the versions of its module from oldest to newest."""

    path: str
    versions: Sequence[str]


@dataclass(frozen=True, slots=True)
class Catalog:
    """Libraries and tools. `modules` has their files and checksum records, in the layout of a proxy.

    `sumdb_key` is the key that signs those records as sum.golang.org. `build` is the command that builds a project.
    `changing` is a module whose newest version is released during the day, and `large` one with a large zip.
    `newer_go_line` selects the newest toolchain that is available. The first library is a module on GitHub.
    `spares` are for tasks that need modules which no member has yet.
    """

    modules: Path
    sumdb_key: str
    build: str
    libraries: Sequence[Package]
    tools: Sequence[Package]
    changing: Package
    large: Package
    spares: Sequence[Package]
    newer_go_line: str = GO_LINE


_REAL_LIBRARIES: Final = (
    Package("github.com/gin-gonic/gin", ("v1.9.1", "v1.10.0", "v1.10.1")),
    Package("github.com/spf13/cobra", ("v1.8.1", "v1.9.1", "v1.10.1")),
    Package("golang.org/x/sync/errgroup", ("v0.16.0", "v0.17.0", "v0.18.0")),
    Package("github.com/google/uuid", ("v1.4.0", "v1.5.0", "v1.6.0")),
    Package("github.com/google/go-cmp/cmp", ("v0.5.9", "v0.6.0", "v0.7.0")),
    Package("github.com/BurntSushi/toml", ("v1.3.2", "v1.4.0", "v1.5.0")),
)
_REAL_CHANGING: Final = Package("github.com/gorilla/mux", ("v1.7.4", "v1.8.0", "v1.8.1"))
_REAL_TOOLS: Final = (
    Package("golang.org/x/tools/cmd/stringer", ("v0.36.0", "v0.37.0", "v0.38.0")),
    Package("github.com/cpuguy83/go-md2man/v2", ("v2.0.5", "v2.0.6", "v2.0.7")),
)


def go_mod(path: str, go_line: str = GO_LINE) -> str:
    return f"module {path}\n\n{go_line}\n"


def list_versions(modules: Path, path: str, versions: Sequence[str]) -> None:
    """Replace a version list in `modules`. If it is a symbolic link, its target stays as it is."""
    draft = modules / path / "@v/list.new"
    draft.write_text("".join(f"{version}\n" for version in versions))
    draft.replace(draft.with_name("list"))


def go_source(package: str, *imports: str) -> str:
    """Return a Go file that only imports these packages."""
    lines = "".join(f'import _ "{path}"\n' for path in imports)
    return f"package {package}\n\n{lines}" + ("\nfunc main() {}\n" if package == "main" else "")


def synthetic_catalog(directory: Path, go: Path) -> Catalog:
    """Generate modules that import nothing from the standard library, so that they compile in milliseconds.

    Each has a dependency of its own. It also requires a module that it does not import, whose files only commands
    such as `go list -m all` request.
    """
    publisher = Publisher()
    publisher.log = public_log("day")
    owners = [f"{GITHUB}/gopher" if number < _LIBRARIES_ON_GITHUB else "example.org" for number in range(_LIBRARIES)]
    libraries = [f"{owner}/lib{number}" for number, owner in enumerate(owners)]
    tools = [f"example.org/tool{number}" for number in range(_TOOLS)]
    spares = [f"example.org/spare{number}" for number in range(_SPARES)]
    changing = "example.org/changing"
    large = ModuleVersion("example.org/large", VERSIONS[0])
    _publish_files(
        publisher, large, {"lib.go": go_source("lib").encode(), "data": random.Random(0).randbytes(LARGE_SIZE)}
    )
    toolchain = newer_toolchain(go, publisher.log.verifier_key)
    _publish_files(publisher, toolchain.module, toolchain.files)
    published = [large, toolchain.module]
    published += [_publish(publisher, path, VERSIONS[0]) for path in spares]
    for path in (*libraries, *tools, changing):
        published.append(_publish(publisher, f"{path}-unused", VERSIONS[0]))
        for version in VERSIONS:
            dependency = _publish(publisher, f"{path}-dep", version)
            unused = ModuleVersion(f"{path}-unused", VERSIONS[0])
            published += [dependency, _publish(publisher, path, version, [dependency, unused])]
    project = write_project("day", directory, publisher, published)
    return Catalog(
        project.modules,
        publisher.log.verifier_key,
        "go build -trimpath ./...",  # The flag lets every module cache use the same compiled packages.
        [Package(f"{path}/sub" if number % 2 else path, VERSIONS) for number, path in enumerate(libraries)],
        [Package(f"{path}/cmd/tool", VERSIONS) for path in tools],
        Package(changing, VERSIONS),
        Package(large.path, [large.version]),
        [Package(path, VERSIONS[:1]) for path in spares],
        f"go {toolchain.version}",
    )


def _publish(publisher: Publisher, path: str, version: str, required: Sequence[ModuleVersion] = ()) -> ModuleVersion:
    """Publish a module whose packages import the first of the modules that it requires."""
    module = ModuleVersion(path, version)
    imports = [item.path for item in required[:1]]
    files = {
        "go.mod": f"module {path}\n\ngo 1.21\n" + "".join(f"require {it.path} {it.version}\n" for it in required),
        "lib.go": go_source("lib", *imports),
        "sub/sub.go": go_source("sub", *imports),
        "cmd/tool/main.go": go_source("main", *imports),
    }
    _publish_files(publisher, module, {name: text.encode() for name, text in files.items()})
    return module


def _publish_files(publisher: Publisher, module: ModuleVersion, files: Mapping[str, bytes]) -> None:
    mod = files.get("go.mod", f"module {module.path}\n".encode())
    publisher.publish(module, mod, make_module_zip(module, files))


def real_catalog(cache: Path, environ: Mapping[str, str], upstream: str | None) -> Catalog:
    """Return the real modules from `cache`, downloading them from the user's upstream the first time.

    Builds with them use `-n`, which loads every package but compiles none.
    """
    modules = cache / "day" / "modules"
    if not modules.exists():
        shutil.rmtree(modules.parent, ignore_errors=True)
        data = modules.with_name("node")
        _download(data, environ, upstream)
        _write_version_lists(data / "modules")
        (data / "modules").rename(modules)
        shutil.rmtree(data)
    return Catalog(
        modules,
        PUBLIC_KEY,
        "go build -n ./...",
        _REAL_LIBRARIES,
        _REAL_TOOLS,
        _REAL_CHANGING,
        large=_REAL_TOOLS[0],
        spares=_REAL_LIBRARIES,
    )


def _download(data: Path, environ: Mapping[str, str], upstream: str | None) -> None:
    """Use every version with `go`, through a node that stores the files and their checksum records in `data`."""
    with open_workspace(FULL) as workspace, workspace.module_cache() as cache:
        proxy = users_proxy(workspace.go, environ, upstream)
        with running_node(workspace, data, proxy) as node:
            settings = workspace.environ(Proxy(node.url, proxy.gosumdb), GOMODCACHE=str(cache))
            deadline = workspace.plan.download_deadline
            work = workspace.disk / "work"
            work.mkdir()
            for line in _download_commands():
                with Child(["sh", "-c", line], directory=work, environ=settings, deadline=deadline) as go:
                    go.finish()
            node.require_proven(VERIFICATION_TIMEOUT)


def _download_commands() -> Iterable[str]:
    for package in (*_REAL_LIBRARIES, *_REAL_TOOLS, _REAL_CHANGING):
        for version in package.versions:
            yield (
                f"printf 'module m\\n{GO_LINE}\\ntool {package.path}\\n' >go.mod && go get {package.path}@{version}"
                " && go mod tidy && go list -m all && go mod download all"
            )


def _write_version_lists(modules: Path) -> None:
    """List the versions that have a zip, so that the mirror is complete up to each module's latest version."""
    versions = defaultdict(list)
    for file in sorted(modules.rglob("@v/*.zip")):
        versions[file.parent].append(file.stem)
    for directory, names in versions.items():
        (directory / "list").write_text("".join(f"{name}\n" for name in names))

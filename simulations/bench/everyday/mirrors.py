"""Copies of the upstream that have what a workload needs, and what a prefetcher could plausibly add.

The `go` command does every download, because its module cache has nearly the layout of a proxy. A copy is frozen in
time: `@latest` never changes, and every checksum record comes with the same tree head.
"""

from __future__ import annotations

import json
import re
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed, Child

if TYPE_CHECKING:
    from collections.abc import Iterable

    from simulations.bench.workspace import Proxy, Workspace

EMPTY_GO_MOD: Final = "module example.com/app\n\ngo 1.24\n"
_PARALLEL_COMMANDS: Final = 8
REQUIREMENT: Final = re.compile(r"^(?:require |\t)([\w.~/-]+) (v\S+)(?: //.*)?$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Workload:
    """A main module, and the MODULE@VERSION arguments that commands will get or install in it.

    The main module is the release `project`, or else a new one that imports the packages `imports`.
    """

    name: str
    project: str = ""
    imports: tuple[str, ...] = ()
    additions: tuple[str, ...] = ()


def workload_mirror(workspace: Workspace, workload: Workload, proxy: Proxy, cache: Path) -> Path:
    """Return a directory with the main module in `source` and the upstream in `modules`. It is downloaded once."""
    directory = cache / f"{workload.name}-everyday"
    if not directory.exists():
        print(f"bench: downloading the modules for {workload.name} …", file=sys.stderr, flush=True)
        cache.mkdir(parents=True, exist_ok=True)
        with workspace.module_cache() as scratch, tempfile.TemporaryDirectory(dir=cache) as parent:
            partial = Path(parent) / directory.name
            _Copier(workspace, proxy, scratch).copy(workload, partial)
            partial.rename(directory)
    return directory


class CacheFiller:
    """The base of classes that fill the module cache in the GOPATH `scratch` from `proxy`, for a mirror."""

    def __init__(self, workspace: Workspace, proxy: Proxy, scratch: Path) -> None:
        self._workspace = workspace
        self._scratch = scratch
        self._files = scratch / "pkg/mod/cache/download"
        self._environ = workspace.environ(
            proxy, GOPROXY=proxy.goproxy.removesuffix(",direct"), GOPATH=str(scratch), GOMODCACHE=""
        )

    def _freeze_tree_head(self) -> None:
        """Give every record the final tree head, so that the tiles are complete for any order of lookups."""
        for database in (self._files / "sumdb").iterdir():
            head = (self._scratch / "pkg/sumdb" / database.name / "latest").read_bytes()
            (database / "latest").write_bytes(head)
            for lookup in (database / "lookup").rglob("*@*"):
                record, separator, old_head = lookup.read_bytes().partition(b"\n\n")
                if old_head != head:
                    lookup.write_bytes(record + separator + head)

    def _module_of(self, file: Path) -> str:
        escaped = f"{file.parents[1].relative_to(self._files)}@{file.stem}"
        return re.sub("!(.)", lambda letter: letter[1].upper(), escaped)

    def _for_each(self, command: str, modules: Iterable[str]) -> str:
        """Run a command for all `modules`, and return its output. Versions that the upstream lacks are left out."""

        def run(batch: list[str]) -> str:
            with suppress(BenchFailed):
                return self._go(self._scratch, *command.split(), *batch)
            return "".join(run([module]) for module in batch) if len(batch) > 1 else ""

        unique = sorted(set(modules))
        batches = [unique[start::_PARALLEL_COMMANDS] for start in range(_PARALLEL_COMMANDS)]
        with ThreadPoolExecutor(_PARALLEL_COMMANDS) as pool:
            return "".join(pool.map(run, filter(None, batches)))

    def _go(self, directory: Path, *arguments: str) -> str:
        command, deadline = [str(self._workspace.go), *arguments], self._workspace.plan.download_deadline
        with Child(command, directory=directory, environ=self._environ, deadline=deadline) as child:
            return child.finish()


class _Copier(CacheFiller):
    """Makes the mirror of a workload."""

    def copy(self, workload: Workload, target: Path) -> None:
        self._download_additions(workload.additions)
        if workload.project:
            self._download_project(workload.project, target / "source")
        else:
            _write_program(target / "source", workload.imports)
        # The first pass completes each version. The second gets the tiles for its record under the final tree head.
        for _ in range(2):
            metadata = [*self._files.rglob("@v/*.mod"), *self._files.rglob("@v/*.info")]
            self._for_each("list -m -e", map(self._module_of, metadata))
        self._write_version_lists(workload.additions)
        self._freeze_tree_head()
        shutil.move(self._files, target / "modules")

    def _download_additions(self, additions: tuple[str, ...]) -> None:
        """Download these modules, their build list, and every version that one of those requires."""
        work = self._scratch / "additions"
        _write_program(work, ())
        self._go(work, "get", *additions)
        self._for_each("mod download", self._go(work, "list", "-m", "-e", "all").replace(" ", "@").split()[1:])
        self._go(work, "list", "-m", "-e", "-u", "all")
        go_mods = "\n".join(file.with_suffix(".mod").read_text() for file in self._files.rglob("@v/*.zip"))
        self._for_each("mod download", map("@".join, REQUIREMENT.findall(go_mods)))

    def _download_project(self, project: str, source: Path) -> None:
        """Download a project's source, every file that its go.sum lists, and the metadata of its upgrades."""
        shutil.copytree(json.loads(self._go(self._scratch, "mod", "download", "-json", project))["Dir"], source)
        listed = ["@".join(line.split()[:2]) for line in (source / "go.sum").read_text().splitlines()]
        self._go(source, "mod", "download")
        self._for_each("mod download", (module for module in listed if not module.endswith("/go.mod")))
        self._go(source, "list", "-m", "-e", "-u", "all")

    def _write_version_lists(self, additions: tuple[str, ...]) -> None:
        """Write each module's `@latest` and published versions, up to that in `additions` or the newest copied."""
        lists = {self._module_of(file).partition("@")[0]: file for file in self._files.rglob("@v/list")}
        copied = {path: file.read_text().split() for path, file in lists.items()}
        copied |= {path: [version] for path, version in (addition.split("@") for addition in additions)}
        queries = (f"{path}@{versions[-1]}" for path, versions in copied.items())
        lines = self._for_each("list -m -e -versions -retracted", queries).splitlines()
        published = {path: versions for path, *versions in map(str.split, lines)}
        for path, file in lists.items():
            versions = published.get(path, [])
            while versions and versions[-1] not in copied[path]:
                versions.pop()
            file.write_text("".join(f"{version}\n" for version in versions))
            with suppress(FileNotFoundError):
                shutil.copyfile(file.with_name(f"{(versions or copied[path])[-1]}.info"), file.parents[1] / "@latest")


def _write_program(directory: Path, imports: tuple[str, ...]) -> None:
    directory.mkdir(parents=True)
    (directory / "go.mod").write_text(EMPTY_GO_MOD)
    lines = "".join(f'import _ "{package}"\n' for package in imports)
    (directory / "main.go").write_text(f"package main\n\n{lines}\nfunc main() {{}}\n")

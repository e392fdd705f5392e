"""The upstream of the laptops: a module cache that `go` fills from the real upstream, and that grows from run to run.

It is also the cache of the control, which runs every command online, so it has all that the commands need. It gets
the files that a node is likely to add in advance, and any others after a laptop has missed them.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import tempfile
import time
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.bench.clones.commands import first_error, in_every_module, installed_tools, pinned_toolchain
from simulations.bench.clones.company import PRIVATE_OWNER
from simulations.bench.clones.history import checkout_line
from simulations.bench.clones.own_modules import import_zip, listed_modules
from simulations.bench.everyday.mirrors import REQUIREMENT, CacheFiller

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from simulations.bench.clones.commands import Command
    from simulations.bench.clones.history import Clone
    from simulations.bench.workspace import Proxy, Workspace
    from simulations.virtual.git_repos import GitHost

_MAX_UNPACKED_ZIPS: Final = 200  # at a time, to save disk space
_LOOKUP: Final = re.compile(r"^(?:sumdb/[^/]+/)?lookup/(.+)@(.+)")
_SUM_LINE: Final = r"^[a-z0-9][^ ]* v[^ ]+ h1:[^ ]+$"


class GrowingMirror(CacheFiller):
    """The mirror in `directory`. Files are named by their paths in the module proxy protocol."""

    def __init__(self, workspace: Workspace, proxy: Proxy, directory: Path) -> None:
        super().__init__(workspace, proxy, directory / "gopath")
        self._files.mkdir(parents=True, exist_ok=True)
        self.own_modules = directory / "own-modules.git"  # see `import_own_modules`
        self._state_file = directory / "state.json"
        self._errors: dict[str, str] = {}  # of the control, by tree and line; empty if it worked
        self._tried: set[str] = set()
        self._load()

    @property
    def modules(self) -> Path:
        return self._files

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Keep other runs from filling the mirror during this block."""
        import fcntl  # Windows lacks it.

        with self._state_file.with_suffix(".lock").open("w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            self._load()
            yield

    def control(self, command: Command, host: GitHost) -> tuple[Command, list[str]]:
        """Return the command with only those lines that work online, and the errors of the others."""
        tree = command.clone.tree(command.commit)  # The commit changes from day to day.
        keys = {line: f"{tree} {line}" for line in command.lines}
        if untried := [line for line in command.lines if keys[line] not in self._errors]:
            with tempfile.TemporaryDirectory(dir=self._workspace.disk) as parent:
                copy = command.clone.create_copy(Path(parent))
                if error := self._error_of(checkout_line(command.commit), copy, host):
                    raise BenchFailed(f"{command}: {error}")
                self._errors |= {keys[line]: self._error_of(line, copy, host) for line in untried}
            self._remove_private()
            self._save()
        errors = {line: self._errors[key] for line, key in keys.items()}
        working = tuple(line for line, error in errors.items() if not error)
        return replace(command, lines=working), [f"{line}: {error}" for line, error in errors.items() if error]

    def fill(self, clones: Sequence[Clone], host: GitHost) -> None:
        """Add what a node may request beyond the files of the commands, which the control must have run."""
        files = self.tool_zips(clones)
        for clone in clones:
            for commit in (clone.working, clone.main):
                self.control(in_every_module(clone, commit, "go list -mod=readonly -m -e all"), host)
            files.update(self._listed_files(clone))
        self._add(set(map(escaped, files)) | self._metadata())

    def import_own_modules(self, clone: Clone) -> None:
        """Make a commit of each version that the commands may need from the clone's owner."""
        modules = listed_modules(clone, clone.owner, clone.used_commits)
        zips = {module: escaped(f"{module.path}/@v/{module.version}.zip") for module in modules}
        self._add(set(zips.values()))
        for module, name in zips.items():
            import_zip(self.own_modules, module, self._files / name)

    def tool_zips(self, clones: Sequence[Clone]) -> set[str]:
        """Return the zips of the tools that the control has installed, and of their requirements."""
        return {file for clone in clones for tool in installed_tools(clone) for file in self._required_zips(tool)}

    def fill_gaps(self, not_found: Iterable[str]) -> list[str]:
        """Try to add the files for these request paths. Return those whose 404 the real upstream would not send."""
        files = {
            path: _LOOKUP.sub(r"\1/@v/\2.mod", path.lstrip("/")) for path in not_found if PRIVATE_OWNER not in path
        }
        self._add(set(files.values()))
        roots = [self._files, *self._files.glob("sumdb/*")]
        added = {path for path in files if any((root / path.lstrip("/")).exists() for root in roots)}
        return sorted(path for path in files if path in added or path.startswith("/tile/"))

    def _listed_files(self, clone: Clone) -> Iterator[str]:
        """Yield the files in go.sum files and the pinned toolchains, at every commit that a node may keep."""
        platform = "-".join(self._go(self._scratch, "env", "GOOS", "GOARCH").split())
        for commit in clone.kept_commits(now=time.time()):
            for line in set(clone.lines(commit, _SUM_LINE, "*go.sum", "*go.work.sum")):
                path, listed, _ = line.split()
                version, _, go_mod = listed.partition("/")
                yield f"{path}/@v/{version}.{'mod' if go_mod else 'zip'}"
            if toolchain := pinned_toolchain(clone, commit):
                yield f"golang.org/toolchain/@v/v0.0.1-{toolchain}.{platform}.zip"

    def _required_zips(self, tool: str) -> Iterator[str]:
        """Yield the zip of PKG@VERSION and those that its go.mod requires, which a node prefetches."""
        package, _, query = escaped(tool).partition("@")
        for module in (Path(package), *Path(package).parents):
            for file in (self._files / module).glob("@v/*.zip"):
                if query in (file.stem, "latest") and file.with_suffix(".mod").exists():
                    yield str(file.relative_to(self._files))
                    required = REQUIREMENT.findall(file.with_suffix(".mod").read_text())
                    yield from (f"{path}/@v/{version}.zip" for path, version in required)

    def _add(self, files: set[str]) -> None:
        new = [self._files / name for name in sorted(files - self._tried) if "/@" in name]
        if not new:
            return
        missing = [file for file in new if not file.exists()]
        zips = [self._module_of(file) for file in missing if file.suffix == ".zip"]
        for start in range(0, len(zips), _MAX_UNPACKED_ZIPS):
            self._remove_unpacked()
            self._for_each("mod download", zips[start : start + _MAX_UNPACKED_ZIPS])
        self._remove_unpacked()
        self._for_each("list -m -e", (self._module_of(file) for file in missing if file.suffix in (".mod", ".info")))
        self._add_latest([file for file in missing if file.name in ("list", "@latest")])
        self._complete_versions()
        self._tried |= files | self._metadata()
        self._save()

    def _add_latest(self, files: list[Path]) -> None:
        """Add the latest versions of these modules. The `go` command then writes their lists, but no `@latest`."""
        directories = (file.parent if file.name == "@latest" else file.parents[1] for file in files)
        queries = (self._module_of(directory / "@v/latest") for directory in directories)
        for line in self._for_each("list -m -e", queries).splitlines():
            path, _, version = escaped(line).partition(" ")
            info = self._files / path / f"@v/{version}.info"
            if info.exists():
                shutil.copyfile(info, self._files / path / "@latest")

    def _complete_versions(self) -> None:
        """Give each version its `.info`, go.mod and checksum record, with the tiles for the final tree head."""
        names = self._metadata() - self._tried
        while names:
            self._for_each("list -m -e", (self._module_of(self._files / name) for name in names))
            heads = self._frozen_heads()
            self._freeze_tree_head()
            names = self._metadata() if self._frozen_heads() != heads else set()

    def _frozen_heads(self) -> set[bytes]:
        return {file.read_bytes() for file in self._files.glob("sumdb/*/latest")}

    def _metadata(self) -> set[str]:
        files = (file for file in self._files.rglob("@v/*") if file.suffix in (".mod", ".info"))
        return {str(file.relative_to(self._files)) for file in files}

    def _remove_unpacked(self) -> None:
        for directory in (self._scratch / "pkg/mod").glob("*.*"):
            shutil.rmtree(directory)

    def _remove_private(self) -> None:
        """Remove the private libraries that the control has cloned, which a public proxy would not have."""
        for name in (f"cache/download/{PRIVATE_OWNER}", "cache/vcs", PRIVATE_OWNER):
            if (directory := self._scratch / "pkg/mod" / name).exists():
                shutil.rmtree(directory)

    def _error_of(self, line: str, directory: Path, host: GitHost) -> str:
        environ = self._environ | {"GOTOOLCHAIN": "auto", "GOWORK": "", "TMPDIR": str(directory.parent)}
        environ |= {"GOPRIVATE": PRIVATE_OWNER, **host.extra_env}
        timeout = self._workspace.plan.download_deadline
        done = subprocess.run(
            ["sh", "-c", line],
            cwd=directory,
            env=environ,
            capture_output=True,
            text=True,
            timeout=timeout,
            check=False,
        )
        return first_error(done.stderr) if done.returncode else ""

    def _load(self) -> None:
        if self._state_file.exists():
            state = json.loads(self._state_file.read_text())
            self._errors |= state["errors"]
            self._tried.update(state["tried"])

    def _save(self) -> None:
        self._state_file.write_text(json.dumps({"errors": self._errors, "tried": sorted(self._tried)}, indent=1))


def escaped(name: str) -> str:
    return re.sub("[A-Z]", lambda letter: f"!{letter[0].lower()}", name)

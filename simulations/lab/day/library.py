"""Small repositories with one module each: private ones that change during the day, and those of public modules."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING
from zipfile import ZipFile

from p2pmods.go.gomod.module import escape_path
from simulations.lab.day.catalog import GO_LINE, go_mod, go_source
from simulations.lab.github import GITHUB, PUBLIC_MARKER
from simulations.virtual.git_repos import git

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from simulations.lab.day.catalog import Catalog


class Library:
    """Creates the empty repository `path` on the Git host. Its default branch is `master`."""

    def __init__(self, repositories: Path, path: str) -> None:
        self.path = path
        self.directory = repositories / path
        self.directory.mkdir(parents=True)
        self.git("init", "-q", "-b", "master")

    def release(self, version: str, go_line: str = GO_LINE, data: bytes = b"") -> None:
        """Tag a version with one package, and a file that contains `data`."""
        files = {"go.mod": go_mod(self.path, go_line).encode(), "lib.go": go_source("lib").encode(), "data": data}
        self.commit(files, version)

    def commit(self, files: Mapping[str, bytes], tag: str) -> None:
        """Tag a new commit that has only these files."""
        self.git("rm", "-qr", "--ignore-unmatch", ".")
        for name, data in files.items():
            (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / name).write_bytes(data)
        self.git("add", "--force", ".")
        self.git("commit", "-q", "--allow-empty", "-m", tag)
        self.git("tag", tag)

    def git(self, *arguments: str) -> None:
        git(self.directory, *arguments)

    def delete(self) -> None:
        shutil.rmtree(self.directory)


def host_public_libraries(repositories: Path, catalog: Catalog) -> None:
    """Create the repositories of the libraries on GitHub, which `go` asks for anything that the proxy lacks."""
    for package in catalog.libraries:
        elements = package.path.split("/")
        if elements[0] != GITHUB:
            continue
        library = Library(repositories, "/".join(elements[:3]))
        (library.directory / PUBLIC_MARKER).touch()
        for version in package.versions:
            prefix = f"{library.path}@{version}/"
            with ZipFile(catalog.modules / escape_path(library.path) / f"@v/{version}.zip") as archive:
                files = {name.removeprefix(prefix): archive.read(name) for name in archive.namelist()}
            library.commit(files, version)

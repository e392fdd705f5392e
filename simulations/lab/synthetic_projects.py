"""Synthetic projects: generated modules with their own checksum database."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.sumdb.records import lookup_path
from p2pmods.go.sumdb.tiles import FULL, Tile
from simulations.bench.upstream import Publisher, go_mod, small_modules
from simulations.lab.machines import Project

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

BIG_MB: Final = 40
BIG: Final = ModuleVersion("example.org/lab/big", "v1.0.0")


def make_bigzip(directory: Path, megabytes: int = BIG_MB) -> Project:
    """Create a project with one module, whose zip has incompressible data."""
    publisher = Publisher()
    publisher.publish_large(BIG, megabytes)
    return write_project("bigzip", directory, publisher, [BIG])


def make_mixed(directory: Path) -> Project:
    """Create a project with 40 small modules and the 40 MB zip, which `go` requests last."""
    publisher = Publisher()
    directory.mkdir(parents=True, exist_ok=True)
    publisher.publish_graph(directory)
    publisher.publish_large(BIG, BIG_MB)
    return write_project("mixed", directory, publisher, [*small_modules(), BIG])


SYNTHETIC_PROJECTS: Final[dict[str, Callable[[Path], Project]]] = {
    "bigzip": make_bigzip,
    "zip8": partial(make_bigzip, megabytes=8),
    "mixed": make_mixed,
}


def write_project(name: str, directory: Path, publisher: Publisher, needed: Iterable[ModuleVersion]) -> Project:
    """Write all that `publisher` has published to `directory`, with a main module that requires `needed`."""
    project = Project(name, directory / "source", directory / "modules", publisher.log.verifier_key)
    modules = list(needed)
    requirements = "".join(f"\t{module.path} {module.version}\n" for module in modules)
    _write(project.source / "go.mod", go_mod(f"example.org/{name}") + f"\nrequire (\n{requirements})\n".encode())
    _write(project.source / "go.sum", "\n".join([*publisher.sums, ""]).encode())
    for path, data in publisher.upstream.files.items():
        _write(project.modules / path.lstrip("/"), data)
    database = project.modules / "sumdb" / publisher.log.name
    width = publisher.log.size
    assert 0 < width < FULL  # Everything fits in one tile.
    tile = Tile(0, 0, width)
    for path in ("supported", "latest", f"tile/{tile.path}", *(f"lookup/{lookup_path(item)}" for item in modules)):
        _write(database / path, publisher.log.respond(path)[1])
    return project


def _write(file: Path, data: bytes) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(data)

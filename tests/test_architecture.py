"""Enforce the architecture: layered imports without cycles, no I/O in the sans-I/O packages, and a file length
limit.
"""

from __future__ import annotations

import ast
import sys
from functools import cache
from pathlib import Path

import pytest

import p2pmods

ROOT = Path(p2pmods.__file__).parent

# From top to bottom. A module may import only from its own layer and the layers below it.
LAYERS = (
    ("cli",),
    ("node",),
    ("api",),
    ("control",),
    ("replication",),
    ("team",),
    ("projects",),
    ("sharing",),
    ("fetch",),
    ("maintenance", "buildcache"),
    ("ingest",),
    ("alarms",),
    ("sumdb_client",),
    (
        "mesh.mesh",
        "mesh.all_meshes",
        "mesh.builders",
        "mesh.report",
        "mesh.coordinator",
        "mesh.sumdb_peers",
    ),
    ("mesh.directory",),
    ("mesh.transfer",),
    ("mesh.search",),
    ("mesh.membership", "mesh.upload_policy"),
    ("mesh.discovery",),
    ("mesh",),  # the limits, messages and policies that the folders above share
    ("mesh.links",),
    ("bucket",),
    ("testing",),  # used only by the demo, the tests and the simulations
    ("upstream",),
    ("store",),
    ("httpd",),
    ("trust",),
    ("protocol.transfer", "protocol.buildcache", "protocol.roles", "protocol.replication", "protocol.team"),
    ("protocol.directory",),
    ("protocol.membership",),
    ("protocol.identity",),
    ("protocol.wire",),
    ("protocol",),
    ("sumdb",),
    ("config", "logs", "policy"),
    ("gocmd", "concurrency"),
    ("gomod", "version"),
    ("errors", "problems", "suggested_commands", "reports", "system", "util"),
)
SANS_IO = ("trust", "protocol", "sumdb", "gomod", "reports", "util")
IO_MODULES = frozenset(
    {"trio", "httpx", "socket", "os", "time", "random", "pathlib", "secrets", "subprocess", "threading"}
)
MAX_LINES = 800

MODULES = sorted(ROOT.rglob("*.py"))
SIMULATIONS = sorted((ROOT.parent / "simulations").rglob("*.py"))
HEIGHT = {name: len(LAYERS) - i for i, names in enumerate(LAYERS) for name in names}


def layer_of(name: str) -> str:
    """Return the most specific entry of LAYERS that contains the module, or else its top-level package."""
    parts = name.split(".")[1:]
    return ".".join(parts[:2]) if ".".join(parts[:2]) in HEIGHT else parts[0] if parts else ""


def module_name(path: Path) -> str:
    parts = path.relative_to(ROOT.parent).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


NAMES = frozenset(map(module_name, (*MODULES, *SIMULATIONS)))


def top_level_package(path: Path) -> str:
    return path.relative_to(ROOT).parts[0].removesuffix(".py")


@cache
def imports_of(path: Path) -> frozenset[str]:
    """Return the full names of all modules that a file imports, including imports for type checking and inside
    functions.
    """
    found: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.Import):
            found.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}: a relative import"
            module = node.module or ""
            found |= {f"{module}.{alias.name}" for alias in node.names} & NAMES or {module}
    return frozenset(found)


def ids(path: Path) -> str:
    return str(path.relative_to(ROOT))


@pytest.mark.parametrize("path", MODULES, ids=ids)
def test_imports_point_downward_only(path: Path) -> None:
    layer = layer_of(module_name(path))
    if layer in ("", "__main__"):
        return
    for name in imports_of(path):
        if name.startswith("p2pmods."):
            other = layer_of(name)
            assert HEIGHT[other] <= HEIGHT[layer], f"{layer} imports {name}, which lies above it"


@pytest.mark.parametrize("path", [p for p in MODULES if top_level_package(p) not in ("cli", "testing")], ids=ids)
def test_the_node_does_not_import_the_test_fakes(path: Path) -> None:
    assert not any(name.startswith("p2pmods.testing") for name in imports_of(path))


@pytest.mark.parametrize("path", [p for p in MODULES if top_level_package(p) in SANS_IO], ids=ids)
def test_sans_io_packages_import_no_io_modules(path: Path) -> None:
    assert not {name.split(".")[0] for name in imports_of(path)} & IO_MODULES


@pytest.mark.parametrize("path", MODULES, ids=ids)
def test_modules_stay_small(path: Path) -> None:
    assert len(path.read_text(encoding="utf-8").splitlines()) <= MAX_LINES


def test_every_module_and_top_level_class_has_a_docstring() -> None:
    missing = []
    for path in MODULES:
        tree = ast.parse(path.read_text(encoding="utf-8"))
        for node in (tree, *(node for node in tree.body if isinstance(node, ast.ClassDef))):
            if not ast.get_docstring(node):
                missing.append(f"{ids(path)} {getattr(node, 'name', '')}")
    assert missing == []


def test_there_are_no_import_cycles() -> None:
    graph = {module_name(path): imports_of(path) for path in (*MODULES, *SIMULATIONS)}
    done: set[str] = set()

    def visit(name: str, trail: tuple[str, ...]) -> None:
        assert name not in trail, " → ".join((*trail, name))
        if name in done or name not in graph:
            return
        for other in graph[name]:
            visit(other, (*trail, name))
        done.add(name)

    for name in graph:
        visit(name, ())


def test_every_package_is_assigned_to_a_layer() -> None:
    found = {layer_of(module_name(path)) for path in MODULES} - {"", "__main__"}
    assert found <= set(HEIGHT), sys.modules[__name__].__doc__

"""The source files, for the tests that inspect them. Each file is parsed at most once in a process."""

from __future__ import annotations

import ast
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

import p2pmods

ROOT: Final = Path(p2pmods.__file__).parent
MODULES: Final = sorted(ROOT.rglob("*.py"))


@dataclass(frozen=True, slots=True)
class Outline:
    """What the tests need of a file. Whole syntax trees would slow down every later garbage collection.

    `imports` includes those for type checking and inside functions. `strings` has the string literals, the f-strings
    and their literal parts, without docstrings. `undocumented` names the top-level classes that have no docstring,
    and has "" if the module has none.
    """

    imports: list[ast.Import | ast.ImportFrom]
    strings: list[ast.Constant | ast.JoinedStr]
    undocumented: list[str]


@cache
def text_of(path: Path) -> str:
    return path.read_text("utf-8")


@cache
def outline_of(path: Path) -> Outline:
    tree = ast.parse(text_of(path))
    definitions = [tree, *(node for node in tree.body if isinstance(node, ast.ClassDef))]
    outline = Outline([], [], [getattr(node, "name", "") for node in definitions if not ast.get_docstring(node)])
    pending: list[object] = [tree]
    while pending:  # This is several times as fast as `ast.walk`.
        node = pending.pop()
        kind = type(node)
        if kind is list:
            pending += node
        elif kind is ast.Constant:
            if isinstance(node.value, str):
                outline.strings.append(node)
        elif kind is ast.Import or kind is ast.ImportFrom:
            outline.imports.append(node)
        elif kind is ast.Name or (kind is ast.Expr and isinstance(node.value, ast.Constant)):
            continue
        elif isinstance(node, ast.AST):
            if kind is ast.JoinedStr:
                outline.strings.append(node)
            pending += [getattr(node, field) for field in node._fields]
    return outline

"""Finds the dependencies that an object is given after it has been constructed.

A subscription is appended to a `Listeners`, so it is no assignment and is never found. The optional fields of a
mutable dataclass are the state of an operation, such as a download, and any code but a builder may update them.
"""

from __future__ import annotations

import ast
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
BUILDER = re.compile(r"_?(build|attach|bind)(_|$)")
BUILDER_FILE = re.compile(r"node/(build_\w+|assembly|run)\.py|mesh/builders\.py")


@dataclass(frozen=True)
class Assignment:
    """A statement `owner.attribute = value` in `function`."""

    file: str
    function: str
    owner: str
    attribute: str
    value: str
    declared_type: str  # the first word of its annotation
    parameter_type: str  # likewise, if the value is a parameter
    is_function: bool  # whether the value is a lambda, a partial, a nested function or a method
    uses_locals: bool  # whether the value depends on an argument or a local import

    @property
    def is_initial(self) -> bool:
        return self.function in ("__init__", "__post_init__") and self.owner == "self"


def find_late_bindings(sources: Mapping[str, str]) -> list[tuple[str, str, str]]:
    """Return the kind, the file and the attribute of each late binding. `sources` maps file names to their text."""
    assignments: list[Assignment] = []
    components: set[str] = set()  # the classes that have a constructor and no base class
    function_fields: set[str] = set()
    for file, text in sources.items():
        for node in ast.parse(text).body:
            if isinstance(node, FUNCTIONS):
                assignments += _assignments(file, node, set())
            elif isinstance(node, ast.ClassDef):
                methods = [item for item in node.body if isinstance(item, FUNCTIONS)]
                names = {method.name for method in methods if not method.decorator_list}
                for method in methods:
                    assignments += _assignments(file, method, names)
                if "__init__" in names and not node.bases:
                    components.add(node.name)
                function_fields |= _mutable_function_fields(node)
    unset = {(item.file, item.attribute) for item in assignments if item.is_initial and item.value == "None"}
    kinds = ((_kind_of(item, components, function_fields, unset), item) for item in assignments)
    return [(kind, item.file, item.attribute) for kind, item in kinds if kind]


def _kind_of(
    item: Assignment, components: set[str], function_fields: set[str], unset: set[tuple[str, str]]
) -> str | None:
    if item.is_initial:
        return "placeholder" if _is_placeholder(item) else None
    is_builder = BUILDER.match(item.function)
    if item.owner == "self":
        is_dependency = item.parameter_type in components or (is_builder and item.parameter_type[:1].isupper())
        # A task may get a collaborator as an argument of `run`, which cannot be forgotten.
        fills_gap = is_dependency and (item.file, item.attribute) in unset and item.function != "run"
        return "setter" if fills_gap or item.parameter_type == "Callable" else None
    is_own_part = item.function == "__init__" and item.owner.startswith("self.")
    if not is_own_part and (is_builder or item.function == "__init__" or BUILDER_FILE.fullmatch(item.file)):
        return "builder"
    if item.parameter_type == "Callable":
        return "setter"
    return "callback" if item.is_function and item.attribute not in function_fields else None


def _is_placeholder(item: Assignment) -> bool:
    if item.value == "None" and item.attribute.startswith("_"):
        return False  # Only a setter could bind it.
    return (item.declared_type == "Callable" or item.value.startswith("lambda")) and not item.uses_locals


def _mutable_function_fields(node: ast.ClassDef) -> set[str]:
    """Return the optional functions of a mutable dataclass. A required one is a dependency."""
    decorators = "".join(map(ast.unparse, node.decorator_list))
    if "dataclass" not in decorators or "frozen=True" in decorators:
        return set()
    fields = (item for item in node.body if isinstance(item, ast.AnnAssign) and item.value)
    return {ast.unparse(field.target) for field in fields if _first_word(field.annotation) == "Callable"}


def _first_word(annotation: ast.expr | None) -> str:
    return "" if annotation is None else re.split(r"\W", ast.unparse(annotation))[0]


def _statements(node: ast.AST) -> Iterator[ast.AST]:
    for block in ("body", "orelse", "finalbody", "handlers", "cases"):
        for statement in getattr(node, block, ()):
            yield statement
            yield from _statements(statement)


def _pairs(target: ast.expr, value: ast.expr) -> Iterator[tuple[ast.expr, ast.expr]]:
    if isinstance(target, ast.Tuple):
        values = value.elts if isinstance(value, ast.Tuple) else [value] * len(target.elts)
        yield from zip(target.elts, values, strict=False)
    else:
        yield target, value


def _assignments(
    file: str, function: ast.FunctionDef | ast.AsyncFunctionDef, methods: set[str]
) -> Iterator[Assignment]:
    parameters = {item.arg: item.annotation for item in (*function.args.args, *function.args.kwonlyargs)}
    local_names = parameters.keys() - {"self"}
    functions = {f"self.{name}" for name in methods}
    for node in _statements(function):
        if isinstance(node, FUNCTIONS):
            functions.add(node.name)
        elif isinstance(node, ast.ImportFrom):
            local_names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            for target, value in (
                pair for item in targets for pair in _pairs(item, node.value or ast.Constant(None))
            ):
                if isinstance(target, ast.Attribute):
                    text = ast.unparse(value)
                    yield Assignment(
                        file,
                        function.name,
                        owner=ast.unparse(target.value),
                        attribute=target.attr,
                        value=text,
                        declared_type=_first_word(getattr(node, "annotation", None)),
                        parameter_type=_first_word(parameters.get(text)),
                        is_function=text in functions or text.startswith(("lambda", "partial(")),
                        uses_locals=not local_names.isdisjoint(re.findall(r"\w+", text)),
                    )

"""Lets cosmic-ray's operators find the places that can be changed, and draws mutants from them.

cosmic-ray has eleven replacements for `|` and one for `not`. A sample of all mutants would mostly consist of
arithmetic on sets, which any test catches. So every place has the same chance, and gets one of its replacements.
"""

from __future__ import annotations

import ast
import difflib
import random
from collections import Counter, defaultdict
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.operators.provider import OperatorProvider

from simulations.mutants.mutant import Change, Mutant

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

_PROVIDER: Final = OperatorProvider()
# The operators that take arguments need the name of a variable.
_OPERATORS: Final[dict[str, Any]] = {name: _PROVIDER[name]() for name in _PROVIDER if not _PROVIDER[name].arguments()}

_Position = tuple[int, int]  # a line and a column


@dataclass(frozen=True, slots=True)
class Place:
    """A place in a file's `source`. Each of its `choices` is an operator, and the number of its match in the file."""

    file: str
    source: str
    line: int
    choices: list[tuple[str, int]]

    def mutants(self, rng: random.Random) -> Iterator[Mutant]:
        """Yield the mutants that compile, in random order."""
        function, statement = _surroundings(ast.parse(self.source), self.line)
        for operator, occurrence in rng.sample(self.choices, len(self.choices)):
            mutated = mutate_code(self.source, _OPERATORS[operator], occurrence)
            if _is_valid_change(self.source, mutated):
                change = Change(self.file, function, *_changed_lines(self.source, mutated))
                yield Mutant(change, operator, self.line, statement, mutated)


def find_places(file: str, source: str) -> list[Place]:
    """Return the places that can be changed, except in annotations and in the options of dataclasses."""
    choices: dict[tuple[_Position, _Position], list[tuple[str, int]]] = defaultdict(list)
    occurrences = Counter[str]()
    for node in ast_nodes(get_ast(source)):
        # cosmic-ray takes the `*` before keyword-only parameters for a multiplication.
        is_marker = node.type == "operator" and node.parent.type == "parameters"
        for name, operator in _OPERATORS.items():
            for span in operator.mutation_positions(node):
                if not is_marker:
                    choices[span].append((name, occurrences[name]))
                occurrences[name] += 1
    declarations = list(_declarations(ast.parse(source)))
    return [
        Place(file, source, start[0], found)
        for (start, _), found in choices.items()
        if not any(first <= start < last for first, last in declarations)
    ]


def draw_sample(places: Sequence[Place], seed: int, size: int) -> list[Mutant]:
    """Return one mutant each for `size` places. A smaller sample is the start of a larger one."""
    rng = random.Random(seed)
    drawn = (next(place.mutants(rng), None) for place in rng.sample(places, len(places)))
    return list(islice(filter(None, drawn), size))


def _declarations(tree: ast.Module) -> Iterator[tuple[_Position, _Position]]:
    for node in ast.walk(tree):
        parts: list[Any] = [getattr(node, "annotation", None), getattr(node, "returns", None)]
        if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            parts.append(node)
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "dataclass":
            parts += node.keywords
        for part in filter(None, parts):
            yield (part.lineno, part.col_offset), (part.end_lineno, part.end_col_offset)


def _surroundings(tree: ast.Module, line: int) -> tuple[str, range]:
    """Return the name of the function around a line, and the lines of its statement without a nested block."""
    names = []
    statement = range(line, line + 1)
    for node in ast.walk(tree):  # Outer nodes come first.
        if not isinstance(node, ast.stmt):
            continue
        decorators = getattr(node, "decorator_list", ())
        first = min(part.lineno for part in (node, *decorators))
        end = (node.end_lineno or first) + 1
        if not first <= line < end:
            continue
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            names.append(node.name)
        body = getattr(node, "body", None)
        own_lines = range(first, body[0].lineno if body else end)
        if line in own_lines:
            statement = own_lines
    return ".".join(names), statement


def _is_valid_change(source: str, mutated: str) -> bool:
    try:
        return ast.dump(ast.parse(mutated)) != ast.dump(ast.parse(source))
    except SyntaxError:
        return False


def _changed_lines(source: str, mutated: str) -> tuple[str, str]:
    difference = list(difflib.unified_diff(source.splitlines(), mutated.splitlines(), n=0))[2:]
    old, new = (" ".join(line[1:].strip() for line in difference if line.startswith(sign)) for sign in "-+")
    return old.strip(), new.strip()

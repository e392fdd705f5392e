"""Finds the tools that a Makefile's targets install as PKG@VERSION, without running `make`."""

from __future__ import annotations

import re
from collections import defaultdict
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

_ASSIGNMENT: Final = re.compile(r"^(\w+) *[:?]?= *(\S+) *(?:#.*)?$", re.MULTILINE)
_REFERENCE: Final = re.compile(r"\$[({](\w+)[)}]")
_RULE: Final = re.compile(r"^([^\s#:=][^#:=\n]*):(?!=)([^#\n]*).*((?:\n[\t#].*)*)", re.MULTILINE)
_TOOL: Final = re.compile(r"\b(?:install|run)\b[^@\n]*?[ \t\"'](\w[\w-]*\.[\w./-]+@(?:v\d[\w.+-]*|latest))")
_MAX_NESTING: Final = 4  # of variables


def tools_in(text: str) -> set[str]:
    """Return the PKG@VERSION arguments of `install` and `run` in these command lines."""
    return set(_TOOL.findall(text))


def tools_of_targets(makefile: str, targets: Iterable[str]) -> set[str]:
    """Return the tools of these targets and their prerequisites. Only variables of a single word are expanded."""
    text = makefile.replace("\\\n", " ")
    variables = dict(_ASSIGNMENT.findall(text))
    for _ in range(_MAX_NESTING):
        text = _REFERENCE.sub(lambda reference: variables.get(reference[1], reference[0]), text)
    rules = defaultdict(list)
    for names, prerequisites, recipe in _RULE.findall(text):
        for name in names.split():
            rules[name].append((prerequisites, recipe))
    tools: set[str] = set()
    pending = list(targets)
    while pending:
        for prerequisites, recipe in rules.pop(pending.pop(), []):
            pending += prerequisites.split()
            tools |= tools_in(recipe)
    return tools

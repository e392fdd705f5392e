"""Finds rules that are valid but cannot mean what their author intended, and corrects them.

Most such rules are copied from an advisory, which names packages and counts versions from 0. A path alone does not
say whether it is a package or a module, so the evidence is the modules that a project or this machine has.
"""

from __future__ import annotations

import re
import zipfile
from contextlib import suppress
from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import InvalidPath, printable
from p2pmods.base.problems import Problem
from p2pmods.go.gomod.module import escape_path
from p2pmods.go.gomod.version_range import parse_range

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

    from p2pmods.config.policy.rules import Rule
    from p2pmods.config.settings.settings import Config

MAX_WARNINGS: Final = 20
MAX_SHOWN_PATTERNS: Final = 5  # A hint does not repeat a rule that has more.
_ZERO_BOUND: Final = re.compile(r"(?:>=\s*v0(?:\.0){0,2}|>\s*v0\.0\.0)(?![\w.+-])[\s,]*")
_ZERO_PSEUDO_VERSION: Final = "v0.0.0-20200101000000-000000000000"
_REPOSITORY: Final = re.compile(r"(?:github\.com/[^/]+|golang\.org/x)/[^/*?\[]+")
_MAJOR_SUFFIX: Final = re.compile(r"v[0-9]+(?:/|\Z)")


def rule_warnings(config: Config, used: Iterable[str] = ()) -> list[Problem]:
    """Return up to MAX_WARNINGS mistakes in the rules. `used` are the paths of a project's modules. Blocks."""
    cached = [config.module_cache / "cache" / "download"] if config.module_cache else []
    modules = _KnownModules(used, [config.data / "modules", *cached])
    warnings = []
    for kind, rules in (("deny", config.deny), ("allow", config.allow)):
        for rule in rules:
            if (warning := _check(kind, rule, modules)) is not None:
                warnings.append(warning)
                if len(warnings) == MAX_WARNINGS:
                    return warnings
    return warnings


def _check(kind: str, rule: Rule, modules: _KnownModules) -> Problem | None:
    """Return all mistakes in `rule` as one problem."""
    reasons, corrected, own = [], rule, set(rule.patterns)
    meant: dict[str, str] = {}
    for pattern in rule.patterns:
        for module, reason in _misspelled_module(pattern, rule, modules):
            if module not in own:
                meant[pattern] = module
                reasons.append(reason)
            break
    if meant:
        patterns = tuple(dict.fromkeys(meant.get(pattern, pattern) for pattern in rule.patterns))
        # The versions of one module say nothing about its nested modules.
        is_one_module = len(patterns) == 1 and bool(rule.versions.text) and "*" not in "".join(meant)
        corrected = replace(rule, patterns=patterns, exact=rule.exact or is_one_module)
    if _ZERO_BOUND.search(rule.versions.text) and _ZERO_PSEUDO_VERSION not in rule.versions:
        text = " || ".join(_ZERO_BOUND.sub("", part).strip(" ,") or "*" for part in rule.versions.text.split("||"))
        corrected = replace(corrected, versions=parse_range(text))
        reasons.append("its range leaves out the pseudo-versions v0.0.0-…, which come before v0.0.0")
    if not reasons:
        return None
    if len(rule.patterns) <= MAX_SHOWN_PATTERNS:
        hint = f"change the rule to {replace(corrected, reason='').to_toml()}"
    else:
        changes = [*meant.items(), (rule.versions.text, corrected.versions.text)]
        hint = "replace " + ", ".join(f'"{old}" with "{new}"' for old, new in changes if old != new)
    text = f"{kind} rule {rule.number} misses what it seems to mean: {'; '.join(reasons)}"
    return Problem(printable(text, 500), printable(hint, 500))


def _misspelled_module(pattern: str, rule: Rule, modules: _KnownModules) -> Iterator[tuple[str, str]]:
    """Yield the modules that `pattern` seems to mean but does not match, each with the reason, likeliest first."""
    path = re.sub(r"(?:/\*+)+\Z", "", pattern)
    if modules.find(path) or (path != pattern and _REPOSITORY.fullmatch(path)):
        if path != pattern and not rule.exact:
            yield path, f"{pattern} matches only the modules below {path}, and not that module or its packages"
        return
    if module := modules.find(path.removesuffix(".git")):
        yield module, f"{path} is the repository of the module {module}"
    if path.startswith("gopkg.in/") and any(modules.find(f"{path}.v{major}") for major in range(10)):
        yield f"{path}.v*", f"the module's path is not {path}, but ends with its major version"
    parent = path
    while parent := parent.rpartition("/")[0]:
        if module := modules.find(parent):
            directory = path[len(parent) + 1 :]
            if not _MAJOR_SUFFIX.match(directory) and modules.may_contain(module, directory):
                yield module, f"{path} seems to be a package of the module {module}, and rules match only modules"
            return


class _KnownModules:
    """The modules that a project uses, and those in `roots`, which are laid out like a module proxy."""

    def __init__(self, used: Iterable[str], roots: list[Path]) -> None:
        self._used = {path.lower(): path for path in used}
        self._roots = roots
        self._files = cache(self._list_files)

    def find(self, path: str) -> str | None:
        """Return the module with this path, in its own capitalization, or None if it is not known."""
        return self._used.get(path.lower()) or (path if self._files(path) else None)

    def may_contain(self, module: str, directory: str) -> bool:
        """Return False if the module's zips show that `directory` is not in it, as is true for a nested module."""
        is_known = False
        for file in self._files(module):
            if file.suffix == ".zip":
                with suppress(OSError, ValueError, zipfile.BadZipFile), zipfile.ZipFile(file) as archive:
                    names = (name.partition("@")[2].partition("/")[2] for name in archive.namelist())
                    if any(name.lower().startswith(f"{directory.lower()}/") for name in names):
                        return True
                    is_known = True
        return not is_known

    def _list_files(self, path: str) -> list[Path]:
        files: list[Path] = []
        for root in self._roots:
            with suppress(OSError, InvalidPath):
                listed = (root / escape_path(path) / "@v").iterdir()
                files += (file for file in listed if file.suffix in (".mod", ".zip"))
        return files

"""Reads the files in which a project sets Go's variables, such as its Makefile. Everything here blocks.

No script is run or interpreted. Any assignment counts, whatever condition or comment surrounds it, so a variable can
have several values.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.errors import UserError
from p2pmods.base.system.file_watch import change_stamp
from p2pmods.go.gocmd.project import read_bounded

if TYPE_CHECKING:
    from collections.abc import Sequence

MAX_FILE_SIZE: Final = 1 << 20  # bytes
MAX_TOTAL_SIZE: Final = 4 << 20  # bytes in all scripts of a project
MAX_FILES: Final = 1000
MAX_PATTERNS: Final = 1000
MAX_EXPANDED_SIZE: Final = 1 << 20  # Characters. Variables can refer to each other in exponentially many ways.
MAX_DEPTH: Final = 20  # of variables within variables
_SCRIPT_DIRECTORIES: Final = (
    "build",
    "ci",
    "hack",
    "make",
    "scripts",
    "scripts/ci",
    ".circleci",
    ".github/workflows",
)
_WORKFLOW_DIRECTORIES: Final = (".circleci", "workflows")
SCRIPT_NAMES: Final = re.compile(
    r"(?i)(GNU)?makefile(\.\w+)?|justfile|taskfile\.ya?ml|\.?mise\.toml|go\.env|\.envrc|.+\.mk"
)
_OTHER_NAMES: Final = re.compile(r"(?i)\.env|dockerfile(\.\w+)?|.+\.(sh|bash|ps1)|\.gitlab-ci\.yml")
_WORKFLOW_NAMES: Final = re.compile(r".+\.ya?ml")  # Elsewhere, such files are mostly data.
_PRIVATE_VARIABLES: Final = ("GOPRIVATE", "GONOPROXY", "GONOSUMDB")
_REFERENCE: Final = re.compile(r"\$?\{\{([^{}\n]*+)\}\}|\$\$?(?:\(([^()\n]*+)\)|\{([^{}\n]*+)\}|(\w++))")
_NEXT_ASSIGNMENT: Final = r"\b\w++[ \t]*+[:?+]?="  # It ends a value, as in `run: NAME=value`.
_VALUE: Final = (
    rf"(?:(?!{_NEXT_ASSIGNMENT})(?:{_REFERENCE.pattern}|[ \t]*+,[ \t]*+|[\w./-]++|[^\s;&#`=)}}\]]|\](?=[\w*/.-])))*"
)
_ASSIGNMENT: Final = re.compile(rf"\b(\w++)[ \t]*+[:?+=]++[ \t]*+({_VALUE})")
# These are also found within another value, as in `$(shell GOPRIVATE=… go list)`, and in a Dockerfile without `=`.
_PRIVATE_ASSIGNMENT: Final = re.compile(
    rf"\b(ENV )?({'|'.join(_PRIVATE_VARIABLES)})\b[ \t]*+(?(1)=?|[:?+=]++)-?[ \t]*+({_VALUE})"
)
_SHELL_DEFAULT: Final = re.compile(r":[-+=]")  # as in ${NAME:-default}
_QUOTES: Final = re.compile(r"""["'\\]""")
_PATTERN: Final = re.compile(r"(?=.*\.)[\w.*?~/\[\]^-]{1,200}", re.ASCII)


class ScriptedPatterns(NamedTuple):
    """The private `patterns` in a project's scripts. Unless the result `is_complete`, they may have more."""

    patterns: frozenset[str]
    is_complete: bool


def scripted_patterns(directory: Path) -> ScriptedPatterns:
    """Return the private patterns that the scripts of the project in `directory` set."""
    try:
        scripts = find_scripts(Path(os.path.realpath(directory)), [SCRIPT_NAMES, _OTHER_NAMES, _WORKFLOW_NAMES])
    except OSError:
        return ScriptedPatterns(frozenset(), is_complete=False)
    return _read_patterns(tuple(scripts), tuple(map(change_stamp, scripts)))


@lru_cache(maxsize=64)
def _read_patterns(scripts: Sequence[Path], _stamps: object) -> ScriptedPatterns:
    """The result is cached until a file changes, because each `go` command waits for it."""
    texts: list[str] = []
    size = 0
    for script in scripts:
        if size < MAX_TOTAL_SIZE:
            with suppress(UserError):
                texts.append(read_script(script))
                size += len(texts[-1])
    is_complete = len(texts) == len(scripts) < MAX_FILES
    text = "\n".join(texts)
    if not any(name in text for name in _PRIVATE_VARIABLES):
        return ScriptedPatterns(frozenset(), is_complete)
    variables = _Variables(text)
    values = [value for name in _PRIVATE_VARIABLES for value in variables.values(name)]
    items = {item.strip() for value in values for item in value.split(",")}
    patterns = sorted(filter(_PATTERN.fullmatch, items))
    is_complete = is_complete and variables.is_complete and len(patterns) <= MAX_PATTERNS
    return ScriptedPatterns(frozenset(patterns[:MAX_PATTERNS]), is_complete)


class _Variables:
    """The variables that a text assigns. `is_complete` turns false once a limit has cut an expansion short."""

    def __init__(self, text: str) -> None:
        self.is_complete = True
        self._budget = MAX_EXPANDED_SIZE
        self._assigned: dict[str, set[str]] = defaultdict(set)
        text = _QUOTES.sub("", join_lines(text))
        for assignment in _ASSIGNMENT.finditer(text):
            self._assigned[assignment[1]].add(assignment[2])
        for assignment in _PRIVATE_ASSIGNMENT.finditer(text):
            self._assigned[assignment[2]].add(assignment[3])

    def values(self, name: str, outer: tuple[str, ...] = ()) -> list[str]:
        """Return the expanded values of a variable, to which those of the `outer` variables refer."""
        pending = [] if name in outer else sorted(self._assigned[name])
        expanded = []
        while pending and self._may_expand(pending[-1], len(outer)):
            value = pending.pop()
            if (reference := _REFERENCE.search(value)) is None:
                expanded.append(value)
                continue
            before, after = value[: reference.start()], value[reference.end() :]
            texts = self._resolve("".join(reference.groups("")), (*outer, name))
            pending += [before + text + after for text in texts if self._may_expand(value, len(outer))]
        return expanded

    def _resolve(self, reference: str, outer: tuple[str, ...]) -> list[str]:
        """Return what a reference may stand for. An unknown variable or a command may give any text."""
        name, *default = _SHELL_DEFAULT.split(reference, maxsplit=1)
        name = name.strip().rpartition(".")[2]  # A template writes `.NAME` or `env.NAME`.
        return [*self.values(name, outer), *default] or ["*"]

    def _may_expand(self, value: str, depth: int) -> bool:
        self._budget -= len(value) + 1
        self.is_complete &= self._budget >= 0 and depth < MAX_DEPTH
        return self.is_complete


def find_scripts(root: Path, kinds: Sequence[re.Pattern[str]]) -> list[Path]:
    """Return the files with such names in `root`, above it in its repository, and where scripts usually are.

    A submodule's superproject counts too. Raises OSError if `root` cannot be listed.
    """
    upward = [root, *root.parents]
    tops = [root]
    for parent in upward:
        if os.path.lexists(parent / ".git") and (len(tops) == 1 or os.path.lexists(parent / ".gitmodules")):
            tops.append(parent)
    usual = [parent / name for parent in tops for name in _SCRIPT_DIRECTORIES]
    listings = {root: _file_names(root)}
    for directory in dict.fromkeys([*upward[1 : upward.index(tops[-1]) + 1], *usual]):
        with suppress(OSError):
            listings[directory] = _file_names(directory)
    found = [
        directory / name
        for kind in kinds
        for directory, names in listings.items()
        for name in names
        if (kind is not _WORKFLOW_NAMES or directory.name in _WORKFLOW_DIRECTORIES) and kind.fullmatch(name)
    ]
    return found[:MAX_FILES]


def _file_names(directory: Path) -> list[str]:
    with os.scandir(directory) as entries:
        return sorted(entry.name for entry in entries if entry.name.isprintable() and entry.is_file())


def read_script(path: Path) -> str:
    """Return the text. Raises UserError if the file is unreadable or too large."""
    return read_bounded(path, MAX_FILE_SIZE).decode("utf-8-sig", "replace")


def join_lines(text: str) -> str:
    """Put each statement that a backslash continues on one line."""
    return text.replace("\r\n", "\n").replace("\\\n", " ")

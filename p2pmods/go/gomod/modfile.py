"""A go.mod parser that, like x/mod/modfile.ParseLax for dependencies, ignores unknown directives.

Unlike ParseLax, it also reads `toolchain` and `replace` directives if they are well formed.
"""

from __future__ import annotations

import contextlib
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.errors import InvalidPath, InvalidVersion, MalformedData, printable
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.paths import canonical_version, check_path_major, split_path_version
from p2pmods.go.gomod.semver import compare

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


_TOKEN: Final = re.compile(
    r"[ \t\r]+"
    r"|(?P<comment>//.*)"
    r"|(?P<token>[()\[\]{},]"
    r'|"(?:[^"\\]|\\.)*"'
    r"|`[^`]*`"
    r'|(?!["`])(?:(?!//|/\*)[^\s()\[\]{},])+)',
    re.DOTALL,
)
# Most lines are like this up to their comment, and need only be split.
_PLAIN_WORDS: Final = re.compile(r"[-+./_~0-9A-Za-z \t]*")
_ESCAPE: Final = re.compile(
    r"""\\(?:(?P<simple>[abfnrtv\\"])|x(?P<x>[0-9A-Fa-f]{2})|(?P<octal>[0-3][0-7]{2})"""
    r"""|u(?P<u>[0-9A-Fa-f]{4})|U(?P<U>[0-9A-Fa-f]{8})|(?P<bad>.?))""",
    re.DOTALL,
)
_QUOTES: Final = frozenset("\"'`")
_SIMPLE: Final = dict(zip('abfnrtv\\"', '\a\b\f\n\r\t\v\\"', strict=True))


class ModStatement(NamedTuple):
    """One directive, or one line of a block: its `verb` and its arguments, which are still quoted."""

    line: int
    verb: str
    arguments: list[str]
    in_block: bool


def read_statements(text: str) -> Iterator[ModStatement]:
    """Yield the statements in order. Raises MalformedData for a syntax error.

    A block with more than one word before the `(` is ignored, as in the `go` command.
    """
    block: list[str] = []
    block_line = 0
    for number, line in enumerate(text.split("\n"), 1):
        tokens = _tokens(line, number)
        if not tokens:
            continue
        if not block_line:
            if len(tokens) > 1 and tokens[-1] == "(":
                block, block_line = tokens[:-1], number
            elif not (len(tokens) > 2 and tokens[-2:] == ["(", ")"]):
                yield ModStatement(number, tokens[0], tokens[1:], False)
        elif tokens[0] == ")":
            if len(tokens) > 1:
                raise MalformedData("go.mod", f"line {number}: expected newline after closing paren")
            block_line = 0
        elif len(block) == 1:
            yield ModStatement(number, block[0], tokens, True)
    if block_line:
        raise MalformedData("go.mod", f"line {block_line}: unterminated block")


def unquote(token: str) -> str:
    """Return the text of a word or a double-quoted string.

    Raises MalformedData for an invalid escape, and for other kinds of quotes, which are reserved.
    """
    if not token.startswith('"'):
        if not _QUOTES.isdisjoint(token):
            raise MalformedData("string", "an unquoted string cannot contain a quote")
        return token
    # Several escapes may form one UTF-8 character, so collect bytes and decode them together.
    return _ESCAPE.sub(_unescaped, token[1:-1]).encode("utf-8", "surrogateescape").decode("utf-8", "surrogateescape")


def _tokens(line: str, number: int) -> list[str]:
    if _PLAIN_WORDS.fullmatch(words := line.partition("//")[0]):
        return words.split()
    tokens: list[str] = []
    at = 0
    while at < len(line):
        found = _TOKEN.match(line, at)
        token = found["token"] if found else None
        if found is None or (token is not None and not token.isprintable() and token[0] not in '"`'):
            raise MalformedData("go.mod", f"line {number}: unexpected {printable(line[at:], 20)!r}")
        if token is not None:
            tokens.append(token)
        at = found.end()
    return tokens


def _unescaped(found: re.Match[str]) -> str:
    if found["simple"]:
        return _SIMPLE[found["simple"]]
    if byte := found["x"] or found["octal"]:
        code = int(byte, 16 if found["x"] else 8)
        return chr(code) if code < 0x80 else chr(0xDC00 + code)  # A raw byte, as surrogateescape represents it.
    code = int(found["u"] or found["U"] or "110000", 16)
    if code > 0x10FFFF or 0xD800 <= code < 0xE000:
        raise MalformedData("string", "invalid escape")
    return chr(code)


MAX_GO_MOD: Final = 16 << 20  # Bytes, for a go.mod or a LICENSE (x/mod/zip.MaxGoMod and MaxLICENSE).

_GO: Final = re.compile(r"[1-9][0-9]*\.(?:0|[1-9][0-9]*)(?:\.(?:0|[1-9][0-9]*))?(?:[a-z]+[0-9]+)?")
_LAX_GO: Final = re.compile(r"v?([1-9][0-9]*\.(?:0|[1-9][0-9]*))[^0-9].*")
_UNPRUNED: Final = re.compile(r"1\.(1[0-6]|[0-9])(?![0-9])")
_TOOLCHAIN: Final = re.compile(r"default|go1(?:\..*)?")
_DIRECTORY: Final = re.compile(r"\.{1,2}(?:[/\\]|\Z)|[/\\]|[A-Za-z]:")


@dataclass(frozen=True, slots=True)
class Replace:
    """A `replace` directive.

    `old_version` is None if all versions are replaced. `new_version` is None if `new_path` is a directory, or if the
    version is a query (see `ModFile.queries`).
    """

    old_path: str
    old_version: str | None
    new_path: str
    new_version: str | None


@dataclass(frozen=True, slots=True)
class Interval:
    """The versions from `low` to `high`, inclusive."""

    low: str
    high: str

    def __contains__(self, version: str) -> bool:
        return compare(self.low, version) <= 0 and compare(version, self.high) <= 0


@dataclass(frozen=True, slots=True)
class ModFile:
    """A parsed go.mod. If the file lacks them, `module_path` is "", and `go` and `toolchain` are None.

    - `unfetchable` lists the (path, version) of requirements whose path no proxy can serve, and which therefore need
      a `replace`.
    - `retracts` applies only if this is the go.mod of the module's highest version.
    - `queries` lists the (path, query) of requirements and replacements that give a query such as `main` or `latest`
      instead of a version. The `go` command resolves these when it reads the file.
    """

    module_path: str
    go: str | None
    toolchain: str | None
    requires: tuple[ModuleVersion, ...]
    unfetchable: tuple[tuple[str, str], ...]
    replaces: tuple[Replace, ...]
    retracts: tuple[Interval, ...]
    queries: tuple[tuple[str, str], ...] = ()

    @property
    def required(self) -> list[ModuleVersion]:
        """A main module's requirements after replacement, omitting those that are replaced by a directory.

        A replacement for the exact version takes precedence over one for all versions.
        """
        replaces = {(item.old_path, item.old_version): item for item in self.replaces}
        found = []
        for module in self.requires:
            item = replaces.get((module.path, module.version)) or replaces.get((module.path, None))
            if item is None:
                found.append(module)
            elif item.new_version is not None:
                found.append(ModuleVersion(item.new_path, item.new_version))
        return found

    @property
    def is_pruned(self) -> bool:
        """Whether the file lists all transitive requirements that a build needs, as it does from Go 1.17 on."""
        return self.go is not None and not _UNPRUNED.match(self.go)


def is_directory_path(path: str) -> bool:
    """Return whether the target of a `replace` is a directory (modfile.IsDirectoryPath)."""
    return _DIRECTORY.match(path) is not None


def parse_go_mod(data: bytes, *, is_main: bool = False) -> ModFile:
    """Parse a go.mod.

    Raises MalformedData, with the line number, if the `go` command would reject the file in a dependency. Only a main
    module's file (`is_main`) may contain `queries`, which people write before they run `go mod tidy`.
    """
    if len(data) > MAX_GO_MOD:
        raise MalformedData("go.mod", f"too large: {len(data)} bytes, more than {MAX_GO_MOD}")
    reader = _Reader(is_main)
    for statement in read_statements(data.decode("utf-8", "replace")):
        try:
            reader.read(statement)
        except (MalformedData, InvalidPath, InvalidVersion) as error:
            raise MalformedData("go.mod", f"line {statement.line}: {error}") from error
    return ModFile(
        reader.module_path or "",
        reader.go,
        reader.toolchain,
        tuple(reader.requires),
        tuple(reader.unfetchable),
        tuple(reader.replaces),
        tuple(reader.retracts),
        tuple(reader.queries),
    )


@dataclass(slots=True)
class _Reader:
    """Accumulates the statements of one file."""

    is_main: bool
    module_path: str | None = None
    go: str | None = None
    toolchain: str | None = None
    requires: list[ModuleVersion] = field(default_factory=list)
    unfetchable: list[tuple[str, str]] = field(default_factory=list)
    replaces: list[Replace] = field(default_factory=list)
    retracts: list[Interval] = field(default_factory=list)
    queries: list[tuple[str, str]] = field(default_factory=list)

    def read(self, statement: ModStatement) -> None:
        match statement.verb:
            case "module":
                self._read_module(statement.arguments)
            case "go" if not statement.in_block:
                self._read_go(statement.arguments)
            case "toolchain" if not statement.in_block:
                self._read_toolchain(statement.arguments)
            case "require":
                self._read_require(statement.arguments)
            case "replace":
                self._read_replace(statement.arguments)
            case "retract":
                self._read_retract(statement.arguments)

    def _read_module(self, arguments: Sequence[str]) -> None:
        if self.module_path is not None or len(arguments) != 1:
            raise MalformedData("module", "must appear once, with exactly one path")
        self.module_path = unquote(arguments[0])

    def _read_go(self, arguments: Sequence[str]) -> None:
        if self.go is not None or len(arguments) != 1:
            raise MalformedData("go", "must appear once, with exactly one version")
        if _GO.fullmatch(arguments[0]):
            self.go = arguments[0]
        elif lax := _LAX_GO.fullmatch(arguments[0]):
            self.go = lax[1]
        else:
            raise MalformedData("go", f"version {printable(arguments[0], 40)!r} must match format 1.23.0")

    def _read_toolchain(self, arguments: Sequence[str]) -> None:
        if self.toolchain is None and len(arguments) == 1 and _TOOLCHAIN.fullmatch(arguments[0]):
            self.toolchain = arguments[0]

    def _read_require(self, arguments: Sequence[str]) -> None:
        if len(arguments) != 2:
            raise MalformedData("require", "usage: require module/path v1.2.3")
        path, version = unquote(arguments[0]), self._version(arguments)
        if split_path_version(path) is None:
            raise InvalidPath(path, "invalid version")
        if version is None:
            return
        check_path_major(path, version)
        try:
            self.requires.append(ModuleVersion(path, version))
        except InvalidPath:
            self.unfetchable.append((path, version))

    def _read_replace(self, arguments: Sequence[str]) -> None:
        # The `go` command ignores `replace` in a dependency.
        with contextlib.suppress(MalformedData, InvalidVersion):
            self.replaces.append(self._replace(arguments))

    def _read_retract(self, arguments: Sequence[str]) -> None:
        match arguments:
            case ["[", low, ",", high, "]", *_]:
                self._retract(low, high)
            case [version, *_] if version != "[":
                self._retract(version, version)

    def _retract(self, low: str, high: str) -> None:
        with contextlib.suppress(MalformedData):  # The `go` command reports this only in a main module.
            self.retracts.append(Interval(unquote(low), unquote(high)))

    def _version(self, arguments: Sequence[str]) -> str | None:
        """Return the version from a (path, version) pair, or None if it is a query, which is then recorded."""
        path, text = map(unquote, arguments)
        version = canonical_version(text)
        if self.is_main and version != text:
            self.queries.append((path, text))
            return None
        if not version:
            raise InvalidVersion(path, text, "must be of the form v1.2.3")
        return version

    def _replace(self, arguments: Sequence[str]) -> Replace:
        arrow = arguments.index("=>") if "=>" in arguments[1:3] else 0
        old, new = arguments[:arrow], arguments[arrow + 1 :]
        if not arrow or len(new) not in (1, 2):
            raise MalformedData("replace", "usage: replace module/path [v1.2.3] => other/module v1.4")
        path, directory = unquote(new[0]), len(new) == 1
        if directory != is_directory_path(path):
            raise MalformedData(
                "replace", "the replacement must be a directory without a version or a module with a version"
            )
        old_version = self._version(old) if len(old) == 2 else None
        return Replace(unquote(old[0]), old_version, path, None if directory else self._version(new))

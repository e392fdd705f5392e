"""Chooses the passages of a file in which any owner counts as mentioned. The file is untrusted.

The *scope* of a variable is its file, or in Markdown its section. The first matching row wins.

| In a scope                    | The passages are                                                        |
| One value is unclear.         | the scope, and in Markdown also the other sections' assignments         |
| One value is vague.           | the scope                                                               |
| One value is written out.     | the paragraphs and comments that talk about a variable, without links   |
| Only comments have variables. | those comments, and everything but the other comments                   |
| No variable has a value.      | the scope                                                               |
"""

from __future__ import annotations

import posixpath
import re
from bisect import bisect_right
from collections import defaultdict
from itertools import accumulate, islice
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.builds.projects.mentions.values import VARIABLE, Kind, value_after

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

MAX_VARIABLES: Final = 500  # A file with more occurrences is searched as a whole.
_MARKDOWN: Final = re.compile(r"(?i).*\.(md|mdx|markdown)")
_OTHER_DOCUMENT: Final = re.compile(r"(?i).*\.(rst|adoc)|readme(\.txt)?")
_COMMENT: Final = re.compile(r"[ \t]*+(?:@?#|//)")
_FENCE: Final = re.compile(r"[ \t>*+-]*+(`{3,}+(?!.*`)|~{3,}+)(.*)")
_HEADING: Final = re.compile(r" {0,3}(#{1,6})(?:[ \t]|$)")
_UNDERLINE: Final = re.compile(r"(?:={3,}+|-{3,}+)[ \t]*+")
_ASSIGNMENT: Final = re.compile(r"[ \t$]*+(?:export )?\w++=")
_LINK: Final = re.compile(r"\[[^\[\]\n]*+\]\([^()\s]*+\)|https?://[^\s,]*+")
_IMPORT_LINE: Final = r'[ \t]*+(?:[\w.]++[ \t]++)?(?:"[^"\n]*+")?[ \t;]*+(?://.*+)?'
_GO_IMPORTS: Final = re.compile(rf"(?m)^import\b[ \t]*+(?:\((?:{_IMPORT_LINE}\n)*+)?{_IMPORT_LINE}")


class Reading(NamedTuple):
    """The `patterns` that a file's values spell out, and its `passages`."""

    patterns: frozenset[str]
    passages: str
    is_computed: bool  # A value may be assembled from parts, which may be in other files.


def read_values(path: str, text: str) -> Reading:
    text = text.lstrip("\N{REPLACEMENT CHARACTER}")  # That is what remains of a byte order mark.
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    if path.endswith(".go"):
        text = _GO_IMPORTS.sub(_lines_with_variable, text)
    variables = list(islice(VARIABLE.finditer(text), MAX_VARIABLES + 1))
    outline = _Outline(posixpath.basename(path), text)
    patterns = set[str]()
    scopes: dict[range, list[tuple[int, Kind]]] = defaultdict(list)
    for variable in variables:
        line = outline.line_at(variable.start())
        value = value_after(variable, is_prose=outline.is_prose[line])
        patterns.update(value.patterns)
        scopes[outline.scope_of(line)].append((line, value.kind))
    if len(variables) > MAX_VARIABLES:
        return Reading(frozenset(patterns), text, is_computed=True)

    searched, remarks = set[int](), set[int]()
    for scope, found in scopes.items():
        kinds = {kind for _, kind in found}
        in_prose = [line for line, kind in found if kind is not Kind.COMPLETE and outline.is_prose[line]]
        if Kind.UNCLEAR in kinds or Kind.VAGUE in kinds:
            searched.update(scope)
        elif kinds != {Kind.ABSENT}:
            outline.add_paragraphs(in_prose, remarks)
        elif len(in_prose) == len(found) and not outline.is_document:
            outline.add_paragraphs(in_prose, searched)
            searched.update(line for line in scope if not outline.is_prose[line])
        else:
            searched.update(scope)
    is_computed = any(kind is Kind.UNCLEAR for found in scopes.values() for _, kind in found)
    if is_computed:
        searched.update(number for number, line in enumerate(outline.lines) if _ASSIGNMENT.match(line))
    passages = outline.text_of(searched), _LINK.sub(" ", outline.text_of(remarks - searched))
    return Reading(frozenset(patterns), "\n".join(passages), is_computed)


def _lines_with_variable(imports: re.Match[str]) -> str:
    return "\n".join(filter(VARIABLE.search, imports[0].split("\n")))


class _Outline:
    """The lines of a file by number. A line `is_prose` if it is a comment, or in a document and not fenced."""

    def __init__(self, name: str, text: str) -> None:
        self.lines = text.split("\n")
        self._ends = list(accumulate(len(line) + 1 for line in self.lines))
        is_markdown = bool(_MARKDOWN.fullmatch(name))
        self.is_document = is_markdown or bool(_OTHER_DOCUMENT.fullmatch(name))
        if self.is_document:
            self.is_prose = list(_outside_fences(self.lines))
        else:
            self.is_prose = [bool(_COMMENT.match(line)) for line in self.lines]
        self._sections = self._find_sections() if is_markdown else [range(len(self.lines))]

    def line_at(self, offset: int) -> int:
        return bisect_right(self._ends, offset)

    def scope_of(self, line: int) -> range:
        return self._sections[bisect_right(self._sections, line, key=lambda section: section.start) - 1]

    def text_of(self, numbers: Iterable[int]) -> str:
        return "\n".join(self.lines[number] for number in sorted(numbers))

    def add_paragraphs(self, lines: Iterable[int], found: set[int]) -> None:
        """Add the prose around some `lines` to `found`, and a list that it introduces with a colon."""
        for line in lines:
            if line in found:
                continue
            paragraph = self._paragraph_at(line)
            found.update(paragraph)
            following = paragraph.stop + 1
            if self.lines[paragraph[-1]].rstrip().endswith(":") and self._has_prose(following):
                introduced = self._paragraph_at(following)
                if not VARIABLE.search(self.text_of(introduced)):
                    found.update(introduced)

    def _paragraph_at(self, line: int) -> range:
        start, stop = line, line + 1
        while self._has_prose(start - 1):
            start -= 1
        while self._has_prose(stop):
            stop += 1
        return range(start, stop)

    def _has_prose(self, line: int) -> bool:
        if not 0 <= line < len(self.lines) or not self.is_prose[line]:
            return False
        is_heading = self.is_document and _HEADING.match(self.lines[line])
        return bool(self.lines[line].strip()) and not is_heading

    def _find_sections(self) -> list[range]:
        """Return the sections in order. Each includes its subsections, unless its heading is the document's title."""
        levels = {0: 1} | dict(self._headings())
        stops = dict.fromkeys(levels, len(self.lines))
        unfinished: list[int] = []
        for start, level in levels.items():
            while unfinished and (levels[unfinished[-1]] >= level or levels[unfinished[-1]] == 1):
                stops[unfinished.pop()] = start
            unfinished.append(start)
        return [range(start, stop) for start, stop in stops.items()]

    def _headings(self) -> Iterator[tuple[int, int]]:
        """Yield the line and the level of each heading."""
        for number, line in enumerate(self.lines):
            if not self.is_prose[number]:
                continue
            if heading := _HEADING.match(line):
                yield number, len(heading[1])
            elif _UNDERLINE.fullmatch(line) and self._has_prose(number - 1) and not self._has_prose(number - 2):
                yield number - 1, 1 if line.startswith("=") else 2


def _outside_fences(lines: Sequence[str]) -> Iterator[bool]:
    opening = ""
    for line in lines:
        fence = _FENCE.fullmatch(line)
        yield not opening and not fence
        if fence and not opening:
            opening = fence[1]
        elif fence and fence[1].startswith(opening) and not fence[2].strip():
            opening = ""

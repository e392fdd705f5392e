"""Reads the value that follows GOPRIVATE, GONOPROXY or GONOSUMDB in untrusted text of any syntax.

A value that wrongly counts as complete leaks a path, whereas one that wrongly counts as unclear only widens the
search. So the expressions here list what is known to be harmless, and everything else is unclear.
"""

from __future__ import annotations

import re
from enum import IntEnum, auto
from typing import Final, NamedTuple

from p2pmods.builds.projects.mentions.owners import is_too_broad, owner_of

VARIABLES: Final = ("GOPRIVATE", "GONOPROXY", "GONOSUMDB")
MAX_VALUE_LENGTH: Final = 4000  # Characters. A longer value is unclear.
MAX_PATTERN_LENGTH: Final = 200
_CONTEXT_LENGTH: Final = 100  # characters before a variable, and after its value
_NAME: Final = f"(?:{'|'.join(VARIABLES)})"
# Windows ignores the case of a variable, but `argoPrivateKey` is none.
VARIABLE: Final = re.compile(rf"{_NAME}|(?i:(?<![a-z]){_NAME}(?![a-z]))")

# What stands between a variable and its value.
_OPERATOR: Final = re.compile(
    r"""\w*+ \\?["'`]?\]? (?:
        [ \t]*+ (?P<assignment> (?:[+?]|:{1,3})?=(?!=) )
      | :-                        # ${GOPRIVATE:-value}
      | \n [ \t]*+ value:         # Kubernetes
      | [ \t]*+ :
      | (?<=["']) ,               # Setenv("GOPRIVATE", "value")
      | [ \t]++ (?: (?:(?:environment|env|variable|var)[ ])*+ to[ ] )?
    )
    [ \t]*+ (?: (?:\\|[>|][+-]?) \n[ \t]*+ )?  # A continuation line or a YAML block has the value.
    (?: \\?["'`] )? ,?""",
    re.VERBOSE,
)
# One item of a list: the value of one of the `VARIABLES`, that of another variable, or literal text.
_ITEM: Final = re.compile(
    rf"""(?P<inherited> \$\$?(?:env:)?{_NAME}\b | \$\$?[({{] (?:(?:shell[ ])?go[ ]env[ ])? {_NAME} [)}}] | %{_NAME}% )
      | \$\w++ | \$[({{]\w++[)}}]
      | (?: [\w.*?~/-] | \[[\w^-]++\] )++""",
    re.VERBOSE,
)
_COMMA: Final = re.compile(r",[ \t]*+(?:\\?\n[ \t]*+)?")
_BREAK: Final = r"[ \t]*+(?:\\?\n[ \t]*+)?"
_OTHER_PATTERN: Final = r"""(?:(?:and|or)[ ])? ["'`]? [\w*-]++\.[a-z*][\w.*/-]*+(?![ ]?[:=(])"""
_STRING_OPERATOR: Final = rf"""{_BREAK} (?: [+%] | \\?["'] ) | [ ] (?: \.\.?[ ] | if[ ].*[ ]else[ ] )"""
_EXPANSION: Final = r"[ \t]*+ (?:\\\n[ \t]*+)? \$ (?!\$?[({]?(?:GO|MAKE))"  # `$(GO)` is a command.
# What follows a value if nothing can add to it.
_END: Final = re.compile(
    rf"""(?: (?:\\?["'`])++ (?!{_STRING_OPERATOR}) [)}}\]]*+ [,.:]? | [)}}]*+ )
    (?: ; | </ | (?=\s|$) | (?<=,)(?="\w++(?:=|":)) )  # The last is the next item in JSON.
    (?! {_BREAK} (?:,|{_OTHER_PATTERN}) | {_EXPANSION} )""",
    re.VERBOSE,
)
# A pattern begins with a host or a wildcard, and has no ellipsis or Markdown emphasis.
_PATTERN: Final = re.compile(r"(?=[^/]*[.*])(?![./$%])(?!.*(?:\.\.|//|[^/]\*\*)).*")
_PLACEHOLDER: Final = re.compile(
    r"your.*|x{3,}|foo|__.*|((my|our|some|example)[_-]?)?"
    r"(org|organi[sz]ation|company|user|owner|account|team|group|domain)([_-]?name)?"
)
# What precedes a variable that is only read, passed on or talked about.
_WITHOUT_VALUE: Final = re.compile(
    r"""(?: \$(?:[({]|env:)? | % | \benv\. | [gG]etenv\(["']
      | (?: \b(?:export|unset|ARG|ifn?def|go[ ]env) | [ ]-e | --env | --build-arg ) (?:[ ]+[A-Z0-9_]+)* [ ]+
      | \b(?:name:|description:|desc:|echo) [ ]+ ["']? \w+ [ ] [\w ]*
      | \s(?:\#|//) [ ] [\w ]*
    ) \Z""",
    re.VERBOSE,
)
_OTHER_OPERATOR: Final = re.compile(r"\w*+(?:[ \t]*+[^\w\s]{1,2}=|[:+-])")  # as in `!= command` and `:-$DEFAULT}`
_EMPTY: Final = re.compile(
    r"""[ \t]*+ (?: "" | '' | ["']?none["']? ) (?: [ \t]*+(?:\n|;|$) | [ ]\w )
      | \n (?![ \t])
      | ["'] (?: [}\]] | ,\n )  # The assignment is an item in a list of strings.""",
    re.VERBOSE,
)
_COMPUTED_PATH: Final = re.compile(r".*/[$<{]")
_YAML_ALIAS: Final = re.compile(r"\*[\w-]++")


class Kind(IntEnum):
    """What one occurrence of a variable says about its value. A list has the last kind that an item has."""

    ABSENT = auto()  # The variable is only read, emptied, passed on or talked about.
    COMPLETE = auto()  # The value is written out, and each of its patterns says which paths are meant.
    DESCRIBED = auto()  # The same, but in a sentence, which may go on to name more.
    VAGUE = auto()  # It is written out, but has a placeholder or a pattern that is too broad.
    UNCLEAR = auto()  # It is computed, or in an unknown syntax.


class Value(NamedTuple):
    """The `patterns` are those that are spelled out. A vague or unclear value may have some too."""

    kind: Kind
    patterns: tuple[str, ...] = ()


def value_after(variable: re.Match[str], *, is_prose: bool) -> Value:
    """Read the value at a match of `VARIABLE`. With `is_prose`, the match is in a comment or in a document's text."""
    before = variable.string[max(variable.start() - _CONTEXT_LENGTH, 0) : variable.start()]
    after = variable.string[variable.end() : variable.end() + MAX_VALUE_LENGTH + _CONTEXT_LENGTH]
    operator = _OPERATOR.match(after)
    value = _read_list(after, operator.end()) if operator else Value(Kind.UNCLEAR)
    if operator and operator["assignment"]:
        is_empty = _EMPTY.match(after, operator.end("assignment"))
        return Value(Kind.ABSENT) if is_empty else value
    if is_prose:
        is_computed = _COMPUTED_PATH.match(after)
        return value._replace(kind=Kind.UNCLEAR) if is_computed else _in_sentence(value)
    has_no_value = _WITHOUT_VALUE.search(before) and not _OTHER_OPERATOR.match(after)
    return Value(Kind.ABSENT) if has_no_value and not value.patterns else value


def _in_sentence(value: Value) -> Value:
    """A lone host may be the name of a file, as in "add GOPRIVATE to compose.yml"."""
    has_path = any("/" in pattern or "*" in pattern for pattern in value.patterns)
    if not has_path and value.kind is not Kind.VAGUE:
        return value._replace(kind=Kind.ABSENT)
    return value._replace(kind=Kind.DESCRIBED) if value.kind is Kind.COMPLETE else value


def _read_list(text: str, start: int) -> Value:
    """Read the comma-separated items at `start`, for as long as each one is certain to end where it seems to."""
    patterns: list[str] = []
    kinds = set[Kind]()
    while (item := _ITEM.match(text, start)) and item.end() <= MAX_VALUE_LENGTH:
        comma = _COMMA.match(text, item.end())
        if not comma and not _END.match(text, item.end()):
            break
        pattern = item[0].removesuffix(".")  # It may end a sentence.
        kinds.add(Kind.ABSENT if item["inherited"] else _kind_of(pattern))
        if _is_pattern(pattern) and not is_too_broad(pattern):
            patterns.append(pattern)
        if not comma:
            return Value(max(kinds), tuple(patterns))
        start = comma.end()
    return Value(Kind.UNCLEAR, tuple(patterns))


def _kind_of(item: str) -> Kind:
    if not _is_pattern(item) or _YAML_ALIAS.fullmatch(item):
        return Kind.UNCLEAR
    domain, _, account = owner_of(item).partition("/")
    is_placeholder = _PLACEHOLDER.fullmatch(account or domain.partition(".")[0])
    return Kind.VAGUE if is_placeholder or is_too_broad(item) else Kind.COMPLETE


def _is_pattern(item: str) -> bool:
    return len(item) <= MAX_PATTERN_LENGTH and bool(_PATTERN.fullmatch(item))

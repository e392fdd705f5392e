"""Finds the owners in the text of one file, which is untrusted. Nothing here does I/O.

Finding too few owners leaks a path, and finding too many stops the prefetching of public modules. In the passages
that `passages.py` chooses, every owner that is spelled out counts, except in a reference to a module version, which
is never a pattern. A lone word such as `acme` counts only if the file seems to assemble its patterns from parts, as
in `github.com/$(ORG)`.
"""

from __future__ import annotations

import posixpath
import re
from typing import TYPE_CHECKING, Final

from p2pmods.builds.projects.mentions.owners import OPEN_DOMAINS, Mentions, domain_of, is_too_broad, owner_of
from p2pmods.builds.projects.mentions.passages import read_values
from p2pmods.builds.projects.mentions.values import MAX_PATTERN_LENGTH, VARIABLE, VARIABLES
from p2pmods.config.values.team_patterns import OPEN_HOSTS

if TYPE_CHECKING:
    from collections.abc import Iterator

HEAD_SIZE: Final = 8000  # Bytes that decide whether a file is binary, as in Git.
MAX_TEXT_SIZE: Final = 4 << 20  # Bytes. A larger file that contains a variable counts as not searched.
MAX_TOTAL_TEXT_SIZE: Final = 16 << 20  # characters in all files of one tree that contain a variable
MAX_INCLUDES: Final = 20  # in one file
_UTF16_MARKS: Final = (b"\xff\xfe", b"\xfe\xff")
_LOWERCASE_VARIABLES: Final = tuple(name.lower().encode() for name in VARIABLES)
_CHANGELOG: Final = re.compile(r"(?i)(change|history|news|release).*\.(md|rst|txt|adoc)|changelog|changes|news")
_PATH: Final = re.compile(r"[\w.~/-]++")
_VERSION_AFTER_PATH: Final = re.compile(r"[`\])]{0,2}(?:@(?:v?\d|latest)| (?:from v?|to v?|v)\d++\.\d)")
_INCLUDE: Final = re.compile(
    r"(?:\b(?:s?include|source(?:_env)?|dotenv|env_file|load|cat)\b|(?<![^\s(])(?:<|\.(?= )))(.{1,200})"
)
# A line that logs in to a whole host, which says nothing about the accounts there.
_LOGIN: Final = re.compile(r"(?i)insteadof|\bmachine \S+ login\b")
_BARE_HOST: Final = re.compile(rf"""(?:{"|".join(map(re.escape, OPEN_DOMAINS))})[/:]?(?=["'\s]|\.[Ii]nstead|$)""")
# These look like owners, but are directories such as `$(GOPATH)/pkg`, and links to Go's own documentation.
_NO_OWNER: Final = re.compile(r"\$[({]?(?:gopath|home|pwd|\w{0,40}dir)[)}]?(?=/)|https://github\.com/golang/go/")
_ESCAPE: Final = re.compile(r"\\[nrt]")
_EXPANSION: Final = re.compile(r"\$[({]\w{1,80}[)}]|\$\w++|\$?\{\{[^{}\n]{1,80}\}\}|%\w++%|%s|\[[\w^-]{1,40}\]")
_ADDRESS: Final = re.compile(r"([a-z0-9*?.-]++)(?=(?:(?::\d++)?[/:]([\w*?.~-]*+)(\{?))?)")
_OPEN_ENDED_DOMAIN: Final = re.compile(r"[*}]\.[a-z]{2}|[a-z]\.[*{]")
_WORD: Final = re.compile(r"[a-z0-9][\w.-]*+")
_GLOB_VALUE: Final = re.compile(r"""[=:'"(,{][ \t]?([a-z0-9][\w-]{1,80}+\*)(?!\*)""")  # as in `ORG = acme-*`
# A pattern for all accounts on a host, such as `gitlab.com` or `github.com/*/internal-*`. A URL is none.
_ALL_ACCOUNTS: Final = re.compile(
    rf"(?<![\w.@/])(?<!\w-)(?:{'|'.join(map(re.escape, OPEN_HOSTS))})"
    r"(?:/\*++(?:/[\w.*?~-]{1,80}+){0,5}+)?+/?+(?![.:]?[\w/-]|(?<=/)[$<{%\[(?])"
)
_ANY_ACCOUNT: Final = re.compile(r"(?<![\w.*/-])(?:\*/){1,2}+(\*?+[a-z_-][\w.*-]*+)")  # as in `REPOS = */internal-*`
_COMMON_ENDINGS: Final = ("com", "org", "net", "io")  # `*.com` says nothing about an owner.
_MIN_GLOB_LETTERS: Final = 2  # Neither does `github.com/*` or `*.*`.


def is_skipped(path: str) -> bool:
    """Return whether a file is the code of a dependency, which sets nothing for this project."""
    return "/node_modules/" in f"/{path}" or (path.endswith(".go") and "/vendor/" in f"/{path}")


def is_binary(content: bytes) -> bool:
    return b"\0" in content[:HEAD_SIZE] and not _is_utf16(content)


def _is_utf16(content: bytes) -> bool:
    head = content[:32]
    halves = head[::2], head[1::2]
    return content.startswith(_UTF16_MARKS) or any(
        not any(one) and all(other) for one, other in (halves, halves[::-1])
    )


def decode(content: bytes) -> str:
    """Return the text of a file, or "" if it is binary. Only its ASCII characters matter."""
    return _text_bytes(content).decode("ascii", "replace")


def _text_bytes(content: bytes) -> bytes:
    if b"\0" not in content[:HEAD_SIZE]:
        return content
    return content.replace(b"\0", b"") if _is_utf16(content) else b""


def text_with_variable(content: bytes) -> str:
    """Return the text of a file that contains one of the `VARIABLES`, and otherwise ""."""
    lowercase = _text_bytes(content).lower()
    if not any(name in lowercase for name in _LOWERCASE_VARIABLES):  # This is much faster than the expression.
        return ""
    text = decode(content)
    return text if VARIABLE.search(text) else ""


def included_files(path: str, text: str) -> list[str]:
    """Return the files from which the one at `path` may take a value, such as `config.mk` in `include config.mk`.

    All paths are relative to the top of the tree.
    """
    reading = read_values(path, text)
    if not reading.is_computed:
        return []
    words = (word for rest in _INCLUDE.findall(reading.passages) for word in _PATH.findall(rest))
    names = dict.fromkeys(word.lstrip("/") for word in words if not word.endswith((".go", ".mod", ".sum", ".md")))
    likely = sorted(names, key=lambda name: "." not in name)[:MAX_INCLUDES]
    bases = posixpath.dirname(path), ""
    return sorted({posixpath.normpath(posixpath.join(base, name)) for name in likely for base in bases})


def mentions_in(path: str, text: str, included: str = "") -> Mentions:
    """Return what the file at `path` mentions. `included` is the text of its `included_files`."""
    reading = read_values(path, text)
    is_changelog = bool(_CHANGELOG.fullmatch(posixpath.basename(path)))
    lines = _relevant_lines(f"{reading.passages}\n{included}", is_changelog=is_changelog)
    in_passages = _owners_in("\n".join(lines), may_be_assembled=reading.is_computed)
    return Mentions.union([Mentions.of_patterns(reading.patterns), in_passages])


def _owners_in(text: str, *, may_be_assembled: bool) -> Mentions:
    text = _ESCAPE.sub(" ", text).replace("\\", "").lower()
    text = _NO_OWNER.sub(" ", text)
    with_wildcards = _EXPANSION.sub("*", text)
    names, globs = set[str](), set[str]()
    has_host_without_account = False
    for host, account, brace in _ADDRESS.findall(with_wildcards):
        owner = _owner_at(host.strip(".-"), account.rstrip(".") + ("*" if brace else ""))
        name = owner.rpartition("/")[2]
        has_wildcard = "*" in name or "?" in name
        has_host_without_account |= "/" in owner and (has_wildcard or not name)
        if not has_wildcard:
            names.add(owner)
        elif sum(map(str.isalnum, name)) >= _MIN_GLOB_LETTERS:
            globs.add(owner)
    words = _words(text) if may_be_assembled else set()
    if has_host_without_account:
        names.update(f"/{word}" for word in words)
        if may_be_assembled:
            globs.update(f"*/{glob}" for glob in _GLOB_VALUE.findall(text))
    if _OPEN_ENDED_DOMAIN.search(with_wildcards):
        names.update(f"{word}." for word in words)
    patterns = _patterns_across_accounts(text, may_be_assembled=may_be_assembled and has_host_without_account)
    return Mentions(frozenset(names - {""}), frozenset(globs), patterns=frozenset(patterns))


def _patterns_across_accounts(text: str, *, may_be_assembled: bool) -> Iterator[str]:
    patterns = {pattern.rstrip(".") for pattern in _ALL_ACCOUNTS.findall(text)}
    if may_be_assembled:
        patterns.update(f"*/*/{name}" for name in _ANY_ACCOUNT.findall(text))
    return (pattern for pattern in patterns if len(pattern) <= MAX_PATTERN_LENGTH and not is_too_broad(pattern))


def _relevant_lines(text: str, *, is_changelog: bool) -> list[str]:
    """Keep each line with a variable whole, and also the next one, which may continue it.

    A changelog names every dependency sooner or later, so none of its other lines count.
    """
    lines = []
    follows_variable = False
    for line in text.splitlines():
        has_variable = bool(VARIABLE.search(line))
        kept = _BARE_HOST.sub("", line) if _LOGIN.search(line) and not has_variable else line
        if has_variable or follows_variable:
            lines.append(kept)
        elif not is_changelog:
            lines.append(_PATH.sub(_unless_versioned, kept))
        follows_variable = has_variable
    return lines


def _unless_versioned(word: re.Match[str]) -> str:
    is_module_version = "/" in word[0] and _VERSION_AFTER_PATH.match(word.string, word.end())
    return "" if is_module_version else word[0]


def _owner_at(host: str, account: str) -> str:
    """Return what `host/account` stands for in `Mentions`, or "". Either part may have wildcards."""
    if len(host) + len(account) > MAX_PATTERN_LENGTH:
        return ""
    if "." not in host:
        return f"/{account}" if host == "*" and account.replace("-", "").isalnum() else ""
    domain = domain_of(host.lstrip("*"))  # The wildcard may stand for earlier items of a list.
    if domain in OPEN_DOMAINS or domain == "gopkg.in":
        return owner_of(f"{domain}/{account}")
    if "*" in domain or "?" in domain or domain.startswith("."):
        return "" if host.lstrip("*?.") in _COMMON_ENDINGS else host
    return domain


def _words(text: str) -> set[str]:
    return {word.rstrip(".-") for word in _WORD.findall(text) if len(word) <= MAX_PATTERN_LENGTH}

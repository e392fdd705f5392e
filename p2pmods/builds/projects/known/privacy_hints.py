"""Finds the signs that some of a project's modules are private, whatever GOPRIVATE says; see `path_review.py`."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.config.values.team_patterns import OPEN_HOSTS
from p2pmods.go.gocmd.build_scripts import read_script, scripted_patterns

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from p2pmods.builds.projects.git.location import Location

_COUNTRY_SUFFIX: Final = re.compile(r"(ac|co|com|edu|gov|ne|net|or|org)\.[a-z]{2}")
_REMOTE_SECTION: Final = re.compile(r"(?im)^[ \t]*+\[remote\b.*+(?:\n(?![ \t]*+\[).*+)*")
_URL_SETTING: Final = re.compile(r'(?i)\b(?:push)?url[ \t]*+=[ \t"]*+([^\s"]{1,2000})')
_URL: Final = re.compile(r"[\w+]++://(?:[^/]*@)?([\w.-]++)(?::\d*+)?/++([\w.~-]*+)")
_SCP_ADDRESS: Final = re.compile(r"(?:[^/]*@)?([\w.-]{2,}+):/?([\w.~-]++)")  # One letter would be a drive.
_HOST_ALIAS: Final = re.compile(r"[^.]+|.*\.com[-_.].*|(github|gitlab|bitbucket)\.[^.]+")  # such as github.com-work


@dataclass(frozen=True, slots=True)
class PrivacyHints:
    """The `owners` of a project's modules and Git remotes, and the private patterns that are `scripted` in it.

    Unless the result `is_complete`, there may be more of either.
    """

    owners: frozenset[str] = frozenset()
    scripted: frozenset[str] = frozenset()
    is_vendored: bool = False
    is_complete: bool = False


def read_hints(directory: Path, modules: Iterable[Path], location: Location) -> PrivacyHints:
    """Read a project whose main modules are in the directories `modules`. This may block indefinitely."""
    scripts = [scripted_patterns(path) for path in {directory, *modules}]
    is_complete = location.is_known and all(item.is_complete for item in scripts)
    owners = set(map(owner_of, location.modules))
    for repository in location.repositories:
        try:
            owners.update(_remote_owners(repository))
        except UserError:
            is_complete = False
    return PrivacyHints(
        owners=frozenset(owners),
        scripted=frozenset(pattern for item in scripts for pattern in item.patterns),
        is_vendored=os.path.lexists(directory / "vendor" / "modules.txt"),
        is_complete=is_complete,
    )


def owner_of(path: str) -> str:
    """Return the account that has `path` on a host such as github.com, and otherwise the host's domain."""
    host, _, rest = path.lower().partition("/")
    domain = _domain(host)
    if domain == "gopkg.in":  # It redirects to the same account there.
        domain = "github.com"
    return f"{domain}/{rest.partition('/')[0]}" if domain in _OPEN_DOMAINS else domain


def _domain(host: str) -> str:
    labels = host.split(".")
    domain = ".".join(labels[-2:])
    return ".".join(labels[-3:]) if _COUNTRY_SUFFIX.fullmatch(domain) else domain


_OPEN_DOMAINS: Final = frozenset(map(_domain, OPEN_HOSTS))


def _remote_owners(repository: str) -> Iterator[str]:
    """Yield the owners of the remotes of a repository that is named as in `Location`. Raises UserError."""
    git_dir = Path(repository, ".git")
    config = read_script((git_dir if os.path.lexists(git_dir) else git_dir.parent) / "config")
    for url in _URL_SETTING.findall("\n".join(_REMOTE_SECTION.findall(config))):
        if address := _URL.match(url) or _SCP_ADDRESS.match(url):
            host, account = address.groups()
            yield owner_of(f"{host}/{account}")
            if host not in OPEN_HOSTS and _HOST_ALIAS.fullmatch(host):
                yield from (owner_of(f"{real_host}/{account}") for real_host in OPEN_HOSTS)

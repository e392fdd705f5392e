"""Finds the signs that some of a project's modules are private, whatever GOPRIVATE says; see `path_review.py`."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, replace
from enum import IntEnum, auto
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.builds.projects.mentions.owners import owner_of
from p2pmods.config.values.team_patterns import OPEN_HOSTS
from p2pmods.go.gocmd.build_scripts import read_script

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from p2pmods.builds.projects.git.location import Location
    from p2pmods.builds.projects.mentions.owners import Mentions

_REMOTE_SECTION: Final = re.compile(r"(?im)^[ \t]*+\[remote\b.*+(?:\n(?![ \t]*+\[).*+)*")
_URL_SETTING: Final = re.compile(r'(?i)\b(?:push)?url[ \t]*+=[ \t"]*+([^\s"]{1,2000})')
_URL: Final = re.compile(r"[\w+]++://(?:[^/]*@)?([\w.-]++)(?::\d*+)?/++([\w.~-]*+)")
_SCP_ADDRESS: Final = re.compile(r"(?:[^/]*@)?([\w.-]{2,}+):/?([\w.~-]++)")  # One letter would be a drive.
_HOST_ALIAS: Final = re.compile(r"[^.]+|.*\.com[-_.].*|(github|gitlab|bitbucket)\.[^.]+")  # such as github.com-work


class Search(IntEnum):
    """How far the search for mentioned owners has come, the best first."""

    COMPLETE = auto()
    INCOMPLETE = auto()  # It has run, but could not read every file.
    PENDING = auto()  # It has not run since the project began to need one of its paths.


@dataclass(frozen=True, slots=True)
class PrivacyHints:
    """The `owners` of a project's modules and Git remotes. Unless the result `is_complete`, there may be more.

    `scripted` has a pattern for each owner in its go.sum that the `search` of its working tree has found mentioned,
    and for each other path that it has found matched. `spelled` has those patterns for them that a value spells out.
    """

    owners: frozenset[str] = frozenset()
    scripted: frozenset[str] = frozenset()
    is_vendored: bool = False
    is_complete: bool = False
    search: Search = Search.PENDING
    spelled: frozenset[str] = frozenset()

    @property
    def overall_search(self) -> Search:
        """Unreadable remotes leave the same doubt as unreadable files."""
        return self.search if self.is_complete else max(self.search, Search.INCOMPLETE)

    def after_search(self, mentions: Mentions, paths: Iterable[str]) -> PrivacyHints:
        search = Search.COMPLETE if mentions.is_complete else Search.INCOMPLETE
        paths = set(paths)
        return replace(
            self, scripted=mentions.patterns_for(paths), spelled=mentions.spelled_for(paths), search=search
        )


def read_hints(directory: Path, location: Location) -> PrivacyHints:
    """Read a project, but leave its search pending. This may block indefinitely."""
    is_complete = location.is_known
    owners = set(map(owner_of, location.modules))
    for repository in location.repositories:
        try:
            owners.update(_remote_owners(repository))
        except UserError:
            is_complete = False
    is_vendored = os.path.lexists(directory / "vendor" / "modules.txt")
    return PrivacyHints(frozenset(owners), is_vendored=is_vendored, is_complete=is_complete)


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

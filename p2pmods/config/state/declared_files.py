"""Declares the files that `StateFile` keeps. `uninstall` recognizes a data directory's files by these names too."""

from __future__ import annotations

from enum import Enum, unique
from typing import Final

BEHIND_SUFFIX: Final = ".behind"  # of the empty file that marks a change that a full disk has prevented
_MIB: Final = 1 << 20


@unique
class DeclaredFile(Enum):
    """A file's name, its size limit in bytes, and what its owner assumes if it is damaged.

    A missing file counts as empty, because a new data directory has none. A file that `guards_privacy` is a JSON list
    whose entries each keep module paths from being sent.
    """

    PRIVATE = "private.json", 64 * _MIB, "each module counts as private until a command requests it", True
    UNCHECKED = "unchecked.json", 64 * _MIB, "a module is verified only once `go` looks it up", True
    WITHHELD = "doubtful.json", 64 * _MIB, "each unverified module is withheld until a command requests it", True
    FIRMLY_WITHHELD = "cloned.json", 64 * _MIB, "each module that unchecked.json lists is withheld", True
    USED = "used.json", 64 * _MIB, "no module counts as recently used"
    # The limit has room for a team that has used up its quota.
    LAST_NEEDS = "last-needs.json", 512 * _MIB, "all cached modules count as needed by a project"

    def __init__(self, file_name: str, limit: int, if_damaged: str, guards_privacy: bool = False) -> None:
        self.file_name = file_name
        self.limit = limit
        self.if_damaged = if_damaged
        self.guards_privacy = guards_privacy

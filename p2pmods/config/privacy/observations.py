"""The record of what the node has observed about module paths that no pattern needs to match.

Reasons for caution are saved, because the project or command that gave them may be gone after a restart. Evidence
that lifts them stays in memory, because it is found again. A verdict, a guess or a failed request is never evidence.

| File           | Its paths                                                      | They leave it when          |
| unchecked.json | were used with GOSUMDB=off, or came from a project's own proxy | they are known to be public |
| cloned.json    | were cloned, or called private by a command's project          | they are known to be public |
| suspected.json | have an account or domain that a project points to             | they are known to be public |
| doubtful.json  | were withheld by their last review                             | another review clears them  |

A path in cloned.json counts only while it is in unchecked.json too.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.listeners import Listeners
from p2pmods.config.privacy.path_review import Reason
from p2pmods.config.privacy.saved_paths import MAX_PATHS, SavedPaths, read_saved_paths
from p2pmods.config.state.declared_files import DeclaredFile

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping
    from pathlib import Path

_OUTRANK_CONFIRMATION: Final = (Reason.SCRIPT, Reason.CLONED)


class Evidence(Enum):
    """What speaks for sending a path."""

    # The checksum database has it or a go.mod that requires it, or Go's public proxy has served it.
    PUBLIC = auto()
    # Some proxy has served it to a command that has no pattern for it.
    SERVED = auto()
    # The user has run `p2pmods get .` for it. Or a command has received it, or has confirmed its settings for it.
    CONFIRMED = auto()


class Observations:
    """The only owner of the record. It is thread-safe, and notifies `on_change` in the thread that changes it."""

    def __init__(self, data: Path, is_verified: Callable[[str], bool]) -> None:
        self.on_change: Listeners[[]] = Listeners()
        self.version = 0  # changes whenever an answer may have changed
        self._is_verified = is_verified
        self._without_sumdb = SavedPaths(data, DeclaredFile.UNCHECKED, self._changed)
        self._cloned = SavedPaths(data, DeclaredFile.FIRMLY_WITHHELD, self._changed)
        self._suspected = SavedPaths(data, DeclaredFile.SUSPECTED, self._changed)
        self._doubtful = SavedPaths(data, DeclaredFile.WITHHELD, self._changed)
        self._saved = self._without_sumdb, self._cloned, self._suspected, self._doubtful
        self.files = tuple(paths.file for paths in self._saved)
        self._reasons: dict[str, Reason] = {}  # of the doubtful paths that have been reviewed since the start
        self._evidence: dict[Evidence, set[str]] = {kind: set() for kind in Evidence}

    @property
    def doubts_version(self) -> int:
        return self._doubtful.version

    def has(self, evidence: Evidence, path: str) -> bool:
        return path in self._evidence[evidence]

    def is_kept_from_sumdb(self, path: str) -> bool:
        return self._without_sumdb.matches(path)

    def is_saved_without_sumdb(self, path: str) -> bool:
        """Unlike `is_kept_from_sumdb`, this is false for a path that only a prefix or an unreadable file covers."""
        return self._without_sumdb.has(path)

    def is_cloned_or_listed(self, path: str) -> bool:
        """Return whether `go` has cloned `path`, or a command's project has called it private."""
        return self._cloned.matches(path) and self._without_sumdb.matches(path) and not self._is_verified(path)

    def is_suspected(self, path: str) -> bool:
        return self._suspected.matches(path)

    def doubt(self, path: str) -> Reason | None:
        """Return why background work must withhold `path`, if it must."""
        if self.is_cloned_or_listed(path):
            return Reason.CLONED
        return self._reasons.get(path, Reason.UNREAD) if self._doubtful.matches(path) else None

    def awaiting_evidence(self) -> frozenset[str]:
        """Return the paths that `record_public` would release."""
        return self._without_sumdb.all() | self._suspected.all() | self._doubtful.all()

    def record_public(self, paths: Collection[str]) -> None:
        """Record `Evidence.PUBLIC`, which ends every doubt. Patterns still apply."""
        self._add(Evidence.PUBLIC, paths)
        for saved in self._without_sumdb, self._suspected, self._doubtful:
            saved.release(paths)

    def record_served(self, path: str) -> None:
        if self._add(Evidence.SERVED, [path]) and self.doubt(path) is not None:
            self._changed()

    def record_lookup(self, path: str) -> None:
        """Record that a command has received a file that `go` now looks up, whatever the database will answer."""
        self._without_sumdb.release([path])

    def record_confirmed(self, paths: Collection[str]) -> None:
        """Record `Evidence.CONFIRMED`, which ends no doubt that is about the path itself."""
        self._add(Evidence.CONFIRMED, paths)
        self._doubtful.release(path for path in paths if self._reasons.get(path) not in _OUTRANK_CONFIRMATION)

    def record_without_sumdb(self, paths: Iterable[str]) -> None:
        """Save paths that are used without the checksum database, so that no later work looks them up. Blocks."""
        self._without_sumdb.add([path for path in set(paths) if not self._is_verified(path)])

    def record_cloned_or_listed(self, paths: Collection[str]) -> None:
        """Save paths that stay possibly private once their clone or project is gone. Blocks."""
        self._cloned.add(paths)
        self.record_without_sumdb(paths)

    def record_suspected(self, paths: Iterable[str]) -> None:
        """Save paths that must stay out of the public swarm. Blocks."""
        self._suspected.add(path for path in paths if not self.has(Evidence.PUBLIC, path))

    def save_review(self, doubts: Mapping[str, Reason], cleared: Collection[str] = ()) -> None:
        """Replace the verdicts on these paths. A later review may withhold the `cleared` ones again. Blocks."""
        for path in cleared:
            self._reasons.pop(path, None)
        if len(self._reasons) < MAX_PATHS:
            self._reasons.update(doubts)
        self._doubtful.release(cleared)
        self._doubtful.add(path for path in doubts if not self.has(Evidence.PUBLIC, path))
        self._doubtful.save_releases()

    def merge(self, data: Path) -> None:
        """Add the paths that a node has saved in the data directory `data`. Blocks. Raises BrokenFile."""
        for saved in self._saved:
            paths = read_saved_paths(data, saved.declared)
            saved.add([path for path in paths if not (self.has(Evidence.PUBLIC, path) or self._is_verified(path))])

    def _add(self, evidence: Evidence, paths: Collection[str]) -> bool:
        """Return whether any of the evidence is new. Beyond the limit, it is dropped."""
        known = self._evidence[evidence]
        count = len(known)
        if count < MAX_PATHS:
            known.update(paths)
        return len(known) > count

    def _changed(self) -> None:
        self.version += 1
        self.on_change.notify()

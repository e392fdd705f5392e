"""What speaks for sending a module path that no pattern matches.

A review's verdict, a guess and a failed request are never evidence, because a later commit may contradict them.
Evidence stays in memory, since the node finds it again after a restart.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.config.privacy.unchecked_paths import MAX_PATHS

if TYPE_CHECKING:
    from collections.abc import Collection

    from p2pmods.config.privacy.unchecked_paths import UncheckedPaths


class PathEvidence:
    """New evidence takes a path out of the sets that it refutes. Beyond `MAX_PATHS`, it is not remembered."""

    def __init__(self, withheld: UncheckedPaths, suspected: UncheckedPaths) -> None:
        self._withheld = withheld
        self._suspected = suspected
        self._public: set[str] = set()
        self._confirmed: set[str] = set()

    def shows_public(self, path: str) -> bool:
        return path in self._public

    def is_confirmed(self, path: str) -> bool:
        return path in self._confirmed

    def record_public(self, paths: Collection[str]) -> None:
        """Record that the checksum database knows `paths`, or that Go's public proxy has served them."""
        self._record(self._public, paths)
        self._suspected.release(paths)

    def record_confirmed(self, paths: Collection[str]) -> None:
        """Record that the user's settings treat `paths` as public. A mention or a clone still outranks that."""
        self._record(self._confirmed, [path for path in paths if path not in self._confirmed])

    def _record(self, known: set[str], paths: Collection[str]) -> None:
        if len(known) < MAX_PATHS:
            known.update(paths)
        self._withheld.release(paths)

"""Decides which module paths are known to be public, so that the node may send them out on its own.

The module cache is shared by all of the user's shells, so it may hold modules that were private under a GOPRIVATE
that the node has never seen. Matching no pattern is not enough, so something must show that a path is public:

- The node or the `go` command has a record of any version of it.
- The go.mod of a verified module mentions it.
- It was requested as a public module. A client's request puts a file into the store, and a peer's fetches a record.

The first alone would cover little, because `go` stores no records while go.sum is complete.

The first two also release a path that was used with GOSUMDB=off, or that is kept from the public swarm.

The node links a project's files into the store unasked, so there a stored file is no evidence. Instead,
`PathEvidence` knows which paths Go's public proxy has served, or a teammate has verified. A host such as golang.org
counts too.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from p2pmods.base.concurrency.supervision import stop_if_cancelled
from p2pmods.base.errors import StoreError
from p2pmods.config.privacy.unchecked_paths import MAX_PATHS
from p2pmods.config.values.team_patterns import is_on_public_host
from p2pmods.go.gomod.modfile import MAX_GO_MOD
from p2pmods.go.gomod.module import FileKey, FileKind, escape_path

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from pathlib import Path

    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.store.store import Store


class PublicPaths:
    """Sorts the paths of the unverified files in Go's module cache into `public` and `withheld`.

    A path that `update` has not seen yet is in neither. `databases` are the directories in which the node and `go`
    keep their records.
    """

    def __init__(self, store: Store, privacy: Privacy, databases: Sequence[Path] = ()) -> None:
        self.public: frozenset[str] = frozenset()
        self.withheld: frozenset[str] = frozenset()
        self._store = store
        self._privacy = privacy
        self._databases = databases
        self._changed_mods: set[ModuleVersion] = set()
        self._unmentioned: set[str] = set()  # by all verified go.mod files other than the changed ones
        self._searching = threading.Lock()
        self._privacy_state: object = None  # as of the last update, or None if a file has changed since

    def on_rows_changed(self, keys: Iterable[FileKey]) -> None:
        """Note files that may have become verified. The store calls this from any thread."""
        self._changed_mods.update([key.module for key in keys if key.kind is FileKind.MOD])
        self._privacy_state = None

    @property
    def is_stale(self) -> bool:
        return self._privacy_state != self._privacy.state

    def update(self) -> None:
        """Look for new evidence. Blocks. Raises StoreError."""
        self._privacy_state = self._privacy.state
        try:
            paths = self._store.file_rows.unproven_in_module_cache()
            self._privacy.reveal_recorded(paths, self._has_record)
            candidates = set(filter(self._privacy.may_ask_sumdb, paths))
            unchecked, withheld = self._privacy.unchecked.all(), self._privacy.withheld.all()
            unrequested = {path for path in candidates - self.public if not paths[path]}
            suspected = self._privacy.suspected.saved.all()
            unknown = self._unrecorded(unrequested | unchecked | withheld | suspected)
        except StoreError:
            self._privacy_state, self.withheld = None, frozenset()
            raise
        self.public, self.withheld = frozenset(candidates - unknown), frozenset(unknown)
        self._privacy.unchecked.release(unchecked - unknown)
        self._privacy.evidence.record_public((withheld | suspected) - unknown)

    def is_obvious(self, path: str) -> bool:
        """Return whether there is evidence for a project's path that needs no search. Raises StoreError."""
        return (
            self._privacy.is_known_public(path)
            or is_on_public_host(path)
            or self._store.file_rows.has_proven_mod(path)
        )

    def without_evidence(self, paths: set[str], unless: Callable[[str], bool] = lambda _path: False) -> set[str]:
        """Return those of a project's `paths` that are not known to be public. Blocks. Raises StoreError."""
        candidates = {path for path in paths if not self._privacy.is_known_public(path) and not unless(path)}
        to_search = {path for path in candidates if not self.is_obvious(path)}
        unknown = self._unrecorded(to_search) if to_search else set()
        self._privacy.evidence.record_public(candidates - unknown)
        return unknown

    def _unrecorded(self, paths: set[str]) -> set[str]:
        """Return the paths that have no record, and that no verified go.mod mentions."""
        unknown = {path for path in paths if not self._has_record(path)}
        with self._searching:
            changed = [self._changed_mods.pop() for _ in range(len(self._changed_mods))]
            earlier, self._unmentioned = self._unmentioned, set()  # After an error, the next search starts over.
            remaining = earlier | unknown if len(earlier) < MAX_PATHS else set(unknown)
            for module in changed if unknown <= earlier else self._store.file_rows.proven_mods():
                if remaining:
                    stop_if_cancelled()
                    remaining.difference_update(self._words(module))
            self._unmentioned = remaining
            return unknown & remaining

    def _has_record(self, path: str) -> bool:
        parent, _, name = escape_path(path).rpartition("/")
        for database in self._databases:
            with suppress(OSError):
                names = os.listdir(f"{database}/lookup/{parent}")  # noqa: PTH208  # We need names, not paths.
                if any(other.startswith(f"{name}@") for other in names):
                    return True
        return False

    def _words(self, module: ModuleVersion) -> list[str]:
        """Return the words of the version's go.mod if it is verified, which makes even its comments public."""
        for stored in self._store.indexed_copies(FileKey(module, FileKind.MOD)):
            if stored.proven:
                with suppress(StoreError, OSError), os.fdopen(self._store.open_file(stored), "rb") as file:
                    return file.read(MAX_GO_MOD).decode("latin-1").replace('"', " ").split()
        return []

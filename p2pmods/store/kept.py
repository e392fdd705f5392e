"""Look up the files in the data directory by name and hash, whether they are stored or pinned.

After a tag has moved, one name has several contents. At most one of them is in `modules/`, and only that one may be
served by name, through `Store.get`. A file that is found here may be served only to a client that knows its hash.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.base.util.listeners import Listeners
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.corruption_checks import has_recorded_size
from p2pmods.store.files.quarantine import quarantined_files

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Sequence

    from p2pmods.store.core import StoreCore
    from p2pmods.store.index.database import Row
    from p2pmods.store.pinned import PinnedFiles
    from p2pmods.store.types import StoredFile


class KeptFiles:
    """The stored and the pinned files as one set. Thread-safe.

    The methods read no file, and include refused versions unless they say otherwise. They raise StoreError, and block
    in proportion to the number of files. Pinned files are looked up first, because they may move into the store.
    """

    def __init__(self, core: StoreCore, pinned: PinnedFiles) -> None:
        self.on_change: Listeners[[Iterable[FileKey]]] = Listeners()  # after a row is added, changed or dropped
        self._core = core
        self._pinned = pinned
        core.rows.on_change.append(self.on_change.notify)
        pinned.on_change.append(self.on_change.notify)

    # One name

    def copies(self, key: FileKey, h1: str | None = None, *, is_scan: bool = True) -> list[StoredFile]:
        """Return the files with this name, or only those with the hash `h1`. The stored one comes first."""
        pinned = self._pinned.copies_of(key)
        row = self._core.rows.get(key, is_scan=is_scan)
        return [file for file in (row, *pinned) if file is not None and h1 in (None, file.h1)]

    def hashes(self, key: FileKey) -> set[str]:
        return {file.h1 for file in self.copies(key, is_scan=False) if file.h1}

    def has(self, key: FileKey, h1: str) -> bool:
        """Return whether this content is here, even if it is not synced yet or its signers are no longer trusted."""
        if self._pinned.has(key, h1):
            return True
        row = self._core.rows.get(key)
        return row is not None and row.h1 == h1

    def sizes(self, contents: Collection[tuple[FileKey, str]]) -> dict[tuple[FileKey, str], int | None]:
        """Return the sizes of those names and hashes that are safely on disk.

        The value is None for a file that may yet be synced or become readable, which `on_change` does not report.
        """
        stored = self._core.rows.filter_stored([key for key, _ in contents])
        pinned_paths = set(self._core.side_tables.pinned_paths() if contents else ())
        sizes: dict[tuple[FileKey, str], int | None] = {}
        for key, h1 in contents:
            row = self._core.rows.get(key, is_scan=True) if key in stored else None
            is_unreadable = key in self._core.unreadable
            if row and row.h1 == h1 and not is_unreadable and has_recorded_size(row):
                sizes[key, h1] = row.size
            elif (size := self._pinned.size(key, h1)) is not None:
                sizes[key, h1] = size
            elif is_unreadable or (key.module.path in pinned_paths and self._has_pinned_row(key)):
                sizes[key, h1] = None
        return sizes

    def is_unrequested(self, file: StoredFile) -> bool:
        """Return whether the file was copied for a teammate, and no local client has requested it since."""
        return file.is_pinned and self._pinned.is_expendable(file.path)

    def _has_pinned_row(self, key: FileKey) -> bool:
        return any(kind is key.kind for kind, _, _ in self._core.side_tables.pinned(key.module))

    # One version or module

    def has_several_contents(self, module: ModuleVersion) -> bool:
        """Return whether a file of the version is kept with two hashes, as after a moved tag."""
        return any(len(self.hashes(FileKey(module, kind))) > 1 for kind in (FileKind.MOD, FileKind.ZIP))

    def has_any_file(self, module: ModuleVersion) -> bool:
        """Return whether a file of the version is on disk, even a damaged or a quarantined one."""
        layout = self._core.layout
        paths = [file.path for file in self._pinned.rows_for(module)]
        paths += [layout.file(FileKey(module, kind)) for kind in FileKind]
        return any(path.exists() for path in paths) or bool(quarantined_files(layout, module))

    def versions(self, path: str) -> set[str]:
        """Return the versions of the module `path` that have any file."""
        pinned = {file.key.module.version for file in self._pinned.files_of_path(path)}
        return pinned.union(held.version for held in self._core.file_proxy.versions(path))

    def zips(self, path: str) -> set[ModuleVersion]:
        """Return the versions of the module `path` that have a zip."""
        pinned = {file.key.module for file in self._pinned.files_of_path(path) if file.key.kind is FileKind.ZIP}
        stored = self._core.file_proxy.versions(path)
        return pinned.union(ModuleVersion(path, held.version) for held in stored if held.zip)

    def versions_by_hash(self, path: str, *, only_requested: bool = False) -> set[str]:
        """Return the versions of `path` that have a file which is not refused, but is served only by its hash.

        With `only_requested`, a local build must have requested that file.
        """
        files = [file for file in self._pinned.files_of_path(path) if not self._core.marks.lookup(file.key)]
        if only_requested:
            files = [file for file in files if not self._pinned.is_expendable(file.path)]
        return {file.key.module.version for file in files}

    # All modules

    def paths_by_hash(self) -> set[str]:
        """Return the module paths that have a file which is served only by its hash."""
        return set(self._core.side_tables.pinned_paths())

    def all(self) -> Iterator[StoredFile]:
        """Yield all files that are not known to be damaged."""
        yield from self._pinned.all_files()
        for page in self._core.pages():
            yield from page

    def pages_to_verify(self, modules: Sequence[ModuleVersion] | None) -> Iterator[list[StoredFile]]:
        """Yield the rows of `modules`, or all rows, even those of missing files. No page has one name twice."""
        if modules is None:
            yield from ([file] for file in self._pinned.all_rows())
            yield from self._core.pages()
        for module in modules or ():
            yield from ([file] for file in self._pinned.rows_for(module))
            rows = (self._core.rows.get(FileKey(module, kind)) for kind in FileKind)
            yield [row for row in rows if row is not None and not row.synthesized]

    def search(self, text: str, limit: int) -> tuple[int, list[Row]]:
        """Like `FileRows.search`, but include the pinned files."""
        pinned: dict[ModuleVersion, list[StoredFile]] = {}
        for file in self._pinned.all_files():
            if text.lower() in str(file.key.module).lower():
                pinned.setdefault(file.key.module, []).append(file)
        count, rows = self._core.rows.search(text, limit)
        only_pinned = [module for module in sorted(pinned) if not self._core.rows.has_version(module)]
        rows += [(module.path, module.version, 0, False, False) for module in only_pinned]
        found: list[Row] = []
        for path, version, size, is_proven, has_zip in rows[:limit]:
            files = pinned.get(ModuleVersion(path, version), [])
            largest = max([size, *(file.size for file in files)])
            has_pinned_zip = any(file.key.kind is FileKind.ZIP for file in files)
            found.append((path, version, largest, is_proven, has_zip or has_pinned_zip))
        return count + len(only_pinned), found

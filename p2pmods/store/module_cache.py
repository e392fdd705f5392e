"""The user's module cache (GOMODCACHE), read-only: files that the go command put there can be served at once.

A running `go` may add files at any moment. It renames `.info`, `.mod` and `.zip` into place, so these are always
complete. Of the other files only `.ziphash` is used, to guess what a zip contains before all of it is read.
"""

from __future__ import annotations

import itertools
import os
import stat
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

from p2pmods.concurrency.supervision import log_fault
from p2pmods.errors import InvalidPath, MalformedData, ZipRefused
from p2pmods.gomod.h1 import hash_go_mod
from p2pmods.gomod.listing import in_order
from p2pmods.gomod.modfile import MAX_GO_MOD
from p2pmods.gomod.module import FileKey, FileKind, escape_path
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.layout import VERSIONS, parse_names
from p2pmods.store.index.recovery import walk
from p2pmods.store.types import HeldVersion, StoredFile
from p2pmods.store.verification import check_file
from p2pmods.trust.evidence import Evidence, FromModuleCache, Source, SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from p2pmods.store.core import StoreCore


class ModuleCache:
    """One GOMODCACHE directory, which need not exist. Files that cannot be read count as absent."""

    def __init__(self, directory: Path) -> None:
        """Raises InvalidPath when the directory's name is not valid UTF-8."""
        try:
            os.fspath(directory).encode()
        except UnicodeEncodeError as error:
            raise InvalidPath(
                repr(os.fsencode(directory)), "the path of Go's module cache is not valid UTF-8"
            ) from error
        self.directory = directory
        self.download = directory / "cache" / "download"

    def find(self, key: FileKey) -> Path | None:
        """The path of the file `key`, or None. Files reached through a symbolic link do not count."""
        path = self.download / key.url_path
        return path if fs.is_inside(self.download, path) else None

    def h1_of(self, key: FileKey) -> str | None:
        """The `h1:` of a `.mod`, or what go noted as that of a zip; None when it is not there."""
        path = self.find(key)
        if path is None or key.kind is FileKind.INFO:
            return None
        try:
            with fs.stream_regular(path if key.kind is FileKind.MOD else path.with_suffix(".ziphash")) as file:
                data = file.read(MAX_GO_MOD)
        except OSError:
            return None
        return hash_go_mod(data) if key.kind is FileKind.MOD else data.decode("ascii", "replace").strip()

    def scan(self) -> Iterator[tuple[FileKey, Path]]:
        """Every file of the cache, in no particular order. Slow; the caller may stop at any point."""
        for key, name in walk(self.download):
            with suppress(OSError):
                if stat.S_ISREG(os.lstat(name).st_mode):
                    yield key, Path(name)

    def versions(self, path: str) -> list[HeldVersion]:
        """Versions with at least one file here, in semver order. Go's own `list` lacks some, so it is not used."""
        directory = self.download / escape_path(path) / VERSIONS
        found: dict[str, set[FileKind]] = {}
        try:
            names = os.listdir(directory)  # noqa: PTH208 (names are wanted, not paths)
        except OSError:
            return []
        for key, name in parse_names(escape_path(path), names):
            if fs.is_inside(self.download, directory / name):
                found.setdefault(key.module.version, set()).add(key.kind)
        return [HeldVersion.of(version, found[version]) for version in in_order(found)]


@dataclass(frozen=True, slots=True)
class ScanReport:
    """How many files are in the module cache, and how many rows were written and deleted."""

    files: int
    new: int
    gone: int


class ModuleCacheScanner:
    """Indexes the files of a module cache, so that they can be counted, proven and offered to peers in place.

    A scan looks at names and status only; verification reads each file once. Both leave most of a processor free.
    """

    def __init__(self, core: StoreCore, module_cache: ModuleCache) -> None:
        self._core = core
        self._module_cache = module_cache

    def scan(self, rest: Callable[[], None] = lambda: None) -> ScanReport:
        """Blocks: update the rows from names and status of all files, with a `rest` after each part. Raises
        StoreError."""
        known: dict[FileKey, StoredFile] = {}
        for page in self._known():
            known.update((row.key, row) for row in page)
            rest()
        files, new = 0, 0
        found = self._module_cache.scan()
        while batch := list(itertools.islice(found, self._core.limits.page)):
            before = {key: known.pop(key, None) for key, _ in batch}
            seen = [row for key, path in batch if (row := self._seen(key, path, before[key])) is not None]
            self._core.rows.put_many(seen, changed=[row.key for row in seen if before[row.key] is not None])
            files += len(batch)
            new += len(seen)
            rest()
        self._core.rows.delete(known.values())
        return ScanReport(files, new, len(known))

    def _known(self) -> Iterator[list[StoredFile]]:
        last = None
        while page := self._core.rows.page(last, self._core.limits.page, in_module_cache=True):
            yield page
            last = page[-1].key

    def _seen(self, key: FileKey, path: Path, row: StoredFile | None) -> StoredFile | None:
        """The new row for a file, or None when it is unchanged or must not be served."""
        if self._core.marks.of(key):
            return None
        try:
            status = path.lstat()
        except OSError:
            return None
        if row is not None and row.path == path and row.fingerprint in ("", fs.fingerprint(status)):
            return None
        source = Source(SourceKind.MODULE_CACHE, str(self._module_cache.directory), self._core.clock())
        return StoredFile(key, path, status.st_size, "", None, source, (), "", in_module_cache=True)

    def verify(self, rest: Callable[[], None] = lambda: None) -> int:
        """Blocks: verify every unverified file, with a `rest` after each; the number of files. Raises StoreError."""
        count = 0
        while batch := self._unverified():
            for row in batch:
                self._verify(row)
                rest()
            count += len(batch)
        return count

    def _unverified(self) -> list[StoredFile]:
        return self._core.rows.select("place = 1 AND sha256 = '' AND fingerprint = '' LIMIT 64")

    def _verify(self, row: StoredFile) -> None:
        """A refused file keeps a row without a hash, so that it is not read again until it changes."""
        try:
            descriptor, before = fs.open_regular(row.path)
        except OSError:
            self._core.rows.delete([row])
            return
        try:
            checked = check_file(row.key, before.st_size, descriptor)
            after = replace(row, size=checked.size, sha256=checked.sha256, h1=checked.h1)
            after = replace(after, evidence=self._evidence(after), fingerprint=fs.fingerprint(before))
            if fs.fingerprint(os.fstat(descriptor)) != after.fingerprint:
                after = replace(row, fingerprint="changing")  # matches no file, so the next scan starts over
        except Exception as error:  # of one file, which must not keep the others from being verified
            if not isinstance(error, (MalformedData, ZipRefused, OSError)):
                log_fault("module cache read", error, file=str(row.path))
            self._core.audit.refused(row.key, row.source, str(error))
            after = replace(row, fingerprint=fs.fingerprint(before))
        finally:
            os.close(descriptor)
        if self._core.rows.get(row.key, in_module_cache=True) == row:
            self._core.rows.put(after)

    def _evidence(self, row: StoredFile) -> tuple[Evidence, ...]:
        """`FromModuleCache`, and the proofs of the file in the store if that has the same h1."""
        held = self._core.rows.get(row.key)
        same = held is not None and held.h1 is not None and held.h1 == row.h1
        proofs = tuple(item for item in held.evidence if item.proven) if held is not None and same else ()
        return (*proofs, FromModuleCache(str(self._module_cache.directory)))

"""Tells which files and versions of a module are cached on this machine."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.gomod.paths import is_toolchain
from p2pmods.policy.marks import VersionRefused
from p2pmods.store.types import StoredFile, Usage

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from p2pmods.policy.marks import Mark
    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store


class LocalFiles:
    """A combined view of the store and Go's module cache.

    A file is `held` (cached) if either of them has it, unless the store has marked it as removed, poisoned or
    withdrawn.
    """

    def __init__(self, store: Store, module_cache: ModuleCache | None) -> None:
        self._store = store
        self._module_cache = module_cache

    def kinds_by_version(self, path: str) -> dict[str, set[FileKind]]:
        """Return the cached versions of the module `path`, with the kinds of file cached for each. Blocks.

        Versions that the store has marked as removed, poisoned or withdrawn are left out.
        """
        found: dict[str, set[FileKind]] = {}
        cached = [] if self._module_cache is None else self._module_cache.versions(path)
        for held in (*self._store.versions(path), *cached):
            found.setdefault(held.version, set()).update(kind for kind in FileKind if getattr(held, kind.value))
        return {
            version: kinds for version, kinds in found.items() if not self._store.marks(ModuleVersion(path, version))
        }

    def refusal(self, subject: ModuleVersion | FileKey) -> Mark | None:
        """Return why a version, or one of its files, may not be used, or None if it may."""
        return self._store.refusal(subject)

    def refused_versions(self, path: str) -> set[str]:
        """Return the versions of the module `path` that this machine has or had, but may not use. Blocks."""
        if not self._store.policy.covers(path):
            return set()
        cached = [] if self._module_cache is None else self._module_cache.versions(path)
        versions = {
            *self._store.policy.versions(path),
            *(held.version for held in (*self._store.versions(path), *cached)),
        }
        return {version for version in versions if self.refusal(ModuleVersion(path, version))}

    def version_kinds(self, module: ModuleVersion) -> set[FileKind]:
        """Return the kinds of file cached for one version. The cost does not grow with the number of versions."""
        return {key.kind for key in self.filter_held([FileKey(module, kind) for kind in FileKind])}

    def is_held(self, key: FileKey) -> bool:
        """Return whether the file is in the store or in Go's module cache."""
        return self._store.has(key) or self._is_in_module_cache(key)

    def _is_in_module_cache(self, key: FileKey) -> bool:
        cache = self._module_cache
        return cache is not None and not self._store.marks(key) and cache.find(key) is not None

    def filter_held(self, keys: Collection[FileKey]) -> set[FileKey]:
        """Return those of `keys` that are cached. Blocks for a time that grows with the number of keys."""
        held = self._store.filter_stored(keys)
        return held | {key for key in keys if key not in held and self._is_in_module_cache(key)}

    def complete_versions(self, path: str) -> list[str]:
        """Return the versions whose `required_kinds` are all cached. Blocks.

        An `.info` file is not required, because it can be synthesized.
        """
        return complete_versions(path, self.kinds_by_version(path))

    def in_module_cache(self) -> Usage:
        """Return the amount that is in Go's module cache but not in the store. Raises StoreError."""
        return Usage() if self._module_cache is None else self._store.module_cache_usage()

    def has_mod_or_zip(self, module: ModuleVersion) -> bool:
        """Return whether the `.mod` file or the zip is cached, in which case an `.info` file can be synthesized."""
        return any(self.is_held(FileKey(module, kind)) for kind in (FileKind.MOD, FileKind.ZIP))


def final_file_nowait(store: Store, key: FileKey) -> StoredFile | None:
    """Return the stored file if it is final, meaning that it needs no further verification.

    Return None if it is missing, unverified or blocked, or if looking it up would block.
    """
    try:
        stored = store.get_nowait(key)
    except (trio.WouldBlock, VersionRefused):
        return None
    return stored if stored is not None and (stored.proven or key.kind is FileKind.INFO) else None


def required_kinds(path: str) -> set[FileKind]:
    """Return the kinds of file that `go` needs for a version of the module `path`. A toolchain needs only its zip."""
    return {FileKind.ZIP} if is_toolchain(path) else {FileKind.MOD, FileKind.ZIP}


def complete_versions(path: str, kinds_by_version: Mapping[str, set[FileKind]]) -> list[str]:
    """Return the versions that have all `required_kinds`, given the result of `LocalFiles.kinds_by_version`."""
    return [version for version, held in kinds_by_version.items() if held >= required_kinds(path)]

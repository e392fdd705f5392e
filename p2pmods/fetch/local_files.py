"""Which files and versions of a module are held here, in the store and the module cache together."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from p2pmods.errors import Poisoned, Tombstoned
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.gomod.paths import is_toolchain
from p2pmods.store.types import Amount, StoredFile

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from p2pmods.store.module_cache import ModuleCache
    from p2pmods.store.store import Store


class HeldVersions:
    """Looks into the store and the module cache, and nowhere else."""

    def __init__(self, store: Store, module_cache: ModuleCache | None) -> None:
        self._store = store
        self._module_cache = module_cache

    def kinds(self, path: str) -> dict[str, set[FileKind]]:
        """The held versions of module `path`, with the held files of each. Blocks, as `deliverable` does."""
        found: dict[str, set[FileKind]] = {}
        cached = [] if self._module_cache is None else self._module_cache.versions(path)
        for held in (*self._store.versions(path), *cached):
            found.setdefault(held.version, set()).update(kind for kind in FileKind if getattr(held, kind.value))
        return {
            version: kinds for version, kinds in found.items() if not self._store.marks(ModuleVersion(path, version))
        }

    def kinds_of(self, module: ModuleVersion) -> set[FileKind]:
        """Which files of one version are held. The cost does not grow with the number of versions."""
        return {key.kind for key in self.which_held([FileKey(module, kind) for kind in FileKind])}

    def is_held(self, key: FileKey) -> bool:
        """Whether the file is held."""
        return bool(self.which_held([key]))

    def which_held(self, keys: Collection[FileKey]) -> set[FileKey]:
        """Those of `keys` that are held. Blocks for a time that grows with their number."""
        held = self._store.which_held(keys)
        if self._module_cache is not None:
            for key in keys:
                if key not in held and not self._store.marks(key) and self._module_cache.find(key) is not None:
                    held.add(key)
        return held

    def deliverable(self, path: str) -> list[str]:
        """Versions of which all `needed` files are held; an `.info` can be synthesised."""
        return deliverable(path, self.kinds(path))

    def in_module_cache(self) -> Amount:
        """What the module cache has and the store has not. Raises StoreError."""
        return Amount() if self._module_cache is None else self._store.in_module_cache()

    def has_any(self, module: ModuleVersion) -> bool:
        """Whether the `.mod` or zip is held, so that an `.info` can be synthesised."""
        return any(self.is_held(FileKey(module, kind)) for kind in (FileKind.MOD, FileKind.ZIP))


def settled_file(store: Store, key: FileKey) -> StoredFile | None:
    """The file, if it is in the store and nothing remains to be proven."""
    try:
        stored = store.get_nowait(key)
    except (trio.WouldBlock, Poisoned, Tombstoned):
        return None
    return stored if stored is not None and (stored.proven or key.kind is FileKind.INFO) else None


def needed(path: str) -> set[FileKind]:
    """The files of a version of module `path` that go cannot do without: of a toolchain it asks only for the zip."""
    return {FileKind.ZIP} if is_toolchain(path) else {FileKind.MOD, FileKind.ZIP}


def deliverable(path: str, kinds: Mapping[str, set[FileKind]]) -> list[str]:
    """The versions in `kinds`, the result of `HeldVersions.kinds`, of which all `needed` files are held."""
    return [version for version, held in kinds.items() if held >= needed(path)]

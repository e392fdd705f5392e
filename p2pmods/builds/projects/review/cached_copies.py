"""Finds out whether Go's module caches have a module path, and whether `go` has cloned it. Everything blocks."""

from __future__ import annotations

from contextlib import suppress
from functools import cache, cached_property
from typing import TYPE_CHECKING

from p2pmods.base.errors import MalformedData
from p2pmods.base.system.files import read_regular
from p2pmods.builds.projects.mentions.owners import owner_of
from p2pmods.go.gomod.info import MAX_INFO, parse_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.store.module_cache import Clone, ModuleCache


class CachedCopies:
    """What Go's module caches show about module paths during one review."""

    def __init__(self, caches: Sequence[ModuleCache]) -> None:
        self._caches = caches
        self.is_cloned = cache(self._is_cloned)

    def has(self, path: str) -> bool:
        return any(item.versions(path) for item in self._caches)

    def has_mod(self, path: str) -> bool:
        """An `.info` file alone is no download: `go build` writes one for the module that it builds."""
        return any(version.mod for item in self._caches for version in item.versions(path))

    @cached_property
    def cloned_owners(self) -> set[str]:
        return {owner_of(clone.repository) for _, clones in self._clones for clone in clones}

    @cached_property
    def _clones(self) -> list[tuple[ModuleCache, list[Clone]]]:
        return [(item, clones) for item in self._caches if (clones := item.clones())]

    def _is_cloned(self, path: str) -> bool:
        name = f"{path}/".replace(".git/", "/")
        for item, clones in self._clones:
            origins = _origins(item, path)  # A vanity path differs from its repository.
            if any(name.startswith(f"{clone.repository}/") or clone.url in origins for clone in clones):
                return True
        return False


def _origins(module_cache: ModuleCache, path: str) -> list[object]:
    """Return the repository URLs in the cached `.info` files of a path."""
    urls: list[object] = []
    for version in module_cache.versions(path):
        key = FileKey(ModuleVersion(path, version.version), FileKind.INFO)
        with suppress(OSError, MalformedData):
            info = parse_info(read_regular(module_cache.download / key.url_path, MAX_INFO))
            urls.append((info.origin or {}).get("URL"))
    return urls

"""Keep the earlier content of a version when an export replaces it.

A module proxy has one content for each version. After a tag has moved, however, an earlier export may have the only
copy of what older commits need. That content goes to a numbered subdirectory, which `p2pmods import` also reads.
"""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING

from p2pmods.base.errors import ZipRefused
from p2pmods.cli.modules.proxy_tree import MOVED_TAGS_PREFIX
from p2pmods.go.gomod.info import MAX_INFO
from p2pmods.go.gomod.modfile import MAX_GO_MOD
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.zipcheck import check_module_zip
from p2pmods.go.gomod.zipdirectory import MAX_ZIP
from p2pmods.go.sumdb.note import MAX_NOTE
from p2pmods.store.files.manifests import manifest_name

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator
    from pathlib import Path

    from p2pmods.cli.modules.proxy_tree import ProxyTree
    from p2pmods.go.gomod.module import ModuleVersion


def has_other_content(
    tree: ProxyTree, module: ModuleVersion, keys: Collection[FileKey], read_new: Callable[[str], bytes]
) -> bool:
    """Return whether `tree` has other content than the new files `keys`, and not just a damaged or repacked zip."""
    zip_key = FileKey(module, FileKind.ZIP)
    if zip_key in keys and (old_h1 := _zip_h1(module, tree.read(zip_key.url_path, MAX_ZIP))):
        return old_h1 != _zip_h1(module, read_new(zip_key.url_path))
    mod_key = FileKey(module, FileKind.MOD)
    if mod_key in keys and (old_mod := tree.read(mod_key.url_path, MAX_GO_MOD)):
        return old_mod != read_new(mod_key.url_path)
    return False


def _zip_h1(module: ModuleVersion, data: bytes) -> str | None:
    try:
        return check_module_zip(module, len(data), lambda offset, length: data[offset : offset + length]).h1
    except ZipRefused:
        return None


class MovedContents:
    """The subdirectories of the export `top`, from the number `first` on. `used` has those that got a version."""

    def __init__(self, top: ProxyTree, first: int) -> None:
        self._top = top
        self._first = first
        self.used: set[Path] = set()

    def set_aside(self, tree: ProxyTree, module: ModuleVersion) -> None:
        """Move the version out of `tree`. An interruption leaves it in at least one place. Raises UserError."""
        zip_name = FileKey(module, FileKind.ZIP).url_path
        mod_name = FileKey(module, FileKind.MOD).url_path
        info_name = FileKey(module, FileKind.INFO).url_path
        # The zip is removed last, so that a resumed export still sees the other content.
        limits = {manifest_name(module): MAX_NOTE, info_name: MAX_INFO, mod_name: MAX_GO_MOD, zip_name: MAX_ZIP}
        files = {name: data for name, limit in limits.items() if (data := tree.read(name, limit))}
        hashed = files.keys() & {zip_name, mod_name}
        target = next(
            subtree
            for subtree in self._subtrees()
            if all(subtree.has(name, [files[name]]) for name in hashed if subtree.exists(name))
        )
        for name, data in reversed(files.items()):
            if not target.exists(name):
                target.write(name, [data])
        target.sync()
        for name in files:
            tree.remove(name)
        self.used.add(target.root)

    def _subtrees(self) -> Iterator[ProxyTree]:
        return (self._top.subtree(f"{MOVED_TAGS_PREFIX}{number}") for number in count(self._first))

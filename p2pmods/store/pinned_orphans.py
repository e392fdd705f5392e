"""Work out the versions of pinned files that neither the index nor the audit log knows.

A file's name has its hash. The entries of a zip name its version. The name of a go.mod file has only a digest of its
version, which is compared with those of the versions that the data directory has other files of.
"""

from __future__ import annotations

import base64
import re
import zipfile
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import InvalidPath, InvalidVersion
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.layout import version_digest
from p2pmods.store.index.recovery import walk

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator
    from pathlib import Path

    from p2pmods.store.datadir.layout import Layout

_ZIP_NAME: Final = re.compile(r"([0-9a-f]{64})\.zip")
_MOD_NAME: Final = re.compile(r"([0-9a-f]{64})-([0-9a-f]{16})\.mod")


def identify(layout: Layout, names: Collection[str], known: Iterable[ModuleVersion]) -> Iterator[tuple[FileKey, str]]:
    """Yield the key and h1 that each of the files `names` claims to have, if they can be found. Blocks.

    `known` are the versions of the other pinned files.
    """
    modules = set(known)
    for match in filter(None, map(_ZIP_NAME.fullmatch, names)):
        if (module := _version_of_zip(layout.pinned / match[0])) is not None:
            modules.add(module)
            yield FileKey(module, FileKind.ZIP), _h1(match[1])
    if go_mods := list(filter(None, map(_MOD_NAME.fullmatch, names))):
        modules.update(key.module for key, _ in walk(layout.modules))
        by_digest = {version_digest(module): module for module in modules}
        for match in go_mods:
            if match[2] in by_digest:
                yield FileKey(by_digest[match[2]], FileKind.MOD), _h1(match[1])


def _version_of_zip(path: Path) -> ModuleVersion | None:
    failures = (OSError, ValueError, IndexError, NotImplementedError, zipfile.BadZipFile, InvalidPath, InvalidVersion)
    with suppress(*failures), fs.stream_regular(path) as stream, zipfile.ZipFile(stream) as archive:
        module_path, _, rest = archive.namelist()[0].partition("@")
        return ModuleVersion(module_path, rest.partition("/")[0])
    return None


def _h1(hex_digest: str) -> str:
    return "h1:" + base64.b64encode(bytes.fromhex(hex_digest)).decode()

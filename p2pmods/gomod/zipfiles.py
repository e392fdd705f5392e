"""Choose the files of a source tree that go into its module zip, as golang.org/x/mod/zip does (checkFiles)."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.errors import ZipTooLarge, printable
from p2pmods.gomod.modfile import MAX_GO_MOD
from p2pmods.gomod.zipcheck import MAX_UNPACKED, NameChecker

if TYPE_CHECKING:
    from collections.abc import Iterable

_VENDOR: Final = b"vendor/"
_LANGUAGE: Final = re.compile(r"([0-9]+)\.([0-9]+)")


class SourceFile(NamedTuple):
    """`name` is relative to the module's directory. `is_regular` is False for a symbolic link."""

    name: bytes
    size: int
    is_regular: bool = True


def choose_files(files: Iterable[SourceFile], go: str | None) -> list[SourceFile]:
    """Those that go puts into the zip: no nested modules, vendored packages or links.

    `go` is the version on the go line of the module's go.mod. Raises ZipRefused, naming the first file that go would
    refuse, and ZipTooLarge.
    """
    found = list(files)
    modules = {_directory(file.name) for file in found if file.is_regular and _is_go_mod(file.name)} - {b""}
    language = _LANGUAGE.match(go or "")
    is_new = language is not None and (int(language[1]), int(language[2])) >= (1, 24)
    names, chosen, left = NameChecker(), [], MAX_UNPACKED
    for file in found:
        name = file.name
        if _is_vendored(name, is_new=is_new) or _is_below(name, modules) or name == b".hg_archival.txt":
            continue
        if not file.is_regular and b"/" in name and _is_go_mod(name):
            continue  # which would be no go.mod to go, and is one to NameChecker
        names.add(name)
        if not file.is_regular:
            continue
        left -= file.size
        if left < 0:
            raise ZipTooLarge(f"module exceeds Go's limit of {MAX_UNPACKED >> 20} MB at {printable(name)!r}")
        if file.size > MAX_GO_MOD and name in (b"go.mod", b"LICENSE"):
            raise ZipTooLarge(f"{printable(name)!r}: file exceeds Go's limit of {MAX_GO_MOD >> 20} MB")
        chosen.append(file)
    return chosen


def _directory(name: bytes) -> bytes:
    """With its final slash; empty for the module's own."""
    return name[: name.rfind(b"/") + 1]


def _is_go_mod(name: bytes) -> bool:
    return name[name.rfind(b"/") + 1 :].lower() == b"go.mod"


def _is_below(name: bytes, directories: set[bytes]) -> bool:
    while directories and (directory := _directory(name)):
        if directory in directories:
            return True
        name = directory[:-1]
    return False


def _is_vendored(name: bytes, *, is_new: bool) -> bool:
    """Whether it belongs to a vendored package. Up to Go 1.23 that was misjudged for a `vendor` below the top
    (golang.org/issue/37397), and stays so for modules of that time, as their hashes are known."""
    if is_new and name == b"vendor/modules.txt":
        return True
    if name.startswith(_VENDOR):
        start = len(_VENDOR)
    elif (at := name.find(b"/" + _VENDOR)) >= 0:
        start = len(_VENDOR) + 1 + (at if is_new else 0)
    else:
        return False
    return b"/" in name[start:]

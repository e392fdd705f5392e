"""Selects the files of a source tree that go into its module zip (checkFiles in golang.org/x/mod/zip)."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.errors import ZipTooLarge, printable
from p2pmods.go.gomod.modfile import MAX_GO_MOD
from p2pmods.go.gomod.zipcheck import MAX_UNPACKED, NameChecker

if TYPE_CHECKING:
    from collections.abc import Iterable

_VENDOR: Final = b"vendor/"
_LANGUAGE: Final = re.compile(r"([0-9]+)\.([0-9]+)")


class SourceFile(NamedTuple):
    """A file in a source tree. `name` is relative to the module root. `is_regular` is False for a symbolic link."""

    name: bytes
    size: int
    is_regular: bool = True


def choose_files(files: Iterable[SourceFile], go: str | None) -> list[SourceFile]:
    """Return the files that the `go` command puts into the zip: no nested modules, vendored packages or links.

    `go` is the version in the `go` directive of the module's go.mod. Raises ZipRefused for the first file that the
    `go` command would reject, and ZipTooLarge.
    """
    found = list(files)
    modules = {_directory(file.name) for file in found if file.is_regular and _is_go_mod(file.name)} - {b""}
    language = _LANGUAGE.match(go or "")
    is_go_1_24 = language is not None and (int(language[1]), int(language[2])) >= (1, 24)
    names, chosen, remaining = NameChecker(), [], MAX_UNPACKED
    for file in found:
        name = file.name
        if _is_vendored(name, is_go_1_24=is_go_1_24) or _is_below(name, modules) or name == b".hg_archival.txt":
            continue
        if not file.is_regular and b"/" in name and _is_go_mod(name):
            continue  # The `go` command does not count a link as a go.mod, but NameChecker would.
        names.add(name)
        if not file.is_regular:
            continue
        remaining -= file.size
        if remaining < 0:
            raise ZipTooLarge(f"module exceeds Go's limit of {MAX_UNPACKED >> 20} MB at {printable(name)!r}")
        if file.size > MAX_GO_MOD and name in (b"go.mod", b"LICENSE"):
            raise ZipTooLarge(f"{printable(name)!r}: file exceeds Go's limit of {MAX_GO_MOD >> 20} MB")
        chosen.append(file)
    return chosen


def _directory(name: bytes) -> bytes:
    """Return the directory of `name` with its trailing slash, or b"" for the module root."""
    return name[: name.rfind(b"/") + 1]


def _is_go_mod(name: bytes) -> bool:
    return name[name.rfind(b"/") + 1 :].lower() == b"go.mod"


def _is_below(name: bytes, directories: set[bytes]) -> bool:
    while directories and (directory := _directory(name)):
        if directory in directories:
            return True
        name = directory[:-1]
    return False


def _is_vendored(name: bytes, *, is_go_1_24: bool) -> bool:
    """Return whether `name` belongs to a vendored package.

    Up to Go 1.23, a `vendor` directory below the top level was handled incorrectly (golang.org/issue/37397). Modules
    of those versions keep that behavior, because their hashes are already published.
    """
    if is_go_1_24 and name == b"vendor/modules.txt":
        return True
    if name.startswith(_VENDOR):
        start = len(_VENDOR)
    elif (at := name.find(b"/" + _VENDOR)) >= 0:
        start = len(_VENDOR) + 1 + (at if is_go_1_24 else 0)
    else:
        return False
    return b"/" in name[start:]

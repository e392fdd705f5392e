"""The strict reader of module zips. A zip that passes has the same content for Go and for every other reader.

It reads the file once, in order, through `pread` windows, so that memory use does not grow with the zip. The rules
are those of golang.org/x/mod/zip (checkZip, Unzip) and dirhash.HashZip; in addition every byte must be unambiguous.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.errors import InvalidPath, InvalidVersion, ZipRefused, ZipTooLarge, printable
from p2pmods.gomod.h1 import hash1
from p2pmods.gomod.inflate import EXACT, Inflater
from p2pmods.gomod.modfile import MAX_GO_MOD
from p2pmods.gomod.module import ModuleVersion
from p2pmods.gomod.paths import check_file_path
from p2pmods.gomod.zipcontent import PackedReader, read_entries
from p2pmods.gomod.zipdirectory import MAX_ZIP, parse_entries, read_directory
from p2pmods.gomod.ziplimits import ZIP_LIMITS, ZipLimits

if TYPE_CHECKING:
    from collections.abc import Callable


_NAME_COST = 128  # of an object, and its places in the sets

# An ASCII path element that check_file_path accepts: most of them, without its cost. Never a superset.
_PLAIN = rb"!#$%&()+,\-=@\[\]^_{}~ 0-9A-Za-z"
_RESERVED = rb"(?i:con|prn|aux|nul|com[1-9]|lpt[1-9])"  # by Windows
_PLAIN_ELEMENT = re.compile(rb"(?!" + _RESERVED + rb"(?:\.|\Z))[" + _PLAIN + rb".]*[" + _PLAIN + rb"]").fullmatch

_SLASH = 0x2F

# Code points that fold together since Unicode 15.1, so for newer Go only; refused for both.
_FOLDS_LATELY = {"\ufb05": "\ufb06", "\u1fd3": "\u0390", "\u1fe3": "\u03b0"}


def fold(name: str) -> str:
    """A key that is equal for two names exactly if strings.EqualFold of Go (or of a newer Go) holds."""
    return "".join(map(_fold_character, name)) if not name.isascii() else name.lower()


def _fold_character(character: str) -> str:
    """Simple case folding, from one code point to one; never ß to ss."""
    character = _FOLDS_LATELY.get(character, character)
    folded = character.casefold()
    if len(folded) != 1:
        folded = character.lower()
    return folded if len(folded) == 1 else character


class NameChecker:
    """Checks the names of one zip, in order and without the `path@version/` prefix, as golang.org/x/mod/zip does
    (checkZip, collisionChecker, strToFold)."""

    __slots__ = ("_cost", "_directories", "_folded", "_most")

    def __init__(self, limits: ZipLimits = ZIP_LIMITS) -> None:
        self._most = limits.names
        self._directories: set[bytes] = {b""}
        self._folded: set[bytes] = set()
        self._cost = 0

    def add(self, name: bytes) -> None:
        """One entry's name; one that ends in `/` is a directory."""
        directory, _, base = name.rpartition(b"/")
        if directory not in self._directories:
            self._add_directory(directory)
        if not base:
            return  # A directory, which may come again: by itself it adds nothing to the tree.
        if not _PLAIN_ELEMENT(base) or name[0] == _SLASH:
            _check(name)
        if base.lower() == b"go.mod" and name != b"go.mod":
            where = "not in the module root directory" if directory else "name must be lower case"
            raise ZipRefused(f"{printable(name)!r}: go.mod file {where}")
        self._add_folded(name)

    def _add_directory(self, name: bytes) -> None:
        """A directory and those above it; `name` has no slash at its end."""
        _check(name)
        while name not in self._directories:
            self._directories.add(name)
            self._add_folded(name)
            name = name.rpartition(b"/")[0]

    def _add_folded(self, name: bytes) -> None:
        folded = name.lower() if name.isascii() else fold(name.decode()).encode()
        if folded in self._folded:
            raise ZipRefused(f"{printable(name)!r}: duplicate name (ignoring case), or both a file and a directory")
        self._folded.add(
            name if folded == name else folded
        )  # One object in both sets: most names fold to themselves.
        self._cost += _NAME_COST + len(name)
        if self._cost > self._most:
            raise ZipTooLarge("file and directory names exceed the memory limit of p2pmods")


def _check(name: bytes) -> None:
    try:
        check_file_path(name.decode())
    except UnicodeDecodeError as error:
        raise ZipRefused(f"{printable(name)!r}: file name is not valid UTF-8") from error
    except InvalidPath as error:
        raise ZipRefused(f"{printable(name)!r}: {error.reason}") from error


MAX_UNPACKED = MAX_ZIP  # bytes of all files together; x/mod/zip.MaxZipFile


@dataclass(frozen=True, slots=True)
class ZipSummary:
    """A zip that passed: its `h1:`, the SHA-256 (hex) of its bytes, the number of entries and their total size."""

    h1: str
    sha256: str
    files: int
    unpacked: int


def check_module_zip(
    module: ModuleVersion | None,
    size: int,
    pread: Callable[[int, int], bytes],
    *,
    inflater: Inflater = EXACT,
    limits: ZipLimits = ZIP_LIMITS,
) -> ZipSummary:
    """Check the zip of `size` bytes that `pread(offset, length)` reads; raises ZipRefused with the reason.

    Use `inflater` FAST only for files that go itself would have received without us (see inflate.py). Without a
    module, the first entry's name determines it. All before the directory is read in order.
    Errors of `pread` pass through.
    """
    directory = read_directory(size, pread, limits)
    names, headers, sizes = parse_entries(directory)
    prefix = f"{module or _module_of(names)}/".encode()
    _check_names(prefix, names, limits)
    unpacked = _check_sizes(prefix, names, sizes)
    reader = PackedReader(pread, directory.offset, inflater, limits)
    digests = read_entries(reader, names, headers)
    if reader.at != directory.offset:
        raise ZipRefused("unexpected data between the last entry and the central directory")
    reader.sha256.update(directory.data)
    reader.sha256.update(directory.tail)
    return ZipSummary(hash1(zip(names, digests, strict=True)), reader.sha256.hexdigest(), len(names), unpacked)


def module_of_zip(size: int, pread: Callable[[int, int], bytes]) -> ModuleVersion:
    """The module version that the name of the first entry begins with. Raises ZipRefused."""
    return _module_of(parse_entries(read_directory(size, pread)).names)


def _module_of(names: list[bytes]) -> ModuleVersion:
    if not names:
        raise ZipRefused("cannot determine the module of an empty zip")
    name = names[0]
    path, _, rest = name.partition(b"@")
    version, slash, _ = rest.partition(b"/")
    try:
        module = ModuleVersion(path.decode(), version.decode())
    except (UnicodeDecodeError, InvalidPath, InvalidVersion) as error:
        raise ZipRefused(f"{printable(name)!r}: path does not start with module@version/ ({error})") from error
    if not slash:
        raise ZipRefused(f"{printable(name)!r}: path does not start with module@version/")
    return module


def _check_names(prefix: bytes, names: list[bytes], limits: ZipLimits) -> None:
    add = NameChecker(limits).add
    length = len(prefix)
    for name in names:
        if not name.startswith(prefix):
            raise ZipRefused(f"{printable(name)!r}: path does not start with {prefix.decode()}")
        add(name[length:])


def _check_sizes(prefix: bytes, names: list[bytes], sizes: list[int]) -> int:
    """Check sizes before anything is inflated, as the directory's sizes limit the output; returns their total."""
    unpacked = sum(sizes)
    if unpacked > MAX_UNPACKED:
        raise ZipTooLarge(f"uncompressed size of {unpacked} bytes exceeds Go's limit of {MAX_UNPACKED}")
    for name, size in zip(names, sizes, strict=True):
        if size and name.endswith(b"/"):
            raise ZipRefused(f"{printable(name)!r}: directory entry contains data")
        if size > MAX_GO_MOD and name in (prefix + b"go.mod", prefix + b"LICENSE"):
            raise ZipTooLarge(f"{printable(name)!r}: file exceeds Go's limit of {MAX_GO_MOD} bytes")
    return unpacked

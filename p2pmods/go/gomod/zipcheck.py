"""The strict reader of module zips. A zip that passes has the same content for Go and for every other reader.

The rules are those of golang.org/x/mod/zip (checkZip, Unzip) and dirhash.HashZip. In addition, every byte must be
unambiguous. The file is read once, in order, through a sliding window, so that memory use does not grow with the size
of the zip.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.base.errors import InvalidPath, InvalidVersion, ZipInvalid, ZipRefused, ZipTooLarge, printable
from p2pmods.go.gomod.h1 import hash1
from p2pmods.go.gomod.inflate import EXACT, Inflater
from p2pmods.go.gomod.modfile import MAX_GO_MOD
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.paths import check_file_path
from p2pmods.go.gomod.zip_entry_hashing import EntryReader, read_entries
from p2pmods.go.gomod.zip_reader_limits import ZIP_LIMITS, ZipLimits
from p2pmods.go.gomod.zipdirectory import MAX_ZIP, parse_entries, read_directory

if TYPE_CHECKING:
    from collections.abc import Callable


_NAME_COST = 128  # Estimated bytes of overhead per name: the object and its slots in the sets.

# A fast path that matches most of the ASCII path elements that check_file_path accepts. It must never match one that
# check_file_path rejects.
_PLAIN = rb"!#$%&()+,\-=@\[\]^_{}~ 0-9A-Za-z"
_RESERVED = rb"(?i:con|prn|aux|nul|com[1-9]|lpt[1-9])"  # Reserved by Windows.
_PLAIN_ELEMENT = re.compile(rb"(?!" + _RESERVED + rb"(?:\.|\Z))[" + _PLAIN + rb".]*[" + _PLAIN + rb"]").fullmatch

_SLASH = 0x2F

# Code points that fold together since Unicode 15.1, and so only in newer versions of Go. They always count as
# colliding.
_RECENT_FOLDS = {"\ufb05": "\ufb06", "\u1fd3": "\u0390", "\u1fe3": "\u03b0"}


def fold(name: str) -> str:
    """Return a key that is equal for two names exactly when strings.EqualFold is true in current or newer Go."""
    return "".join(map(_fold_character, name)) if not name.isascii() else name.lower()


def _fold_character(character: str) -> str:
    """Apply simple case folding, which maps one code point to one. For example, ß never becomes ss."""
    character = _RECENT_FOLDS.get(character, character)
    folded = character.casefold()
    if len(folded) != 1:
        folded = character.lower()
    return folded if len(folded) == 1 else character


class NameChecker:
    """Checks the entry names of one zip like golang.org/x/mod/zip (checkZip, collisionChecker, strToFold).

    Names are added in order, without the `path@version/` prefix.
    """

    __slots__ = ("_cost", "_directories", "_folded", "_max_cost")

    def __init__(self, limits: ZipLimits = ZIP_LIMITS) -> None:
        self._max_cost = limits.max_name_memory
        self._directories: set[bytes] = {b""}
        self._folded: set[bytes] = set()
        self._cost = 0

    def add(self, name: bytes) -> None:
        """Check and record one entry's name, which ends in `/` for a directory. Raises ZipRefused."""
        directory, _, base = name.rpartition(b"/")
        if directory not in self._directories:
            self._add_directory(directory)
        if not base:
            return  # A directory entry may be repeated, because it adds nothing to the tree by itself.
        if not _PLAIN_ELEMENT(base) or name[0] == _SLASH:
            _check(name)
        if base.lower() == b"go.mod" and name != b"go.mod":
            where = "not in the module root directory" if directory else "name must be lower case"
            raise ZipInvalid(f"{printable(name)!r}: go.mod file {where}")
        self._add_folded(name)

    def _add_directory(self, name: bytes) -> None:
        """Record a directory and its parents. `name` has no trailing slash."""
        if not all(map(_PLAIN_ELEMENT, name.split(b"/"))):
            _check(name)
        while name not in self._directories:
            self._directories.add(name)
            self._add_folded(name)
            name = name.rpartition(b"/")[0]

    def _add_folded(self, name: bytes) -> None:
        folded = name.lower() if name.isascii() else fold(name.decode()).encode()
        if folded in self._folded:
            raise ZipInvalid(f"{printable(name)!r}: duplicate name (ignoring case), or both a file and a directory")
        # Most names fold to themselves, so both sets can share one object.
        self._folded.add(name if folded == name else folded)
        self._cost += _NAME_COST + len(name)
        if self._cost > self._max_cost:
            raise ZipTooLarge("file and directory names exceed the memory limit of p2pmods")


def _check(name: bytes) -> None:
    try:
        check_file_path(name.decode())
    except UnicodeDecodeError as error:
        raise ZipInvalid(f"{printable(name)!r}: file name is not valid UTF-8") from error
    except InvalidPath as error:
        raise ZipInvalid(f"{printable(name)!r}: {error.reason}") from error


MAX_UNPACKED = MAX_ZIP  # Total bytes of all files (x/mod/zip.MaxZipFile).


@dataclass(frozen=True, slots=True)
class ZipSummary:
    """The result of a successful check: the `h1:` hash, the zip's hex SHA-256, and its entry count and total size."""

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
    """Check and hash the zip of `size` bytes that `pread(offset, length)` reads.

    If `module` is None, it is taken from the first entry's name. Pass FAST as `inflater` only for files that the `go`
    command would have received without p2pmods (see `inflate.py`). Everything before the central directory is read
    sequentially.

    Raises ZipRefused if the zip is invalid. Exceptions from `pread` propagate.
    """
    directory = read_directory(size, pread, limits)
    names, headers, sizes = parse_entries(directory)
    prefix = f"{module or _module_from_names(names)}/".encode()
    _check_names(prefix, names, limits)
    unpacked = _check_sizes(prefix, names, sizes)
    reader = EntryReader(pread, directory.offset, inflater, limits)
    digests = read_entries(reader, names, headers)
    if reader.at != directory.offset:
        raise ZipRefused("unexpected data between the last entry and the central directory")
    reader.sha256.update(directory.data)
    reader.sha256.update(directory.tail)
    return ZipSummary(hash1(zip(names, digests, strict=True)), reader.sha256.hexdigest(), len(names), unpacked)


def module_of_zip(size: int, pread: Callable[[int, int], bytes]) -> ModuleVersion:
    """Return the module version in the name of the zip's first entry. Raises ZipRefused."""
    return _module_from_names(parse_entries(read_directory(size, pread)).names)


def _module_from_names(names: list[bytes]) -> ModuleVersion:
    if not names:
        raise ZipRefused("cannot determine the module of an empty zip")
    name = names[0]
    path, _, rest = name.partition(b"@")
    version, slash, _ = rest.partition(b"/")
    try:
        module = ModuleVersion(path.decode(), version.decode())
    except (UnicodeDecodeError, InvalidPath, InvalidVersion) as error:
        raise ZipInvalid(f"{printable(name)!r}: path does not start with module@version/ ({error})") from error
    if not slash:
        raise ZipInvalid(f"{printable(name)!r}: path does not start with module@version/")
    return module


def _check_names(prefix: bytes, names: list[bytes], limits: ZipLimits) -> None:
    add = NameChecker(limits).add
    length = len(prefix)
    for name in names:
        if not name.startswith(prefix):
            raise ZipInvalid(f"{printable(name)!r}: path does not start with {prefix.decode()}")
        add(name[length:])


def _check_sizes(prefix: bytes, names: list[bytes], sizes: list[int]) -> int:
    """Check the declared sizes, which bound the inflated output, before inflating anything. Return their total."""
    unpacked = sum(sizes)
    if unpacked > MAX_UNPACKED:
        raise ZipTooLarge(f"uncompressed size of {unpacked} bytes exceeds Go's limit of {MAX_UNPACKED}")
    for name, size in zip(names, sizes, strict=True):
        if size and name.endswith(b"/"):
            raise ZipInvalid(f"{printable(name)!r}: directory entry contains data")
        if size > MAX_GO_MOD and name in (prefix + b"go.mod", prefix + b"LICENSE"):
            raise ZipTooLarge(f"{printable(name)!r}: file exceeds Go's limit of {MAX_GO_MOD} bytes")
    return unpacked

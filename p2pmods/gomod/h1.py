"""The `h1:` hash (golang.org/x/mod/sumdb/dirhash, Hash1), and go.sum, which lists those of all dependencies."""

from __future__ import annotations

import base64
import binascii
import hashlib
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.errors import InvalidPath, InvalidVersion, MalformedData, printable
from p2pmods.gomod.fields import fields
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping


_PREFIX: Final = "h1:"


def hash1(entries: Iterable[tuple[bytes, bytes]]) -> str:
    """`h1:` + base64 of the hash over one line for each (file name, SHA-256 digest of its content).

    A name with a newline is a ValueError, as dirhash refuses it: its line could stand for two files.
    """
    summary = hashlib.sha256()
    for name, digest in sorted(entries):  # By bytes, as Hash1 sorts.
        if b"\n" in name:
            raise ValueError("file names with newlines cannot be hashed")
        summary.update(b"%b  %b\n" % (digest.hex().encode("ascii"), name))
    return h1_text(summary.digest())


def h1_text(digest: bytes) -> str:
    """The `h1:` hash with this SHA-256 digest."""
    return _PREFIX + base64.b64encode(digest).decode("ascii")


def h1_digest(h1: str) -> bytes | None:
    """The digest in an `h1:` hash; None when a go.sum names something else there."""
    try:
        digest = base64.b64decode(h1.removeprefix(_PREFIX), validate=True)
    except (binascii.Error, ValueError):
        return None
    return digest if h1_text(digest) == h1 and len(digest) == hashlib.sha256().digest_size else None


def hash_go_mod(data: bytes) -> str:
    """The `h1:` of a go.mod file, as in a `/go.mod` line of go.sum."""
    return hash1([(b"go.mod", hashlib.sha256(data).digest())])


MAX_GO_SUM: Final = 16 << 20  # some 150,000 lines; the largest that are public have under 10,000
_MOD: Final = "/go.mod"
# The h1 of an empty go.mod: an old go wrote it for what was no module, and go drops it since (modfetch.readGoSum).
_EMPTY_GO_MOD: Final = "h1:G7mAYYxgmS0lVkHyy2hEOLQCFB0DlQFTMLWggykrydY="


@dataclass(frozen=True, slots=True)
class GoSum:
    """The `h1:` hashes by (module path, version or `version/go.mod`), in the order of the file."""

    hashes: Mapping[tuple[str, str], str]

    def __bytes__(self) -> bytes:
        return "".join(f"{path} {name} {h1}\n" for (path, name), h1 in self.hashes.items()).encode(errors="replace")

    def mod_h1(self, module: ModuleVersion) -> str | None:
        """The expected hash of the module's go.mod; None when not listed."""
        return self.hashes.get((module.path, module.version + _MOD))

    def zip_h1(self, module: ModuleVersion) -> str | None:
        """The expected hash of the module's zip; None when not listed."""
        return self.hashes.get((module.path, module.version))

    def h1(self, key: FileKey) -> str | None:
        """The expected hash of a `.mod` or zip; None for an `.info`, and when not listed."""
        if key.kind is FileKind.INFO:
            return None
        return self.mod_h1(key.module) if key.kind is FileKind.MOD else self.zip_h1(key.module)

    def h1_to_ask_by(self, key: FileKey) -> str | None:
        """The same, and for an `.info`, which has no hash, that of the version's `.mod` or zip."""
        if key.kind is not FileKind.INFO:
            return self.h1(key)
        return self.mod_h1(key.module) or self.zip_h1(key.module)

    @property
    def modules(self) -> Iterator[tuple[ModuleVersion, bool]]:
        """Every module version, and whether its zip is listed too. Lines with an invalid module are skipped."""
        for path, version in dict.fromkeys((path, name.removesuffix(_MOD)) for path, name in self.hashes):
            try:
                yield ModuleVersion(path, version), (path, version) in self.hashes
            except (InvalidPath, InvalidVersion):
                continue  # go keeps such lines and never uses them


def parse_go_sum(data: bytes) -> GoSum:
    """Read a go.sum. Raises MalformedData for a line without exactly three fields, and for two hashes of one file.

    Lines with another algorithm than `h1:` are skipped, as in go.
    """
    if len(data) > MAX_GO_SUM:
        raise MalformedData("go.sum", f"too large: {len(data)} bytes, more than {MAX_GO_SUM}")
    hashes: dict[tuple[str, str], str] = {}
    for number, line in enumerate(data.decode("utf-8", "surrogateescape").split("\n"), 1):
        parts = fields(line)
        if not parts:
            continue
        if len(parts) != 3:
            raise MalformedData("go.sum", f"line {number}: wrong number of fields {len(parts)}")
        path, version, h1 = parts
        if not h1.startswith("h1:") or h1 == _EMPTY_GO_MOD:
            continue
        if hashes.setdefault((path, version), h1) != h1:
            raise MalformedData("go.sum", f"line {number}: conflicting hash for {printable(f'{path} {version}')}")
    return GoSum(hashes)

"""The `h1:` hash (Hash1 in golang.org/x/mod/sumdb/dirhash), and go.sum files, which list such hashes."""

from __future__ import annotations

import base64
import binascii
import hashlib
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import InvalidPath, InvalidVersion, MalformedData, printable
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.whitespace import fields

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping


_PREFIX: Final = "h1:"


def hash1(entries: Iterable[tuple[bytes, bytes]]) -> str:
    """Return the `h1:` hash of files given as (name, SHA-256 digest of the content).

    Raises ValueError for a name that contains a newline, as dirhash does, because its line in the summary could be
    read as two files.
    """
    summary = hashlib.sha256()
    for name, digest in sorted(entries):  # Hash1 sorts by bytes.
        if b"\n" in name:
            raise ValueError("file names with newlines cannot be hashed")
        summary.update(b"%b  %b\n" % (digest.hex().encode("ascii"), name))
    return h1_text(summary.digest())


def h1_text(digest: bytes) -> str:
    """Return the `h1:` text for a SHA-256 digest."""
    return _PREFIX + base64.b64encode(digest).decode("ascii")


def h1_digest(h1: str) -> bytes | None:
    """Return the digest in an `h1:` hash, or None if the text is not a valid one, as may happen in a go.sum."""
    try:
        digest = base64.b64decode(h1.removeprefix(_PREFIX), validate=True)
    except (binascii.Error, ValueError):
        return None
    return digest if h1_text(digest) == h1 and len(digest) == hashlib.sha256().digest_size else None


def hash_go_mod(data: bytes) -> str:
    """Return the `h1:` hash of a go.mod file, as in a `/go.mod` line of go.sum."""
    return hash1([(b"go.mod", hashlib.sha256(data).digest())])


MAX_GO_SUM: Final = 16 << 20  # Bytes: about 150,000 lines. The largest public ones have under 10,000.
_MOD: Final = "/go.mod"
# The hash of an empty go.mod. Old versions of the `go` command wrote it for code that was not a module, and current
# ones drop it (modfetch.readGoSum).
_EMPTY_GO_MOD: Final = "h1:G7mAYYxgmS0lVkHyy2hEOLQCFB0DlQFTMLWggykrydY="


@dataclass(frozen=True, slots=True)
class GoSum:
    """A parsed go.sum. `hashes` maps (module path, version or `version/go.mod`) to the hash, in file order."""

    hashes: Mapping[tuple[str, str], str]

    def __bytes__(self) -> bytes:
        return "".join(f"{path} {name} {h1}\n" for (path, name), h1 in self.hashes.items()).encode(errors="replace")

    def mod_h1(self, module: ModuleVersion) -> str | None:
        """Return the hash of the module's go.mod, or None if it is not listed."""
        return self.hashes.get((module.path, module.version + _MOD))

    def zip_h1(self, module: ModuleVersion) -> str | None:
        """Return the hash of the module's zip, or None if it is not listed."""
        return self.hashes.get((module.path, module.version))

    def h1(self, key: FileKey) -> str | None:
        """Return the hash of a `.mod` or zip, or None if it is not listed or `key` is an `.info`."""
        if key.kind is FileKind.INFO:
            return None
        return self.mod_h1(key.module) if key.kind is FileKind.MOD else self.zip_h1(key.module)

    def has_path(self, path: str) -> bool:
        """Return whether any version of the module `path` is listed."""
        return any(listed == path for listed, _ in self.hashes)

    def request_h1(self, key: FileKey) -> str | None:
        """Return the hash by which to request `key` from a peer.

        An `.info` has no hash, so it is requested by that of the version's `.mod` or zip.
        """
        if key.kind is not FileKind.INFO:
            return self.h1(key)
        return self.mod_h1(key.module) or self.zip_h1(key.module)

    @property
    def modules(self) -> Iterator[tuple[ModuleVersion, bool]]:
        """Every module version, with whether its zip is listed too. Lines with an invalid module are skipped."""
        for path, version in dict.fromkeys((path, name.removesuffix(_MOD)) for path, name in self.hashes):
            try:
                yield ModuleVersion(path, version), (path, version) in self.hashes
            except (InvalidPath, InvalidVersion):
                continue  # The `go` command keeps such lines and never uses them.


def parse_go_sum(data: bytes) -> GoSum:
    """Parse a go.sum. Lines with an algorithm other than `h1:` are skipped, as in the `go` command.

    Raises MalformedData if a line does not have exactly three fields, or if a file has two different hashes.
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

"""The two steps from bytes to a file that may be stored: `check_…` makes a CheckedFile, `admit` a VerifiedFile.

Only these functions can make them, so a function that takes a VerifiedFile knows that everything was checked.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import InitVar, dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.errors import HashMismatch, MalformedData
from p2pmods.gomod.h1 import hash_go_mod
from p2pmods.gomod.inflate import EXACT, FAST
from p2pmods.gomod.info import Info, parse_info
from p2pmods.gomod.modfile import MAX_GO_MOD
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.gomod.zipcheck import check_module_zip
from p2pmods.trust.evidence import (
    Evidence,
    FromModuleCache,
    FromPeer,
    FromPublisher,
    FromUpstream,
    Pin,
    Source,
    SourceKind,
    is_proven,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

_SEAL: Final = object()
_MODULE_LINE: Final = re.compile(rb"^[ \t]*module[ \t(\"`]", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class CheckedFile:
    """A well-formed file of its kind, with its size and hashes.

    `sha256` is hex, of the bytes; `h1` is Go's hash of a `.mod` or zip and None for an `.info`.
    """

    key: FileKey
    size: int
    sha256: str
    h1: str | None
    seal: InitVar[object]  # no field: `dataclasses.replace` cannot take it from one file to another

    def __post_init__(self, seal: object) -> None:
        if seal is not _SEAL:
            raise TypeError("a CheckedFile must be created by a check_… function")


@dataclass(frozen=True, slots=True)
class VerifiedFile:
    """A CheckedFile that `admit` accepted, with the evidence for it. It may be committed to the store."""

    file: CheckedFile
    source: Source
    evidence: tuple[Evidence, ...]
    seal: InitVar[object]

    def __post_init__(self, seal: object) -> None:
        if seal is not _SEAL:
            raise TypeError("a VerifiedFile must be created by admit()")

    @property
    def key(self) -> FileKey:
        return self.file.key

    @property
    def proven(self) -> bool:
        """Whether it may leave this machine."""
        return is_proven(self.evidence)


def pinned(verified: VerifiedFile, pin: Pin) -> VerifiedFile:
    """The same file, for which a go.sum vouches too."""
    return VerifiedFile(verified.file, verified.source, (*verified.evidence, pin), _SEAL)


@dataclass(frozen=True, slots=True)
class Statement:
    """The h1 that a file must have, by a database proof or a pin."""

    h1: str
    evidence: Evidence


class NeedsProof(Exception):
    """This file is admitted only with a proof or a pin, and has none yet."""


def check_info(key: FileKey, data: bytes) -> CheckedFile:
    """Raises MalformedData when `data` is no `.info` of exactly this version."""
    info: Info = parse_info(data)
    if info.version != key.module.version:
        raise MalformedData("info", f"version is {info.version!r}, expected {key.module.version}")
    return CheckedFile(key, len(data), hashlib.sha256(data).hexdigest(), None, _SEAL)


def check_mod(key: FileKey, data: bytes) -> CheckedFile:
    """Raises MalformedData when `data` is not a go.mod (but a login page, say). Its hash covers the rest."""
    if len(data) > MAX_GO_MOD:
        raise MalformedData("go.mod", f"too large: {len(data)} bytes, more than {MAX_GO_MOD}")
    if not _MODULE_LINE.search(data):
        raise MalformedData("go.mod", "missing module directive")
    return CheckedFile(key, len(data), hashlib.sha256(data).hexdigest(), hash_go_mod(data), _SEAL)


def check_zip(key: FileKey, size: int, pread: Callable[[int, int], bytes], *, from_stranger: bool) -> CheckedFile:
    """Read the whole zip through `pread(offset, length)`. Raises ZipRefused.

    `from_stranger`: the source is not trusted, so the zip is inflated exactly as go does. Files of the user's own
    upstreams, version control or module cache, which go would have accepted anyway, take a faster way.
    """
    summary = check_module_zip(key.module, size, pread, inflater=EXACT if from_stranger else FAST)
    return CheckedFile(key, size, summary.sha256, summary.h1, _SEAL)


def admit(
    checked: CheckedFile, source: Source, statements: Sequence[Statement], *, require_proof: bool = False
) -> VerifiedFile:
    """Decide whether these bytes may be kept and served to the local go command.

    Every statement must match the file's h1; HashMismatch names the first that does not. Without any statement only
    files from an upstream, version control, the user's module cache or a publisher are admitted, and an `.info` from
    anywhere.
    Others raise NeedsProof, as does any file but an `.info` without a proof if `require_proof` is set (toolchains).
    """
    for statement in statements:
        if checked.h1 is not None and statement.h1 != checked.h1:
            raise HashMismatch(str(checked.key), statement.h1, checked.h1, statement.evidence.kind)
    evidence = [statement.evidence for statement in statements if checked.h1 is not None]
    if source.kind in (SourceKind.UPSTREAM, SourceKind.VCS):
        evidence.append(FromUpstream(source.id))
    elif source.kind is SourceKind.MODULE_CACHE:
        evidence.append(FromModuleCache(source.id))
    elif source.kind is SourceKind.PUBLISHED:
        evidence.append(FromPublisher(source.id))
    elif source.kind.is_stranger and checked.key.kind is FileKind.INFO:
        evidence.append(FromPeer(source.id))
    elif not evidence:
        raise NeedsProof(str(checked.key))
    if require_proof and checked.key.kind is not FileKind.INFO and not is_proven(tuple(evidence)):
        raise NeedsProof(str(checked.key))
    return VerifiedFile(checked, source, tuple(evidence), _SEAL)

"""Verifies received bytes and hands them to the store: check, compare with the checksum database, admit, commit."""

from __future__ import annotations

import os
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

import structlog
import trio

from p2pmods.alarms.raising import Alarms, Contradiction
from p2pmods.errors import (
    HashMismatch,
    MalformedData,
    PeerError,
    PeerSilent,
    Poisoned,
    Refused,
    SourceError,
    StoreError,
    SumdbError,
    Tombstoned,
    Unavailable,
    ZipRefused,
    ZipTooLarge,
)
from p2pmods.gomod.info import format_info, parse_info, version_and_time
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.gomod.paths import is_toolchain
from p2pmods.hints import hint
from p2pmods.ingest.outcome import Served
from p2pmods.ingest.spool import Spool
from p2pmods.ingest.write_behind import served_from
from p2pmods.store.datadir import fs
from p2pmods.store.files.temp import TempFile
from p2pmods.trust.evidence import Pin, Source, SourceKind, SumdbProof
from p2pmods.trust.files import (
    CheckedFile,
    NeedsProof,
    Statement,
    VerifiedFile,
    admit,
    check_info,
    check_mod,
    check_zip,
)

if TYPE_CHECKING:
    from p2pmods.ingest.manifests import Manifests
    from p2pmods.ingest.write_behind import WriteBehind
    from p2pmods.mesh.membership.bans import Penalties
    from p2pmods.protocol.transfer.messages import SmallFilesBody
    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredFile
    from p2pmods.sumdb_client.interface import Checksums
    from p2pmods.trust.evidence import Evidence

log = structlog.get_logger()

SMALL: Final = 256 << 10  # bytes; a `.mod` or `.info` up to this size is answered from memory
VERIFIERS: Final = 2  # worker threads that hash zips: one a core of a small machine

Content = TempFile | bytes | Path


class Statements(Protocol):
    """Looks up what the checksum database states about a file."""

    async def statements(self, key: FileKey, *, is_needed: bool = False) -> list[Statement]:
        """`is_needed`: the file cannot be served without a statement, so wait longer for it."""


class Intake:
    """The only way into the store. Every method raises a SourceError that says why the bytes were not let in."""

    def __init__(
        self,
        store: Store,
        proofs: Statements,
        alarms: Alarms,
        write_behind: WriteBehind,
        manifests: Manifests | None = None,
    ) -> None:
        self._manifests = manifests
        self._store = store
        self._proofs = proofs
        self._alarms = alarms
        self._write_behind = write_behind
        self._verifiers = trio.CapacityLimiter(VERIFIERS)

    def spool(self) -> Spool:
        """Something to receive a file into; `content()` is for the methods below."""
        return Spool(self._store.temp)

    async def take_small(self, key: FileKey, data: bytes, source: Source, h1: str | None = None) -> Served:
        """An `.info` or `.mod` that `source` delivered; `h1` is what the asker's go.sum names."""
        return await self._keep(self._check_small(key, data, source), source, data, h1)

    async def take_zip(
        self, key: FileKey, content: TempFile | bytes, source: Source, h1: str | None = None
    ) -> Served:
        """A zip that `source` delivered, hashed completely before anyone gets a byte.

        The caller still owns a TempFile when this raises, but not when it returns.
        """
        return await self._keep(await self._check_zip(key, content, source), source, content, h1)

    async def take_pinned(
        self, key: FileKey, content: TempFile | bytes, source: Source, h1: str | None = None
    ) -> Served:
        """A `.mod` or zip without a proof, which a peer sent because the go.sum of a command here names this hash.

        It is kept apart, for commands whose go.sum names it too; without `h1` that is the hash which it has. The
        caller still owns a TempFile when this raises, but not when it returns.
        """
        verified = await self._admit_stated(key, content, source, h1, Pin("go.sum"))
        served = served_from(verified, content)
        try:
            await trio.to_thread.run_sync(self._store.pinned.keep, verified, content)
        except (StoreError, OSError) as error:
            self._write_behind.record_unstored(key, str(error))
            if isinstance(content, TempFile):
                content.discard()
        return replace(served, lasting=False)

    async def take_signed(
        self, key: FileKey, content: TempFile | bytes, source: Source, statement: Statement
    ) -> Served:
        """A `.mod` or zip of a private module, which a member of the swarm sent and others vouch for.

        The caller still owns a TempFile when this raises, but not when it returns.
        """
        verified = await self._admit_stated(key, content, source, statement.h1, statement.evidence)
        return await self._into_store(verified, content)

    async def _admit_stated(
        self, key: FileKey, content: TempFile | bytes, source: Source, h1: str | None, evidence: Evidence
    ) -> VerifiedFile:
        """Check a stranger's `.mod` or zip against the hash that it was asked for, if it was for one."""
        if key.kind is FileKind.ZIP:
            checked = await self._check_zip(key, content, source)
        else:
            data = content if isinstance(content, bytes) else content.pread(0, content.size)
            checked = self._check_small(key, data, source)
        try:
            statement = Statement(h1 or checked.h1 or "", evidence)
            return admit(checked, source, [statement], require_proof=is_toolchain(key.module.path))
        except HashMismatch as error:
            raise Refused(source.id, f"checksum mismatch: got {error.got}, want {error.want}") from error
        except NeedsProof as error:
            raise Unavailable(source.id, "cannot verify the toolchain against the checksum database") from error

    def _check_small(self, key: FileKey, data: bytes, source: Source) -> CheckedFile:
        try:
            return check_info(key, data) if key.kind is FileKind.INFO else check_mod(key, data)
        except MalformedData as error:
            raise self._refused(key, source, error) from error

    async def _check_zip(self, key: FileKey, content: TempFile | bytes, source: Source) -> CheckedFile:
        try:
            is_strange = source.kind.is_stranger
            return await trio.to_thread.run_sync(_check_received, key, content, is_strange, limiter=self._verifiers)
        except ZipRefused as error:
            raise self._refused(key, source, error) from error
        except StoreError as error:
            raise Unavailable("cache", str(error)) from error

    async def take_external(self, key: FileKey, path: Path, source: Source) -> Served:
        """A file of the user's module cache, linked into the store if it passes the checks."""
        try:
            check = self._store.pinned.check
            checked, _ = await trio.to_thread.run_sync(check, key, path, limiter=self._verifiers)
        except (MalformedData, ZipRefused) as error:
            raise self._refused(key, source, error) from error
        except OSError as error:
            raise Unavailable(source.id, f"read failed: {error.strerror}") from error
        return await self._keep(checked, source, path)

    def from_store(self, stored: StoredFile, source: SourceKind = SourceKind.STORE) -> Served:
        """A stored file as an answer. Raises StoreChanged when it has changed since, StoreError."""
        body, opener = None, None
        if stored.key.kind is not FileKind.ZIP and stored.size <= SMALL:
            body = self._read(stored)
        else:
            opener = partial(self._store.open_file, stored)
        return Served(stored.key, source, stored.size, stored.sha256, stored.h1, stored.proven, True, body, opener)

    def _read(self, stored: StoredFile) -> bytes:
        descriptor = self._store.open_file(stored)
        try:
            return fs.pread(descriptor, 0, stored.size)
        except OSError as error:
            raise fs.store_error("read", stored.path, error) from error
        finally:
            os.close(descriptor)

    async def _keep(self, checked: CheckedFile, source: Source, content: Content, h1: str | None = None) -> Served:
        key = checked.key
        is_from_stranger = source.kind.is_stranger
        statements = await self._proofs.statements(key, is_needed=is_from_stranger)
        try:
            verified = admit(checked, source, statements, require_proof=is_toolchain(key.module.path))
        except HashMismatch as error:
            reason = f"checksum mismatch: got {error.got}, but the checksum database has {error.want}"
            if is_from_stranger:  # no alarm: anybody could raise one by giving wrong bytes
                self._store.refuse(key, source, reason)
            else:
                await trio.to_thread.run_sync(self._contradicted, checked, source, statements, content)
            raise Refused(source.id, reason) from error
        except NeedsProof as error:
            what = "the toolchain" if is_toolchain(key.module.path) else "the peer's file"
            raise Unavailable(source.id, f"cannot verify {what} against the checksum database") from error
        if not statements and self._manifests is not None and self._manifests.has(key.module):
            refusal = await trio.to_thread.run_sync(self._manifests.refusal, checked, source.id, content)
            if refusal is not None and h1 == checked.h1 and not isinstance(content, Path):
                return await self.take_pinned(key, content, source, h1)
            if refusal is not None:
                self._store.refuse(key, source, refusal)
                advice = (
                    "ask the author for the correct hash and add it to go.sum, "
                    f"or remove the cached copy with `{hint(f'rm {key.module}')}`"
                )
                raise Refused(source.id, refusal, advice=advice)
        return await self._into_store(verified, content)

    async def _into_store(self, verified: VerifiedFile, content: Content) -> Served:
        served = await self._write_behind.put(verified, content)
        if not isinstance(content, Path):
            return served
        try:
            stored = await self._store.get(verified.key)  # the file in the module cache may have changed since
            if stored is not None and stored.sha256 == verified.file.sha256:
                return self.from_store(stored, verified.source.kind)
        except (Poisoned, Tombstoned) as error:
            raise Refused("cache", str(error)) from error
        except StoreError as error:
            raise Unavailable("cache", str(error)) from error
        raise Unavailable(verified.source.id, "the file changed or could not be linked into the cache")

    def _refused(self, key: FileKey, source: Source, error: MalformedData | ZipRefused) -> SourceError:
        self._store.refuse(key, source, str(error))
        # An upstream's damaged answer may be whole the next time; one that is too large stays too large.
        is_final = source.kind.is_stranger or isinstance(error, ZipTooLarge)
        return (Refused if is_final else Unavailable)(source.id, str(error))

    def _contradicted(
        self, checked: CheckedFile, source: Source, statements: list[Statement], content: Content
    ) -> None:
        for statement in statements:
            if isinstance(statement.evidence, SumdbProof) and checked.h1 is not None:
                found = Contradiction(checked.key, statement.h1, checked.h1, statement.evidence, source)
                self._alarms.contradicted(found, _blob(content))


def _check_received(key: FileKey, content: TempFile | bytes, from_stranger: bool) -> CheckedFile:
    if isinstance(content, TempFile):
        return check_zip(key, content.size, content.pread, from_stranger=from_stranger)
    return check_zip(key, len(content), lambda at, length: content[at : at + length], from_stranger=from_stranger)


def _blob(content: Content) -> bytes | Path | None:
    """`content` as evidence to keep; None when the disk was too full to receive it into the store."""
    if isinstance(content, TempFile):
        return content.path if content.trouble is None else None
    return content


async def take_peer_small(
    intake: Intake,
    checksums: Checksums,
    blame: Penalties,
    key: FileKey,
    node: str,
    small: SmallFilesBody,
    *,
    at: float,
) -> Served | None:
    """Take the file `key` out of what `node` sent at time `at`; None when it is not in there.

    Raises PeerError when it was not accepted.
    """
    data = small.files.info if key.kind is FileKind.INFO else small.files.mod
    if data is None:
        return None
    try:
        if key.kind is FileKind.INFO:
            data = format_info(version_and_time(parse_info(data)))
        if small.record is not None:
            await checksums.receive(key.module, small.record, node)
        return await intake.take_small(key, data, Source(SourceKind.PEER, node, at))
    except (SourceError, SumdbError, PeerError, MalformedData) as error:
        log.info("rejected a file from a peer", file=str(key), peer=node, reason=str(error))
        if isinstance(error, (Refused, PeerError, MalformedData)) and not isinstance(error, PeerSilent):
            blame.strike(node)
        raise PeerError(node, str(error)) from error


async def take_peer_zip(
    intake: Intake, blame: Penalties, key: FileKey, content: TempFile | bytes, *, giver: str, culprit: str, at: float
) -> Served:
    """Take the zip that `giver` sent, received at time `at`. The caller still owns a TempFile when this raises.

    Raises PeerError when it is wrong, and gives `culprit` a strike; SourceError when it cannot be verified now.
    """
    try:
        return await intake.take_zip(key, content, Source(SourceKind.PEER, giver, at))
    except Refused as error:
        log.warning("rejected a zip from a peer", file=str(key), peer=culprit, reason=error.reason)
        blame.strike(culprit)
        raise PeerError(culprit, error.reason) from error

"""Peers get verified files, including those that are not committed yet, and no others."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.errors import StoreError
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.sharing_policy import OPEN_ACCESS, SharingPolicy
from p2pmods.protocol.transfer.messages import INFO, MAX_METADATA, MOD, GetMetadata, MetadataFiles
from p2pmods.protocol.wire.sumdb_messages import NotHeld
from p2pmods.proxy.ingest.fetch_result import FetchResult
from p2pmods.proxy.ingest.limits import PeerFetchLimits
from p2pmods.proxy.sharing.shared_files import SharedFiles
from p2pmods.store.trust.evidence import FromUpstream, Source, SourceKind, SumdbProof
from p2pmods.store.types import StoredFile
from tests.privacy import FixedPrivacy
from tests.world import WIDGET

if TYPE_CHECKING:
    from pathlib import Path

SECRET = ModuleVersion("corp.example/secret", "v1.0.0")
SHA, OTHER_SHA = "aa" * 32, "bb" * 32
INFO_BODY = b'{"Version":"v1.0.0","Time":"2024-01-02T03:04:05Z","Origin":{"URL":"https://ann:secret@corp.example"}}'
PROOF = SumdbProof("sum.example.org", 0, 1)


@dataclass
class ServedFiles:
    """A PeerFiles on top of a fake store, fake uncommitted files and a fake checksum database."""

    directory: Path
    stored: list[StoredFile] = field(default_factory=list)
    uncommitted: dict[FileKey, FetchResult] = field(default_factory=dict)
    proof: Any = None
    start: Any = None  # Replaces the checksum database client's `start`.
    fetch: Any = None  # Replaces the fetcher's `get_for_peer`.

    @property
    def peer_files(self) -> SharedFiles:
        store: Any = SimpleNamespace(
            indexed_copies=lambda key: [file for file in self.stored if file.key == key],
            open_file=lambda stored: os.open(stored.path, os.O_RDONLY),
            read_file=lambda stored: stored.path.read_bytes(),
        )
        sumdb: Any = SimpleNamespace(
            limits=PeerFetchLimits(),
            name="sum.example.org",
            cached_proof=lambda _module: self.proof,
            reply=lambda _request: NotHeld(),
            start=self.start,
        )
        fetcher: Any = SimpleNamespace(get_uncommitted=self.uncommitted.get, get_for_peer=self.fetch)
        policy = SharingPolicy("sum.example.org", FixedPrivacy("corp.example"), OPEN_ACCESS, is_public=True)
        # Only private modules use it.
        manifest_signer = SimpleNamespace(signed_manifest=None, handle_conflict=None, sign_witnesses=None)
        return SharedFiles(store, sumdb, policy, None, fetcher, manifest_signer)  # type: ignore[arg-type]

    def add_stored(self, kind: FileKind, data: bytes, *, proven: bool, module: ModuleVersion = WIDGET) -> None:
        path = self.directory / f"{len(self.stored)}"
        path.write_bytes(data)
        source = Source(SourceKind.UPSTREAM, "u", 0.0)
        evidence = (PROOF,) if proven else (FromUpstream("u"),)
        key = FileKey(module, kind)
        self.stored.append(StoredFile(key, path, len(data), SHA, "h1:right", source, evidence, "f"))

    def add_uncommitted(self, kind: FileKind, data: bytes, *, proven: bool, module: ModuleVersion = WIDGET) -> None:
        key = FileKey(module, kind)
        self.uncommitted[key] = FetchResult(
            key, SourceKind.UPSTREAM, len(data), SHA, "h1:right", proven, True, data, None
        )

    def open(self, kind: FileKind = FileKind.ZIP, sha256: str | None = None, module: ModuleVersion = WIDGET) -> Any:
        """Return the bytes that a peer would get."""
        file = self.peer_files.open_file(FileKey(module, kind), sha256)
        if file is None:
            return None
        with file:
            return file.read(0, file.size)

    def metadata(self, kind: int = MOD) -> MetadataFiles | None:
        found = self.peer_files.cached_metadata(GetMetadata(WIDGET.path, WIDGET.version, kind, True, 0, 8))
        return None if found is None else found.files


@pytest.fixture
def served(tmp_path: Path) -> ServedFiles:
    return ServedFiles(tmp_path)


def proof(zip_h1: str = "h1:right", mod_h1: str = "h1:right") -> Any:
    return SimpleNamespace(zip_h1=zip_h1, mod_h1=mod_h1)


def test_verified_file_is_served_with_or_without_its_hash(served: ServedFiles) -> None:
    served.add_stored(FileKind.ZIP, b"zip", proven=True)
    assert served.open() == served.open(sha256=SHA) == b"zip"
    assert served.open(sha256=OTHER_SHA) is None


def test_unverified_file_is_not_served(served: ServedFiles) -> None:
    served.add_stored(FileKind.ZIP, b"zip", proven=False)
    assert served.open() is None


def test_uncommitted_file_is_served_once_it_is_verified(served: ServedFiles) -> None:
    served.add_uncommitted(FileKind.ZIP, b"zip", proven=False)
    assert served.open() is None
    served.proof = proof(zip_h1="h1:another")
    assert served.open() is None
    served.proof = proof()
    assert served.open() == served.open(sha256=SHA) == b"zip"
    assert served.open(sha256=OTHER_SHA) is None
    served.proof = None
    served.add_uncommitted(FileKind.ZIP, b"zip", proven=True)
    assert served.open() == b"zip"


def test_private_module_is_never_served(served: ServedFiles) -> None:
    served.add_stored(FileKind.ZIP, b"zip", proven=True, module=SECRET)
    served.add_uncommitted(FileKind.ZIP, b"zip", proven=True, module=SECRET)
    assert served.open(module=SECRET) is None


def test_unreadable_copy_is_skipped(served: ServedFiles) -> None:
    served.add_stored(FileKind.ZIP, b"zip", proven=True)
    served.add_stored(FileKind.ZIP, b"zip too", proven=True)
    peer_files = served.peer_files

    def fail_first(stored: StoredFile) -> int:
        if stored is served.stored[0]:
            raise StoreError("it changed")
        return os.open(stored.path, os.O_RDONLY)

    peer_files._store.open_file = fail_first  # type: ignore[method-assign]
    file = peer_files.open_file(FileKey(WIDGET, FileKind.ZIP), None)
    assert file is not None
    with file:
        assert file.read(0, file.size) == b"zip too"


def test_info_is_reduced_to_version_and_time_and_needs_a_verified_mod(served: ServedFiles) -> None:
    served.add_stored(FileKind.INFO, INFO_BODY, proven=False)
    assert served.metadata(INFO) is None
    served.add_stored(FileKind.MOD, b"module m\n", proven=True)
    info = b'{"Version":"v1.0.0","Time":"2024-01-02T03:04:05Z"}'
    assert served.metadata(INFO) == served.metadata(MOD) == MetadataFiles(info, b"module m\n")


def test_info_is_also_served_if_the_record_is_cached(served: ServedFiles) -> None:
    served.add_uncommitted(FileKind.INFO, INFO_BODY, proven=False)
    served.proof = proof()
    assert served.metadata(INFO) == MetadataFiles(b'{"Version":"v1.0.0","Time":"2024-01-02T03:04:05Z"}', None)
    assert served.metadata(MOD) is None


def test_malformed_info_is_omitted(served: ServedFiles) -> None:
    served.add_stored(FileKind.INFO, b"<!DOCTYPE html>", proven=False)
    served.add_stored(FileKind.MOD, b"module m\n", proven=True)
    assert served.metadata(MOD) == MetadataFiles(None, b"module m\n")


def test_mod_too_large_for_a_metadata_reply_is_omitted(served: ServedFiles) -> None:
    served.add_stored(FileKind.MOD, b"module m\n" + bytes(MAX_METADATA), proven=True)
    assert served.metadata(MOD) is None
    assert len(served.open(FileKind.MOD)) > MAX_METADATA  # It can still be downloaded as a file.


async def test_proof_is_looked_up_in_parallel_with_the_fetch(tmp_path: Path) -> None:
    served = ServedFiles(tmp_path)
    lookup_started = trio.Event()

    class Lookup:
        async def wait(self) -> None:
            await trio.lowlevel.checkpoint()

    def start(_module: ModuleVersion) -> Lookup:
        lookup_started.set()
        return Lookup()

    async def fetch(key: FileKey) -> None:
        await lookup_started.wait()
        served.proof = SimpleNamespace(mod_h1="h1:right")
        served.add_uncommitted(key.kind, b"module example.com/widget\n", proven=True)

    served.start = start
    served.fetch = fetch
    with trio.fail_after(5):
        metadata = await served.peer_files.fetch_metadata(GetMetadata(WIDGET.path, WIDGET.version, MOD, False, 0, 0))
    assert metadata is not None
    assert metadata.files.mod == b"module example.com/widget\n"


@pytest.mark.parametrize("is_recorded", [True, False])
async def test_changed_file_is_verified_again_only_if_its_record_is_cached(
    served: ServedFiles, *, is_recorded: bool
) -> None:
    """The record may have been lost with part of the data directory. A peer's request must not cause a lookup."""
    served.add_stored(FileKind.MOD, b"module m\n", proven=True)
    served.proof = proof() if is_recorded else None
    peer_files, requests = served.peer_files, []

    async def get(request) -> None:
        await trio.lowlevel.checkpoint()
        requests.append((request.key.kind, request.cached_only))

    def changed(_stored: StoredFile) -> int:
        raise StoreError("it changed")

    peer_files._store.open_file = changed  # type: ignore[method-assign]
    peer_files._fetcher.get = get  # type: ignore[assignment,method-assign]
    assert await peer_files.reverify(WIDGET) is is_recorded
    assert requests == [(FileKind.MOD, True)] * is_recorded

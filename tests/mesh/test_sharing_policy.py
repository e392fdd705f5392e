"""Tests for what may be requested from peers and uploaded to them."""

from __future__ import annotations

from pathlib import Path

import pytest

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.sharing_policy import OPEN_ACCESS, SharingPolicy
from p2pmods.store.trust.evidence import FromModuleCache, FromPeer, FromUpstream, Pin, Source, SourceKind, SumdbProof
from p2pmods.store.types import StoredFile
from tests.privacy import FixedPrivacy
from tests.world import WIDGET

SECRET = ModuleVersion("corp.example/secret", "v1.0.0")
PROOF = SumdbProof("sum.example.org", 0, 1)
OTHER_PROOF = SumdbProof("sum.corp.example", 0, 1)


def policy() -> SharingPolicy:
    return SharingPolicy("sum.example.org", FixedPrivacy("corp.example"), OPEN_ACCESS, is_public=True)


def stored(*evidence: object, module: ModuleVersion = WIDGET, kind: FileKind = FileKind.ZIP) -> StoredFile:
    source = Source(SourceKind.UPSTREAM, "upstream", 0.0)
    key = FileKey(module, kind)
    return StoredFile(key, Path("x"), 3, "00" * 32, "h1:x", source, evidence, "f")  # type: ignore[arg-type]


def test_public_paths_may_be_requested() -> None:
    assert policy().may_ask("example.org/a")
    assert not policy().may_ask("corp.example/secret")


@pytest.mark.parametrize("kind", [FileKind.MOD, FileKind.ZIP])
def test_verified_files_may_be_shared(kind: FileKind) -> None:
    assert policy().may_upload(stored(FromUpstream("u"), PROOF, kind=kind))


@pytest.mark.parametrize(
    "evidence",
    [(), (FromUpstream("u"),), (FromModuleCache("m"),), (FromPeer("p"),), (Pin("go.sum"),), (OTHER_PROOF,)],
    ids=lambda evidence: "".join(type(item).__name__ for item in evidence) or "none",
)
def test_unverified_files_are_not_shared(evidence: tuple[object, ...]) -> None:
    assert not policy().may_upload(stored(*evidence))


def test_private_files_are_not_shared_even_if_verified() -> None:
    assert not policy().may_upload(stored(PROOF, module=SECRET))


def test_info_is_never_shared_by_itself() -> None:
    assert not policy().may_upload(stored(PROOF, kind=FileKind.INFO))


def test_nothing_is_shared_while_paused() -> None:
    paused = policy()
    paused.network.set_paused(True)
    assert not paused.may_upload(stored(PROOF))
    assert paused.may_ask("example.org/a")

"""Which files may be stored and served, and on what evidence. See "Evidence" in docs/SECURITY.md."""

from __future__ import annotations

from dataclasses import replace

import pytest

from p2pmods.base.errors import HashMismatch, MalformedData
from p2pmods.go.gomod.modfile import MAX_GO_MOD
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.trust.evidence import (
    FromModuleCache,
    FromPeer,
    FromPublisher,
    FromUpstream,
    Pin,
    Source,
    SourceKind,
    SumdbProof,
    evidence_from_json,
    evidence_to_json,
    is_proven,
)
from p2pmods.store.trust.file_verification import (
    CheckedFile,
    ExpectedHash,
    NeedsProof,
    VerifiedFile,
    admit,
    check_info,
    check_mod,
)

WIDGET = ModuleVersion("example.org/widget", "v1.0.0")
MOD = check_mod(FileKey(WIDGET, FileKind.MOD), b"module example.org/widget\n")
INFO = check_info(FileKey(WIDGET, FileKind.INFO), b'{"Version":"v1.0.0"}')
PROOF = SumdbProof("sum.example.org", 7, 99)
PIN = Pin("/src/go.sum")
H1 = str(MOD.h1)


def source(kind: SourceKind) -> Source:
    return Source(kind, "there", 1.0)


def test_only_the_checks_can_construct_checked_and_verified_files() -> None:
    verified = admit(MOD, source(SourceKind.UPSTREAM), [])
    with pytest.raises(TypeError, match="must be created by a check"):
        CheckedFile(MOD.key, 1, "", H1, object())
    with pytest.raises(TypeError, match="must be created by admit"):
        VerifiedFile(MOD, source(SourceKind.PEER), (PROOF,), object())
    with pytest.raises((ValueError, TypeError), match="seal"):  # The type depends on the Python version.
        replace(MOD, sha256="that of other bytes")
    with pytest.raises((ValueError, TypeError), match="seal"):
        replace(verified, evidence=(PROOF,))


@pytest.mark.parametrize(
    ("kind", "evidence"),
    [
        (SourceKind.UPSTREAM, FromUpstream("there")),
        (SourceKind.VCS, FromUpstream("there")),
        (SourceKind.MODULE_CACHE, FromModuleCache("there")),
        (SourceKind.PUBLISHED, FromPublisher("there")),
    ],
)
def test_file_from_a_trusted_source_is_admitted_but_unproven(
    kind: SourceKind, evidence: FromUpstream | FromModuleCache | FromPublisher
) -> None:
    verified = admit(MOD, source(kind), [])
    assert verified.evidence == (evidence,)
    assert not verified.proven
    assert admit(MOD, source(kind), [ExpectedHash(H1, PROOF)]).proven


@pytest.mark.parametrize("kind", [SourceKind.PEER, SourceKind.STORE])
def test_file_from_any_other_source_needs_an_expected_hash(kind: SourceKind) -> None:
    with pytest.raises(NeedsProof):
        admit(MOD, source(kind), [])
    assert admit(MOD, source(kind), [ExpectedHash(H1, PROOF)]).evidence == (PROOF,)


def test_info_from_a_peer_is_admitted_but_never_proven() -> None:
    assert admit(INFO, source(SourceKind.PEER), []).evidence == (FromPeer("there"),)
    assert not admit(INFO, source(SourceKind.PEER), [ExpectedHash(H1, PROOF)]).proven


def test_pin_does_not_satisfy_require_proof() -> None:
    for statements in ([], [ExpectedHash(H1, PIN)]):
        with pytest.raises(NeedsProof):
            admit(MOD, source(SourceKind.UPSTREAM), statements, require_proof=True)
    assert admit(MOD, source(SourceKind.UPSTREAM), [ExpectedHash(H1, PROOF)], require_proof=True).proven
    assert admit(INFO, source(SourceKind.UPSTREAM), [], require_proof=True)


def test_any_mismatching_hash_is_reported_even_if_another_matches() -> None:
    with pytest.raises(HashMismatch, match="pin"):
        admit(MOD, source(SourceKind.UPSTREAM), [ExpectedHash(H1, PROOF), ExpectedHash("h1:other", PIN)])


def test_info_with_the_wrong_version_and_invalid_go_mod_are_rejected() -> None:
    with pytest.raises(MalformedData, match=r"expected v1\.0\.0"):
        check_info(INFO.key, b'{"Version":"v1.0.1"}')
    for page in (b"<html>sign in</html>", b"// module example.org/widget\n", b""):
        with pytest.raises(MalformedData, match="missing module directive"):
            check_mod(MOD.key, page)
    with pytest.raises(MalformedData, match="more than"):
        check_mod(MOD.key, b"module example.org/widget\n".ljust(MAX_GO_MOD + 1))


@pytest.mark.parametrize(
    "item", [PROOF, PIN, FromUpstream("u"), FromModuleCache("d"), FromPeer("n"), FromPublisher("p")]
)
def test_evidence_round_trips_and_only_a_sumdb_proof_is_proven(
    item: SumdbProof | Pin | FromUpstream | FromModuleCache | FromPeer | FromPublisher,
) -> None:
    assert evidence_from_json(evidence_to_json(item)) == item
    assert is_proven((item,)) is (item is PROOF)


@pytest.mark.parametrize(
    "data", [{}, {"kind": "rumour"}, {"kind": "pin"}, {"kind": "pin", "origin": "", "proven": 1}]
)
def test_malformed_evidence_is_rejected(data: dict[str, object]) -> None:
    with pytest.raises(MalformedData):
        evidence_from_json(data)

"""A manifest is trusted only with valid node signatures, and only for its own module version."""

from __future__ import annotations

import base64

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.base.errors import MalformedData
from p2pmods.go.gomod.h1 import h1_text
from p2pmods.go.gomod.module import FileKind, ModuleVersion
from p2pmods.go.sumdb.note import make_signer
from p2pmods.protocol.identity.key import node_id
from p2pmods.store.trust.manifest import Manifest, SignedManifest, Signers, open_manifest, sign_manifest
from tests.store.trust.signed_manifest import ANN, BOB, LIB, SIGNED, TEXT


def test_signatures_on_the_same_text_are_merged() -> None:
    both = SIGNED.merge_signatures(sign_manifest(TEXT, BOB))
    opened = open_manifest(both.note, LIB)
    assert opened == both
    assert set(opened.signatures) == {node_id(ANN), node_id(BOB)}
    assert (opened.manifest.h1(FileKind.MOD), opened.manifest.h1(FileKind.ZIP)) == (TEXT.mod_h1, TEXT.zip_h1)
    assert opened.manifest.h1(FileKind.INFO) is None


def test_untrusted_signatures_cannot_displace_a_trusted_one() -> None:
    def sign(keys: range) -> SignedManifest:
        signed = [sign_manifest(TEXT, Ed25519PrivateKey.from_private_bytes(bytes([key]) * 32)) for key in keys]
        return SignedManifest(TEXT, {name: line for manifest in signed for name, line in manifest.signatures.items()})

    named = Signers(frozenset({node_id(ANN)}))
    many = sign(range(10, 110)).merge_signatures(SIGNED, named).merge_signatures(sign(range(110, 210)), named)
    assert node_id(ANN) in open_manifest(many.note, LIB).signatures


def test_manifest_may_cover_only_the_go_mod() -> None:
    short = Manifest(LIB, TEXT.mod_h1, None)
    assert open_manifest(sign_manifest(short, ANN).note, LIB).manifest == short
    assert not short.contradicts(TEXT)
    assert Manifest(LIB, TEXT.zip_h1 or "", None).contradicts(TEXT)


def test_signatures_from_other_key_types_are_ignored() -> None:
    witness = make_signer("example.com/witness", b"\7" * 32).sign(TEXT.text).rpartition(b"\n\n")[2]
    other = f"— {node_id(BOB)} {base64.b64encode(bytes(2432)).decode()}\n".encode()  # a different key type
    assert open_manifest(SIGNED.note + witness + other, LIB) == SIGNED
    with pytest.raises(MalformedData, match="not signed by any node"):
        open_manifest(TEXT.text + b"\n" + witness, LIB)


def test_a_key_that_signs_twice_counts_once() -> None:
    line = SIGNED.note.rpartition(b"\n\n")[2]
    assert open_manifest(SIGNED.note + line, LIB) == SIGNED


def lines(*which: int) -> bytes:
    text = SIGNED.note.splitlines(keepends=True)
    return b"".join(text[number] for number in which)


@pytest.mark.parametrize(
    "note",
    [
        b"",
        SIGNED.note[:-1],
        SIGNED.note[:-20],
        SIGNED.note[10:],
        lines(0, 2, 1, 3, 4),
        lines(1, 2, 3, 4),
        lines(0, 1, 3, 4),
        SIGNED.note.replace(b"v1.2.0 ", b"v1.3.0 "),
        SIGNED.note.replace(h1_text(b"\2" * 32).encode(), h1_text(b"\3" * 32).encode()),
        SIGNED.note.replace(b"\n", b"\r\n"),
        SIGNED.note + lines(4) * 10_000,
        sign_manifest(TEXT, BOB).note.replace(node_id(BOB).encode(), node_id(ANN).encode()),
        b"\xff" * 100,
    ],
)
def test_tampered_note_is_rejected(note: bytes) -> None:
    with pytest.raises(MalformedData):
        open_manifest(note, LIB)


@pytest.mark.parametrize(
    "text",
    [
        b"p2pmods manifest v2\n" + TEXT.text.partition(b"\n")[2],
        TEXT.text + TEXT.text.splitlines(keepends=True)[1],
        b"\n",
        b"p2pmods manifest v1\n",
        TEXT.text.replace(b"h1:", b"h2:"),
        Manifest(ModuleVersion("git.corp.example/other", "v1.2.0"), TEXT.mod_h1, TEXT.zip_h1).text,
        Manifest(ModuleVersion(LIB.path, "v1.2.1"), TEXT.mod_h1, TEXT.zip_h1).text,
    ],
)
def test_validly_signed_but_wrong_text_is_rejected(text: bytes) -> None:
    note = make_signer(node_id(ANN), bytes([1]) * 32).sign(text)
    with pytest.raises(MalformedData):
        open_manifest(note, LIB)


def test_only_listed_signers_are_trusted_when_some_are_listed() -> None:
    assert Signers().is_satisfied_by({"anybody"})
    assert not Signers().is_satisfied_by(set())
    named = Signers(frozenset({"ann", "bob", "cid"}), required=2)
    assert not named.is_satisfied_by({"ann", *map(str, range(100))})
    assert named.is_satisfied_by({"ann", "cid"})

"""Of two files with the same name, the one with stronger evidence is kept, in the order of docs/SECURITY.md."""

from __future__ import annotations

import re
from itertools import pairwise
from pathlib import Path

from p2pmods.store.trust.evidence import (
    FromModuleCache,
    FromPeer,
    FromPublisher,
    FromUpstream,
    Pin,
    Signed,
    Source,
    SourceKind,
    SumdbProof,
)
from p2pmods.store.trust.file_verification import ExpectedHash, admit, check_mod
from p2pmods.store.trust.manifest import Signers
from p2pmods.store.types import evidence_strength
from tests.store.opening import open_store
from tests.store.samples import key

SIGNED = Signed(("ann",))
EVIDENCE_OF_EACH_KIND = (
    SumdbProof("x", 1, 2),
    Pin("go.sum"),
    SIGNED,
    FromUpstream("x"),
    FromModuleCache("x"),
    FromPublisher("ann"),
    FromPeer("ann"),
)


def test_evidence_strength_matches_the_manual() -> None:
    manual = (Path(__file__).parents[2] / "docs" / "SECURITY.md").read_text()
    table = manual.partition("\n## Evidence\n")[2].partition("\n## ")[0]
    ranks = {item.kind: evidence_strength((item,)) for item in EVIDENCE_OF_EACH_KIND}
    order = [ranks[kind] for kind in re.findall(r"^\| `(\S+)` \|", table, re.MULTILINE)]
    assert len(order) == len(EVIDENCE_OF_EACH_KIND)
    assert all(stronger > weaker for stronger, weaker in pairwise([*order, evidence_strength(())]))


def test_untrusted_signature_has_no_strength() -> None:
    others = Signers(frozenset({"bob"}))
    assert evidence_strength((SIGNED,), others) == 0
    assert evidence_strength((SIGNED, FromUpstream("x")), others) == evidence_strength((FromUpstream("x"),))


def test_signed_file_is_kept_only_while_its_signer_is_trusted(data, request) -> None:
    signers = Signers()
    store = open_store(data, signers=lambda: signers)
    request.addfinalizer(store.close)
    name = key("mod")
    first, second = (f"module {name.module.path}\n// {word}\n".encode() for word in ("signed", "other"))
    checked = check_mod(name, first)
    source = Source(SourceKind.PEER, "ann", 1.0)
    store.commit(admit(checked, source, [ExpectedHash(checked.h1 or "", SIGNED)]), first)
    other = admit(check_mod(name, second), Source(SourceKind.UPSTREAM, "x", 2.0), [])
    assert store.commit(other, second).h1 == checked.h1
    signers = Signers(frozenset({"bob"}))
    assert store.commit(other, second).h1 == other.file.h1

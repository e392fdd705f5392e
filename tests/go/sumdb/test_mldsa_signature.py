"""The public database signs each tree head with two keys, and the `go` command requires both signatures."""

from __future__ import annotations

import base64
from pathlib import Path

from p2pmods.go.gomod.gosumdb import PUBLIC_KEY
from p2pmods.go.sumdb.mldsa_signature import SECOND_KEYS, is_signed
from p2pmods.go.sumdb.note import has_all_signatures, parse_verifier
from p2pmods.go.sumdb.tlog import open_head

NOTE = (Path(__file__).parent / "vectors" / "public_head.txt").read_bytes()  # Exactly as the database served it.
PUBLIC = parse_verifier(PUBLIC_KEY)
FIRST, SECOND = NOTE.splitlines(keepends=True)[-2:]


def test_both_signatures_of_the_public_database_are_kept() -> None:
    witness = "— witness ".encode() + base64.b64encode(bytes(99)) + b"\n"
    assert open_head(NOTE + witness, PUBLIC).note == NOTE
    assert has_all_signatures(NOTE, PUBLIC)


def test_a_wrong_second_signature_is_dropped() -> None:
    text = NOTE.removesuffix(SECOND)
    for at in (60, 500, len(SECOND) - 20):  # Offsets in the timestamp and in the signature itself.
        forged = SECOND[:at] + (b"B" if SECOND[at : at + 1] == b"A" else b"A") + SECOND[at + 1 :]
        assert open_head(text + forged, PUBLIC).note == text
    assert not has_all_signatures(text, PUBLIC)


def test_second_signature_is_invalid_for_another_tree() -> None:
    key, text = SECOND_KEYS[PUBLIC_KEY], NOTE.partition(b"\n\n")[0] + b"\n"
    signature = base64.b64decode(SECOND.split(b" ")[2])[4:]
    assert is_signed(PUBLIC.name, key, text, signature)
    size = text.split(b"\n")[1]
    assert not is_signed(PUBLIC.name, key, text.replace(size, b"%d" % (int(size) + 1)), signature)
    assert not is_signed(PUBLIC.name, key, text + b"more\n", signature)

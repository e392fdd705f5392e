"""Go's own note package can verify a manifest. The `go` command downloads that package for the test."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from p2pmods.protocol.identity.key import node_id
from tests.store.trust.signed_manifest import ANN, BOB, SIGNED, TEXT

pytestmark = [pytest.mark.live, pytest.mark.go]

GONOTE = Path(__file__).parents[1] / "store" / "trust" / "gonote"


def open_with_go(note: bytes, *nodes: str) -> subprocess.CompletedProcess[bytes]:
    environment = {**os.environ, "GOWORK": "off"}
    return subprocess.run(["go", "run", ".", *nodes], cwd=GONOTE, env=environment, input=note, capture_output=True)


def test_a_manifest_opens_for_the_node_that_signed_it() -> None:
    result = open_with_go(SIGNED.note, node_id(ANN), node_id(BOB))
    assert result.stdout == f"{node_id(ANN)}\n".encode() + TEXT.text, result.stderr
    assert b"note has no verifiable signatures" in open_with_go(SIGNED.note, node_id(BOB)).stderr

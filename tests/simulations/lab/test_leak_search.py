"""Tests that the leak search finds a name in every encoding, at any position in the captured data."""

from __future__ import annotations

import base64
import binascii
from typing import TYPE_CHECKING

import pytest

from simulations.lab.leak_search import count, text_needles

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

PATH = "code.example.org/secret/library"
NEEDLES = {"sent": text_needles(PATH), "other": text_needles("code.example.org/secret/other")}


@pytest.mark.parametrize("before", range(3))
@pytest.mark.parametrize("encode", [bytes, binascii.hexlify, base64.b64encode, base64.urlsafe_b64encode])
def test_only_the_name_that_was_sent_is_found(before: int, encode: Callable[[bytes], bytes], tmp_path: Path) -> None:
    file = tmp_path / "packets"
    file.write_bytes(encode(b"\xfb" * before + PATH.encode() + b"@v1.4.0 and more"))
    assert count(file, NEEDLES) == {"sent": 1, "other": 0}


def test_missing_capture_file_has_no_matches(tmp_path: Path) -> None:
    assert count(tmp_path / "none", NEEDLES) == {"sent": 0, "other": 0}

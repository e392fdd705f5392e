"""Tests that `p2pmods hash` prints Go's h1 hash of a module zip, or the reason why the zip is invalid."""

from __future__ import annotations

import io
import json
import zipfile
from typing import TYPE_CHECKING

import pytest

from tests.cli.runner import p2pmods_in_process

if TYPE_CHECKING:
    from pathlib import Path

MODULE = "example.com/hello@v1.0.0"
# test_hash_matches_dirhash computes dirhash.HashZip of these two files independently.
FILES = {"go.mod": b"module example.com/hello\n", "hello.go": b"package hello\n"}


@pytest.fixture
def zip_file(tmp_path: Path) -> Path:
    path = tmp_path / "m.zip"
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in FILES.items():
            archive.writestr(zipfile.ZipInfo(f"{MODULE}/{name}"), data)
    path.write_bytes(buffer.getvalue())
    return path


def test_hash_matches_dirhash(zip_file: Path) -> None:
    import base64
    import hashlib

    lines = "".join(f"{hashlib.sha256(data).hexdigest()}  {MODULE}/{name}\n" for name, data in sorted(FILES.items()))
    want = "h1:" + base64.b64encode(hashlib.sha256(lines.encode()).digest()).decode()
    assert p2pmods_in_process("hash", zip_file).out == want + "\n"
    assert p2pmods_in_process("hash", zip_file, MODULE).out == want + "\n"
    assert json.loads(p2pmods_in_process("hash", zip_file, "--json").out)["h1"] == want


def test_a_zip_of_another_module_is_refused(zip_file: Path) -> None:
    done = p2pmods_in_process("hash", zip_file, "example.com/other@v1.0.0")
    assert done.status == 1
    assert done.out == ""
    assert "invalid module zip" in done.err


@pytest.mark.parametrize("content", [b"", b"PK", b"<html>login</html>" * 100])
def test_invalid_zip_is_rejected_with_a_reason(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "x.zip").write_bytes(content)
    done = p2pmods_in_process("hash", tmp_path / "x.zip")
    assert done.status == 1
    assert len(done.err.splitlines()) == 1


def test_missing_file_is_named_in_the_error(tmp_path: Path) -> None:
    done = p2pmods_in_process("hash", tmp_path / "none.zip")
    assert done.status == 1
    assert "none.zip" in done.err
    assert p2pmods_in_process("hash", tmp_path).status == 1

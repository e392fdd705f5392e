"""SSL_CERT_FILE and SSL_CERT_DIR are honored exactly where the `go` command honors them."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import pytest

from p2pmods.sources.upstream.net.tls import cert_locations

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.posix("a script with a #! line")
@pytest.mark.parametrize(
    ("version", "platform", "is_honored"),
    [
        ("go1.26.8", "linux", True),
        ("go1.26.8", "darwin", False),
        ("go1.26.8 X:nodwarf5", "win32", False),
        ("go1.27rc1", "darwin", True),
        ("go1.100.0", "win32", True),
        ("devel", "darwin", True),
    ],
)
def test_cert_variables_are_honored_depending_on_go_version_and_platform(
    tmp_path: Path, version: str, platform: str, is_honored: bool
) -> None:
    (tmp_path / "go").write_text(f"#!/bin/sh\necho '{json.dumps({'GOVERSION': version})}'\n")
    (tmp_path / "go").chmod(0o700)
    for variables in ({"SSL_CERT_FILE": "/ca.pem"}, {"SSL_CERT_DIR": "/certs"}):
        found = cert_locations({"PATH": str(tmp_path), **variables}, platform)
        assert found == (
            (variables.get("SSL_CERT_FILE", ""), variables.get("SSL_CERT_DIR", "")) if is_honored else ("", "")
        )

"""SSL_CERT_FILE and SSL_CERT_DIR name the trusted certificates where they do so for go."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import pytest

from p2pmods.upstream.net.tls import named_roots

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.posix("a script with a #! line")
@pytest.mark.parametrize(
    ("version", "platform", "counts"),
    [
        ("go1.26.8", "linux", True),
        ("go1.26.8", "darwin", False),
        ("go1.26.8 X:nodwarf5", "win32", False),
        ("go1.27rc1", "darwin", True),
        ("go1.100.0", "win32", True),
        ("devel", "darwin", True),
    ],
)
def test_the_go_command_here_says_whether_named_certificates_count(
    tmp_path: Path, version: str, platform: str, counts: bool
) -> None:
    (tmp_path / "go").write_text(f"#!/bin/sh\necho '{json.dumps({'GOVERSION': version})}'\n")
    (tmp_path / "go").chmod(0o700)
    for named in ({"SSL_CERT_FILE": "/ca.pem"}, {"SSL_CERT_DIR": "/certs"}):
        found = named_roots({"PATH": str(tmp_path), **named}, platform)
        assert found == ((named.get("SSL_CERT_FILE", ""), named.get("SSL_CERT_DIR", "")) if counts else ("", ""))

"""A user whose logins come from netrc and GOAUTH."""

from __future__ import annotations

import json
import os
import sys
from typing import TYPE_CHECKING, Any

from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.proxy.client import ProxyClient
from tests.privacy import allow_all
from tests.sources.upstream.world import QUICK

if TYPE_CHECKING:
    from pathlib import Path

    import trustme


class User:
    """A user with a home directory, a GOAUTH setting, and helper programs that record how they were run."""

    def __init__(self, home: Path, authority: trustme.CA) -> None:
        self.home = home
        authority.cert_pem.write_to_path(str(home / "ca.pem"))
        self.environ = {
            "HOME": str(home),
            "NETRC": str(home / "netrc"),
            "PATH": f"{home}{os.pathsep}{os.environ['PATH']}",
            "SSL_CERT_FILE": str(home / "ca.pem"),
        }
        self.goauth = ""

    def program(self, name: str, text: str) -> None:
        """Install a Python program whose body is `text`.

        In it, `say(URL, VALUE)` prints an Authorization header, and `url` and `stdin` are its input.
        """
        file = self.home / name
        file.write_text(
            f"#!{sys.executable}\nimport json, sys\n"
            "def say(url, value): print(f'{url}\\n\\nAuthorization: {value}\\n')\n"
            "url = sys.argv[-1] if sys.argv[-1].startswith('https:') else ''\n"
            "stdin = sys.stdin.read()\n"
            f"print(json.dumps([sys.argv[1:], stdin]), file=open({str(file)!r} + '.runs', 'a'))\n{text}\n"
        )
        file.chmod(0o700)

    def runs(self, name: str) -> list[Any]:
        file = self.home / f"{name}.runs"
        return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []

    def client(self) -> ProxyClient:
        return ProxyClient(
            HostReachability(), clearance=allow_all, limits=QUICK, environ=self.environ, goauth=lambda: self.goauth
        )

"""A Git host that counts the bytes that it sends, and the machines that use it."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from simulations.virtual.git_repos import GitHost
from tests.scripts import require_git

if TYPE_CHECKING:
    from pathlib import Path

LIB = "github.com/corp/lib"
MODULES = (LIB, f"{LIB}/api", f"{LIB}/sdk")
# Stands in for SSH. It refuses a client that has no $TOKEN.
_SSH = """
[ "$TOKEN" ] || { echo 'Permission denied' >&2; exit 255; }
for command; do :; done
sh -c "$command" | tee -a "$SENT"
"""


class MeteredHost(GitHost):
    """Serves the repository LIB, in which each of MODULES has the version v1.0.0."""

    def __init__(self, root: Path) -> None:
        require_git()
        super().__init__(root)
        (root / "ssh").write_text(_SSH)
        (root / "sent").touch()
        files = {f".{path.removeprefix(LIB)}/go.mod": f"module {path}\n\ngo 1.21\n" for path in MODULES}
        self.repository = self.commit(LIB, {**files, "p/p.go": "package p\n"}, "v1.0.0", "api/v1.0.0", "sdk/v1.0.0")

    def take_sent(self) -> bytes:
        """Return what the host has sent since the last call."""
        sent = (self.root / "sent").read_bytes()
        (self.root / "sent").write_bytes(b"")
        return sent

    @property
    def extra_env(self) -> dict[str, str]:
        return {
            "GIT_CONFIG_COUNT": "1",
            "GIT_CONFIG_KEY_0": f"url.ssh://127.0.0.1{self.root}/.insteadOf",
            "GIT_CONFIG_VALUE_0": "https://",
            "GIT_SSH_COMMAND": f"sh {self.root}/ssh",
            "GIT_SSH_VARIANT": "ssh",
            "HTTPS_PROXY": "http://127.0.0.1:9",  # After a refusal, `go` requests the repository's URL itself.
            "SENT": str(self.root / "sent"),
        }

    def machine(self, name: str, **environ: str) -> dict[str, str]:
        """Return the environment of a user whose home directory is also a module."""
        home = self.root.parent / name
        home.mkdir(exist_ok=True)
        (home / "go.mod").write_text("module app\n\ngo 1.21\n")
        settings = {"GOPRIVATE": "github.com", "GOPROXY": "off", "GOFLAGS": "-modcacherw"}
        paths = {"PATH": os.environ["PATH"], "HOME": str(home), "GOMODCACHE": str(home / "_mod")}
        return {**self.extra_env, **settings, **paths, "TOKEN": "t0ken", **environ}


async def go(environ: dict[str, str], *arguments: str) -> str:
    """Run `go` in the home directory, and return its output."""
    done = await trio.run_process(["go", *arguments], env=environ, cwd=environ["HOME"], capture_stdout=True)
    return done.stdout.decode()


async def tunnel(port: int, client: trio.SocketStream) -> None:
    """Act as a web proxy for which every host is at `port`."""

    async def copy(source: trio.SocketStream, target: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            async for data in source:
                await target.send_all(data)
        nursery.cancel_scope.cancel()

    await client.receive_some()
    await client.send_all(b"HTTP/1.1 200 OK\r\n\r\n")
    async with await trio.open_tcp_stream("127.0.0.1", port) as server, trio.open_nursery() as nursery:
        nursery.start_soon(copy, client, server)
        nursery.start_soon(copy, server, client)

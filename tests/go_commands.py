"""Write small projects and run the real `go` command in them, without the wrapper."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.builds.sessions import client_process
from p2pmods.go.gomod.module import FileKey, FileKind
from tests.sessions import sums
from tests.world import WIDGET

if TYPE_CHECKING:
    from pathlib import Path

CLIENT = """
import os, socket, sys
name, port, path, how = sys.argv[1:]
open("/proc/self/comm", "w").write(name)
with socket.socket() as sock:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, bytes([1, 0, 0, 0, 0, 0, 0, 0]))
    sock.bind(("127.0.0.9", int(port)))
    sock.connect(("127.0.0.1", int(os.environ["GOPROXY"].rpartition(":")[2])))
    if how == "nobody":
        os.setuid(65534)
    if how == "container":
        os.chroot(".")
    sock.sendall(b"GET /%s HTTP/1.1\\r\\nHost: 127.0.0.1\\r\\n\\r\\n" % path.encode())
    if how != "gone":
        print(sock.recv(12).split()[1].decode())
"""
WRONG_GO_SUM = f"{WIDGET.path} {WIDGET.version}/go.mod h1:{'A' * 43}=\n"
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="/proc")
HIDDEN_GO = {"group": "newgrp", "name": "not named", "sandbox": "sandbox"}  # with a word from the cause


def go_env(go: Path, *arguments: str) -> str:
    return subprocess.run([go, "env", *arguments], check=True, capture_output=True, text=True).stdout.strip()


def project(world, modules, name="project", go="1.21", go_sum=None):
    directory = world.directory / name
    directory.mkdir()
    requires = "".join(f"require {module.path} {module.version}\n" for module in modules)
    (directory / "go.mod").write_text(f"module example.com/main\n\ngo {go}\n\n{requires}")
    (directory / "go.sum").write_text(sums(world, modules) if go_sum is None else go_sum)
    (directory / "a.go").write_text("package a\n" + "".join(f'import _ "{module.path}"\n' for module in modules))
    return directory


async def go(node, directory, line, *, program=("go",), check=True, **extra_env):
    """Run the `go` command in `directory`, with a separate module cache for each directory."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("GO")}
    env |= {"GOPROXY": node.node.url, "GOMODCACHE": f"{directory}-cache", "GOFLAGS": "-modcacherw", "GOENV": "off"}
    sumdb = node.node.config.sumdb
    env |= {"GOSUMDB": sumdb.verifier_key if sumdb else "off", "GOPATH": f"{directory}-gopath"}
    env |= {"GOTOOLCHAIN": "local", "GOMAXPROCS": "2", **extra_env}
    command = [*program, *line.split()]
    result = await trio.run_process(
        command, env=env, cwd=directory, capture_stdout=True, capture_stderr=True, check=False
    )
    assert result.returncode == 0 or not check, result.stderr
    return result


async def commands(node):
    return (await node.status())["commands"]


async def request_as_process(node, directory, name="go", how="plain", port=0):
    """Request WIDGET's go.mod from a fake client, and return the status."""
    line = f"{name} {port} {FileKey(WIDGET, FileKind.MOD).url_path} {how}"
    return int((await go(node, directory, line, program=(sys.executable, "-ISc", CLIENT))).stdout or 0)


def link_to_go(link):
    """Link to the toolchain's own `go`, because the one on PATH may be a launcher."""
    root = subprocess.check_output(["go", "env", "GOROOT"], text=True).strip()
    link.symlink_to(f"{root}/bin/go")
    return str(link)


def hidden_go(how, directory, monkeypatch):
    """Return the command line of a `go` that the node cannot inspect."""
    if sys.platform != "linux":
        pytest.skip("/proc")
    if how == "name":
        return [link_to_go(directory / "golang")]
    if how == "sandbox":
        unshare = ["unshare", "--user", "--map-current-user"]
        if not shutil.which("unshare") or subprocess.run([*unshare, "true"], check=False).returncode:
            pytest.skip("needs user namespaces")
        return [*unshare, "go"]

    def unreadable(pid):  # Only root can change its group, and root may read every process.
        raise PermissionError(pid)

    monkeypatch.setattr(client_process, "_socket_inodes", unreadable)
    monkeypatch.setattr(os, "getegid", lambda: -1)
    return ["go"]


def run_go(project: Path, proxy: str, sumdb: str, *arguments: str) -> str:
    """Run `go` and return its stdout and stderr."""
    home = project.parent / "home"
    settings = {
        "HOME": home,
        "GOPATH": home / "go",
        "GOCACHE": home / "cache",
        "GOPROXY": proxy,
        "GOSUMDB": sumdb,
        "GOENV": "off",
        "GOTOOLCHAIN": "local",
        "GOFLAGS": "-modcacherw",
        "GOTELEMETRY": "off",
    }
    keep = {name: value for name, value in os.environ.items() if not name.startswith("GO")}
    environ = keep | {name: str(value) for name, value in settings.items()}
    process = subprocess.run(
        ["go", *arguments], cwd=project, env=environ, capture_output=True, text=True, timeout=120, check=False
    )
    return process.stdout + process.stderr

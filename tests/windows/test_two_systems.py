"""Common tasks on Windows, with a teammate on Linux. `.ci/windows` runs these tests."""

from __future__ import annotations

import os
import re
import socket
import subprocess
from functools import partial

import pytest
import trio

from p2pmods.go.gomod.module import ModuleVersion
from tests.windows.two_systems import COMMAND_TIMEOUT, LINUX, WINDOWS, open_lan

pytestmark = pytest.mark.wine


@pytest.fixture(scope="module")
def cable():
    """Connect this network namespace to a new one for the Linux machine, and yield the PID that owns the new one."""
    assert "WINEPREFIX" in os.environ, "run these tests with .ci/windows"
    assert "eth0" not in dict(socket.if_nameindex()).values()
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; cat"], **pipes) as other:
        other.stdout.readline()
        subprocess.check_call(f"ip link add eth0 type veth peer name eth0 netns {other.pid}".split())
        for pid, address in ((os.getpid(), WINDOWS), (other.pid, LINUX)):
            for command in ("link set lo up", f"address add {address}/24 dev eth0", "link set eth0 up"):
                subprocess.check_call(f"nsenter -n -t {pid} ip {command}".split())
        yield other.pid


@pytest.fixture
async def lan(tmp_path, cable):
    async with open_lan(tmp_path, cable) as opened:
        yield opened


async def test_nodes_discover_each_other_and_build_from_each_others_caches(lan):
    windows, linux = lan.windows, lan.linux
    modules = {machine: lan.publish(f"example.com/Of/{machine.name}", 2 << 20) for machine in (windows, linux)}
    async with windows.up() as output, linux.up():
        assert windows.path(windows.home / "data") in output
        for machine in (windows, linux):
            await machine.run("p2pmods", "setup", "--strict")
            await machine.run("go", "build", "./...", cwd=machine.project(*modules[machine]))
            await machine.status(lambda report: report["peers"])
        lan.uplink.cancel()
        for receiver, provider in ((windows, linux), (linux, windows)):
            await receiver.run("go", "build", "./...", cwd=receiver.project(*modules[provider]))
            status = (await receiver.run("p2pmods", "status", "--verbose")).out
            assert re.search(rf"go build \./\.\.\. .*Übung {provider.name} .*1 module from 1 teammate", status)
            assert re.search(r"2\.1 MB \(\d files\) from peers", status)
        await windows.run("p2pmods", "verify", "--all")
        await windows.run("p2pmods", "setup", "--undo")
        assert "127.0.0.1" not in (await windows.run("go", "env", "GOPROXY")).out


async def test_module_published_on_windows_builds_on_linux(lan):
    windows, linux, module = lan.windows, lan.linux, ModuleVersion("git.corp.example/lib", "v1.2.3")
    source = windows.write("my lib", {"go.mod": f"module {module.path}\n\ngo 1.21\n", "größe.go": "package lib\n"})
    windows.write("my lib/below", {"below.go": "package below\n"})
    async with windows.up(), linux.up():
        invitation = await linux.run("p2pmods", "swarm", "create", "office", "--private", "git.corp.example")
        await windows.run(*re.search(r"p2pmods swarm join \S+", invitation.out)[0].split())
        await windows.run("p2pmods", "publish", module.version, cwd=source)
        project = linux.project(module)
        built = await linux.run("p2pmods", "run", "--", "go", "build", "-mod=mod", f"{module.path}/...", cwd=project)
        assert "1 module from 1 teammate" in built.err
    unpacked = linux.home / "go/pkg/mod" / str(module)
    assert (unpacked / "größe.go").read_bytes() == b"package lib\r\n"
    assert (unpacked / "below/below.go").is_file()


async def test_guest_on_windows_needs_only_go(lan):
    teacher, student = lan.linux, lan.windows
    module, sums = lan.publish("example.com/Lesson")
    await teacher.run("p2pmods", "get", ".", cwd=teacher.project(module, sums))
    lan.uplink.cancel()
    async with teacher.up(), trio.open_nursery() as nursery:
        _, output = await teacher.start(nursery, "p2pmods", "share", until="GOPROXY=")
        project = student.project(module)
        await student.run("go", "build", "-mod=mod", cwd=project, GOPROXY=re.search(r"http://\S+", output)[0])
        nursery.cancel_scope.cancel()
    assert (project / "go.sum").read_text() == sums


async def test_export_and_import_work_in_both_directions(lan, tmp_path):
    windows, linux = lan.windows, lan.linux
    modules = {machine: lan.publish(f"example.com/Of/{machine.name}") for machine in (windows, linux)}
    for machine in (windows, linux):
        stick = tmp_path / f"Stick für {machine.name}"
        stick.mkdir()
        await machine.run("p2pmods", "export", stick, ".", cwd=machine.project(*modules[machine]))
    lan.uplink.cancel()
    for receiver, provider in ((windows, linux), (linux, windows)):
        await receiver.run("p2pmods", "import", tmp_path / f"Stick für {provider.name}")
        project = receiver.project(*modules[provider])
        (project / "go.bat").write_text("@exit /b 66\n")  # As a cloned repository might contain.
        built = await receiver.run("p2pmods", "run", "--", "go", "build", "./...", cwd=project)
        assert re.search("1 module from the local cache.*all verified", built.err)


async def test_a_node_runs_on_a_console_until_ctrl_c(lan):
    controller, replica = os.openpty()
    windows, shown = lan.windows, b""
    command = ["setsid", "--ctty", "--wait", *windows.command("p2pmods", "up")]
    options = {"stdin": replica, "stdout": replica, "stderr": replica, "env": windows.env | {"TERM": "xterm"}}
    with trio.fail_after(COMMAND_TIMEOUT), open(replica, "rb") as terminal:
        async with trio.lowlevel.FdStream(controller) as console, trio.open_nursery() as nursery:
            await nursery.start(partial(trio.run_process, command, **options))
            terminal.close()
            while b"ready" not in shown:
                shown += await console.receive_some()
            await console.send_all(b"\x03")
    assert "Jürgen".encode() in shown
    assert not (windows.home / "data" / "node.json").exists()

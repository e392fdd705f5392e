"""Tests for the commands against a real node, and on disk when no node is running."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import socket
import stat
import subprocess
import sys
import urllib.request
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.cli.client.control_api import find_node
from p2pmods.config.state.setup_record import SetupRecord, write_setup_record
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.proxy.ingest.limits import ProofLimits
from p2pmods.store.trust.evidence import SourceKind
from simulations.modzips import make_module_zip
from simulations.upstream_faults import late
from tests.cli.reports import is_one_error, row
from tests.cli.sandbox import COLOR, GREET, NEWER, Sandbox, read_until
from tests.polling import wait_until
from tests.scripts import script

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.slow


@pytest.fixture
def running_node(sandbox: Sandbox) -> Iterator[None]:
    """Run a node on the sandbox's data directory."""
    with sandbox.node():
        yield


@pytest.mark.posix("a variable before a command")
async def test_up_prints_its_settings_and_a_ready_line(sandbox: Sandbox) -> None:
    with sandbox.started("up") as process:
        lines = await trio.to_thread.run_sync(read_until, process, "ready ")
        url = lines[-1].removeprefix("ready ")
        assert url.startswith("http://127.0.0.1:")
        output = "\n".join(lines)
        assert "p2pmods run -- go build ./..." in output
        assert f"`P2PMODS_DATA={sandbox.data} p2pmods on`" in output
        assert sandbox.upstream.url in output
        node = json.loads((sandbox.data / "node.json").read_text())
        assert node["api"] == url
        assert node["pid"] == process.pid
        if os.name != "nt":
            assert stat.S_IMODE((sandbox.data / "node.json").stat().st_mode) == 0o600
        with urllib.request.urlopen(f"{url}/-/healthz") as response:  # noqa: ASYNC210
            assert response.status == 200
        process.terminate()
        assert process.wait(20) == 0
        assert not (sandbox.data / "node.json").exists()


def failure_report(stderr: str) -> str:
    """Return what p2pmods printed about missing modules, without the command's own output before it."""
    return stderr[stderr.rindex("p2pmods: cannot download ") :]


async def cached_modules(sandbox: Sandbox, env: dict[str, str]) -> str:
    """Return the row of `status` that counts the cached modules."""
    return row((await sandbox.p2pmods("status", "--verbose", **env)).out, "Modules")


async def test_modules_in_the_module_cache_are_counted_as_cached(sandbox: Sandbox) -> None:
    cache = sandbox.home / "modcache"
    for file in (FileKey(GREET, FileKind.MOD), FileKey(GREET, FileKind.ZIP), FileKey(COLOR, FileKind.MOD)):
        path = cache / "cache" / "download" / file.url_path
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(sandbox.upstream.files[f"/{file.url_path}"])
    env = {"P2PMODS_MODULE_CACHE": str(cache)}
    with sandbox.started("up", **env) as process:
        lines = await trio.to_thread.run_sync(read_until, process, "ready ")
        assert row("\n".join(lines), "Go's module cache").startswith(f"{cache} (1 module, "), (
            "a go.mod is not counted"
        )
        assert (await cached_modules(sandbox, env)).startswith("1 (all served from Go's module cache, ")
        assert (await sandbox.p2pmods("get", str(NEWER), **env)).status == 0
        assert (await cached_modules(sandbox, env)).startswith("2 (1 of them served from Go's module cache, ")
        assert (await sandbox.p2pmods("get", str(GREET), **env)).status == 0
        running = await cached_modules(sandbox, env)
        held = json.loads((await sandbox.p2pmods("status", "--json", **env)).out)["held"]
    assert (held["modules"], held["module_cache"]["modules"], held["module_cache"]["files"]) == (2, 1, 1)
    assert (held["zips"], held["module_cache"]["zips"]) == (2, 0)
    assert running == "2"
    assert await cached_modules(sandbox, env) == running  # Read from disk.
    without = json.loads((await sandbox.p2pmods("status", "--json", P2PMODS_MODULE_CACHE="off")).out)["held"]
    assert (without["modules"], without["module_cache"]) == (2, None)


async def test_stale_node_json_that_points_to_another_node_is_ignored(sandbox: Sandbox, running_node: None) -> None:
    node_file = json.loads((sandbox.data / "node.json").read_text())
    restored = sandbox.home / "restored"
    restored.mkdir()
    (restored / "node.json").write_text(json.dumps({**node_file, "token": "of an earlier job"}))
    done = await sandbox.p2pmods("run", "--data", restored, "--", sys.executable, "-c", "")
    assert (done.status, done.err.count("\n")) == (0, 1)
    assert "no modules downloaded" in done.err


@pytest.mark.posix("a variable before a command")
async def test_up_does_not_suggest_setup_once_it_is_done(sandbox: Sandbox) -> None:
    write_setup_record(sandbox.data, SetupRecord("http://127.0.0.1:3070", "", None, sandbox.upstream.url, None))
    with sandbox.started("up") as process:
        lines = await trio.to_thread.run_sync(read_until, process, "ready ")
    output = "\n".join(lines)
    assert f"`P2PMODS_DATA={sandbox.data} p2pmods off`" in output
    assert "p2pmods on`" not in output


@pytest.mark.posix("signals")
async def test_up_exits_cleanly_on_ctrl_c(sandbox: Sandbox) -> None:
    with sandbox.started("up") as process:
        await trio.to_thread.run_sync(read_until, process, "ready ")
        process.send_signal(signal.SIGINT)
        assert process.wait(20) == 0
        assert process.stderr is not None
        assert "Traceback" not in process.stderr.read()


async def test_second_node_on_the_same_data_directory_gives_one_error(sandbox: Sandbox, running_node: None) -> None:
    result = await sandbox.p2pmods_process("up")
    assert result.status == 1
    assert is_one_error(result.err)
    assert str(os.getpid()) in result.err


async def test_port_in_use_error_names_the_process_and_gives_a_hint(sandbox: Sandbox) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        result = await sandbox.p2pmods_process("up", "--listen", f"127.0.0.1:{port}")
    assert result.status == 1
    assert is_one_error(result.err)
    assert f"127.0.0.1:{port}: the port is in use by" in result.err
    assert "--listen" in result.err
    if sys.platform == "linux":
        assert f"process {os.getpid()}" in result.err


async def test_port_in_use_by_another_node_is_reported_as_such(sandbox: Sandbox, running_node: None) -> None:
    port = json.loads((sandbox.data / "node.json").read_text())["api"].rpartition(":")[2]
    result = await sandbox.p2pmods_process("up", "--listen", f"127.0.0.1:{port}", "--data", sandbox.home / "second")
    assert result.status == 1
    assert "another p2pmods node" in result.err


async def test_status_why_verify_and_rm_work_on_modules_from_get(sandbox: Sandbox, running_node: None) -> None:
    got = await sandbox.p2pmods("get", str(GREET), "example.com/Colour/v2@latest")
    assert got.status == 0, got.err
    assert got.out.startswith("2 modules from upstream (")
    assert got.out.endswith("), all verified\n")
    report = json.loads((await sandbox.p2pmods("status", "--json")).out)
    assert report["held"]["modules"] == 2
    assert report["held"]["unproven"] == 0
    assert report["traffic"]["upstream"]["files"] == 6
    assert report["upstream"]["state"] == "online"
    text = (await sandbox.p2pmods("status", "--verbose")).out
    assert row(text, "Modules") == "2"
    assert 0 < report["held"]["bytes"] < report["held"]["limit"] <= 10 * 10**9
    why = json.loads((await sandbox.p2pmods("why", str(COLOR), "--json")).out)
    assert [file["name"] for file in why["files"]] == ["info", "mod", "zip"]
    output = (await sandbox.p2pmods("why", str(COLOR))).out
    assert "yes, against sum.test.example (record 1, tree size 6)" in output
    assert sandbox.upstream.url in output
    verified = await sandbox.p2pmods("verify", "--all")
    assert verified.status == 0
    assert "Checked 6 files" in verified.out
    removed = await sandbox.p2pmods("rm", str(GREET))
    assert removed.status == 0
    assert (await sandbox.p2pmods("rm", "example.com/other@v1.0.0")).status == 1
    assert json.loads((await sandbox.p2pmods("status", "--json")).out)["held"]["modules"] == 1
    again = await sandbox.p2pmods("get", str(GREET))
    assert again.status == 0, "an explicit get lifts the block"


@pytest.mark.usefixtures("node_processes")
async def test_status_why_verify_and_rm_work_without_a_running_node(sandbox: Sandbox) -> None:
    assert (await sandbox.p2pmods("get", str(GREET))).status == 0
    assert not (sandbox.data / "node.json").exists()
    report = json.loads((await sandbox.p2pmods("status", "--json")).out)
    assert report["api"] is None
    assert report["node_id"]
    assert report["held"]["modules"] == 1
    assert report["traffic"]["upstream"]["files"] == 3
    assert 0 < report["held"]["bytes"] < report["held"]["limit"] <= 10 * 10**9
    assert "not running" in (await sandbox.p2pmods("status")).out
    assert "yes, against" in (await sandbox.p2pmods("why", str(GREET))).out
    assert (await sandbox.p2pmods("why", str(COLOR))).status == 1
    assert (await sandbox.p2pmods("verify", str(GREET))).status == 0
    [zip_file] = (sandbox.data / "modules").rglob("*.zip")
    zip_file.chmod(0o600)
    zip_file.write_bytes(zip_file.read_bytes()[:-1] + b"x")
    damaged = await sandbox.p2pmods("verify", "--all")
    assert damaged.status == 1
    assert f"{GREET}.zip  corrupt" in damaged.out
    bucket = (sandbox.home / "bucket").as_uri()
    removed = await sandbox.p2pmods("rm", str(GREET), P2PMODS_BUCKET=bucket)
    assert removed.status == 0
    assert f"The bucket {bucket} keeps a version" in removed.out
    assert json.loads((await sandbox.p2pmods("status", "--json")).out)["held"]["files"] == 0


async def test_commands_do_not_create_a_missing_data_directory(sandbox: Sandbox) -> None:
    status = json.loads((await sandbox.p2pmods("status", "--json")).out)
    assert status["held"]["modules"] == 0
    assert status["traffic"] == {str(kind): {"files": 0, "bytes": 0} for kind in SourceKind}
    for command in (["why", str(GREET)], ["verify", "--all"]):
        result = await sandbox.p2pmods(*command)
        assert result.status == 1
        assert is_one_error(result.err)
    assert not sandbox.data.exists()


async def test_get_accepts_a_go_sum_a_go_mod_and_a_directory(sandbox: Sandbox, running_node: None) -> None:
    project = sandbox.project(GREET, COLOR)
    for target in ("go.sum", "go.mod", "."):
        got = await sandbox.p2pmods("get", target, "--json", cwd=project)
        assert got.status == 0, got.err
        assert json.loads(got.out)["modules"] == 2


async def test_get_fails_if_a_record_that_arrives_late_contradicts_a_download(sandbox: Sandbox) -> None:
    tampered = make_module_zip(NEWER, {"greet.go": b"package evil\n"})
    sandbox.upstream.files[f"/{FileKey(NEWER, FileKind.ZIP).url_path}"] = tampered
    sandbox.upstream.fault("/lookup/", late(6 * ProofLimits().client_wait))
    done = await sandbox.p2pmods("get", sandbox.project(NEWER, sums=False) / "go.mod")
    assert done.status == 1
    assert "checksum mismatch" in done.err
    assert "all verified" not in done.out


async def test_get_reports_failed_downloads_and_invalid_targets(sandbox: Sandbox, running_node: None) -> None:
    got = await sandbox.p2pmods("get", str(GREET), "example.com/greet@v1.9.9", "example.com/none@latest")
    assert got.status == 1
    assert "1 module" in got.out
    assert got.err.count("cannot download example.com/greet@v1.9.9") == 1, "reported once, not for each file"
    assert "\\n" not in got.err
    assert "example.com/none@latest" in got.err
    failure = row(
        (await sandbox.p2pmods("status", "--verbose")).out.replace("ago  ", "ago\n"), "example.com/greet@v1.9.9"
    )
    assert failure.startswith(f"not found ({sandbox.upstream.url}: 404")
    for wrong in (
        "greet",
        "example.com/greet/v2@v9.9.9",
        "@latest",
        "nodots@v1.0.0",
        "example.com/a@b/../c",
    ):
        result = await sandbox.p2pmods("get", wrong)
        assert (result.status, is_one_error(result.err)) == (2, True), wrong


@pytest.mark.posix("a variable before a command")
async def test_check_succeeds_only_when_everything_is_cached(sandbox: Sandbox) -> None:
    project = sandbox.project(GREET, COLOR)
    before = await sandbox.p2pmods("check", project)
    assert before.status == 1
    assert "not ready to build offline" in before.out
    assert f"  {GREET}\n" in before.out
    assert f"`P2PMODS_DATA={sandbox.data} p2pmods get {project}`" in before.out.splitlines()[-1]
    assert "p2pmods get .`" in (await sandbox.p2pmods("check", cwd=project)).out
    assert (await sandbox.p2pmods("get", str(GREET))).status == 0
    half = json.loads((await sandbox.p2pmods("check", project, "--json")).out)
    assert half["here"] == [f"{GREET}.mod", f"{GREET}.zip"]
    assert half["nowhere"] == [f"{COLOR}.mod", f"{COLOR}.zip"]
    assert (await sandbox.p2pmods("get", ".", cwd=project)).status == 0
    after = await sandbox.p2pmods("check", cwd=project)
    assert after.status == 0, after.out
    assert "Ready to build" in after.out
    with sandbox.node():
        assert (await sandbox.p2pmods("check", project)).status == 0


async def test_check_names_a_missing_toolchain(sandbox: Sandbox) -> None:
    project = sandbox.project(GREET)
    assert (await sandbox.p2pmods("get", str(GREET))).status == 0
    (project / "go.mod").write_text(
        (project / "go.mod").read_text().replace("go 1.21", "go 1.21\ntoolchain go1.99.1")
    )
    assert (await sandbox.p2pmods("check", project)).status == 0, "GOTOOLCHAIN is local"
    result = await sandbox.p2pmods("check", project, GOTOOLCHAIN="auto")
    assert result.status == 1
    assert "golang.org/toolchain@v0.0.1-go1.99.1." in result.out


async def test_check_without_a_module_or_without_a_go_sum_is_an_error(sandbox: Sandbox) -> None:
    (sandbox.home / "empty").mkdir()
    assert "no go.mod" in (await sandbox.p2pmods("check", sandbox.home / "empty")).err
    result = await sandbox.p2pmods("check", sandbox.project(GREET, sums=False))
    assert result.status == 1
    assert "go mod tidy" in result.err


@pytest.mark.parametrize("is_up", [True, False])
async def test_why_without_a_version_lists_cached_versions(sandbox: Sandbox, is_up: bool) -> None:
    with sandbox.node() if is_up else contextlib.nullcontext():
        assert (await sandbox.p2pmods("get", str(GREET), str(NEWER), str(COLOR))).status == 0
        for name, modules in ((GREET.path, {GREET, NEWER}), ("colour", {COLOR})):
            found = await sandbox.p2pmods("why", name)
            assert {line.split()[0] for line in found.out.splitlines()[1:-1]} == set(map(str, modules))
            assert "p2pmods why MODULE@VERSION" in found.out
        nothing = await sandbox.p2pmods("why", "nothing")
        assert (nothing.status, nothing.out) == (1, "")
        assert "'nothing'" in nothing.err


@pytest.mark.go
async def test_run_summarizes_where_modules_came_from(sandbox: Sandbox) -> None:
    project = sandbox.project(GREET, COLOR)
    first = await sandbox.p2pmods_process("run", "--", "go", "mod", "download", "-json", cwd=project)
    assert first.status == 0, first.err
    assert first.err.splitlines()[-1].startswith("p2pmods: 2 modules from upstream (")
    assert json.loads(first.out[: first.out.index("\n}") + 2])["Path"] == "example.com/greet" or first.out
    again = await sandbox.p2pmods("run", "go", "mod", "download", cwd=project)
    assert again.err == "p2pmods: no modules downloaded (to ignore Go's module cache, add `--fresh`)\n"
    fresh = await sandbox.p2pmods("run", "--fresh", "go", "mod", "download", cwd=project)
    assert fresh.err.splitlines()[-1].startswith("p2pmods: 2 modules from the local cache (")


@pytest.mark.go
async def test_run_uses_the_running_node(sandbox: Sandbox, running_node: None) -> None:
    project = sandbox.project(GREET)
    result = await sandbox.p2pmods("run", "--no-mesh", "--peer", "127.0.0.1:9", "go", "mod", "download", cwd=project)
    assert result.status == 0
    assert "warning: ignoring --no-mesh, --peer" in result.err
    assert json.loads((await sandbox.p2pmods("status", "--json")).out)["held"]["modules"] == 1
    assert find_node(sandbox.data) is not None


@pytest.mark.parametrize(
    ("flags", "env", "is_up"),
    [(["--offline"], {}, True), ([], {"P2PMODS_OFFLINE": "yes"}, True), (["--offline"], {}, False)],
    ids=["flag, running node", "environment, running node", "flag, temporary node"],
)
async def test_offline_command_gets_only_cached_modules(
    sandbox: Sandbox, flags: list[str], env: dict[str, str], is_up: bool
) -> None:
    with sandbox.node() if is_up else contextlib.nullcontext():
        assert (await sandbox.p2pmods("get", str(GREET))).status == 0
        request_count = len(sandbox.upstream.requests)
        cached = await sandbox.p2pmods("get", *flags, str(GREET), **env)
        assert (cached.status, cached.err) == (0, "")
        missing = await sandbox.p2pmods("get", *flags, str(COLOR), **env)
        assert missing.status == 1
        assert "is in offline mode" in missing.err
        code = "import os, sys, urllib.request as u; u.urlopen(os.environ['GOPROXY'] + sys.argv[1])"
        url = f"/{FileKey(COLOR, FileKind.MOD).url_path}"
        missing = await sandbox.p2pmods("run", *flags, "--", sys.executable, "-c", code, url, **env)
        assert missing.status == 1
        assert "is in offline mode" in failure_report(missing.err)
        assert len(sandbox.upstream.requests) == request_count


@pytest.mark.go
async def test_offline_go_does_not_bypass_the_node_for_private_modules(sandbox: Sandbox) -> None:
    sandbox.add(SECRET)
    project = sandbox.project(SECRET)
    done = await sandbox.p2pmods("run", "--offline", "go", "mod", "download", cwd=project, GOPRIVATE=SECRET.path)
    assert done.status == 1
    assert str(SECRET) in failure_report(done.err)
    assert "is in offline mode" in done.err


# The host is this machine, because `go` looks for a private module at the host in its path.
SECRET = ModuleVersion("127.0.0.1/team/secret", "v1.0.0")


@pytest.mark.parametrize("private_env", [{"GOPRIVATE": SECRET.path}, {"P2PMODS_PRIVATE": f"https://{SECRET.path}"}])
async def test_running_node_honors_the_private_patterns_of_a_command(
    sandbox: Sandbox, running_node: None, private_env: dict[str, str]
) -> None:
    sandbox.add(SECRET)
    done = await sandbox.p2pmods("check", sandbox.project(SECRET), **private_env)
    assert done.status == 1
    assert f"{SECRET.path} (remembered from GOPRIVATE" in (await sandbox.p2pmods("status", "--verbose")).out
    code = "import os, sys, urllib.request as u; u.urlopen(os.environ['GOPROXY'] + sys.argv[1])"
    done = await sandbox.p2pmods("run", "--", sys.executable, "-c", code, f"/{SECRET.path}/@v/list", **private_env)
    assert done.status == 1
    done = await sandbox.p2pmods("get", f"{SECRET.path}@latest", **private_env)
    assert done.status == 1
    assert not [path for path in sandbox.upstream.requests if "secret" in path]


async def test_private_flag_applies_to_a_running_node(sandbox: Sandbox, running_node: None) -> None:
    sandbox.add(SECRET)
    done = await sandbox.p2pmods("get", str(SECRET), "--private", f"https://{SECRET.path}.git")
    assert done.status == 1
    assert "ignoring" not in done.err
    assert not [path for path in sandbox.upstream.requests if "secret" in path]


@pytest.mark.go
async def test_run_reports_missing_modules_and_the_sources_tried(sandbox: Sandbox) -> None:
    project = sandbox.project(GREET)
    sandbox.upstream.remove(GREET)
    result = await sandbox.p2pmods("run", "go", "mod", "download", cwd=project)
    assert result.status == 1
    assert str(GREET) in failure_report(result.err)
    assert sandbox.upstream.url in failure_report(result.err)
    assert result.err.count(f"{sandbox.upstream.url}: ") == 1, "`go` must not repeat the explanation"
    as_data = await sandbox.p2pmods("run", "go", "mod", "download", "-json", str(GREET))
    assert f"{sandbox.upstream.url}: " in as_data.out, "a program that reads the JSON never sees the summary"


@pytest.mark.go
async def test_run_checks_downloads_against_the_project_go_sum(sandbox: Sandbox) -> None:
    project = sandbox.project(GREET)
    (project / "go.sum").write_text((project / "go.sum").read_text().replace("h1:", "h1:AAAA"))
    result = await sandbox.p2pmods("run", "go", "mod", "download", cwd=project)
    assert result.status == 1
    assert "go.sum" in failure_report(result.err)


async def test_run_passes_through_the_exit_status_and_stdout(sandbox: Sandbox) -> None:
    code = "import os, sys; print(os.environ['GOPROXY']); sys.exit(7)"
    result = await sandbox.p2pmods_process("run", sys.executable, "-c", code)
    assert result.status == 7
    assert result.out.startswith("http://127.0.0.1:")
    assert len(result.out.splitlines()) == 1
    assert not (sandbox.data / "node.json").exists()


async def test_unknown_command_exits_127_without_starting_a_node(sandbox: Sandbox) -> None:
    result = await sandbox.p2pmods("run", "no-such-command-anywhere")
    assert result.status == 127
    assert is_one_error(result.err)
    assert not sandbox.data.exists()


@pytest.mark.usefixtures("node_processes")
async def test_node_that_cannot_start_gives_one_error(sandbox: Sandbox) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        taken = f"127.0.0.1:{server.getsockname()[1]}"
        result = await sandbox.p2pmods("run", "--listen", taken, sys.executable, "-c", "")
    assert result.status == 1
    assert f"failed to start the node: cannot listen on {taken}: the port is in use" in result.err
    assert is_one_error(result.err)


@pytest.mark.parametrize("command", [("run", sys.executable, "-c", ""), ("get", str(GREET))])
@pytest.mark.usefixtures("node_processes")
async def test_invalid_setting_is_a_usage_error_of_the_command_that_starts_the_node(
    sandbox: Sandbox, command: tuple[str, ...]
) -> None:
    result = await sandbox.p2pmods(command[0], "--sumdb", "rubbish", *command[1:])
    assert result.status == 2
    assert "failed to start the node: invalid" in result.err
    assert is_one_error(result.err)


WAITING = "import sys; print('waiting', flush=True); sys.stdin.read(); import time; time.sleep(60)"


@pytest.mark.posix("signals")
async def test_run_forwards_signals_and_returns_the_exit_status(sandbox: Sandbox) -> None:
    code = (
        "import signal, sys, time\n"
        "signal.signal(signal.SIGTERM, lambda *_: sys.exit(41))\n"
        "print('waiting', flush=True)\n"
        "for _ in range(600): time.sleep(0.1)\n"  # One long wait would miss a signal that arrives just before it.
    )
    with sandbox.started("run", sys.executable, "-c", code) as process:
        await trio.to_thread.run_sync(read_until, process, "waiting")
        process.terminate()
        assert await trio.to_thread.run_sync(process.wait, 30) == 41
        assert process.stderr is not None
        assert "p2pmods: " in process.stderr.read(), "the summary is still printed"
    assert not (sandbox.data / "node.json").exists()


@pytest.mark.posix("signals")
async def test_node_exits_when_its_run_is_killed(sandbox: Sandbox) -> None:
    code = "import threading; print('waiting', flush=True); threading.Event().wait(3)"
    with sandbox.started("run", sys.executable, "-c", code) as process:
        await trio.to_thread.run_sync(read_until, process, "waiting")
        node = json.loads((sandbox.data / "node.json").read_text())
        process.kill()
        await wait_until(lambda: not _is_alive(node["pid"]))
    assert not (sandbox.data / "node.json").exists()


def _is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


async def test_node_keeps_running_for_a_second_run_that_uses_it(sandbox: Sandbox) -> None:
    assert (await sandbox.p2pmods("swarm", "create", "office")).status == 0  # Otherwise each run has its own node.
    code = "import sys; print('waiting', flush=True); input()"
    with_input = {"stdin": subprocess.PIPE}
    first = _run_with_input(sandbox, code, with_input)
    await trio.to_thread.run_sync(read_until, first, "waiting")
    second = _run_with_input(
        sandbox,
        code + "; import os, urllib.request as u;"
        "print(u.urlopen(os.environ['GOPROXY'] + '/example.com/greet/@v/list').status)",
        with_input,
    )
    await trio.to_thread.run_sync(read_until, second, "waiting")
    assert _finish(first) == 0
    node = json.loads((sandbox.data / "node.json").read_text())
    assert await trio.to_thread.run_sync(_finish, second) == 0, "the first run's node is still running"
    await wait_until(lambda: not (sandbox.data / "node.json").exists())
    assert node["api"]


def _run_with_input(sandbox: Sandbox, code: str, extra: dict[str, int]) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "p2pmods", "run", sys.executable, "-c", code],
        env={**os.environ, **sandbox.env},
        cwd=sandbox.home,
        stdin=extra["stdin"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def _finish(process: subprocess.Popen[str]) -> int:
    process.communicate("go on\n", timeout=40)
    return process.returncode


def test_demo_suggests_a_command_that_can_be_pasted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from p2pmods.cli.commands.lifecycle.demo import invocation

    program = tmp_path / "a venv" / "p2pmods"
    script(program, "")
    monkeypatch.setenv("PATH", "")
    monkeypatch.chdir(tmp_path)
    assert invocation("a venv/p2pmods").strip("'\"") == str(program)
    assert invocation("/site-packages/p2pmods/__main__.py") == "p2pmods"
    monkeypatch.setenv("PATH", str(program.parent))
    assert invocation("a venv/p2pmods") == "p2pmods"


async def test_runs_that_start_at_once_all_work(sandbox: Sandbox) -> None:
    async with trio.open_nursery() as nursery:
        results = []

        async def run_once() -> None:
            code = "import os, urllib.request as u; u.urlopen(os.environ['GOPROXY'] + '/example.com/greet/@v/list')"
            results.append(await sandbox.p2pmods_process("run", sys.executable, "-c", code))

        for _ in range(3):
            nursery.start_soon(run_once)
    assert [result.err for result in results if result.status] == []


@pytest.mark.parametrize("with_go", [pytest.param(True, marks=pytest.mark.go), False])
def test_demo_succeeds_and_prints_every_step(
    with_go: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    from p2pmods.cli.commands.lifecycle import demo as demo_command

    if not with_go:
        monkeypatch.setattr(demo_command, "find_go", lambda _environ: None)
    assert demo_command.demo() == 0
    output = capsys.readouterr().out
    assert "3 modules from upstream (" in output
    assert len(re.findall(r"3 modules from \d teammates? \(", output)) == 2
    assert "HTTP 403" in output
    assert output.partition("Next steps:\n")[2].splitlines()[0].endswith(" on")
    assert "Errno" not in output
    assert "sent each module only once" in output
    assert ("GOPROXY=file://" in output) is with_go


def test_demo_joins_only_its_own_swarm(tmp_path: Path) -> None:
    from p2pmods.cli.demo.environment import make_environment
    from p2pmods.cli.demo.nodes import _config

    world = make_environment()
    world.upstream.url = "http://127.0.0.1:1"
    config = _config(tmp_path, world, f"demo:{'5a' * 32}", ())
    assert (config.swarm.name, config.swarm.secret) == ("demo", b"\x5a" * 32)
    assert config.mdns is False
    assert config.peer_listen is not None
    assert config.peer_listen.is_loopback

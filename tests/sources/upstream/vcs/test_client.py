"""Downloads from version control do only the necessary work, leak none of the user's settings, and clean up."""

from __future__ import annotations

import hashlib
import json
import os
import platform
import shutil
import stat
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from p2pmods.base.concurrency.singleflight import gather
from p2pmods.base.concurrency.waiting_clients import client_waits
from p2pmods.base.errors import FailureVerdict, InvalidPath, NotFound, Refused, Unavailable
from p2pmods.go.gomod.h1 import hash1, hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.sources.upstream.errors import NotOnAnyProxy, StepFailures, Unreachable, UpstreamNotFound
from p2pmods.sources.upstream.limits import ResourceKind
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
from p2pmods.sources.upstream.sink import BytesSink
from p2pmods.sources.upstream.vcs.client import VcsLimits, VersionControl
from p2pmods.sources.upstream.vcs.env import go_environment, read_git_http_config
from p2pmods.sources.upstream.vcs.errors import InternalHostGuard, NeedsNewerGo, classify_error
from p2pmods.sources.upstream.vcs.toolchains import find_toolchain
from p2pmods.store.trust.evidence import SourceKind
from simulations import upstream_faults as faults
from simulations.fake_upstream import FakeUpstream
from simulations.forkable_log import ForkableLog
from simulations.modzips import make_module_zip
from simulations.virtual.git_repos import GitHost, git
from tests.polling import wait_until
from tests.privacy import allow_all
from tests.scripts import require_git
from tests.sources.upstream.vcs.clients import V1, WIDGET, fetch, resolve_nothing
from tests.sources.upstream.world import QUICK, accept_any, upstream

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

    from trio.testing import MockClock


posix = pytest.mark.posix("a script with a #! line")
LIST_TAGS = VersionControl.list_tags  # A fixture replaces the method during each test.


@pytest.fixture
def host(tmp_path: Path) -> GitHost:
    require_git()
    host = GitHost(tmp_path / "host")
    files = {"go.mod": f"module {WIDGET}\n", "widget.go": "package widget\n"}
    files |= {"sub/go.mod": f"module {WIDGET}/sub\n", "sub/sub.go": "package sub\n"}
    host.commit(WIDGET, files, "v1.0.0", "sub/v0.1.0")
    return host


@pytest.fixture
def temp(tmp_path: Path) -> Path:
    return tmp_path / "checkouts"


@pytest.fixture
async def vcs(host: GitHost, temp: Path) -> AsyncIterator[VersionControl]:
    control = make_vcs(temp, host.extra_env)
    yield control
    await control.aclose()
    assert list(temp.glob("*")) == []


def make_vcs(
    temp: Path,
    extra_env: Mapping[str, str],
    *,
    go: str | None = None,
    limits: VcsLimits | None = None,
    hosts: InternalHostGuard | None = None,
    settings: Mapping[str, str] | None = None,
    node: str = "",
) -> VersionControl:
    found = go or shutil.which("go")
    if found is None:
        pytest.skip("no go command")
    guard = hosts or InternalHostGuard(environ={}, resolve=resolve_nothing)
    return VersionControl(
        temp.__class__(found),
        temp,
        reachability=HostReachability(),
        limits=limits or VcsLimits(),
        hosts=guard,
        extra_env=extra_env,
        settings=lambda _environ: settings or {},
        node_url=lambda: node,
    )


@pytest.mark.slow
@pytest.mark.go
async def test_three_files_take_two_runs_and_the_mod_builds_no_zip(vcs: VersionControl, temp: Path) -> None:
    assert await fetch(vcs, FileKind.MOD) == f"module {WIDGET}\n".encode()
    assert json.loads(await fetch(vcs, FileKind.INFO))["Version"] == "v1.0.0"
    assert vcs.runs == 1
    assert list(temp.rglob("*.zip")) == []
    assert (await fetch(vcs, FileKind.ZIP)).startswith(b"PK\x03\x04")
    assert vcs.runs == 2


@pytest.mark.slow
@pytest.mark.go
async def test_concurrent_requests_share_one_run(vcs: VersionControl) -> None:
    async with trio.open_nursery() as nursery:
        for _ in range(4):
            nursery.start_soon(fetch, vcs, FileKind.MOD)
    assert vcs.runs == 1


@pytest.mark.slow
@pytest.mark.go
async def test_module_in_a_subdirectory_has_its_own_tags(vcs: VersionControl) -> None:
    sub = ModuleVersion(f"{WIDGET}/sub", "v0.1.0")
    assert hash_go_mod(await fetch(vcs, FileKind.MOD, sub)) == hash_go_mod(f"module {WIDGET}/sub\n".encode())
    assert await vcs.versions(sub.path) == b"v0.1.0\n"


@pytest.mark.slow
@pytest.mark.go
async def test_list_latest_and_branches_come_from_the_tags(vcs: VersionControl, host: GitHost) -> None:
    host.commit(WIDGET, {"go.mod": f"module {WIDGET}\n\nretract v1.0.0\n"}, "v1.1.0")
    assert await vcs.versions(WIDGET) == b"v1.0.0\nv1.1.0\n"
    latest = json.loads(await vcs.query(WIDGET, "latest"))
    assert latest["Version"] == "v1.1.0"
    assert latest["Time"].endswith("Z")
    host.commit(WIDGET, {"more.go": "package widget\n"})
    assert json.loads(await vcs.query(WIDGET, "main"))["Version"].startswith("v1.1.1-0.")


@pytest.mark.slow
@pytest.mark.go
async def test_a_repository_without_tags_has_an_empty_list(vcs: VersionControl, host: GitHost) -> None:
    host.commit("github.com/acme/new", {"go.mod": "module github.com/acme/new\n"})
    assert await vcs.versions("github.com/acme/new") == b""


@pytest.mark.slow
@pytest.mark.go
async def test_a_deleted_tag_is_not_found(vcs: VersionControl, host: GitHost) -> None:
    git(host.root / WIDGET, "tag", "-d", "v1.0.0")
    for kind in FileKind:
        with pytest.raises(NotFound, match=r"unknown revision v1\.0\.0"):
            await fetch(vcs, kind)


@pytest.mark.go
async def test_a_deleted_repository_is_not_found(vcs: VersionControl, host: GitHost, temp: Path) -> None:
    (host.root / WIDGET).rename(host.root / "elsewhere")
    with pytest.raises(NotFound, match="does not appear to be a git repository") as caught:
        await fetch(vcs, FileKind.ZIP)
    assert str(temp) not in str(caught.value)


@pytest.mark.go
@pytest.mark.parametrize(
    ("private", "advice"),
    [
        ("", "go env -w GOPRIVATE=github.com/acme`"),
        ("corp.example", "go env -w GOPRIVATE=corp.example,github.com/acme`"),
        ("github.com/acme", "`p2pmods run -- go ...` or enable vcs_credentials"),
    ],
)
@pytest.mark.skipif(shutil.which("git") is None, reason="no git command")
async def test_authentication_failure_explains_how_to_pass_credentials(temp: Path, private: str, advice: str) -> None:
    async def refuse(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        await stream.send_all(
            b'HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Basic realm="x"\r\nContent-Length: 0\r\n\r\n'
        )

    async with trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, refuse, 0, host="127.0.0.1"))
        port = listener.socket.getsockname()[1]
        env = {
            "GIT_CONFIG_COUNT": "1",
            "GIT_CONFIG_KEY_0": f"url.http://127.0.0.1:{port}/.insteadOf",
            "GIT_CONFIG_VALUE_0": "https://",
            "GIT_ALLOW_PROTOCOL": "http",
        }
        hosts = InternalHostGuard(Patterns(private), environ={}, resolve=resolve_nothing)
        vcs = make_vcs(temp, env, settings={"GOPRIVATE": private}, hosts=hosts)
        with pytest.raises(
            UpstreamNotFound, match=r"cannot access the repository: .*could not read Username"
        ) as caught:
            await fetch(vcs, FileKind.MOD)
        failures = StepFailures()
        failures.add(caught.value, direct=True)
        assert (
            advice in FetchFailed("m", FailureVerdict.NOT_FOUND, [failures.error()]).text().partition("\nhint: ")[2]
        )
        await vcs.aclose()
        nursery.cancel_scope.cancel()


@pytest.mark.go
async def test_unreachable_host_opens_the_circuit_breaker(temp: Path, host: GitHost) -> None:
    env = {**host.extra_env, "GIT_CONFIG_KEY_0": "url.https://127.0.0.1:1/.insteadOf"}
    vcs = make_vcs(temp, env)
    with pytest.raises(Unreachable, match=r"Failed to connect|Couldn't connect|onnection refused"):
        await fetch(vcs, FileKind.MOD)
    with pytest.raises(Unreachable, match=r"github\.com is unreachable \(next attempt in"):
        await fetch(vcs, FileKind.ZIP)
    assert vcs.runs == 1
    await vcs.aclose()


@pytest.mark.slow
@pytest.mark.go
async def test_module_that_needs_a_newer_go_reports_the_version(vcs: VersionControl, host: GitHost) -> None:
    host.commit(WIDGET, {"go.mod": f"module {WIDGET}\n\ngo 1.99\n"}, "v1.5.0")
    newer = ModuleVersion(WIDGET, "v1.5.0")
    assert b"go 1.99" in await fetch(vcs, FileKind.MOD, newer)
    with pytest.raises(NeedsNewerGo) as caught:
        await fetch(vcs, FileKind.ZIP, newer)
    assert caught.value.needed == "1.99"
    assert await vcs.versions(WIDGET) == b"v1.0.0\nv1.5.0\n"
    assert json.loads(await vcs.query(WIDGET, "latest"))["Version"] == "v1.5.0"


# A fake `go` command for Go 1.99, which writes a recognizable zip.
NEWER = f"""#!{sys.executable}
import os, sys
print(end='{{}}')
if '@' in sys.argv[-1]:
    file = os.environ['GOMODCACHE'] + '/cache/download/' + sys.argv[-1].replace('@', '/@v/') + '.zip'
    open(file, 'w').write('PK of 1.99')
"""
TOOLCHAIN = ModuleVersion("golang.org/toolchain", "v0.0.1-go1.99.0.linux-amd64")


def commit_newer(host: GitHost) -> ModuleVersion:
    host.commit(WIDGET, {"go.mod": f"module {WIDGET}\n\ngo 1.99\n"}, "v1.5.0")
    return ModuleVersion(WIDGET, "v1.5.0")


@pytest.mark.slow
@posix
@pytest.mark.go
async def test_already_downloaded_toolchain_is_used_for_a_newer_module(
    temp: Path, host: GitHost, tmp_path: Path
) -> None:
    for version, text in (("1.99.0", NEWER), ("1.98.5", "#!/bin/false\n")):
        programs = tmp_path / "golang.org" / f"toolchain@v0.0.1-go{version}.linux-amd64" / "bin"
        programs.mkdir(parents=True)
        (programs / "go").write_text(text)
        (programs / "go").chmod(0o700)
    vcs = make_vcs(temp, host.extra_env, settings={"GOMODCACHE": str(tmp_path), "GOTOOLCHAIN": "local"})
    assert await fetch(vcs, FileKind.ZIP, commit_newer(host)) == b"PK of 1.99"
    downloads = tmp_path / "cache" / "download" / TOOLCHAIN.path / "@v"
    downloads.mkdir(parents=True)
    (downloads / f"{TOOLCHAIN.version}.partial").touch()
    assert find_toolchain(str(tmp_path), "1.99") is None
    await vcs.aclose()


@pytest.mark.slow
@pytest.mark.go
@pytest.mark.skipif(sys.platform != "linux" or platform.machine() != "x86_64", reason="needs linux/amd64")
@pytest.mark.parametrize(("setting", "is_local_go"), [("auto", False), ("auto", True), ("local", True)])
async def test_toolchain_is_unpacked_once_if_gotoolchain_allows(
    temp: Path, host: GitHost, tmp_path: Path, setting: str, is_local_go: bool
) -> None:
    files = {"bin/go": NEWER.encode(), "bin/gofmt": b"", "pkg/tool/linux_amd64/any": b"", "lib/any": b""}
    log, archive = ForkableLog(), make_module_zip(TOOLCHAIN, files)
    h1 = hash1((f"{TOOLCHAIN}/{name}".encode(), hashlib.sha256(data).digest()) for name, data in files.items())
    log.add(TOOLCHAIN, h1, None)
    node = FakeUpstream(sumdb=log.respond)
    node.add(TOOLCHAIN, archive)
    modules = [ModuleVersion(f"{WIDGET}{number}", "v1.0.0") for number in range(3)]
    for module in modules:
        host.commit(module.path, {"go.mod": f"module {module.path}\n\ngo 1.99\n"}, module.version)
    cache = tmp_path / "cache"
    settings = {
        "GOTOOLCHAIN": setting,
        "GOSUMDB": log.verifier_key,
        "GOMODCACHE": str(cache),
        "GOFLAGS": "-modcacherw",
    }
    environ = {**host.extra_env, "PATH": os.environ["PATH"], "HOME": str(tmp_path)}
    client_env = ClientEnvironment(environ, Patterns("*"), program=tmp_path / "go") if is_local_go else None
    async with node.running():
        vcs = make_vcs(temp, host.extra_env, settings=settings, node=node.url)
        with client_waits(client_env=client_env):
            if setting == "local":
                with pytest.raises(NeedsNewerGo):
                    await fetch(vcs, FileKind.ZIP, modules[0])
                assert node.requests == []
            else:
                zips = await gather({module: partial(fetch, vcs, FileKind.ZIP, module) for module in modules})
                assert set(zips.values()) == {b"PK of 1.99"}
                assert not any(WIDGET in path for path in node.requests)
                (unpacked,) = tmp_path.rglob("toolchain@*/bin")
                assert unpacked.is_relative_to(cache if is_local_go else temp)
        await vcs.aclose()


@pytest.mark.go
async def test_git_protocols_that_run_programs_are_refused(temp: Path, host: GitHost, tmp_path: Path) -> None:
    mark = tmp_path / "mark"
    env = {**host.extra_env, "GIT_CONFIG_KEY_0": f"url.ext::touch {mark} #.insteadOf"}
    vcs = make_vcs(temp, env)
    with pytest.raises(Refused, match="not allowed"):
        await fetch(vcs, FileKind.MOD)
    assert not mark.exists()
    await vcs.aclose()


async def test_flag_is_rejected_as_a_module_path(vcs: VersionControl) -> None:
    with pytest.raises(InvalidPath):
        await vcs.versions("-modfile=/etc/passwd")


@pytest.mark.parametrize("path", ["127.0.0.1/x", "10.1.2.3/x", "169.254.169.254/latest", "db.internal/x"])
async def test_internal_hosts_are_refused(temp: Path, path: str) -> None:
    vcs = make_vcs(temp, {}, go="go-is-not-needed")
    with pytest.raises(Refused, match=r"internal (host|address)"):
        await vcs.versions(path)
    assert vcs.runs == 0


async def resolve_internal(host: str) -> list[str]:
    """Resolve one public-looking name and a legacy spelling of the loopback address to internal addresses."""
    return {"intranet.example": ["93.184.216.34", "192.168.1.7"], "2130706433": ["127.0.0.1"]}.get(host, [])


async def test_name_with_an_internal_address_is_refused_unless_it_is_private() -> None:
    guard = InternalHostGuard(Patterns("intranet.example/ours"), environ={}, resolve=resolve_internal)
    with pytest.raises(Refused, match=r"192\.168\.1\.7"):
        await guard.check("intranet.example/x")
    await guard.check("intranet.example/ours")
    await guard.check_url("https://10.0.0.1/repo", "intranet.example/ours")


async def test_fake_ip_from_a_local_proxy_is_not_internal() -> None:
    async def fake(host: str) -> list[str]:
        return ["198.18.0.7"]

    guard = InternalHostGuard(environ={}, resolve=fake)
    await guard.check("git.example.com/x")
    with pytest.raises(Refused, match=r"internal (host|address)"):
        await guard.check("198.18.0.7/x")


async def test_shared_address_space_is_internal_and_the_error_names_the_exemption() -> None:
    async def shared(host: str) -> list[str]:
        return ["100.64.1.2"]

    with pytest.raises(Refused, match="GOPRIVATE or GONOPROXY"):
        await InternalHostGuard(environ={}, resolve=shared).check("git.example.com/x")


@pytest.mark.parametrize(
    "url",
    [
        "https://10.0.0.1:8443/repo",
        "git@[::1]:repo",
        "https://a@b@10.0.0.1/repo",
        "https://[64:ff9b::10.0.0.1]/repo",
        "https://[2002:a00:1::]/repo",
        "https://LOCALHOST./repo",
        "https://2130706433/repo",
        "https://Intranet.example/repo",
        "ssh://git@intranet.example/repo",
    ],
)
async def test_internal_repository_url_is_refused_in_any_spelling(url: str) -> None:
    guard = InternalHostGuard(environ={}, resolve=resolve_internal)
    with pytest.raises(Refused, match=r"internal (host|address)"):
        await guard.check_url(url, "git.example.com/x")
    await guard.check_url("https://github.com/x/y", "git.example.com/x")


def program(tmp_path: Path, text: str) -> str:
    """Write a fake `go` command that runs the Python code `text`, and return its path."""
    file = tmp_path / "go"
    file.write_text(f"#!{sys.executable}\nimport json, os, sys, time, subprocess\n{text}\n")
    file.chmod(0o700)
    return str(file)


@posix
async def test_unresponsive_vcs_host_fails_the_request(
    tmp_path: Path, temp: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def getaddrinfo(*_: Any, **__: Any) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(trio.socket, "getaddrinfo", getaddrinfo)
    client = ProxyClient(
        HostReachability(),
        clearance=allow_all,
        limits=replace(QUICK, unresponsive_timeout=0.1, connect_timeout=0.3),
        environ={},
        netrc={},
    )
    go, guard = Path(program(tmp_path, "time.sleep(600)")), InternalHostGuard(environ={}, resolve=resolve_nothing)
    vcs = VersionControl(
        go,
        temp,
        reachability=client.reachability,
        limits=VcsLimits(),
        hosts=guard,
        environ={},
        settings=lambda _environ: {},
        host_checker=client.host_checker,
    )
    started = trio.current_time()
    for seconds in (10, 0.5):
        with trio.fail_after(seconds), pytest.raises(Unreachable), client_waits(started_at=started):
            await fetch(vcs, FileKind.MOD)
    await vcs.aclose()
    client.close()


def test_dns_timeout_is_unreachable_rather_than_not_found() -> None:
    lookup = "dial tcp: lookup rsc.io on 192.0.2.4:53: read udp 192.0.2.1:41454->192.0.2.4:53: i/o timeout"
    text = f'unrecognized import path "rsc.io/x": https fetch: Get "https://rsc.io/x?go-get=1": {lookup}'
    assert isinstance(classify_error(text, "/nowhere"), Unreachable)


@pytest.mark.slow
@posix
async def test_timeout_kills_the_process_tree_and_removes_the_checkout(tmp_path: Path, temp: Path) -> None:
    pids = tmp_path / "pids"
    go = program(
        tmp_path,
        f"child = subprocess.Popen([sys.executable, '-c', 'import time; time.sleep(600)'])\n"
        f"os.mkdir(os.environ['GOMODCACHE'] + '/ro', 0o500)\n"
        f"open({str(pids)!r}, 'w').write(f'{{os.getpid()}} {{child.pid}}')\n"
        f"time.sleep(600)",
    )
    vcs = make_vcs(temp, {}, go=go, limits=VcsLimits(run_timeout=2.0))
    with pytest.raises(Unavailable, match="killed: timed out after 2 s"):
        await fetch(vcs, FileKind.MOD)
    for pid in map(int, pids.read_text().split()):
        await wait_exited(pid)
    await wait_removed(vcs, temp)


async def wait_removed(vcs: VersionControl, temp: Path) -> None:
    """Wait until the background task has removed the checkouts, which no request waits for."""
    assert any(temp.iterdir())
    async with trio.open_nursery() as nursery:
        await nursery.start(vcs.run)
        await wait_until(lambda: not any(temp.iterdir()))
        nursery.cancel_scope.cancel()


async def wait_exited(pid: int) -> None:
    """Wait until the process has exited. A killed orphan may remain a zombie until init reaps it."""

    async def has_exited() -> bool:
        try:
            status = await (trio.Path("/proc") / str(pid) / "stat").read_text()
        except FileNotFoundError:
            return True
        return status.rpartition(")")[2].split()[0] == "Z"

    await wait_until(has_exited, timeout=10)


@posix
async def test_slow_run_is_logged_once(tmp_path: Path, temp: Path, mock_clock: MockClock) -> None:
    os.mkfifo(tmp_path / "started")
    go = program(tmp_path, f"open({str(tmp_path / 'started')!r}, 'w').close()\ntime.sleep(600)")
    vcs = make_vcs(temp, {}, go=go)
    with capture_logs() as logs:
        async with trio.open_nursery() as nursery:
            await nursery.start(vcs.run)
            nursery.start_soon(fetch, vcs, FileKind.MOD)
            await trio.to_thread.run_sync((tmp_path / "started").read_bytes)
            for _ in range(3):
                mock_clock.jump(61)
                await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert logs == [{"event": "version control download is slow", "module": WIDGET, "log_level": "info"}]


@posix
async def test_canceled_request_removes_the_checkout(tmp_path: Path, temp: Path) -> None:
    started = tmp_path / "started"
    os.mkfifo(started)
    vcs = make_vcs(temp, {}, go=program(tmp_path, f"open({str(started)!r}, 'w').close()\ntime.sleep(600)"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(fetch, vcs, FileKind.MOD)
        await trio.to_thread.run_sync(started.read_bytes)
        nursery.cancel_scope.cancel()
    await wait_removed(vcs, temp)


@posix
async def test_endless_output_kills_the_command(tmp_path: Path, temp: Path) -> None:
    go = program(tmp_path, "while True: sys.stdout.write('x' * 65536)")
    vcs = make_vcs(temp, {}, go=go)
    with pytest.raises(Unavailable, match="output exceeds"):
        await vcs.versions(WIDGET)
    await wait_removed(vcs, temp)


@posix
@pytest.mark.parametrize("output", ["", "[]", "{", '{"Versions": 5}', '{"Versions": [5]}'])
async def test_invalid_output_from_go_is_reported_as_unavailable(tmp_path: Path, temp: Path, output: str) -> None:
    vcs = make_vcs(temp, {}, go=program(tmp_path, f"print({output!r})"))
    with pytest.raises(Unavailable):
        await vcs.versions(WIDGET)
    await vcs.aclose()


@posix
async def test_oversized_file_is_refused(tmp_path: Path, temp: Path) -> None:
    go = program(
        tmp_path,
        f"file = os.environ['GOMODCACHE'] + '/cache/download/{FileKey(V1, FileKind.MOD).url_path}'\n"
        "os.makedirs(os.path.dirname(file))\n"
        f"open(file, 'wb').truncate({ResourceKind.MOD.max_size + 1})\n"
        "print('{}')",
    )
    vcs = make_vcs(temp, {}, go=go)
    with pytest.raises(Refused, match="too large"):
        await fetch(vcs, FileKind.MOD)
    await vcs.aclose()


@posix
async def test_content_from_an_internal_repository_is_never_served(tmp_path: Path, temp: Path) -> None:
    """The host of the module path is public, but its `go-import` tag led `go` to an internal repository."""
    go = program(
        tmp_path,
        f"file = os.environ['GOMODCACHE'] + '/cache/download/{FileKey(V1, FileKind.MOD).url_path}'\n"
        "os.makedirs(os.path.dirname(file))\n"
        "open(file, 'w').write('secret')\n"
        "print(json.dumps({'Origin': {'VCS': 'git', 'URL': 'https://intranet.example/repo'}}))",
    )
    vcs = make_vcs(temp, {}, go=go, hosts=InternalHostGuard(environ={}, resolve=resolve_internal))
    for _ in range(2):
        with pytest.raises(Refused, match=r"internal (host|address)"):
            await fetch(vcs, FileKind.MOD)
    await vcs.aclose()


@posix
@pytest.mark.parametrize("private", ["", WIDGET])
async def test_tags_of_a_public_path_are_checked_only_for_a_command(tmp_path: Path, temp: Path, private: str) -> None:
    """This run of `go` does not pass the guard against internal hosts."""
    go = program(tmp_path, f"open({str(tmp_path / 'ran')!r}, 'w')")
    hosts = InternalHostGuard(Patterns(private), environ={}, resolve=resolve_internal)
    vcs = make_vcs(temp, {}, go=go, hosts=hosts)
    await LIST_TAGS(vcs, WIDGET)
    assert (tmp_path / "ran").exists() == bool(private)
    await vcs.aclose()


async def test_missing_go_command_is_reported(temp: Path) -> None:
    vcs = make_vcs(temp, {}, go="/nowhere/go")
    with pytest.raises(Unavailable, match=r"cannot start .nowhere.go"):
        await vcs.versions(WIDGET)
    await vcs.aclose()


@posix
async def test_go_command_does_not_inherit_the_users_environment(
    tmp_path: Path, temp: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("GOFLAGS", "GOPRIVATE", "GITHUB_TOKEN", "SSH_AUTH_SOCK", "GOPROXY"):
        monkeypatch.setenv(name, "secret")
    go = program(
        tmp_path, "print(json.dumps({'Version': 'v1.0.0', 'Origin': {'Ref': json.dumps(dict(os.environ))}}))"
    )
    vcs = make_vcs(temp, {}, go=go)
    env = json.loads(json.loads(await vcs.query(WIDGET, "main"))["Origin"]["Ref"])
    assert "secret" not in env.values()
    assert env["GOPROXY"] == "direct"
    assert env["GOFLAGS"] == "-modcacherw"
    assert "GOVCS" not in env  # Go's default: git and hg for public modules, and everything for private ones.
    assert env["GIT_ALLOW_PROTOCOL"] == "https:ssh"
    assert env["HOME"].startswith(str(temp))
    await vcs.aclose()


@posix
@pytest.mark.parametrize(("insecure", "protocols"), [(WIDGET, "https:ssh:http"), ("github.com/other", "https:ssh")])
async def test_govcs_and_goinsecure_are_passed_to_go(
    tmp_path: Path, temp: Path, insecure: str, protocols: str
) -> None:
    go = program(
        tmp_path, "print(json.dumps({'Version': 'v1.0.0', 'Origin': {'Ref': json.dumps(dict(os.environ))}}))"
    )
    settings = {"GOVCS": "private:all,public:off", "GOINSECURE": insecure, "GOPRIVATE": "corp.example"}
    vcs = make_vcs(temp, {}, go=go, settings=settings)
    env = json.loads(json.loads(await vcs.query(WIDGET, "main"))["Origin"]["Ref"])
    assert settings.items() <= env.items()
    assert (env["GONOPROXY"], env["GOSUMDB"], env["GIT_ALLOW_PROTOCOL"]) == ("none", "off", protocols)
    await vcs.aclose()


@pytest.mark.parametrize(
    ("credentials", "settings", "used"),
    [
        (False, {"GOAUTH": "git /home/me"}, "off"),
        (True, {"GOAUTH": "git /home/me"}, "git /home/me"),
        (True, {"GOAUTH": "off"}, "off"),
        (True, {}, "netrc"),
    ],
)
def test_goauth_applies_only_if_credentials_are_allowed(
    tmp_path: Path, credentials: bool, settings: dict[str, str], used: str
) -> None:
    assert go_environment(tmp_path, {}, settings=settings, credentials=credentials)["GOAUTH"] == used


@pytest.mark.skipif(shutil.which("git") is None, reason="no git command")
def test_only_connection_settings_are_taken_from_the_users_git_config(tmp_path: Path) -> None:
    (tmp_path / ".gitconfig").write_text(
        "[user]\n\tname = me\n"
        "[http]\n\tproxy = http://proxy.example:3128\n\tsslCAInfo = ~/corp.pem\n\textraHeader = X: s3cret\n"
        '[http "https://git.example/"]\n\tsslVerify = false\n\tsslKey = /home/me/key\n'
    )
    http_config = read_git_http_config(
        {"HOME": str(tmp_path), "PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
    )
    assert dict(http_config) == {
        "http.proxy": "http://proxy.example:3128",
        "http.sslcainfo": f"{tmp_path}/corp.pem",
        "http.https://git.example/.sslverify": "false",
    }
    env = go_environment(tmp_path, {}, settings={}, git_http=http_config)
    assert set(http_config) <= {
        (env[f"GIT_CONFIG_KEY_{i}"], env[f"GIT_CONFIG_VALUE_{i}"]) for i in range(int(env["GIT_CONFIG_COUNT"]))
    }
    assert read_git_http_config({"PATH": "/nowhere"}) == ()


@pytest.mark.go
async def test_go_refuses_what_govcs_forbids(host: GitHost, temp: Path) -> None:
    vcs = make_vcs(temp, host.extra_env, settings={"GOVCS": "*:off"})
    with pytest.raises(Refused, match="GOVCS disallows"):
        await fetch(vcs, FileKind.MOD)
    await vcs.aclose()


async def test_checkouts_left_by_a_killed_node_are_removed(temp: Path) -> None:
    old = temp / "vcs-old" / "mod"
    old.mkdir(parents=True)
    (old / "file").write_text("x")
    old.chmod(stat.S_IRUSR | stat.S_IXUSR)
    vcs = make_vcs(temp, {}, go="/nowhere/go")
    with pytest.raises(Unavailable):
        await vcs.versions(WIDGET)
    assert not old.exists()
    await vcs.aclose()


@pytest.mark.go
async def test_expired_checkouts_are_removed(host: GitHost, temp: Path) -> None:
    vcs = make_vcs(temp, host.extra_env, limits=VcsLimits(checkout_idle_timeout=0.0))
    await fetch(vcs, FileKind.MOD)
    await wait_removed(vcs, temp)


@pytest.mark.slow
@pytest.mark.go
async def test_direct_entry_uses_version_control(vcs: VersionControl, client: ProxyClient) -> None:
    upstreams = upstream("direct", client, vcs=vcs)
    sink = BytesSink()
    source = await upstreams.fetch_file(FileKey(V1, FileKind.MOD), sink, accept_any)
    assert source.kind is SourceKind.VCS
    assert (await upstreams.fetch_list(WIDGET))[0] == b"v1.0.0\n"
    assert json.loads((await upstreams.fetch_latest(WIDGET))[0])["Version"] == "v1.0.0"
    assert json.loads((await upstreams.fetch_query(WIDGET, "main"))[0])["Version"] == "v1.0.0"


@pytest.mark.go
@pytest.mark.parametrize(
    ("goproxy", "status", "is_on_no_proxy"),
    [("{0},direct", 404, True), ("{0}|direct", 500, False), ("direct", 404, False)],
)
async def test_module_on_no_proxy_is_marked_as_such_if_its_repository_is_unreachable(
    fake: FakeUpstream, temp: Path, client: ProxyClient, goproxy: str, status: int, *, is_on_no_proxy: bool
) -> None:
    fake.fault("/", faults.status(status))
    vcs = make_vcs(temp, {"HTTPS_PROXY": "http://127.0.0.1:9"})
    upstreams = upstream(goproxy.format(fake.url), client, vcs=vcs)
    for _ in range(2):  # the second request finds the host in an outage
        with pytest.raises(Unreachable) as caught:
            await upstreams.fetch_latest("vanity.example/widget")
        assert isinstance(caught.value, NotOnAnyProxy) is is_on_no_proxy
    await vcs.aclose()


@posix
async def test_version_manager_shim_is_bypassed(tmp_path: Path, temp: Path) -> None:
    """The shim would find no configured version in a checkout, so the real command in GOROOT is used."""
    (tmp_path / "bin").mkdir()
    program(tmp_path / "bin", "print(json.dumps({'Version': 'v1.0.0'}))")
    shim = program(tmp_path, "sys.exit('No version is set for command go')")
    vcs = make_vcs(temp, {}, go=shim, settings={"GOROOT": str(tmp_path)})
    assert json.loads(await vcs.query(WIDGET, "main"))["Version"] == "v1.0.0"
    await vcs.aclose()

"""The node runs Git in a client's environment where `go` alone would have run it there."""

from __future__ import annotations

import json
import os
import sys
from contextlib import nullcontext
from contextvars import copy_context
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.base.concurrency.singleflight import ModuleSingleflight
from p2pmods.base.concurrency.waiting_clients import Waiters, client_waits, record_personal_failure, wait_for_client
from p2pmods.base.errors import NotFound, Refused
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.sources.upstream.errors import Unreachable
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.proxy import client_env as module
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment, client_env_for, parse_environ
from p2pmods.sources.upstream.vcs.client import VcsLimits, VersionControl
from p2pmods.sources.upstream.vcs.env import client_go_environment
from p2pmods.sources.upstream.vcs.errors import InternalHostGuard
from simulations.virtual.git_repos import GitHost
from tests.polling import wait_until
from tests.scripts import require_git
from tests.sources.upstream.vcs.clients import resolve_nothing

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

SECRET = "github.com/corp/secret"
posix = pytest.mark.posix("a script with a #! line")


def make_client_env(**environ: str) -> ClientEnvironment:
    """Return a client environment in which `github.com/corp` is private."""
    return ClientEnvironment({"PATH": os.environ["PATH"], **environ}, Patterns("github.com/corp"))


@pytest.fixture
async def vcs(tmp_path: Path) -> AsyncIterator[VersionControl]:
    """A VersionControl whose fake `go` command prints its environment variables in place of versions."""
    go = tmp_path / "go"
    go.write_text(
        f"#!{sys.executable}\nimport json, os, time\n"
        "time.sleep(float(os.environ.get('SLEEP', 0)))\n"
        "print(json.dumps({'Versions': [f'{name}={value}' for name, value in os.environ.items()]}))\n"
    )
    go.chmod(0o700)
    control = VersionControl(
        go,
        tmp_path / "vcs",
        reachability=HostReachability(),
        limits=VcsLimits(),
        hosts=InternalHostGuard(environ={}, resolve=resolve_nothing),
        environ={},
        settings=lambda _: {},
    )
    yield control
    await control.aclose()


async def environ_for(vcs: VersionControl, path: str) -> str:
    return (await vcs.versions(path)).decode()


@posix
@pytest.mark.parametrize("goproxy", ["http://127.0.0.1:1", "http://127.0.0.1:1|direct"])
async def test_other_modules_use_the_client_environment_only_in_place_of_direct(
    vcs: VersionControl, tmp_path: Path, goproxy: str
) -> None:
    environ = {"PATH": os.environ["PATH"], "TOKEN": "t0ken", "GOPROXY": goproxy}
    with client_waits(client_env=ClientEnvironment(environ, Patterns(SECRET), program=tmp_path / "go")):
        assert "TOKEN=t0ken" in await environ_for(vcs, SECRET)
        assert ("t0ken" in await environ_for(vcs, "github.com/partner/sdk")) == ("direct" not in goproxy)
        with pytest.raises(NotFound) if "direct" in goproxy else nullcontext():  # A refusal would stop `go`.
            await vcs.versions("10.0.0.1/internal")
        Waiters().attach_current_task()  # as for a prefetch
        assert "t0ken" not in await environ_for(vcs, "github.com/partner/guess")
    assert "t0ken" not in await environ_for(vcs, SECRET)


async def test_a_command_repeats_a_prefetch_that_failed_without_its_login(tmp_path: Path) -> None:
    path = "github.com/partner/sdk"
    started = trio.Event()

    async def download() -> bool:
        has_login = module.vcs_env_for(path) is not None
        started.set()
        await wait_for_client()
        if not has_login:
            record_personal_failure()
        return has_login

    async def prefetch() -> None:
        Waiters().attach_current_task()
        assert not await shared.get(path, "mod", download)

    with client_waits(client_env=ClientEnvironment({"GOPROXY": "off"}, Patterns(), program=tmp_path / "go")):
        async with trio.open_nursery() as nursery:
            shared = ModuleSingleflight[bool](nursery, ())
            nursery.start_soon(prefetch)
            await started.wait()
            assert await shared.get(path, "mod", download)


@posix
async def test_a_program_other_than_go_gets_the_login_only_for_a_module_in_go_sum(vcs: VersionControl) -> None:
    environ = {"PATH": os.environ["PATH"], "GOENV": "off"}
    with client_waits(client_env=ClientEnvironment(environ, Patterns(), is_listed="10.0.0.1/listed".__eq__)):
        assert await vcs.versions("10.0.0.1/listed")
        with pytest.raises(Refused, match=r"internal (host|address)"):
            await vcs.versions("10.0.0.1/stranger")


@pytest.mark.slow
@posix
async def test_hanging_client_does_not_block_other_downloads(vcs: VersionControl) -> None:
    count = VcsLimits().max_concurrent_runs + 1
    hanging = make_client_env(SLEEP="600")  # A request has only a weak reference to it.

    async def hang(path: str) -> None:
        with client_waits(client_env=hanging):
            await vcs.versions(path)

    async with trio.open_nursery() as nursery:
        for i in range(count):
            nursery.start_soon(hang, f"{SECRET}{i}")
        with trio.fail_after(60):
            await wait_until(lambda: len(vcs._run_started_at) >= count, timeout=60)
            assert await environ_for(vcs, SECRET)
        nursery.cancel_scope.cancel()


@posix
async def test_private_module_may_be_on_an_internal_host(vcs: VersionControl) -> None:
    with client_waits(client_env=ClientEnvironment({"PATH": os.environ["PATH"]}, Patterns("10.0.0.1"))):
        assert await vcs.versions("10.0.0.1/ours")


def test_client_cannot_override_the_direct_download_settings(tmp_path: Path) -> None:
    overridden = {"GOPROXY": "off", "GOFLAGS": "-mod=vendor", "GOMODCACHE": "/home/me/mod", "GOWORK": "/x/go.work"}
    preserved = {
        "HOME": "/home/me",
        "GOPRIVATE": "corp.example",
        "GOVCS": "*:all",
        "GOAUTH": "git /x",
        "BASH_FUNC_a%%": "\n",
    }
    tracing = {"GIT_TRACE_CURL": "1", "GIT_TRACE_REDACT": "0", "GIT_CURL_VERBOSE": "1"}
    env = client_go_environment(tmp_path, {**overridden, **preserved, **tracing, "PWD": "/x"})
    assert preserved.items() <= env.items()
    assert env["GOPROXY"] == "direct"
    assert env["GOFLAGS"] == "-modcacherw"
    assert env["GOMODCACHE"].startswith(str(tmp_path))
    assert env["GOWORK"] == "off"
    assert env.keys().isdisjoint({*tracing, "PWD"})


@pytest.mark.parametrize(("count", "expected_count"), [("", "1"), ("1", "2"), ("-1", "-1"), ("9" * 5000, "9" * 5000)])
def test_client_git_config_variables_are_preserved(tmp_path: Path, count: str, expected_count: str) -> None:
    environ = {"GIT_CONFIG_COUNT": count, "GIT_CONFIG_KEY_0": "a.b", "GIT_CONFIG_VALUE_0": "c"}
    env = client_go_environment(tmp_path, environ)
    assert env["GIT_CONFIG_COUNT"] == expected_count
    assert env["GIT_CONFIG_KEY_0"] == ("a.b" if count else "fetch.unpackLimit")


async def test_environment_is_released_with_its_session() -> None:
    client_env = make_client_env(TOKEN="t0ken")
    assert "t0ken" not in repr(client_env)
    with client_waits(client_env=client_env):
        assert client_env_for(SECRET) is client_env
        assert client_env_for("github.com/other/x") is None
        assert client_env.goauth.cached() is not None
        task_context = copy_context()  # like a task that outlives the request
    assert task_context.run(client_env_for, SECRET) is client_env
    del client_env
    assert task_context.run(client_env_for, SECRET) is None


@pytest.mark.parametrize(
    "table",
    [
        pytest.param(["PATH=/bin"], id="not a table"),
        pytest.param({"A": 1}, id="number"),
        pytest.param({"": "x"}, id="empty name"),
        pytest.param({"A=B": "x"}, id="equals sign in a name"),
        pytest.param({"A\0": "x"}, id="NUL in a name"),
        pytest.param({"A": "x\0y"}, id="NUL in a value"),
        pytest.param({"A": "\ud800"}, id="lone surrogate"),
        pytest.param({"A": "x" * (10 << 20)}, id="huge value"),
        pytest.param({f"A{i}": "x" * 100_000 for i in range(100)}, id="huge table"),
    ],
)
def test_invalid_environment_is_rejected(table: Any) -> None:
    with pytest.raises(ValueError, match="environ ") as caught:
        parse_environ(table)
    assert "xx" not in str(caught.value)


def test_unusual_variable_names_and_bytes_are_preserved() -> None:
    table = {"BASH_FUNC_a%%": "() {\n x\n}", "A\nB": "\udcff", "Ä": ""}
    assert parse_environ(json.loads(json.dumps(table))) == table
    assert module.MAX_ENVIRON_SIZE > 6_000_000


@pytest.mark.slow
@pytest.mark.go
async def test_one_clients_unreachable_repository_does_not_affect_another(tmp_path: Path) -> None:
    require_git()
    host = GitHost(tmp_path / "host")
    host.commit(SECRET, {"go.mod": f"module {SECRET}\n"}, "v1.0.0")
    vcs = VersionControl(None, tmp_path / "vcs", reachability=HostReachability(), limits=VcsLimits(), environ={})
    refused = make_client_env(
        ENDPOINT=str(tmp_path), **{**host.extra_env, "GIT_CONFIG_KEY_0": "url.https://127.0.0.1:1/.insteadOf"}
    )
    empty = make_client_env(
        ENDPOINT=str(tmp_path), **{**host.extra_env, "GIT_CONFIG_KEY_0": f"url.file://{tmp_path}/none/.insteadOf"}
    )
    client_env = make_client_env(ENDPOINT=str(tmp_path), **host.extra_env)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(expect, vcs, refused, Unreachable)
        nursery.start_soon(expect, vcs, empty, NotFound)
        nursery.start_soon(expect, vcs, client_env, None)
    await expect(vcs, client_env, None)
    await vcs.aclose()


async def expect(vcs: VersionControl, client_env: ClientEnvironment, error: type[Exception] | None) -> None:
    with client_waits(client_env=client_env):
        if error is None:
            assert await vcs.versions(SECRET) == b"v1.0.0\n"
        else:
            with pytest.raises(error):
                await vcs.versions(SECRET)

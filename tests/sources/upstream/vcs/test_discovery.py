"""A command requests a module's `go-import` tag as often through the node as `go` alone does."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.base.concurrency.subprocesses import Completed
from p2pmods.go.gomod.module import FileKind, ModuleVersion
from p2pmods.sources.upstream.net.web_proxy import read_web_proxies
from p2pmods.sources.upstream.vcs.discovery import find_tag, run_with_tag
from tests.sources.upstream.vcs.clients import command, fetch, make_vcs, with_git
from tests.sources.upstream.vcs.metered_host import LIB, MeteredHost, go

if TYPE_CHECKING:
    from pathlib import Path

ROOT = "vanity.invalid/lib"
API = ModuleVersion(f"{ROOT}/api", "v1.0.0")
TAG = f"{ROOT} git https://{LIB}"


@with_git
async def test_only_the_first_run_of_each_command_asks_the_host(tmp_path: Path) -> None:
    host = MeteredHost(tmp_path / "host")
    requests = []

    async def web_proxy(stream: trio.SocketStream) -> None:
        if (request := await stream.receive_some()).startswith(b"GET"):
            requests.append(request)
            await stream.send_all(f'HTTP/1.0 200 OK\r\n\r\n<meta name="go-import" content="{TAG}">'.encode())

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, web_proxy, 0, host="127.0.0.1"))
        proxy = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        # Git fails unless it sees the user's own proxy settings.
        ssh = f'[ "$HTTPS_PROXY$NO_PROXY" = {proxy} ] && sh {host.root}/ssh'
        machine = partial(
            host.machine, HTTP_PROXY=proxy, HTTPS_PROXY=proxy, GOINSECURE="*", GOPRIVATE="*", GIT_SSH_COMMAND=ssh
        )
        await go(machine("twin"), "mod", "download", f"{API.path}@latest")
        alone = requests.copy()
        vcs = make_vcs(host)
        for _ in range(2):
            requests.clear()
            with command(machine("ada")):
                await vcs.versions(API.path)
                for kind in FileKind:
                    await fetch(vcs, kind, API)
            assert requests == alone
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("path", "fields", "expected"),
    [
        (ROOT, 'VCS:"git", RepoRoot:"https://a"', f"{ROOT} git https://a"),
        (ROOT, 'VCS:"git", RepoRoot:"https://a", SubDir:"go"', f"{ROOT} git https://a go"),
        (ROOT, 'VCS:"hg", RepoRoot:"https://a"', None),
        (ROOT, r'VCS:"git", RepoRoot:"https://a\">"', None),
        ("127.0.0.1/lib", 'VCS:"git", RepoRoot:"https://a"', None),
    ],
)
def test_only_a_plain_git_tag_is_repeated(path: str, fields: str, expected: str | None) -> None:
    line = f'get "{path}": found meta tag vcs.metaImport{{Prefix:"{path}", {fields}}} at //{path}\n'
    assert find_tag(line.encode(), path) == expected


@pytest.mark.parametrize("sent", [b"GET http://other.invalid/?go-get=1 HTTP/1.1\r\n\r\n", b"x" * 8192], ids=len)
async def test_any_other_request_is_refused(sent: bytes) -> None:
    async def request(environ: dict[str, str]) -> Completed:
        async with await trio.open_tcp_stream("127.0.0.1", int(environ["HTTP_PROXY"].rpartition(":")[2])) as stream:
            await stream.send_all(sent)
            return Completed(0, await stream.receive_some(), b"")

    assert (await run_with_tag(ROOT, TAG, request)).stdout.startswith(b"HTTP/1.0 403")


@pytest.mark.parametrize("prefers_lowercase", [False, True])
async def test_no_proxy_variable_of_the_user_diverts_the_insecure_request(prefers_lowercase: bool) -> None:
    user = {"http_proxy": "127.0.0.1:9", "https_proxy": "127.0.0.1:9", "no_proxy": "*"}

    async def check(environ: dict[str, str]) -> Completed:
        proxies = read_web_proxies(user | environ, prefers_lowercase=prefers_lowercase)
        assert {proxies.proxy_for(scheme, "a.invalid", None) for scheme in ("http", "https")} == {
            environ["HTTP_PROXY"]
        }
        return Completed(0, b"checked", b"")

    assert (await run_with_tag(ROOT, TAG, check)).stdout == b"checked"

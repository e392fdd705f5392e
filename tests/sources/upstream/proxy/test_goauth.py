"""Upstreams get the same GOAUTH credentials as from the `go` command. Requests for peers get none."""

from __future__ import annotations

import os
import ssl
from functools import partial
from typing import TYPE_CHECKING

import pytest
import trio
import trustme
from structlog.testing import capture_logs

from p2pmods.base.concurrency.request_context import (
    FetchPurpose,
    GuestBudget,
    RequestContext,
    using_context,
    working_for,
)
from p2pmods.base.concurrency.singleflight import Singleflight
from p2pmods.base.concurrency.waiting_clients import Waiters, client_waits
from p2pmods.base.errors import NotFound, Refused
from p2pmods.go.gocmd.run_go import find_go
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.sources.upstream.errors import Abandoned
from p2pmods.sources.upstream.limits import ResourceKind
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
from p2pmods.sources.upstream.proxy.goauth import (
    AuthMethod,
    basic_auth,
    parse_credentials,
    parse_git_credential,
    parse_goauth,
)
from p2pmods.sources.upstream.sink import BytesSink
from simulations import upstream_faults as faults
from simulations.fake_upstream import FakeUpstream
from simulations.upstream_exchange import UpstreamExchange, send
from tests.privacy import allow_all
from tests.sources.upstream.proxy.users import User
from tests.sources.upstream.world import MOD, QUICK, WIDGET, ZIP, accept_any, upstream

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from contextlib import AbstractContextManager
    from pathlib import Path

AUTH = basic_auth("me", "s3cret")

pytestmark = pytest.mark.posix("scripts with a #! line")


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture
async def secure(authority: trustme.CA) -> AsyncIterator[FakeUpstream]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    server = FakeUpstream(tls=context)
    server.add(WIDGET, ZIP)
    async with server.running():
        yield server


class Login:
    """A fault that responds with 401 unless the Authorization header equals `expected`."""

    def __init__(self, expected: str) -> None:
        self.expected = expected

    async def __call__(self, exchange: UpstreamExchange) -> None:
        if exchange.request.headers.get("authorization") == self.expected:
            await send(exchange)
        else:
            await faults.status(401)(exchange)


@pytest.fixture
def user(tmp_path: Path, authority: trustme.CA) -> User:
    return User(tmp_path, authority)


def sent(server: FakeUpstream) -> list[str | None]:
    return [request.headers.get("authorization") for request in server.log]


async def test_goauth_off_disables_netrc(user: User, secure: FakeUpstream) -> None:
    (user.home / "netrc").write_text(f"machine 127.0.0.1:{secure.port} login me password s3cret\n")
    client = user.client()
    for goauth in ("", "off", "netrc"):
        user.goauth = goauth
        await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    assert sent(secure) == [AUTH, None, AUTH]
    client.close()


async def test_after_a_401_each_command_uses_its_own_credentials(user: User, secure: FakeUpstream) -> None:
    user.program("login", f"import os; say('{secure.url}', os.environ['TOKEN'])")
    user.goauth = "login"
    user.environ["TOKEN"] = "monday"
    secure.fault("/", Login("tuesday"))
    client = user.client()
    get = partial(client.get, secure.url, MOD.url_path, ResourceKind.MOD)

    def command(token: str) -> AbstractContextManager[None]:
        environ = {**user.environ, "GOAUTH": "login", "TOKEN": token}
        return client_waits(client_env=ClientEnvironment(environ, Patterns()))

    async def fail(task_status: trio.TaskStatus[None]) -> None:
        task_status.started()
        with command("monday"):
            with pytest.raises(Refused):
                await shared.get("mod", get)
            Waiters().attach_current_task()  # as for a prefetch
            with pytest.raises(Abandoned):
                await get()

    async with trio.open_nursery() as nursery:
        shared = Singleflight[bytes](nursery, Refused)
        await nursery.start(fail)
        with command("tuesday"):
            assert await shared.get("mod", get) == await get()
    with pytest.raises(Refused):  # The node has not kept the command's token.
        await get()
    assert sent(secure) == ["monday", "monday", "tuesday", "tuesday", "monday"]
    client.close()


@pytest.mark.parametrize("status", [401, 403, 404])
async def test_a_commands_credentials_go_only_to_a_proxy_that_has_rejected_the_nodes(
    user: User, secure: FakeUpstream, status: int
) -> None:
    (user.home / "own").write_text(f"machine 127.0.0.1:{secure.port} login me password s3cret\n")
    client_env = ClientEnvironment({**user.environ, "NETRC": str(user.home / "own")}, Patterns())
    client_env.hosts_needing_login.add("127.0.0.1:9")
    secure.fault("/", faults.status(status))
    client = user.client()
    with client_waits(client_env=client_env), pytest.raises((Refused, NotFound)):
        await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    assert sent(secure) == ([None, AUTH] if status == 401 else [None])
    client.close()


@pytest.mark.parametrize("goauth", ["netrc", "login"])
async def test_private_modules_use_the_credentials_of_the_client_environment(
    user: User, secure: FakeUpstream, goauth: str
) -> None:
    user.program("login", f"say('{secure.url}', '{AUTH}')")
    (user.home / "netrc").write_text(f"machine 127.0.0.1:{secure.port} login me password s3cret\n")
    node = ProxyClient(
        HostReachability(),
        clearance=allow_all,
        limits=QUICK,
        environ={"SSL_CERT_FILE": user.environ["SSL_CERT_FILE"]},
        netrc={},
    )
    upstreams = upstream(secure.url, node)
    for private in (WIDGET.path, "corp.example"):
        client_env = ClientEnvironment({**user.environ, "GOAUTH": goauth}, Patterns(private))
        with client_waits(client_env=client_env):
            await upstreams.fetch_file(MOD, BytesSink(), accept_any)
            await upstreams.fetch_list(WIDGET.path)
            await upstreams.fetch_file(MOD, BytesSink(), accept_any, anonymous=True)
    assert sent(secure) == [AUTH, AUTH, None, None, None, None]
    node.close()


async def test_changed_netrc_applies_to_the_next_request(user: User, secure: FakeUpstream) -> None:
    client = user.client()
    for password in ("old", "newer"):
        (user.home / "netrc").write_text(f"machine 127.0.0.1:{secure.port} login me password {password}\n")
        await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    (user.home / "netrc").unlink()
    await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    assert sent(secure) == [basic_auth("me", "old"), basic_auth("me", "newer"), None]
    client.close()


async def test_command_headers_are_sent_only_to_their_url_prefix(user: User, secure: FakeUpstream) -> None:
    user.program(
        "login", f"say('{secure.url}/example.com', 'Bearer one')\nsay('https://elsewhere.example', 'Bearer 2')"
    )
    user.goauth = "login --for 'a b'"
    client = user.client()
    await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    with pytest.raises(NotFound):
        await client.get(secure.url, "other.example/x/@v/list", ResourceKind.LIST)
    assert sent(secure) == ["Bearer one", None]
    # The second run follows the 404.
    assert [run[0][:2] for run in user.runs("login")] == [["--for", "a b"], ["--for", "a b"]]
    client.close()


async def test_command_is_rerun_with_the_url_and_response_after_a_4xx(user: User, secure: FakeUpstream) -> None:
    secure.fault("/", Login("Bearer late"))
    user.program("login", "if url: say(url, 'Bearer late')")
    user.goauth = "login"
    client = user.client()
    assert await client.get(secure.url, MOD.url_path, ResourceKind.MOD) == b"module example.com/Widget\n"
    assert sent(secure) == [None, "Bearer late"]
    (_, none), (arguments, response) = user.runs("login")
    assert (none, arguments) == ("", [f"{secure.url}/{MOD.url_path}"])
    assert response.startswith("HTTP/1.1 401 Unauthorized\nContent-Length: 8\nContent-Type: text/plain")
    assert response.endswith("\n\n")
    client.close()


@pytest.mark.slow
async def test_expired_login_is_renewed_once_for_concurrent_requests(user: User, secure: FakeUpstream) -> None:
    login = Login("Bearer 0")
    secure.fault("/", login)
    (user.home / "token").write_text("Bearer 0")
    user.program("login", f"say('{secure.url}', open({str(user.home / 'token')!r}).read())")
    user.goauth = "login"
    client = user.client()
    await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    login.expected = "Bearer 1"
    (user.home / "token").write_text("Bearer 1")
    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(client.get, secure.url, MOD.url_path, ResourceKind.MOD)
    assert len(user.runs("login")) == 2
    client.close()


@pytest.mark.slow
async def test_git_credential_helper_is_queried_and_told_the_outcome(user: User, secure: FakeUpstream) -> None:
    secure.fault("/", Login(AUTH))
    user.program(
        "git-credential-ours",
        "if sys.argv[-1] == 'get': print('username=me\\npassword=s3cret')",
    )
    (user.home / ".gitconfig").write_text("[credential]\n\thelper = ours\n")
    user.goauth = f"netrc; git {user.home}"
    client = user.client()
    await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    assert sent(secure) == [None, AUTH, AUTH]
    assert [run[0] for run in user.runs("git-credential-ours")] == [["get"], ["store"]]
    client.close()


@pytest.mark.slow
async def test_daemon_started_by_a_command_is_not_killed(user: User, secure: FakeUpstream) -> None:
    pipe = user.home / "pipe"
    os.mkfifo(pipe)
    user.program("login", f"import subprocess\nsubprocess.Popen(['cat', {str(pipe)!r}], stdout=subprocess.DEVNULL)")
    user.goauth = "login"
    client = user.client()
    await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    client.close()
    with trio.fail_after(10):  # the daemon reads the pipe and exits
        await trio.to_thread.run_sync(pipe.write_text, "x", abandon_on_cancel=True)


async def test_background_requests_use_earlier_credentials_but_run_no_command(
    user: User, secure: FakeUpstream
) -> None:
    user.program("login", f"say('{secure.url}', 'Bearer mine')")
    user.goauth = "login"
    client = user.client()
    with working_for(FetchPurpose.BACKGROUND), pytest.raises(Refused, match="not run in the background"):
        await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    secure.fault("/", faults.status(401))
    with working_for(FetchPurpose.BACKGROUND), pytest.raises(Refused, match="401"):
        await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    assert (sent(secure), len(user.runs("login"))) == (["Bearer mine"] * 2, 1)
    client.close()


@pytest.mark.parametrize("is_guest", [False, True], ids=["peer", "guest"])
async def test_peer_requests_run_no_command_and_send_no_credentials(
    user: User, secure: FakeUpstream, is_guest: bool
) -> None:
    user.program("login", f"say('{secure.url}', 'Bearer mine')")
    user.goauth = "login"
    client = user.client()

    async def fetch_for_peer() -> None:
        with using_context(RequestContext(guests=GuestBudget(1 << 20, 100) if is_guest else None)):
            await client.fetch(secure.url, MOD.url_path, ResourceKind.MOD, BytesSink(), anonymous=not is_guest)

    with pytest.raises(Refused, match="on behalf of peers"):
        await fetch_for_peer()
    assert user.runs("login") == []
    await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    with pytest.raises(Refused, match="on behalf of peers"):
        await fetch_for_peer()
    assert sent(secure) == ["Bearer mine"]
    user.program("login", "say('https://elsewhere.example', 'Bearer mine')")
    user.goauth = "login "
    await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    secure.fault("/", faults.status(401))
    with pytest.raises(Refused, match="401"):
        await fetch_for_peer()
    assert len(user.runs("login")) == 2  # no run for the 401
    client.close()


@pytest.mark.parametrize(
    "text",
    [
        "sys.exit('s3cret')",
        "print('s3cret')",
        "say('no URL s3cret', 'x')",
        "say(url or 'https://x', 's3cret\\x07')",
        "while True: print('s3cret' * 9999)",
    ],
)
async def test_failing_command_does_not_leak_secrets_into_the_log(
    user: User, secure: FakeUpstream, text: str
) -> None:
    secure.fault("/", faults.status(401))
    user.program("login", text)
    user.goauth = "login s3cret"
    client = user.client()
    with capture_logs() as logs, pytest.raises(Refused, match=r"credentials are required \(netrc or GOAUTH\)"):
        await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    assert {line["command"] for line in logs if line["event"] != "upstream request failed"} == {"login"}
    assert "s3cret" not in repr(logs)
    client.close()


@pytest.mark.parametrize("goauth", ["off;netrc", "netrc;;login", "git", "git here", "git /no/such/directory", "a 'b"])
async def test_invalid_goauth_is_reported(user: User, secure: FakeUpstream, goauth: str) -> None:
    user.goauth = goauth
    client = user.client()
    with pytest.raises(Refused, match="GOAUTH: "):
        await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    assert not client.is_anonymous(secure.url)
    client.close()


def test_goauth_is_parsed_like_go(tmp_path: Path) -> None:
    assert parse_goauth("") == (AuthMethod("netrc"),)
    assert parse_goauth("off") == ()
    methods = parse_goauth(f" a 'b c' \"d\"e ; git {tmp_path};netrc")
    assert methods == (
        AuthMethod("command", ("a", "b c", "d", "e")),
        AuthMethod("git", (str(tmp_path),)),
        AuthMethod("netrc"),
    )


BLOCK = "https://example.com\n\nAuthorization: Basic a\n\n"


def test_command_output_is_parsed_like_go() -> None:
    """These are the cases of TestParseUserAuth and the tests that follow it in cmd/go/internal/auth."""
    two = "https://example.com/\nhttps://hello.com/x\n\nAuthorization: Basic b\nAuthorization: Basic c\nData: d\n\n"
    headers = (("Authorization", "Basic b"), ("Authorization", "Basic c"), ("Data", "d"))
    assert parse_credentials((BLOCK + two).encode()) == {"example.com": headers, "hello.com/x": headers}
    assert parse_credentials(b"https://example.com\n\n\n") == {"example.com": ()}
    assert parse_credentials(b"") == {}


@pytest.mark.parametrize(
    "output",
    [
        "https://example.com\nAuthorization: Basic a\n\n",
        "Authorization: Basic a\n\n",
        f"{BLOCK}Authorization: Basic a\nData: b\n\n",
        "https://example.com\n",
        "https://example.com\n\n",
        "https://example.com\n\nAuthorization: Basic a\nhttps://hello.com\n\nData: b\n\n",
        "https://example.com/\n Authorization: Basic a\n",
        "https://example.com\n\nAuthorization: Basic a\n Authorization: Basic b\n",
        " https://example.com\n\nAuthorization: Basic a\n",
        "https://example.com\n\nA: b\rInjected: c\n\n",
    ],
)
def test_command_output_that_go_rejects_is_rejected(output: str) -> None:
    with pytest.raises(ValueError, match="line"):
        parse_credentials(output.encode())


def test_git_credential_output_is_parsed_like_go() -> None:
    output = b"protocol=https\nhost=example.com:8443\npath=a/b\nusername=me\npassword=s3=cret\nnonsense\n"
    assert parse_git_credential(output) == ("https://example.com:8443/a/b", basic_auth("me", "s3=cret"))
    with pytest.raises(ValueError, match="no protocol or host"):
        parse_git_credential(b"password=x\n")


@pytest.mark.slow
@pytest.mark.go
async def test_go_command_sends_the_same_credentials(user: User, secure: FakeUpstream) -> None:
    secure.fault("/", Login("Bearer late"))
    user.program("login", "if url: say(url, 'Bearer late')")
    user.goauth = "login"
    client = user.client()
    await client.get(secure.url, MOD.url_path, ResourceKind.MOD)
    client.close()
    sent_by_node, secure.log[:] = sent(secure), []
    environ = {"GOAUTH": "login", "GOPROXY": secure.url, "GOSUMDB": "off", "GOENV": "off", "GOTOOLCHAIN": "local"}
    cache_env = {"GOMODCACHE": str(user.home / "mod"), "GOFLAGS": "-modcacherw", "GOVCS": "*:off"}
    command = [str(find_go(os.environ)), "list", "-m", str(WIDGET)]
    await trio.run_process(command, env=user.environ | environ | cache_env, cwd=user.home, capture_stdout=True)
    assert sent(secure)[: len(sent_by_node)] == sent_by_node
    first, (_, response), *go_runs = user.runs("login")
    assert go_runs[0] == first
    assert go_runs[1][0][0].startswith(secure.url)
    # The header order is arbitrary. The status line is skipped, because `go` passes on the server's reason phrase
    # while the node uses the standard one.
    assert sorted(go_runs[1][1].split("\n")[1:]) == sorted(response.split("\n")[1:])

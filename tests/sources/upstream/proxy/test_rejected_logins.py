"""Background work stops sending a rejected login, resumes by itself, and never holds back a command."""

from __future__ import annotations

import base64
import ssl
from collections import Counter
from functools import partial

import pytest
import trio
import trio.testing
import trustme

from p2pmods.base.concurrency.request_context import FetchPurpose, working_for
from p2pmods.base.concurrency.singleflight import Singleflight
from p2pmods.base.concurrency.waiting_clients import Waiters, as_waiting_client, client_waits
from p2pmods.base.errors import SourceError
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.sources.upstream.errors import AccessDenied, LoginPaused, LoginRejected, Unreachable, UpstreamNotFound
from p2pmods.sources.upstream.limits import ResourceKind, UpstreamLimits
from p2pmods.sources.upstream.net import login_history
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.net.dial import NameResolver
from p2pmods.sources.upstream.net.login_guard import PAUSE_DURATION, LoginGuard, LoginSource
from p2pmods.sources.upstream.net.login_history import LoginHistory
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
from p2pmods.sources.upstream.proxy.goauth import basic_auth
from simulations import upstream_faults as faults
from simulations.fake_upstream import FakeUpstream
from tests.sources.upstream.net.socks_server import CONNECTED, listening
from tests.sources.upstream.proxy.users import User
from tests.sources.upstream.raw_server import pump

HOST = "proxy.example"
MODULES = [f"example.com/m{number}" for number in range(12)]
WEB_PROXIES = ["CONNECT", "plain HTTP", "SOCKS"]

each_login = pytest.mark.parametrize("office", ["netrc", "URL", *WEB_PROXIES], indirect=True)
only_netrc = pytest.mark.parametrize("office", ["netrc"], indirect=True)


class Office:
    """A module proxy, perhaps behind a web proxy, and a node whose user has the password `old` for one of them."""

    def __init__(self, kind, user, authority):
        self.kind, self.user = kind, user
        self.password = "old"
        self.status = 401  # for a wrong password
        self.denied = {}  # the statuses for modules, whatever the password
        self.private = set()
        self.rejected = 0
        self.now = 1e9
        self.before_response = trio.lowlevel.checkpoint
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert(HOST).configure_cert(context)
        self.server = FakeUpstream(tls=None if kind == "plain HTTP" else context)
        self.server.fault("/", self.respond)
        self.client = self.history = self.web_proxy = self.url = None

    def accepts(self, login):
        is_valid = login == basic_auth("ada", self.password)
        self.rejected += login is not None and not is_valid
        return is_valid

    async def respond(self, exchange):
        headers = exchange.request.headers
        status = next((status for name, status in self.denied.items() if name in exchange.request.path), 200)
        if self.kind == "plain HTTP" and not self.accepts(headers.get("proxy-authorization")):
            status = 407
        if self.kind not in WEB_PROXIES and not self.accepts(headers.get("authorization")):
            status = self.status
        await self.before_response()
        await (faults.body(b"module m\n") if status == 200 else faults.status(status))(exchange)

    async def tunnel(self, stream):
        request = bytes(await stream.receive_some())
        if self.kind == "SOCKS":
            await stream.send_all(b"\x05\x02")
            password = (await stream.receive_some())[6:]
            is_valid = self.accepts("Basic " + base64.b64encode(b"ada:" + password).decode())
            await stream.send_all(b"\x01\0" if is_valid else b"\x01\x01")
            if not is_valid or not await stream.receive_some():
                return
            await stream.send_all(CONNECTED)
        elif self.accepts(request.decode().partition("Authorization: ")[2].strip()) and b"blocked" not in request:
            await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n")
        else:
            await stream.send_all(b"HTTP/1.1 407 No\r\nContent-Length: 0\r\n\r\n")
            return
        async with await trio.open_tcp_stream("127.0.0.1", self.server.port) as server, trio.open_nursery() as tasks:
            tasks.start_soon(pump, server, stream)
            await pump(stream, server)
            tasks.cancel_scope.cancel()

    def start_node(self, password="old"):
        self.stop_node()
        login, authority = f"ada:{password}@", f"{HOST}:{self.server.port}"
        self.url = f"https://{login if self.kind == 'URL' else ''}{authority}"
        if self.kind == "netrc":
            self.write_netrc(password)
        elif self.kind == "plain HTTP":
            self.url = f"http://{HOST}"
            self.user.environ["HTTP_PROXY"] = f"http://{login}127.0.0.1:{self.server.port}"
        elif self.kind in WEB_PROXIES:
            scheme = "socks5" if self.kind == "SOCKS" else "http"
            self.user.environ["HTTPS_PROXY"] = f"{scheme}://{login}{self.web_proxy}"
        self.history = LoginHistory(self.user.home)
        self.client = ProxyClient(
            HostReachability(),
            limits=UpstreamLimits(unresponsive_timeout=60, hedge_delay=60),
            clearance=lambda _base, path, **_: path.partition("/@")[0] not in self.private,
            environ=dict(self.user.environ),
            goauth=lambda: self.user.goauth,
            logins=LoginGuard(self.history, lambda: self.now),
        )

    def stop_node(self):
        if self.client is not None:
            self.client.close()
            self.history.file.flush()

    def write_netrc(self, password, name="netrc"):
        (self.user.home / name).write_text(f"machine {HOST}:{self.server.port} login ada password {password}\n")

    async def get(self, module="example.com/first"):
        return await self.client.get(self.url, f"{module}/@v/v1.0.0.mod", ResourceKind.MOD)

    async def command(self, module="example.com/first", client_env=None):
        with client_waits(started_at=trio.current_time(), client_env=client_env):
            return await self.get(module)

    async def run_go(self, separator="|", kind=ResourceKind.MOD):
        """Request all modules as a `go` command whose next proxy follows `separator`. Return how many it gets."""
        environ = {
            **self.user.environ,
            "GOENV": "off",
            "GOMODCACHE": str(self.user.home / "mod"),
            "GOPROXY": f"http://127.0.0.1:9{separator}{self.url}",
        }
        client_env = ClientEnvironment(environ, Patterns(), program=self.user.home / "go")
        served = 0
        with client_waits(started_at=trio.current_time(), client_env=client_env):
            for module in MODULES:
                path = f"{module}/@v/{'list' if kind is ResourceKind.LIST else 'v1.0.0.mod'}"
                try:
                    served += bool(await self.client.get(self.url, path, kind))
                except SourceError:
                    client_env.record_failure(path)
        return served

    def add_to_module_cache(self, module):
        file = self.user.home / "mod/cache/download" / module / "@v/v1.0.0.mod"
        file.parent.mkdir(parents=True)
        file.touch()

    async def background(self, modules=MODULES, purpose=FetchPurpose.BACKGROUND):
        """Request all modules at once on new connections, a while after the last response. Count the outcomes."""
        outcomes = Counter()

        async def get(module):
            Waiters().attach_current_task()
            try:
                with working_for(purpose):
                    outcomes[type(await self.get(module))] += 1
            except SourceError as error:
                outcomes[type(error)] += 1

        self.client.network_changed()
        trio.lowlevel.current_clock().jump(10)
        async with trio.open_nursery() as nursery:
            for module in modules:
                nursery.start_soon(get, module)
        return outcomes

    async def change_password(self):
        await self.command()
        self.password = "newer"
        assert await self.background() == ALL_PAUSED

    @property
    def paused(self):
        return [login.source for login in self.client.paused_logins([self.url])]


ALL_PAUSED = {LoginPaused: len(MODULES)}
ALL_SERVED = {bytes: len(MODULES)}


@pytest.fixture(scope="module")
def authority():
    return trustme.CA()


@pytest.fixture
async def office(request, tmp_path, authority, monkeypatch):
    async def resolve(_resolver, _host):
        return ("127.0.0.1",)

    monkeypatch.setattr(NameResolver, "resolve", resolve)
    monkeypatch.setattr(login_history, "HASH_ITERATIONS", 1)
    monkeypatch.setattr(login_history.secrets, "token_bytes", bytes)  # Under a random salt, fingerprints may collide.
    office = Office(request.param, User(tmp_path, authority), authority)
    async with office.server.running(), listening(office.tunnel) as office.web_proxy:
        office.start_node()
        yield office
        office.stop_node()


@each_login
async def test_changed_password_costs_two_rejections_a_day_even_across_restarts(office):
    await office.change_password()
    assert office.rejected == 2
    assert office.paused == [{"netrc": "goauth", "URL": "goproxy"}.get(office.kind, "web_proxy")]
    assert not office.client.reachability.has_outage
    assert not any(host.errors for host in office.client.statistics())

    office.now += PAUSE_DURATION - 1
    office.start_node()
    assert await office.background() == ALL_PAUSED
    assert (office.rejected, len(office.paused)) == (2, 1)

    office.now += 1
    assert await office.background() == ALL_PAUSED
    assert 2 < office.rejected <= 5

    office.now += PAUSE_DURATION
    office.password = "old"
    assert await office.background() == ALL_SERVED


@each_login
async def test_login_that_has_never_worked_costs_three_rejections_however_often_the_node_starts(office):
    office.password = "newer"
    for module in MODULES:
        assert await office.background([module]) == {LoginPaused: 1}
        office.start_node()
    assert await office.background() == ALL_PAUSED
    assert office.rejected == 3


@each_login
async def test_new_password_is_used_at_once(office):
    await office.change_password()
    office.write_netrc("newer") if office.kind == "netrc" else office.start_node("newer")
    assert not office.paused
    assert await office.background() == ALL_SERVED


@each_login
@pytest.mark.parametrize("restarts", [False, True])
async def test_command_is_sent_once_during_the_pause_and_its_success_ends_it(office, restarts):
    await office.change_password()
    with pytest.raises(SourceError) as failure:
        await office.command()
    assert not isinstance(failure.value, LoginPaused)
    assert office.rejected == 3

    office.password = "old"
    office.start_node() if restarts else office.client.network_changed()
    await office.command()
    assert not office.paused
    office.start_node()
    assert await office.background() == ALL_SERVED


@each_login
async def test_outage_probe_and_spare_connections_send_no_rejected_login(office):
    await office.change_password()
    (authority,) = office.client.authorities
    with as_waiting_client():
        await office.client.probe(authority)
        await office.client.connect_early(office.url)
        with pytest.raises(LoginPaused):
            await office.get()
    assert office.rejected == 2


@only_netrc
async def test_background_requests_run_in_parallel_after_the_first(office):
    async def wait_for_the_others():
        if len(office.server.log) > 1:
            await everyone.wait()

    everyone = trio.Event()
    office.before_response = wait_for_the_others
    async with trio.open_nursery() as nursery:
        nursery.start_soon(office.background, MODULES[:4])
        while len(office.server.log) < 4:
            await trio.testing.wait_all_tasks_blocked(0.01)
        everyone.set()
    assert office.rejected == 0


@only_netrc
async def test_command_that_joins_waiting_work_is_not_held_back_by_a_slow_trial(office, nursery):
    arrived = trio.Event()

    async def hang_once():
        if not arrived.is_set():
            arrived.set()
            await trio.sleep_forever()

    office.before_response = hang_once
    shared = Singleflight[bytes](nursery, SourceError)
    nursery.start_soon(shared.get, "slow", partial(office.get, "example.com/slow"))
    await arrived.wait()
    nursery.start_soon(shared.get, "joined", office.get)
    await trio.testing.wait_all_tasks_blocked()
    assert len(office.server.log) == 1
    with client_waits():
        assert await shared.get("joined", office.get)


@only_netrc
async def test_slow_trial_holds_back_other_work_only_for_a_while(office, nursery):
    arrived = trio.Event()

    async def hang_once():
        if not arrived.is_set():
            arrived.set()
            await trio.sleep_forever()

    office.before_response = hang_once
    nursery.start_soon(office.get)
    await arrived.wait()
    assert await office.background() == ALL_SERVED


@only_netrc
@pytest.mark.parametrize(("status", "error"), [(401, LoginRejected), (403, AccessDenied)])
@pytest.mark.parametrize("restarts", [False, True])
async def test_many_denied_modules_cause_no_pause(office, status, error, restarts):
    await office.command()
    if restarts:
        office.start_node()
    office.denied = {"example.com/m": status}
    assert await office.background() == {error: len(MODULES)}
    assert await office.background(["example.com/other"]) == {bytes: 1}
    assert not office.paused


@only_netrc
@pytest.mark.parametrize("status", [401, 403])
async def test_one_denied_module_causes_no_pause_before_anything_has_worked(office, status):
    office.denied = {"example.com/missing": status}
    for _ in range(2):
        assert bytes not in await office.background(4 * ["example.com/missing"])
    assert not office.paused
    assert await office.background() == ALL_SERVED


@only_netrc
async def test_requests_for_modules_that_the_proxy_lacks_run_in_parallel_too(office):
    async def wait_for_the_others():
        if len(office.server.log) > 3:  # the command, the trial and the control request
            await everyone.wait()

    await office.command()
    everyone = trio.Event()
    office.before_response, office.denied = wait_for_the_others, {"example.com/m": 404}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(office.background, MODULES[:4])
        while len(office.server.log) < 6:
            await trio.testing.wait_all_tasks_blocked(0.01)
        everyone.set()
    assert [request.path for request in office.server.log].count("/example.com/first/@v/v1.0.0.mod") == 2


@only_netrc
async def test_404_without_a_look_at_the_login_starts_no_burst(office):
    await office.command()
    office.password = "newer"
    office.server.clear_faults()
    office.server.fault("/example.com/public", faults.status(404))
    office.server.fault("/", office.respond)
    public = [f"example.com/public{number}" for number in range(12)]
    assert await office.background(public) == {UpstreamNotFound: len(public)}
    assert (office.rejected, office.paused) == (1, [])
    await office.background(public + MODULES)
    assert (office.rejected, office.paused) == (3, ["goauth"])


@only_netrc
async def test_suspended_account_is_left_alone(office):
    office.status = 403
    await office.change_password()
    assert office.rejected == 2


@only_netrc
async def test_control_request_does_not_name_a_module_that_has_become_private(office):
    await office.command()
    office.private, office.password = {"example.com/first"}, "newer"
    office.server.log.clear()
    assert await office.background() == ALL_PAUSED
    assert len(office.server.log) == 3
    assert not any("first" in request.path for request in office.server.log)


@pytest.mark.parametrize("office", ["CONNECT"], indirect=True)
async def test_site_that_a_web_proxy_blocks_with_407_causes_no_pause(office):
    await office.command()
    allowed, office.url = office.url, "https://blocked.example"
    for _ in range(4):
        assert await office.background(MODULES[:1]) == {Unreachable: 1}
    office.url = allowed
    assert await office.background() == ALL_SERVED


@only_netrc
async def test_command_with_its_own_netrc_skips_the_nodes_rejected_login(office):
    await office.change_password()
    office.write_netrc("newer", "own")
    environ = {**office.user.environ, "NETRC": str(office.user.home / "own"), "GOENV": "off"}
    client_env = ClientEnvironment(environ, Patterns())
    await office.command(client_env=client_env)
    assert (office.rejected, office.paused) == (2, [LoginSource.GOAUTH])


@each_login
@pytest.mark.parametrize("has_worked", [True, False])
async def test_commands_that_fall_back_cost_three_rejections_a_day_even_across_restarts(office, has_worked):
    if has_worked:
        await office.command()
    office.password = "newer"
    for kind in 4 * [ResourceKind.MOD, ResourceKind.LIST]:
        office.client.network_changed()
        assert await office.run_go(kind=kind) == 0
        if office.paused:
            office.start_node()
    assert await office.background() == ALL_PAUSED
    assert office.rejected == (2 if has_worked else 3)

    office.password = "old"
    office.now += PAUSE_DURATION
    assert await office.run_go() == len(MODULES)


@pytest.mark.parametrize("office", ["netrc", "URL", "plain HTTP"], indirect=True)
async def test_command_without_a_fallback_sends_all_its_requests_during_the_pause(office):
    await office.change_password()
    assert (await office.run_go(","), office.rejected) == (0, 2 + len(MODULES))
    office.password = "old"
    assert await office.run_go(",") == len(MODULES)


@only_netrc
async def test_missing_modules_that_get_a_401_leave_nothing_to_go(office):
    await office.command()
    office.denied = {"example.com/m0": 401, "example.com/m11": 401}
    for _ in range(4):
        assert await office.run_go() == len(MODULES) - 2
    assert not office.paused


@each_login
async def test_pause_ends_when_go_has_downloaded_a_file_by_itself(office):
    await office.change_password()
    office.password = "old"
    assert await office.run_go() == 0
    assert office.paused
    office.add_to_module_cache(MODULES[0])
    assert not office.paused
    assert await office.run_go() == len(MODULES)
    assert await office.background() == ALL_SERVED


@only_netrc
async def test_files_from_elsewhere_end_the_pause_only_once(office):
    await office.change_password()
    for module in MODULES:
        await office.run_go()
        office.add_to_module_cache(module)
    assert (office.rejected, len(office.paused)) == (4, 1)


@pytest.mark.slow
@pytest.mark.posix("scripts with a #! line")
@pytest.mark.parametrize("office", ["GOAUTH"], indirect=True)
@pytest.mark.parametrize(("token", "rejected"), [("'same'", 3), ("uuid.uuid4()", 4)])
async def test_goauth_program_whose_tokens_are_rejected_is_left_to_go(office, token, rejected):
    office.user.program("login", f"import uuid; say('{office.url}', {token})")
    office.user.goauth = office.user.environ["GOAUTH"] = "login"
    for _ in range(4):
        assert await office.run_go() == 0
    assert office.rejected == rejected


@pytest.mark.slow
@pytest.mark.posix("scripts with a #! line")
@pytest.mark.parametrize("office", ["GOAUTH"], indirect=True)
async def test_goauth_with_ever_new_tokens_is_run_once_more_and_its_tokens_stay_paused(office):
    office.user.program("login", f"import uuid; say('{office.url}', uuid.uuid4())")
    office.user.goauth = "login"
    for _ in range(3):
        assert await office.background(purpose=FetchPurpose.UNSOLICITED) == ALL_PAUSED
    assert len(office.user.runs("login")) == 2
    assert office.rejected == 3

    with pytest.raises(LoginRejected):
        await office.command()
    rejected = office.rejected
    assert await office.background() == ALL_PAUSED
    assert office.rejected == rejected


@only_netrc
async def test_saved_state_has_no_password_and_only_a_fingerprint_that_many_share(office):
    await office.change_password()
    text = office.history.file.path.read_text()
    assert not any(secret in text for secret in ("old", basic_auth("ada", "old").split()[1]))
    (fingerprint,) = office.history.fingerprints(f"{HOST}:{office.server.port}")
    assert len(bytes.fromhex(fingerprint)) == 2


@only_netrc
@pytest.mark.parametrize(
    "content",
    [
        "{",
        "[]",
        '{"salt": "x", "rejections": [], "served": {}}',
        '{"salt": "", "rejections": [["h", "f", "3", 1.0]], "served": {}}',
        '{"salt": "", "rejections": [["h", "f", 3, NaN]], "served": {}}',
    ],
)
async def test_damaged_state_is_replaced(office, content):
    office.history.file.path.write_text(content)
    office.start_node()
    await office.change_password()
    office.start_node()
    assert await office.background() == ALL_PAUSED
    assert office.rejected == 2

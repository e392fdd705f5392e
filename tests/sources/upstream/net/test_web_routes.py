"""Each request takes the web proxy and the certificates of its own command."""

from __future__ import annotations

import gc
import os
import shutil
import ssl
import sys
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
import trustme

from p2pmods.base.concurrency.request_context import fail_fast
from p2pmods.base.concurrency.singleflight import Singleflight
from p2pmods.base.concurrency.waiting_clients import client_waits
from p2pmods.base.errors import NotFound, Refused, Unavailable
from p2pmods.cli.doctor.web_proxy import check_web_proxy
from p2pmods.cli.installer.service.settings import ServiceSettings, settings_to_save
from p2pmods.config.settings.load import load_config
from p2pmods.go.gocmd.release import GoRelease
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.health import Severity
from p2pmods.sources.upstream.errors import Unresponsive
from p2pmods.sources.upstream.limits import ResourceKind, UpstreamLimits
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.net.connect_watchdog import ConnectWatchdog
from p2pmods.sources.upstream.net.dial import NameResolver
from p2pmods.sources.upstream.net.web_routes import CommandRoute
from p2pmods.sources.upstream.proxy import host_liveness, pool
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.sink import BytesSink
from p2pmods.sources.upstream.vcs.client import VcsLimits, VersionControl
from p2pmods.sources.upstream.vcs.errors import InternalHostGuard
from p2pmods.sources.upstream.vcs.routes import TcpRoute
from simulations import upstream_faults as faults
from simulations.fake_upstream import FakeUpstream
from tests.polling import wait_until
from tests.privacy import allow_all
from tests.sources.upstream.vcs.clients import resolve_nothing
from tests.sources.upstream.vcs.metered_host import go

DEAD = "http://ada:s3cret@127.0.0.1:9"
LIST_TAGS = VersionControl.list_tags  # A fixture replaces it in all tests.

needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs sh, SSL_CERT_FILE and inspected commands")


class Network:
    """An upstream and two web proxies. Each responds with its own name, or with the status in `statuses`."""

    def __init__(self):
        self.firewall = ""
        self.statuses = {}
        self.direct, self.office, self.vpn = map(self._server, ("direct", "office", "vpn"))
        self.client = None

    def _server(self, name):
        async def respond(exchange):
            await (faults.status(self.statuses[name]) if name in self.statuses else faults.body(name.encode()))(
                exchange
            )

        server = FakeUpstream()
        server.fault("/", respond)
        return server

    async def resolve(self, host):
        if host != "127.0.0.1" and self.firewall == "drop":
            await trio.sleep_forever()
        if host != "127.0.0.1" and self.firewall == "reject":
            raise OSError("no such host")
        return ("127.0.0.1",)

    def start_node(self, unresponsive_timeout=60, **saved):
        self.saved = saved
        self.url = f"http://proxy.example:{self.direct.port}"
        limits = UpstreamLimits(unresponsive_timeout=unresponsive_timeout, connect_timeout=60)
        self.client = ProxyClient(HostReachability(), clearance=allow_all, limits=limits, environ=saved, netrc={})

    async def get(self, **options):
        sink = BytesSink()
        await self.client.fetch(self.url, "x/@v/list", ResourceKind.LIST, sink, has_fallback=True, **options)
        return sink.getvalue().decode()

    def shell(self, version="1.27.3", **environ):
        route = CommandRoute.of(environ, self.saved, GoRelease(version))
        return client_waits(started_at=trio.current_time(), web_route=route)

    async def command(self, **environ):
        with self.shell(**environ), fail_fast():
            return await self.get()


@pytest.fixture
async def net(monkeypatch):
    network = Network()
    monkeypatch.setattr(NameResolver, "resolve", network.resolve)
    monkeypatch.setattr(pool, "DEFAULT_HEAD_START", 60)  # so that the order decides, even on a busy machine
    monkeypatch.setattr(host_liveness, "TEST_DELAY", 60)
    monkeypatch.setattr("p2pmods.sources.upstream.proxy.exchange.OTHER_ROUTE_TIMEOUT", 60)
    async with network.direct.running(), network.office.running(), network.vpn.running():
        yield network
        if network.client is not None:
            network.client.close()


async def test_each_shell_keeps_its_route_and_background_work_takes_the_last_one(net):
    net.start_node(HTTP_PROXY=net.office.url)
    assert await net.get() == "office"
    for expected, environ in 2 * [
        ("vpn", {"http_proxy": net.vpn.url}),
        ("direct", {}),
        ("office", {"HTTP_PROXY": net.office.url, "http_proxy": net.vpn.url}),
        ("direct", {"HTTP_PROXY": net.vpn.url, "no_proxy": ".example"}),
    ]:
        assert await net.command(**environ) == expected
        assert await net.get() == expected
    assert [host.requests for host in net.client.statistics()] == [17]


async def test_release_of_each_command_decides_between_two_spellings(net):
    net.start_node()
    for version, proxy, exempt in 2 * [("1.28rc1", "vpn", "direct"), ("1.27.3", "office", "vpn")]:
        assert await net.command(version=version, HTTP_PROXY=net.office.url, http_proxy=net.vpn.url) == proxy
        assert await net.command(version=version, HTTP_PROXY=net.vpn.url, NO_PROXY="a", no_proxy=".example") == exempt


def test_releases_share_a_route_if_the_spellings_agree():
    environ = {"HTTP_PROXY": DEAD, "http_proxy": DEAD}
    for version in ("1.27.3", "1.28.0"):
        assert CommandRoute.of(environ, environ, GoRelease(version)).sharing_key is None


async def test_outage_on_one_route_affects_no_other(net):
    net.start_node(HTTP_PROXY=DEAD)
    with pytest.raises(Unavailable):
        await net.get()
    assert net.client.reachability.is_network_down
    assert await net.command() == "direct"
    with pytest.raises(Unavailable, match="http_proxy"):
        await net.command(http_proxy=DEAD)
    assert not net.client.reachability.has_outage
    assert await net.get() == "direct"


@pytest.mark.parametrize("has_idle_connection", [False, True])
async def test_silent_host_behind_a_forwarding_proxy_gives_way_to_other_sources(net, has_idle_connection):
    net.start_node(unresponsive_timeout=0.05, HTTP_PROXY=net.office.url)
    if has_idle_connection:
        await net.get()
    net.office.clear_faults()
    net.office.fault("/", faults.hang())
    with pytest.raises(Unresponsive):
        await net.command(HTTP_PROXY=net.office.url)
    assert net.client.reachability.has_outage

    net.office.clear_faults()
    net.office.fault("/", faults.body(b"back"))
    with net.shell(HTTP_PROXY=net.office.url):
        assert await net.get() == "back"


async def test_slow_response_behind_a_forwarding_proxy_is_awaited_if_the_host_is_alive(net, monkeypatch):
    monkeypatch.setattr(host_liveness, "TEST_DELAY", 0)
    net.start_node(HTTP_PROXY=net.office.url)

    async def respond_after_test(exchange):
        await wait_until(lambda: not net.client.reachability.is_untried)
        await faults.body(b"slow")(exchange)

    net.office.clear_faults()
    net.office.fault("/@v/list", respond_after_test)
    assert await net.command(HTTP_PROXY=net.office.url) == "slow"
    assert not net.client.reachability.has_outage


@pytest.mark.parametrize("firewall", ["drop", "reject", "block page"])
async def test_editor_falls_back_to_the_saved_proxy_but_not_to_another_shells(net, monkeypatch, firewall):
    monkeypatch.setattr(pool, "DEFAULT_HEAD_START", 0.01 if firewall == "drop" else 60)
    net.firewall, net.statuses["direct"] = firewall, 403
    net.start_node(HTTP_PROXY=net.office.url)
    assert await net.command(HTTP_PROXY=net.vpn.url) == "vpn"
    assert await net.command() == await net.command(NO_PROXY="localhost") == "office"


async def test_host_in_no_proxy_is_never_requested_through_the_saved_proxy(net):
    net.firewall = "reject"
    net.start_node(HTTP_PROXY=net.office.url)
    with pytest.raises(Unavailable):
        await net.command(NO_PROXY="proxy.example")
    assert not net.office.connections


async def test_refusal_stands_if_the_fallback_is_dead(net):
    net.statuses["direct"] = 403
    net.start_node(HTTP_PROXY=DEAD)
    with pytest.raises(Refused, match="403"):
        await net.command()


async def test_password_serves_only_background_work_and_only_until_it_is_rejected(net):
    net.start_node()
    log_in = partial(net.command, HTTP_PROXY=net.office.url.replace("//", "//ada:s3cret@"))
    await log_in()
    assert await net.get(anonymous=True) == "direct"
    await log_in()
    with client_waits(started_at=trio.current_time()):
        assert await net.get() == "direct"
    await log_in()
    assert await net.get() == "office"
    net.statuses["office"] = 407
    with pytest.raises(Unavailable):
        await log_in()
    requests = len(net.office.requests)
    assert await net.get() == "direct"
    assert len(net.office.requests) == requests


async def test_command_does_not_wait_for_work_on_another_route(net, nursery):
    net.start_node()
    flights = Singleflight(nursery, ())
    with net.shell(HTTP_PROXY=DEAD):
        work = flights.start("file", trio.sleep_forever)
    with net.shell(HTTP_PROXY=DEAD):
        assert flights.running("file") is work
    with net.shell():
        assert flights.running("file") is None


async def test_connection_of_git_is_tested_without_the_web_proxy_of_its_command(net):
    net.start_node()
    route = TcpRoute("git.example", net.direct.port)
    watchdog = ConnectWatchdog(HostReachability(), route.name, unresponsive_timeout=60, connect_timeout=60)
    with net.shell(HTTP_PROXY=net.office.url):
        await route.test(watchdog)
    await wait_until(lambda: net.direct.connections or net.office.connections)
    assert not net.office.connections


async def test_pacer_forgets_the_web_proxies_of_old_commands(net, monkeypatch):
    monkeypatch.setattr("p2pmods.sources.upstream.proxy.client.MAX_ROUTES", 2)
    net.start_node()
    for job in range(8):
        await net.command(HTTP_PROXY=net.office.url.replace("//", f"//job{job}@"))
    gc.collect()
    assert len(net.client.download_pacer.hosts) == 2


def secure_server(ca_file):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(ca_file)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("proxy.example").configure_cert(context)
    return FakeUpstream(tls=context)


@needs_linux
@pytest.mark.slow
@pytest.mark.parametrize("is_saved", [False, True])
async def test_certificates_follow_the_command(net, tmp_path, is_saved):
    right, wrong = str(tmp_path / "right.pem"), str(tmp_path / "wrong.pem")
    trustme.CA().cert_pem.write_to_path(wrong)
    async with secure_server(right).running() as server:
        net.start_node(SSL_CERT_FILE=right if is_saved else wrong)
        net.url = f"https://proxy.example:{server.port}"
        with pytest.raises(NotFound):
            await net.command(**{} if is_saved else {"SSL_CERT_FILE": right})
        with pytest.raises(Unavailable, match="certificate"):
            await net.command(SSL_CERT_FILE=wrong)


@needs_linux
@pytest.mark.slow
@pytest.mark.parametrize("is_refused_everywhere", [False, True])
async def test_https_refusal_is_repeated_on_the_saved_proxy(net, tmp_path, monkeypatch, is_refused_everywhere):
    tunnels = []

    async def tunnel(self, via, url, watchdog, route):
        tunnels.append(via)
        return await self._dial(url.host, url.port, watchdog)

    async def respond(exchange):
        is_allowed = tunnels and not is_refused_everywhere
        await (faults.body(b"allowed") if is_allowed else faults.status(403))(exchange)

    monkeypatch.setattr(pool.ConnectionPool, "_dial_proxy", tunnel)
    roots = {"SSL_CERT_FILE": str(tmp_path / "ca.pem")}
    async with secure_server(roots["SSL_CERT_FILE"]).running() as server:
        server.fault("/", respond)
        net.start_node(HTTPS_PROXY=net.office.url, **roots)
        net.url = f"https://proxy.example:{server.port}"
        if is_refused_everywhere:
            with pytest.raises(Refused, match="403"):
                await net.command(**roots)
        else:
            assert await net.command(**roots) == "allowed"
    assert tunnels == [net.office.url]


async def test_background_work_tries_its_own_route_first_for_a_host_that_no_command_has_contacted(net):
    net.start_node()
    assert await net.command(HTTP_PROXY=net.office.url) == "office"
    net.url = net.url.replace("proxy.example", "corp.example")
    assert await net.get() == "direct"
    assert net.office.connections == 1


@pytest.mark.parametrize("firewall", ["drop", "reject", "block page"])
async def test_background_work_follows_a_laptop_to_the_office_and_home(net, monkeypatch, firewall):
    monkeypatch.setattr(pool, "DEFAULT_HEAD_START", 0.01 if firewall == "drop" else 60)
    net.start_node()
    net.firewall, net.statuses["direct"] = firewall, 403
    await net.command(HTTP_PROXY=net.office.url)
    net.url = net.url.replace("proxy.example", "corp.example")
    assert await net.get() == "office"
    net.firewall, net.statuses = "", {"office": 502}
    assert await net.get() == "direct"


async def test_background_work_keeps_a_commands_proxy_after_it_has_reached_another_host_directly(net):
    net.start_node()
    await net.command(HTTP_PROXY=net.office.url)
    net.url = net.url.replace("proxy.example", "intranet.example")
    assert await net.get() == "direct"
    net.firewall, net.url = "reject", net.url.replace("intranet.example", "corp.example")
    assert await net.get() == "office"


async def test_proxy_of_a_command_with_its_own_certificates_is_only_a_fallback(net):
    net.start_node()
    inspected = partial(net.command, HTTP_PROXY=net.office.url, SSL_CERT_FILE="/debug.pem")
    assert await inspected() == "office"
    assert await net.get() == "direct"
    await inspected()
    net.firewall = "reject"
    net.client.network_changed()
    assert await net.get() == "office"


async def test_rejected_password_of_a_command_with_its_own_certificates_is_not_repeated(net):
    net.firewall = "reject"
    net.start_node()
    log_in = partial(net.command, HTTP_PROXY=net.office.url.replace("//", "//ada:s3cret@"), SSL_CERT_FILE="/a.pem")
    await log_in()
    net.statuses["office"] = 407
    with pytest.raises(Unavailable):
        await log_in()
    requests = len(net.office.requests)
    net.client.network_changed()  # This closes the circuit breakers.
    with pytest.raises(Unavailable):
        await net.get()
    assert len(net.office.requests) == requests


@asynccontextmanager
async def secure_site(net, tmp_path, monkeypatch):
    """Start a node that trusts `site.pem`, and yield the site, and a server that poses as it with `debug.pem`.

    The tunnels of the office's proxy end at the site, and those of the VPN's at the other server.
    """
    site, inspector = secure_server(tmp_path / "site.pem"), secure_server(tmp_path / "debug.pem")

    async def tunnel(self, via, url, watchdog, route):
        return await self._dial("127.0.0.1", (inspector if via == net.vpn.url else site).port, watchdog)

    monkeypatch.setattr(pool.ConnectionPool, "_dial_proxy", tunnel)
    site.fault("/", faults.body(b"site"))
    inspector.fault("/", faults.body(b"inspector"))
    async with site.running(), inspector.running():
        net.start_node(SSL_CERT_FILE=str(tmp_path / "site.pem"))
        net.url = f"https://proxy.example:{site.port}"
        yield site, inspector


@needs_linux
@pytest.mark.slow
@pytest.mark.parametrize("client", ["background", "container", "editor", "shell"])
@pytest.mark.parametrize("firewall", ["open", "reject"])
async def test_inspecting_proxy_sees_only_the_command_that_trusts_it(net, tmp_path, monkeypatch, client, firewall):
    async with secure_site(net, tmp_path, monkeypatch) as (_, inspector):
        net.firewall = firewall
        assert await net.command(HTTPS_PROXY=net.vpn.url, SSL_CERT_FILE=str(tmp_path / "debug.pem")) == "inspector"
        contexts = {
            "background": fail_fast(),
            "container": client_waits(started_at=trio.current_time()),
            "editor": net.shell(),
            "shell": net.shell(HTTPS_PROXY=net.vpn.url),
        }
        with contexts[client]:
            if firewall == "reject" or client == "shell":
                with pytest.raises(Unavailable):
                    await net.get()
            else:
                assert await net.get() == "site"
        assert len(inspector.requests) == 1


@needs_linux
@pytest.mark.slow
async def test_background_work_uses_a_proxy_that_needs_none_of_its_commands_certificates(net, tmp_path, monkeypatch):
    async with secure_site(net, tmp_path, monkeypatch):
        net.firewall = "reject"
        shutil.copy(tmp_path / "site.pem", tmp_path / "bundle.pem")
        await net.command(HTTPS_PROXY=net.office.url, SSL_CERT_FILE=str(tmp_path / "bundle.pem"))
        assert await net.get() == "site"


@needs_linux
@pytest.mark.slow
async def test_node_notices_an_outage_through_a_command_with_other_certificates(net, tmp_path, monkeypatch):
    async with secure_site(net, tmp_path, monkeypatch) as (site, _):
        shutil.copy(tmp_path / "site.pem", tmp_path / "bundle.pem")
        command = partial(net.command, SSL_CERT_FILE=str(tmp_path / "bundle.pem"))
        await command()
        with pytest.raises(Unavailable, match="certificate"):
            await net.command(SSL_CERT_FILE=str(tmp_path / "debug.pem"))
        assert not net.client.reachability.has_outage

        site.clear_faults()
        site.fault("/", faults.reset())
        net.firewall = "reject"
        with pytest.raises(Unavailable):
            await command()
        reachability, host = net.client.reachability, f"proxy.example:{site.port}"
        assert reachability.is_network_down
        assert reachability.next_to_probe([host], now=trio.current_time()) == host


def version_control(net, tmp_path, variables):
    """Return a client whose `go` writes these shell variables to the file `log`."""
    program = tmp_path / "go"
    program.write_text(f'#!/bin/sh\necho "{variables}" >>{tmp_path}/log\necho \'{{"Version":"v1.0.0"}}\'')
    program.chmod(0o700)
    return VersionControl(
        program,
        tmp_path / "vcs",
        reachability=net.client.reachability,
        limits=VcsLimits(),
        hosts=InternalHostGuard(Patterns("proxy.example"), routes=net.client.web_routes, resolve=resolve_nothing),
        environ=net.saved,
        settings=lambda _: {},
        host_checker=net.client.host_checker,
    )


@needs_linux
@pytest.mark.slow
async def test_git_in_the_background_gets_a_commands_proxy_but_not_its_trust(net, tmp_path):
    net.firewall = "reject"
    net.start_node(GIT_SSL_CAINFO="/own.pem")
    vcs = version_control(net, tmp_path, "$HTTPS_PROXY,$GIT_SSL_CAINFO,$SSL_CERT_FILE$GIT_SSL_NO_VERIFY$GOINSECURE")
    trust = {"GIT_SSL_CAINFO": "/a.pem", "SSL_CERT_FILE": "/a.pem", "GIT_SSL_NO_VERIFY": "1", "GOINSECURE": "*"}
    with net.shell(HTTPS_PROXY=DEAD, **trust):
        await vcs.query("inspected.example/lib", "main")
    with net.shell(HTTPS_PROXY=DEAD):
        await vcs.query("tunneled.example/lib", "main")
    for host in ("tunneled", "inspected", "new"):
        await vcs.query(f"{host}.example/lib", "main")
    assert (tmp_path / "log").read_text().split()[2:] == [f"{DEAD},/own.pem,", ",/own.pem,", ",/own.pem,"]


@needs_linux
@pytest.mark.slow
async def test_tag_check_finds_the_proxy_for_a_host_that_no_command_has_contacted(net, tmp_path, monkeypatch):
    async with secure_site(net, tmp_path, monkeypatch):
        net.firewall = "reject"
        await net.command(HTTPS_PROXY=net.office.url, **net.saved)
        vcs = version_control(net, tmp_path, "$HTTPS_PROXY")
        await LIST_TAGS(vcs, "proxy.example/lib")  # on another port
    assert (tmp_path / "log").read_text().split() == [net.office.url]


def test_node_inherits_no_trust_from_the_command_that_starts_it(tmp_path):
    for_git = ("GIT_SSL_CAPATH", "GIT_SSL_NO_VERIFY", "GIT_CONFIG_PARAMETERS")
    command = {"HOME": "/home/ada", **dict.fromkeys(("HTTPS_PROXY", "SSL_CERT_FILE", "GOINSECURE", *for_git), "1")}
    assert ServiceSettings({}, {}).node_environment(command) == {"HOME": "/home/ada"}
    from_setup = settings_to_save({}, {"GIT_SSL_CAPATH": str(tmp_path)}, tmp_path)
    assert from_setup.node_environment(command)["GIT_SSL_CAPATH"] == str(tmp_path)


@needs_linux
@pytest.mark.slow
async def test_git_gets_the_variables_of_the_command_or_else_the_saved_ones(net, tmp_path):
    net.firewall = "reject"
    net.start_node(HTTPS_PROXY=DEAD)
    vcs = version_control(net, tmp_path, "$HTTPS_PROXY,$all_proxy")
    for environ in ({"HTTPS_PROXY": net.vpn.url, "all_proxy": net.office.url}, {}):
        with net.shell(**environ):
            await vcs.query("git.example/lib", "main")
    assert (tmp_path / "log").read_text().split() == [f"{net.vpn.url},{net.office.url}", f"{DEAD},"]


@needs_linux
@pytest.mark.go
@pytest.mark.slow
async def test_node_takes_the_web_proxy_of_a_go_command(net, world, tmp_path):
    async with world.node(upstream="http://proxy.example", environ={"HTTP_PROXY": DEAD}) as node:
        net.firewall, net.statuses["office"] = "reject", 404
        environ = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "GOPROXY": str(node.http.base_url)}
        await go({**environ, "http_proxy": net.office.url}, "list", "-m", "-e", "example.org/lib@latest")
    assert "http://proxy.example/example.org/lib/@v/list" in net.office.requests


@pytest.mark.slow
@pytest.mark.parametrize("proxy", [DEAD, "http://ada:s3cret/@127.0.0.1:9"])
def test_doctor_names_the_variable_without_its_password(tmp_path, monkeypatch, proxy):
    monkeypatch.setattr("p2pmods.base.logs.discard_logs", lambda: None)
    config = load_config({"data": str(tmp_path), "upstream": "https://proxy.example"}, {}, lambda: None)
    (finding,) = check_web_proxy(config, {"https_proxy": proxy, "HOME": str(tmp_path)}, {})
    assert finding.severity is Severity.FAILED
    assert "https_proxy" in finding.text
    assert "s3cret" not in repr(finding)
    (finding,) = check_web_proxy(config, {}, {"HTTPS_PROXY": proxy})
    assert finding.severity is not Severity.FAILED
    assert "HTTPS_PROXY" in finding.text


def test_doctor_says_that_go_ignores_an_invalid_value(tmp_path):
    config = load_config({"data": str(tmp_path), "upstream": "https://proxy.example"}, {}, lambda: None)
    (finding,) = check_web_proxy(config, {"https_proxy": "http://ada:s3cret%@127.0.0.1:9"}, {})
    assert finding.severity is Severity.NOTICE
    assert "ignore this shell's https_proxy" in finding.text
    assert "s3cret" not in repr(finding)

"""The upstream and the private patterns change together, so no private path reaches a proxy that `go` would avoid."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio

from p2pmods.config import load_config
from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.settings.load import load_private
from p2pmods.config.state.setup_record import SetupRecord, write_setup_record
from p2pmods.config.values.private_lists import lists_from_go_env
from p2pmods.go.gocmd import settings
from p2pmods.go.gocmd.settings import CHANGE_GRACE_DURATION, GoSettings
from p2pmods.go.gomod.goproxy import format_goproxy
from p2pmods.go.gomod.module import ModuleVersion
from simulations.fake_upstream import FakeUpstream
from simulations.upstream_exchange import send
from tests.clocks import ManualClock
from tests.polling import wait_until
from tests.world import WIDGET

SECRET = ModuleVersion("git.corp.example/lib", "v1.0.0")
NODE, PUBLIC, CORP, DEFAULT = "http://127.0.0.1:3070", "https://a.example", "https://b.example", "https://go.example"
STRICT = f"{NODE}/{'0' * 32}"


class GoSettingsAndPrivacy:
    """Go's settings, and the privacy rules of a node that uses them."""

    def __init__(self, directory):
        self.directory = directory
        self.running = []  # the private lists of the running commands
        self.clock = ManualClock(100.0, step=0.001)
        (directory / "go.env").write_text(f"GOPROXY={DEFAULT},direct\n")
        self.environ = {"GOENV": str(directory / "env"), "GOROOT": str(directory), "PATH": ""}
        self.environ["P2PMODS_DATA"] = str(directory)
        self.write(GOPROXY=PUBLIC)

    def write(self, **values):
        values = {"GOPRIVATE": "git.corp.example", **values}
        (self.directory / "env").write_text("".join(f"{name}={value}\n" for name, value in values.items()))

    def set_up(self, upstream, *, strict=False, **values):
        written = STRICT if strict else f"{NODE}|{upstream}"
        write_setup_record(self.directory, SetupRecord(NODE, written, upstream, upstream, None))
        self.write(GOPROXY=written, **values)

    def start(self, **flags):
        go = GoSettings(self.environ, monotonic=self.clock)
        self.config = load_config(flags, self.environ, go.emulate_go_env)
        self.privacy = Privacy(self.config, go, lambda: self.running)

    def recipient(self, path=SECRET.path):
        """Return where `path` is requested once the grace period has passed."""
        self.privacy.route(path)
        self.clock.now += CHANGE_GRACE_DURATION + 1
        route = self.privacy.route(path)
        return format_goproxy(route.upstream) if route.uses_proxies else "refused" if route.problem else "direct"


@pytest.fixture
def machine(tmp_path):
    return GoSettingsAndPrivacy(tmp_path)


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("is_set_up", [False, True])
@pytest.mark.parametrize("goproxy", [CORP, f"{NODE}|{CORP}"])
def test_the_upstream_changes_with_gonoproxy(machine, goproxy, is_set_up, restart):
    if is_set_up:
        machine.set_up(PUBLIC)
    machine.start()
    assert (machine.recipient(), machine.recipient(WIDGET.path)) == ("direct", PUBLIC)
    machine.write(GOPROXY=goproxy, GONOPROXY="none")
    if restart:
        machine.start()
        assert machine.config.texts["upstream"] == CORP
    assert machine.recipient() == machine.recipient(WIDGET.path) == CORP
    machine.write(GOPROXY=PUBLIC)
    assert not machine.privacy.may_ask_proxy(SECRET.path)
    assert machine.recipient(WIDGET.path) == PUBLIC


def test_a_repeated_strict_setup_changes_the_upstream(machine):
    machine.set_up(PUBLIC, strict=True)
    machine.start()
    machine.set_up(CORP, strict=True, GONOPROXY="none")
    assert machine.recipient() == CORP


def test_a_half_written_file_does_not_switch_to_the_default_proxy(machine):
    machine.write(GOPROXY=CORP, GONOPROXY="none")
    machine.start()
    (machine.directory / "env").write_text("")
    assert format_goproxy(machine.privacy.route(SECRET.path).upstream) == CORP
    assert machine.recipient() == f"{DEFAULT},direct", "it has stayed empty"


@pytest.mark.parametrize("is_set_up", [False, True])
@pytest.mark.parametrize(
    "goproxy",
    [NODE, "://", "https://modules.example", f"http://127.0.0.1:9/{'a' * 32}"],
    ids=["this node", "invalid", "this node's other name", "another node in strict mode"],
)
def test_an_unusable_goproxy_keeps_the_upstream_but_sends_it_no_private_path(machine, goproxy, is_set_up):
    if is_set_up:
        machine.set_up(PUBLIC)
    machine.start(allowed_hosts="modules.example")
    machine.write(GOPROXY=goproxy, GONOPROXY="none")
    assert (machine.recipient(), machine.recipient(WIDGET.path)) == ("refused", PUBLIC)


def test_an_invalid_goproxy_is_reported_after_a_setup(machine):
    machine.set_up(PUBLIC)
    machine.write(GOPROXY=f"{NODE}|ftp://a.example")
    machine.start()
    assert ["GOPROXY" in notice for notice in machine.config.notices] == [True]


def test_a_node_that_was_set_up_later_does_not_become_the_upstream(machine):
    machine.set_up(PUBLIC)
    machine.start()
    machine.write(GOPROXY=f"http://127.0.0.1:9|{NODE}|{PUBLIC}")
    assert machine.recipient(WIDGET.path) == PUBLIC


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("lists", [{"GONOPROXY": "none"}, {"GOPRIVATE": "", "GONOSUMDB": "git.corp.example"}])
def test_a_fixed_upstream_gets_private_paths_only_if_goproxy_lists_it(machine, lists, restart):
    machine.start(upstream=PUBLIC)
    machine.set_up(CORP, strict=True, **lists)
    if restart:
        machine.start(upstream=PUBLIC)
    assert (machine.recipient(), machine.recipient(WIDGET.path)) == ("refused", PUBLIC)
    assert "no_proxy" in machine.privacy.to_json()["problems"][0]
    machine.write(GOPROXY=f"{CORP},{PUBLIC}", **lists)
    assert machine.recipient() == "refused"
    for goproxy in (f"{PUBLIC}/,{CORP}", f"{DEFAULT},direct", NODE, "off"):
        machine.write(GOPROXY=goproxy, **lists)
        assert machine.recipient() == PUBLIC
        assert machine.privacy.to_json()["problems"] == []


def test_no_proxy_ties_the_private_paths_to_the_upstream_for_which_it_was_set(machine):
    machine.set_up(CORP)
    machine.start(no_proxy="none")
    machine.write(GOPROXY=PUBLIC)
    for _ in range(2):
        assert (machine.recipient(), machine.recipient(WIDGET.path)) == ("refused", PUBLIC)
        assert "GOPROXY has changed" in machine.privacy.to_json()["problems"][0]
        machine.start(no_proxy="none")
    machine.write(GOPROXY=f"{CORP},direct")
    assert machine.recipient() == f"{CORP},direct"
    machine.start(no_proxy="none", upstream=PUBLIC)
    assert machine.recipient() == PUBLIC


def test_no_proxy_is_tied_to_the_first_upstream_without_a_setup(machine):
    machine.write(GOPROXY=CORP)
    machine.start(no_proxy="none")
    lists = [lists_from_go_env({"GOPRIVATE": "shell.example", "GONOPROXY": "none", "GOPROXY": CORP})]
    machine.running = lists
    assert machine.recipient("shell.example/x") == CORP
    machine.write(GOPROXY=PUBLIC)
    assert machine.recipient() == machine.recipient("shell.example/x") == "refused"
    assert machine.recipient(WIDGET.path) == PUBLIC
    machine.write(GOPROXY=CORP)
    assert machine.recipient() == CORP


def test_a_goproxy_variable_must_agree_with_the_recorded_upstream(machine):
    machine.set_up(PUBLIC, GONOPROXY="none")
    for goproxy, recipient in ((CORP, "refused"), ("direct", "refused"), (PUBLIC, PUBLIC), (NODE, PUBLIC)):
        machine.environ["GOPROXY"] = goproxy
        machine.start()
        assert machine.recipient() == recipient


def test_a_command_with_its_own_goproxy_keeps_its_private_paths_from_the_upstream(machine):
    machine.start()
    for goproxy, recipient in ((f"{NODE}|{CORP}", "refused"), (f"{NODE}|{PUBLIC}", PUBLIC), (STRICT, PUBLIC)):
        lists = [lists_from_go_env({"GOPRIVATE": "shell.example", "GONOPROXY": "none", "GOPROXY": goproxy})]
        machine.running = lists
        machine.privacy.remember(lists)
        assert (machine.recipient("shell.example/x"), machine.recipient(WIDGET.path)) == (recipient, PUBLIC)
        machine.running = []
        assert machine.recipient("shell.example/x") == recipient, "its background work outlives it"
    assert "127.0.0.1" not in (machine.directory / "private.json").read_text()


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("gonoproxy", ["none", "other.example"])
def test_remembered_patterns_yield_to_a_later_gonoproxy(machine, gonoproxy, restart):
    machine.start()
    machine.privacy.remember(earlier := load_private({}, machine.environ))
    machine.write(GOPROXY=PUBLIC, GONOPROXY=gonoproxy)
    if restart:
        machine.start()
    assert machine.recipient() == PUBLIC
    assert not machine.privacy.may_tell_peers(SECRET.path)
    assert not machine.privacy.may_ask_sumdb(SECRET.path)
    machine.running = earlier
    assert machine.recipient() == "direct", "a running command does not yield"
    machine.running = []
    machine.privacy.remember(earlier)
    assert machine.recipient() == "direct", "nor does a later one"


def test_patterns_from_a_shell_yield_to_that_shell(machine):
    machine.environ["GOPRIVATE"] = "shell.example"
    earlier = load_private({}, machine.environ)
    machine.write(GOPROXY=PUBLIC, GONOPROXY="none")
    later = load_private({}, machine.environ)
    del machine.environ["GOPRIVATE"]
    machine.start()
    machine.privacy.remember(earlier)
    assert machine.recipient("shell.example/x") == "direct"
    machine.privacy.remember(later)
    assert machine.recipient("shell.example/x") == PUBLIC


@pytest.mark.parametrize(("later", "is_sent"), [({"GONOSUMDB": "none"}, True), ({"GONOPROXY": "*"}, False)])
def test_remembered_patterns_yield_to_the_checksum_database_only_on_purpose(machine, later, is_sent):
    machine.write(GOPRIVATE="")
    machine.start()
    machine.privacy.remember([lists_from_go_env({"GOPRIVATE": "git.corp.example"})])
    private = "git.corp.example" if is_sent else "other.example"
    machine.privacy.remember([lists_from_go_env({"GOPRIVATE": private, **later})])
    assert machine.privacy.may_ask_sumdb(SECRET.path) is is_sent


def test_the_report_lists_the_goprivate_patterns_that_the_private_setting_omits(machine):
    for private, unlisted in ((None, ""), ("*.corp.example", ""), ("git.corp.example/hr", "git.corp.example")):
        machine.start(private=private)
        assert machine.privacy.to_json()["unlisted"] == unlisted


@asynccontextmanager
async def two_proxies(world, machine, monkeypatch, **flags):
    """Run a node whose GOPROXY is a corporate proxy. The world's upstream is the public one."""
    monkeypatch.setattr(settings, "CHANGE_GRACE_DURATION", 0.0)
    monkeypatch.setattr(settings, "CHECK_INTERVAL", 0.0)
    monkeypatch.setattr("tests.world.load_config", lambda flags, environ, _go: load_config(flags, environ, go))
    corp, go = FakeUpstream(sumdb=world.log.respond), GoSettings(machine.environ).emulate_go_env
    async with corp.running():
        machine.write(GOPROXY=corp.url, GONOPROXY="none")
        async with world.node(**{"upstream": None, "private": None, **flags}, environ=machine.environ) as node:
            yield node, corp


async def test_a_running_node_follows_goproxy_for_files_and_records(world, machine, monkeypatch):
    world.publish()
    async with two_proxies(world, machine, monkeypatch) as (node, corp):
        await node.get(f"/sumdb/sum.example.org/lookup/{SECRET.path.replace('git.', '')}@v1.0.0")
        machine.write(GOPROXY=f"{node.node.url}|{world.upstream.url}")
        assert (await node.file(WIDGET, "zip")).status_code == 200
        await node.wait_proven()
        assert world.request_count(f"lookup/{WIDGET}")
        assert (await node.status())["upstream"]["steps"] == [world.upstream.url]
        assert not any("widget" in path for path in corp.requests)


async def test_a_request_in_flight_keeps_its_proxies(world, machine, monkeypatch):
    async def respond_after_the_change(exchange):
        await changed.wait()
        await send(exchange)

    changed = trio.Event()
    async with two_proxies(world, machine, monkeypatch) as (node, corp), trio.open_nursery() as nursery:
        machine.write(GOPROXY=f"{corp.url},{corp.url}/second", GONOPROXY="none")
        corp.fault("v1.0.0.mod", respond_after_the_change)
        nursery.start_soon(node.file, SECRET, "mod")
        await wait_until(lambda: any("corp.example" in path for path in corp.requests))
        machine.write(GOPROXY=f"{world.upstream.url},{world.upstream.url}/second")
        await node.status()
        changed.set()
        await wait_until(lambda: any(path.startswith("/second/git.corp") for path in corp.requests))
    assert not [path for path in world.upstream.requests if "corp.example" in path]


async def test_a_private_path_for_other_proxies_is_refused_with_a_hint(world, machine, monkeypatch):
    async with two_proxies(world, machine, monkeypatch, upstream=world.upstream.url) as (node, _):
        for what in ("@v/list", "@latest", "@v/main.info", "@v/v1.0.0.zip"):
            response = await node.get(f"/{SECRET.path}/{what}")
            assert (response.status_code, "no_proxy" in response.text) == (403, True)
        lists = dict.fromkeys(("private", "no_sumdb"), "git.corp.example")
        token = (await node.control("POST", "sessions", {"private": [lists], "environ": {"GOPROXY": CORP}}))["token"]
        machine.write(GOPRIVATE="")
        assert (await node.get(f"/{token}/{SECRET.path}/@v/v1.0.0.mod")).status_code == 403
    assert not [path for path in world.upstream.requests if "corp.example" in path]

"""Compare everything that scripts may rely on with the list in interface.txt.

Adding a line is fine. Removing or changing one breaks a released interface. Text for people is not listed.
"""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

import click
import httpx
import pytest
import trio

from p2pmods.base.errors import FailureVerdict
from p2pmods.base.reports.mesh import NearbyReport, PeersReport
from p2pmods.base.reports.status import StatusReport
from p2pmods.config.policy.marks import MarkState
from p2pmods.config.settings.settings import SETTINGS
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.node.control.importing import ImportOutcome
from p2pmods.protocol.membership.table import MemberState
from p2pmods.store.trust.evidence import SourceKind
from simulations import upstream_faults
from simulations.modzips import make_module_zip
from tests.cli.command_tree import ALL_COMMANDS
from tests.cli.conftest import home  # noqa: F401 (a fixture)
from tests.cli.sandbox import COLOR, GREET, NEWER, USES_NODE, Sandbox, read_until

LISTED = Path(__file__).with_name("interface.txt")
ENUMS = {
    "failure verdict": FailureVerdict,
    "file kind": FileKind,
    "import outcome": ImportOutcome,
    "source kind": SourceKind,
    "withdrawal": MarkState,
}
ENUMERATED = re.compile(r"(\.(state|kind|verdict|decided_by)|(checks|files)\[\]\.name)$")
# Which source answers first, and whether a peer has been probed yet, differs between runs. ENUMS covers these values.
DEPENDS_ON_TIMING = re.compile(
    r"peers\[\]\.state =|\.source\.kind =|\.evidence\[\]\.(kind = )?(peer|upstream|pin|origin)"
    r"|\.((failing|gaps|unreached|served_to)\[\]|holders)\."
)
POSTED = ("clear", "prove", "verify", "rm", "allow", "check", "take", "fetch", "pause", "swarms", "rotate/a", "share")
MALWARE = "SECURITY ERROR\nThe module proxy considers this module to be malicious"


def declared():
    """Commands, flags, settings and enumerations, from their declarations."""
    for path, command in ALL_COMMANDS.items():
        yield from flags_of(command, f"p2pmods {path}".strip())
    for setting in SETTINGS:
        yield f"setting {setting.key} {setting.variable}" + (f" {setting.option.name}" if setting.option else "")
    for name, enum in ENUMS.items():
        yield from (f"value {name} = {member.value}" for member in enum)
    yield from (f"value peer state = {member.name.lower()}" for member in MemberState)
    # The nodes of this test have a custom checksum database, which rules out `nearby`.
    for name, report in (("status", StatusReport), ("peers", PeersReport)):
        if "nearby" in report.__annotations__:
            yield from keys_of({"nearby": dict.fromkeys(NearbyReport.__annotations__)}, f"{name}: ")


def flags_of(command, path):
    context = click.Context(command)
    options = [option for option in command.get_params(context) if isinstance(option, click.Option)]
    flags = {name for option in options for name in (*option.opts, *option.secondary_opts)}
    yield f"command {path}"
    yield from (f"flag {path} {flag}" for flag in flags)


def keys_of(value, path):
    """Yield the path of every key in a JSON document, and the values of the keys that are enumerations."""
    if isinstance(value, dict):
        for key, inner in value.items():
            inner_path = f"{path}.{'SOURCE' if path.endswith('.sources') else key}"
            yield f"json {inner_path}"
            yield from keys_of(inner, inner_path)
    elif isinstance(value, list):
        for inner in value:
            yield from keys_of(inner, f"{path}[]")
    elif isinstance(value, str) and ENUMERATED.search(path):
        yield f"value {path} = {value}"


class InterfaceRecorder:
    """Runs commands and HTTP requests against real nodes, and records the parts of their results that are stable."""

    def __init__(self, sandbox):
        self.sandbox = sandbox
        self.lines = set()

    def env(self, node):
        return {
            "P2PMODS_DATA": str(self.sandbox.home / node),
            "P2PMODS_MESH": "on",
            "P2PMODS_PEER_LISTEN": "127.0.0.1:0",
            "P2PMODS_SWARM": f"office:{'5a' * 32}",
            "P2PMODS_MODULE_CACHE": "off",
            "P2PMODS_UPLOAD_LIMIT": "off",
            "P2PMODS_METERED": "false",
            "GOPRIVATE": "corp.example",
            "GOENV": str(self.sandbox.home / "go.env"),
            "GOPROXY": "",
        }

    async def run(self, name, *arguments, case="", node="a"):
        """Run a command. `name` is its fixed words, and `case` distinguishes runs that should end differently."""
        env = self.env(node) | (USES_NODE if name in ("get", "check") else {})
        ended = await self.sandbox.p2pmods(*name.split(), *arguments, **env)
        self.lines.add(f"exit {name}{f' ({case})' if case else ''} = {ended.status}")
        if "--json" in arguments and ended.out:
            self.lines.update(keys_of(json.loads(ended.out), f"{name}: "))
        return ended

    async def request(self, method, route, **options):
        node = json.loads((self.sandbox.home / "a" / "node.json").read_text())
        self.lines.update(keys_of(node, "node.json: "))
        headers = {"Authorization": f"Bearer {node['token']}"}
        async with httpx.AsyncClient(
            base_url=node["api"], headers=headers, trust_env=False, timeout=60, verify=False
        ) as client:
            response = await client.request(method, route.replace("TOKEN", options.pop("token", "")), **options)
        self.lines.add(f"route {method} {route} = {response.status_code}")
        return response


async def record_modules(recorder):
    sandbox, run = recorder.sandbox, recorder.run
    project = sandbox.project(GREET)
    (project / "main.go").write_text('package main\n\nimport _ "example.com/greet"\n\nfunc main() {}\n')
    await run("check", project, "--json", case="a module is missing")
    await run("get", project, "--json", node="b")
    sandbox.upstream.remove(GREET)  # so that only the peer can supply it
    await run("get", project, "--json")
    sandbox.add(GREET)
    await run("check", project, "--json")
    await run("get", "example.com/absent@v1.0.0", "--json", case="no such module")
    await run("run", "--", "go", "mod", "download", "example.com/absent@v1.0.0", case="go fails")
    await run("run", "--", sys.executable, "-c", "raise SystemExit(7)", case="the command exits with 7")
    await run("run", "--", "no-such-program", case="no such command")
    await run("why", str(GREET), "--json")
    await run("why", GREET.path, "--json")
    await run("verify", "--all", "--json")
    (sandbox.home / "usb").mkdir()
    await run("export", sandbox.home / "usb", project)
    await run("import", sandbox.home / "usb")
    (sandbox.home / "greet.zip").write_bytes(make_module_zip(GREET, {"go.mod": b"module example.com/greet\n"}))
    await run("hash", sandbox.home / "greet.zip", "--json")
    (sandbox.home / "lib").mkdir()
    (sandbox.home / "lib" / "go.mod").write_text("module corp.example/lib\n")
    await run("publish", "v1.0.0", sandbox.home / "lib", "--json")


async def record_alarms(recorder):
    sandbox, run = recorder.sandbox, recorder.run
    sandbox.upstream.add(NEWER, make_module_zip(NEWER, {"go.mod": b"module example.com/greet\n"}))
    await run("get", str(NEWER), "--json", case="checksum mismatch")
    sandbox.upstream.fault("v2.3.1.zip", upstream_faults.status(403, MALWARE))
    await run("get", str(COLOR), "--json", case="withdrawn")
    for module in (NEWER, COLOR):
        await run("why", str(module), "--json")
    await run("status", "--json")
    await run("projects", "--json")
    for alarm in json.loads((await run("alarms", "--json")).out)["alarms"]:
        recorder.lines.add(f"value alarm id = {alarm['id'].partition(':')[0]}:")
        await run("alarms show", alarm["short"], "--json")
    await run("doctor", "--json", case="there are alarms")
    await run("alarms clear", "--all", "--json")


async def record_swarms(recorder):
    run = recorder.run
    for name in ("peers", "offered", "pause", "resume", "config", "service status"):
        await run(name, "--json")
    await run("setup", "--print", "--json", "--listen", "127.0.0.1:3070")
    for name in ("swarm create", "swarm invite", "swarm rotate"):
        last = (await run(name, "lab")).out.splitlines()[-1]
        recorder.lines.add(f"stdout {name}, last line = {last.partition(':')[0]}:…")
    await run("swarm list", "--json")
    await run("team list", "--json", "--team", "lab")
    await run("swarm leave", "lab")
    await run("swarm leave", "lab", case="not a member")


async def record_routes(recorder):
    request = recorder.request
    for route in ("@v/list", "@latest", "@v/v1.0.0.info", "@v/v1.0.0.mod", "@v/v9.0.0.zip", "@v/v1.0.0.zip"):
        await request("HEAD", f"/{GREET.path}/{route}")
        response = await request("GET", f"/{GREET.path}/{route}")
    recorder.lines.update(f"header {name}" for name in response.headers)
    await request("GET", f"/{FileKey(COLOR, FileKind.ZIP).url_path}")  # Whether `get` gets a 403 depends on timing.
    for route in ("supported", "latest", f"lookup/{GREET}"):
        await request("GET", f"/sumdb/sum.test.example/{route}")
    for route in ("/", "/-/healthz", f"/cached-only/{GREET.path}/@v/v1.0.0.zip", "/-/api/v1/absent"):
        await request("GET", route)
    await request("GET", f"/with-fallback/{GREET.path}/@v/v1.0.0.zip")
    await request("PUT", "/api/packages/owner/go/upload")
    for name in (
        "status",
        "peers",
        "offered",
        "alarms",
        "swarms",
        "swarms/office",
        "teams",
        "held?text=greet",
        "config",
    ):
        await request("GET", f"/-/api/v1/{name}")
    await request("GET", f"/-/api/v1/why?module={GREET.path}&version={GREET.version}")
    for name in ("git-hosts", "last-copies", "live", "projects", "refused"):
        recorder.lines.update(f"json /{name}: .{key}" for key in (await request("GET", f"/-/api/v1/{name}")).json())
    for name in POSTED:
        await request("POST", f"/-/api/v1/{name}", content=b"not JSON")  # 400 shows that the route exists
    await request("POST", "/-/api/v1/nearby", content=b"not JSON")
    recorder.lines.update(keys_of((await request("GET", "/-/api/v1/nearby")).json(), "/nearby: "))
    for name in ("swarms/absent", "share", "nearby"):
        await request("DELETE", f"/-/api/v1/{name}")
    session = (await request("POST", "/-/api/v1/sessions", json={})).json()
    recorder.lines.update(keys_of(session, "/sessions: "))
    await request("GET", f"/TOKEN/{GREET.path}/@v/v1.0.0.mod", token=session["token"])
    for method, name in (("GET", "progress"), ("GET", "sessions"), ("DELETE", "sessions")):
        report = (await request(method, f"/-/api/v1/{name}/TOKEN", token=session["token"])).json()
        recorder.lines.update(f"json /{name}/TOKEN: .{key}" for key in report)
    metrics = (await request("GET", "/-/metrics")).text
    recorder.lines.update(f"metric {line}" for line in re.findall(r"^# TYPE (.+)$", metrics, re.MULTILINE))
    recorder.lines.update(f"metric {line}" for line in re.findall(r"^(p2pmods_\w+\{.+\}) ", metrics, re.MULTILINE))


async def record_stopped_node(recorder):
    run = recorder.run
    await run("rm", str(GREET), "--json")
    await run("why", str(GREET), "--json")
    await run("rm", str(ModuleVersion("example.com/absent", "v1.0.0")), "--json", case="not cached")
    await run("stop")
    for name in ("status", "offered", "pause", "peers"):
        await run(name, "--json", case="no node")
    await run("status", "--absent", case="unknown flag")
    await run("absent", case="unknown command")


@pytest.mark.go
@pytest.mark.posix("the list has the exit statuses and checks of Unix")
async def test_the_public_interface_matches_the_checked_in_list(home, monkeypatch):  # noqa: F811
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):  # `doctor` has a check for each one that is set
        monkeypatch.delenv(name, raising=False)
    sandbox = Sandbox(home)
    recorder = InterfaceRecorder(sandbox)
    async with sandbox.upstream.running():
        with sandbox.node(**recorder.env("b")):
            peer = json.loads((home / "b" / "node.json").read_text())["peer"]
            with sandbox.started("up", "--peer", peer, **recorder.env("a")) as first:
                ready = (await trio.to_thread.run_sync(read_until, first, "ready "))[-1]
                recorder.lines.add(f"stdout up = {re.sub(r'[0-9]+$', 'PORT', ready)}")
                for record in (record_modules, record_alarms, record_swarms, record_routes, record_stopped_node):
                    await record(recorder)
    found = {line for line in (*declared(), *recorder.lines) if not DEPENDS_ON_TIMING.search(line)}
    (home / LISTED.name).write_text("".join(f"{line}\n" for line in sorted(found)), "utf-8")
    listed = set(LISTED.read_text("utf-8").splitlines())
    assert sorted(listed - found) == [], "scripts rely on these, so they must keep working"
    assert sorted(found - listed) == [], f"document these in the reference, then copy {home / LISTED.name} to tests/"

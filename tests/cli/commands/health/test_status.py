"""Tests that `status`, `peers`, `offered` and `doctor` tell the truth about the node, `go` and every swarm."""

from __future__ import annotations

import json
import re
import socket
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import trio

from p2pmods.cli.client.control_api import http_request
from p2pmods.cli.commands.health.status import format_status, next_step
from p2pmods.cli.commands.sharing.peers_offered_pause import format_offered, format_peers
from p2pmods.cli.report.mesh import mesh_advice
from p2pmods.cli.report.status_summary import summary_lines
from p2pmods.config.state.setup_record import SetupRecord, write_setup_record
from p2pmods.config.values.values import Address
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.node.control.health import attention, find_problems
from p2pmods.node.control.outage import is_covered
from p2pmods.node.control.store_reports import status_report
from p2pmods.node.control.verdict import go_report, go_status, verdict
from p2pmods.store.counts import StoreStatistics
from tests.cli.commands.cluster import MESH_ENV, Cluster
from tests.cli.reports import row, squeezed
from tests.cli.runner import p2pmods_in_process
from tests.cli.sandbox import GREET, Sandbox

API = "http://127.0.0.1:3070"
EVIL = "\x1b]0;owned\x07"
NO_TRAFFIC = {"files": 0, "bytes": 0}
MESH = {"state": "on", "problem": None, "swarm": "public", "database": "sum.test", "role": "director", "offered": 0}
PUBLIC = {"name": "public", "members": 1, "address": "10.0.0.5:3071", "patterns": ""}
ANN = {"node_id": "annannann", "name": "ann", "address": "10.0.1.7"}
OFFICE = {"name": "office", "members": 1, "nodes": [ANN], "address": "10.0.0.5:3072", "patterns": "corp.example"}
EVE = {
    "node_id": "eveeveeve",
    "name": "eve",
    "address": "10.0.0.6:3071",
    "state": "alive",
    "swarm": "public",
    "rtt_ms": 1.0,
    "given": NO_TRAFFIC,
    "received": NO_TRAFFIC,
}


def running(**changes: Any) -> Any:
    """Return the status of a node that is in the public swarm and a team, with only the keys of an older node."""
    report: Any = status_report(StoreStatistics(), 0, None)
    del report["all_peers"], report["saved_today"], report["last_30_days"]
    report |= {"api": API, "node_id": "n", "upstream": {"state": "online"}, "mesh": MESH, "peers": [EVE]}
    report |= {"swarms": [PUBLIC, OFFICE], "go": {"set_up": True, "uses_node": True, "strict": True}, **changes}
    return report | {"verdict": verdict(report, attention(find_problems(report)))}


def summary(report: Any) -> list[str]:
    return summary_lines(report, "")


def test_summary_starts_with_the_verdict_and_tells_teammates_from_other_peers() -> None:
    counts = {"packages": 362, "bytes": 10**8}
    saved = {"peers": {"files": 9, "bytes": 64 * 10**6}, "cache": NO_TRAFFIC}
    lines = summary(running(saved_today=saved, build_cache={"own": counts, "taken": counts, "today": counts}))
    text = "\n".join(lines)
    assert lines[0] == "p2pmods is running, and `go` uses it."
    assert row(text, "Team") == "office: 1 teammate online (ann)"
    assert row(text, "LAN").startswith("open")
    assert row(text, "LAN").endswith("1 other peer online (eve)")
    assert row(text, "Private modules").startswith("corp.example")
    assert row(text, "Cache").endswith(
        "today: 64 MB of downloads (from peers) and 362 compiled packages from teammates"
    )
    closed = running(swarms=[OFFICE], mesh={**MESH, "swarm": "office"}, peers=[])
    assert row("\n".join(summary(closed)), "LAN").startswith("closed")


NEARBY = {"active": True, "until": 4e9, "interface": "eth0", "address": None, "peers": 0}


@pytest.mark.parametrize("api", [API, None])
def test_only_a_permanent_member_of_the_public_swarm_is_open_on_every_network(api: str | None) -> None:
    text = "\n".join(summary(running(api=api)))
    assert row(text, "LAN").startswith("open on every network")
    assert "swarm leave public" in text
    team_only = running(api=api, swarms=[OFFICE], mesh={**MESH, "swarm": "office"}, peers=[])
    for report in (running(api=api, nearby=NEARBY), team_only):
        text = "\n".join(summary(report))
        assert "every network" not in text
        assert "swarm leave public" not in text


def test_a_node_without_peers_says_how_to_name_an_address() -> None:
    alone = {"swarms": [{**PUBLIC, "members": 0}], "peers": []}
    [permanent] = mesh_advice(running(**alone))
    assert "config set peers ADDRESS" in permanent
    assert "p2pmods nearby 10.0.0.5:3071" in permanent
    [limited] = mesh_advice(running(**alone, nearby=NEARBY))
    assert "nearby ADDRESS" in limited
    assert f"hint: {limited}" in summary(running(**alone, nearby=NEARBY))
    team = {**OFFICE, "members": 0, "nodes": []}
    [teammate] = mesh_advice(running(swarms=[team], mesh={**MESH, "swarm": "office"}, peers=[]))
    assert "config set peers ADDRESS" in teammate
    assert mesh_advice(running(nearby={**NEARBY, "peers": 1})) == []


def test_a_server_behind_an_ingress_needs_no_local_go_command(tmp_path: Path) -> None:
    unused = {"swarms": [PUBLIC], "go": {"set_up": False, "uses_node": False, "strict": False}}
    assert not running(**unused, serves_remote=False)["verdict"]["ok"]
    server = running(**unused, serves_remote=True)
    assert server["verdict"]["ok"]
    assert "other machines" in server["verdict"]["text"]
    assert next_step(server, tmp_path) == ""


def test_summary_stays_short_however_much_is_wrong_and_escapes_external_text() -> None:
    failure = {"at": time.time(), "name": EVIL, "hint": "", "verdict": "not found", "tried": [[EVIL, EVIL]]}
    team = {**OFFICE, "name": EVIL, "members": 0, "patterns": EVIL, "nodes": [{**ANN, "name": EVIL}]}
    report = running(
        alarms=[{"text": EVIL, "since": 0}] * 9,
        trouble=EVIL,
        peer=EVIL,
        swarms=[PUBLIC, {**team, "unreached": [{"address": EVIL, "reason": EVIL}]}],
        sumdb={"name": "s", "state": "ok", "tree": 5, "records": 1, "problem": EVIL},
        failures=[{**failure, "advice": f"run {EVIL}"}] * 2,
    )
    lines, verbose = summary(report), format_status(report, Path("data"))
    assert lines[0] == "p2pmods is running, but 5 things need attention."
    assert len(lines) <= 15
    assert "9 security alarms" in lines[-5]
    assert "3 more problems" in lines[-1]
    assert "\x1b" not in "\n".join(lines + verbose)
    assert "Alarms (9)" in verbose
    assert len([line for line in verbose if "hint: run \\x1b" in line]) == 1, "Repeated advice is shown once."


@pytest.mark.parametrize(
    ("goproxy", "api", "uses_node", "strict"),
    [
        (f"{API}|https://proxy.example", API, True, False),
        ("http://localhost:3070/token", API, True, True),
        (f"{API}/token", None, True, True),
        (f"{API},off", API, True, True),
        (f"direct,{API}", API, False, False),
        (f"{API},typo", API, False, False),
        (API, "http://127.0.0.1:4000", False, False),
        ("http://[", API, False, False),
        ("", None, False, False),
    ],
)
def test_go_uses_the_node_only_if_goproxy_leads_to_it(
    home: Path, goproxy: str, api: str | None, uses_node: bool, strict: bool
) -> None:
    write_setup_record(home, SetupRecord(API, API, None, "direct", None))
    go = go_report(home, {"GOPROXY": goproxy}, api)
    assert (go["uses_node"], go["strict"]) == (uses_node, strict)
    assert running(api=api, go=go)["verdict"]["ok"] == (uses_node and api is not None)


def test_a_proxy_before_the_node_needs_attention(home: Path) -> None:
    go = go_report(home, {"GOPROXY": f"https://proxy.example,{API}"}, API)
    assert (go["uses_node"], go["strict"]) == (True, False)
    [item] = running(api=API, go=go)["verdict"]["attention"]
    assert "another proxy first" in item["text"]
    assert "tries the node first" not in "\n".join(summary(running(api=API, go=go)))


def test_stopped_node_is_a_problem_for_strict_mode_unless_it_starts_on_demand() -> None:
    report = running(api=None)
    assert "cannot download" in report["verdict"]["attention"][0]["text"]
    assert running(api=None, starts_on_demand=True)["verdict"]["ok"]


def test_older_node_still_lists_its_teammates_and_offers() -> None:
    text = squeezed("\n".join(format_peers({"mesh": MESH, "peers": [EVE], "swarms": [PUBLIC, OFFICE]}, None)))
    assert text.index("ann online team office") < text.index("eve online public")
    assert "too old" in format_offered({"mesh": MESH, "files": [], "bytes": 0})[-1]


def test_compiled_packages_appear_in_peers_and_offered() -> None:
    none, some = {"packages": 0, "bytes": 0}, {"packages": 362, "bytes": 10**8}
    compiled = {"peers": {EVE["node_id"]: {"given": none, "received": some}}}
    assert "362 received" in format_peers({"mesh": MESH, "peers": [EVE], "compiled": compiled}, None)[-1]
    offered = {"mesh": MESH, "files": [], "swarms": ["public", "office"], "private": [], "compiled": some}
    assert format_offered(offered)[0] == "Offering 362 compiled packages (100 MB) to team office only."


@pytest.mark.parametrize(
    ("used", "limit", "expected"),
    [
        (7 * 10**9, 10**10, "7.0 GB of 10 GB (70%)"),
        (9 * 10**9, 10**10, "9.0 GB of 10 GB (90%; evicting"),
        (9 * 10**9, None, "9.0 GB"),
    ],
)
def test_status_shows_disk_usage_and_eviction(used: int, limit: int | None, expected: str) -> None:
    held = status_report(StoreStatistics(modules=1, files=3, bytes=used), None, limit)["held"]
    assert (held["bytes"], held["limit"]) == (used, limit)
    line = row("\n".join(format_status(running(held=held), Path("data"))), "Disk usage")
    assert expected in line
    assert ("%" in line) == (limit is not None)


async def test_fresh_machine_is_pointed_to_on_and_left_untouched(sandbox: Sandbox) -> None:
    first, hint = (await sandbox.p2pmods("status")).out.splitlines()
    assert first == "p2pmods is not set up yet."
    assert "p2pmods on" in hint
    assert "p2pmods join" in hint
    assert "init" not in hint
    assert not sandbox.data.exists()


def test_status_and_doctor_do_not_start_a_node_through_its_socket(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as held:
        address = Address(*held.getsockname())
        monkeypatch.setattr("p2pmods.cli.commands.health.status.held_address", lambda _: address)
        url, data = f"http://{address}", home / "data"
        write_setup_record(data, SetupRecord(url, f"{url}/token", None, "direct", "token"))
        env = {"GOPROXY": f"{url}/token", "P2PMODS_LISTEN": str(address), "P2PMODS_DATA": str(data)}
        assert p2pmods_in_process("status", env=env).out.startswith("p2pmods starts on demand, and `go` uses it.")
        doctor = p2pmods_in_process("doctor", env=env)
        assert doctor.status == 0, doctor.out
        held.setblocking(False)
        with pytest.raises(BlockingIOError):
            held.accept()


@pytest.mark.slow
async def test_teammate_who_shares_only_a_joined_team_appears_in_every_command(sandbox: Sandbox) -> None:
    cluster, cache = Cluster(sandbox), sandbox.home / "ann-modules"
    with ExitStack() as nodes:
        for name, secret in (("ann", "aa"), ("bob", "bb")):  # Each has a swarm of its own in place of its LAN.
            env = {**MESH_ENV, "P2PMODS_NAME": name, "P2PMODS_SWARM": f"{name}-lan:{secret * 32}"}
            env["P2PMODS_MODULE_CACHE"] = str(sandbox.home / f"{name}-modules")
            nodes.enter_context(sandbox.node(P2PMODS_DATA=str(cluster.data(name)), **env))
        created = await cluster.run_text("ann", "swarm", "create", "office", "--private", "corp.example")
        await cluster.run_text("bob", "swarm", "join", next(w for w in created.split() if w.startswith("office:")))
        for path in ("corp.example/lib", "other.example/lib"):  # as `go` downloads them while the node runs
            (directory := cache / "cache" / "download" / path / "@v").mkdir(parents=True)
            (directory / "v1.0.0.zip").write_bytes(b"zip")
        await cluster.run_text("ann", "get", str(GREET))
        await cluster.wait("ann", "offered", lambda report: len(report["files"]) == 2)
        report = await cluster.wait("bob", "peers", lambda report: any(p["name"] for p in report["all_peers"]))
        assert [(peer["swarms"], peer["teammate"]) for peer in report["all_peers"]] == [(["office"], True)]
        assert report["peers"] == [], "The existing key still describes the first swarm."
        assert "ann online team office" in squeezed(await cluster.run_text("bob", "peers"))
        assert "office: 1 teammate online (ann)" in await cluster.run_text("bob", "status")
        doctor = squeezed(await cluster.run_text("bob", "doctor", status=1))
        assert "✓ Team office: 1 teammate online (ann)" in doctor
        assert "✗ Team no teammate in bob-lan" in doctor
        offered = await cluster.run_text("ann", "offered")
        assert squeezed(row(offered, "corp.example/lib@v1.0.0")) == "zip 3 B team office (private)"
        assert "other.example" not in offered
        await cluster.run_text("ann", "pause")
        assert (await cluster.run_json("ann", "offered"))["private"] == []
    assert "office (not connected)" in await cluster.run_text("bob", "status")


@pytest.mark.slow
async def test_savings_count_only_avoided_downloads_and_survive_a_restart(sandbox: Sandbox) -> None:
    async def saved_files() -> int:
        saved = json.loads((await sandbox.p2pmods("status", "--json")).out)["saved_today"]
        assert saved["peers"] == NO_TRAFFIC
        return int(saved["cache"]["files"])

    async def download() -> None:
        url = json.loads((sandbox.data / "node.json").read_text())["api"]
        status, _ = await trio.to_thread.run_sync(
            http_request, url, "GET", "/example.com/greet/@v/v1.0.0.zip", {}, None, 30
        )
        assert status == 200

    with sandbox.node():
        for _ in range(2):
            assert (await sandbox.p2pmods("get", str(GREET))).status == 0
        await download()
        assert await saved_files() == 0, "The zip was downloaded once, as it would be without p2pmods."
        await download()
        assert await saved_files() == 1
        assert (await sandbox.p2pmods("stop")).status == 0
    assert await saved_files() == 1


@pytest.mark.parametrize(
    ("gonoproxy", "via_git"),
    [
        ("", "corp.example"),
        ("*.example", "corp.example"),
        ("corp.example/lib,own.example", "corp.example/lib"),
        ("p2pmods,own.example", ""),
        ("*.example/lib", "corp.example"),
        ("none", ""),
    ],
)
def test_either_private_route_is_healthy_and_explained(tmp_path, gonoproxy: str, via_git: str) -> None:
    settings = GoSettings({"GOENV": "off", "GOPROXY": API, "GOPRIVATE": "corp.example", "GONOPROXY": gonoproxy})
    go = go_status(tmp_path, settings, running())
    assert go["via_git"] == via_git
    assert running(go=go)["verdict"] == running()["verdict"]
    text = "\n".join(summary(running(go=go)))
    assert (f"{via_git} (via Git" in text) == bool(via_git)
    assert ("via the node" in text) == (via_git != "corp.example")
    assert "run --" not in text, "only an outage calls for that advice"


DOWN = {"state": "offline", "unreachable": ["proxy.example"], "has_worked": True}
FAILING = {"clock_error": None, "captive": False, "failing": [{"host": "proxy.example:443", "reason": "timeout"}]}


def projects_of(ready: list[str], unready: list[str]) -> dict[str, Any]:
    counts = {"count": len(ready + unready), "ready": len(ready), "announced": 0, "partial": 0, "single": 0}
    return counts | {
        "min_copies": None,
        "replication": None,
        "ready_directories": ready,
        "unready_directories": unready,
    }


def in_outage(**changes: Any) -> Any:
    projects = projects_of(["/src/web", "/a/api", "/b/api"], [])
    return running(**{"upstream": DOWN, "health": FAILING, "projects": projects, **changes})


def test_a_covered_outage_says_what_is_down_and_what_still_builds() -> None:
    old = {"at": time.time(), "name": "example.com/a/@v/list", "version": "v1.0.0", "reason": "timeout"}
    sumdb = {"name": "sum.test", "state": "ok", "problem": "1 signed tree head could not be checked"}
    report = in_outage(sumdb=sumdb, old_answers=[old], swarms=[{**OFFICE, "members": 0}])
    assert report["verdict"]["ok"]
    assert summary(report)[:4] == [
        "p2pmods is covering an outage.",
        "Unreachable: proxy.example",
        "Can still build: web, /a/api, /b/api",
        "May be out of date: example.com/a@latest (v1.0.0): timeout",
    ]
    assert "Not ready: cli" in summary(in_outage(projects=projects_of(["/web"], ["/cli"])))


@pytest.mark.parametrize(
    "changes",
    [
        {"upstream": {**DOWN, "has_worked": False}},
        {"upstream": {"state": "offline"}},
        {"projects": projects_of([], [])},
        {"projects": projects_of(["/web"], ["/cli"])},
        {"health": {**FAILING, "captive": True}},
        {"health": {**FAILING, "failing": [{"host": "h", "reason": "r", "code": "certificate-untrusted"}]}},
        {"failures": [{"at": 0.0, "name": "example.com/a"}]},
        {"swarms": [{**OFFICE, "is_secret_stale": True}]},
    ],
)
def test_any_other_outage_needs_attention(changes: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2pmods.node.control.outage.RECENT_FAILURE_AGE", float("inf"))
    lines = summary(in_outage(**changes))
    assert lines[0].endswith("attention.")
    assert ("HTTPS_PROXY" in "\n".join(lines)) == ("upstream" in changes)


def test_an_outage_is_not_covered_once_a_download_has_failed() -> None:
    failure = {"at": time.time(), "name": "example.com/a"}
    assert not is_covered(in_outage(failures=[failure]))
    assert is_covered(in_outage(failures=[failure | {"policy": "denied"}, failure | {"at": 0.0}]))


def test_a_cache_that_is_full_of_last_copies_is_reported() -> None:
    replication = {"mode": "own", "unasked": [], "kept": 0, "skipped": 0, "problem": None, "code": ""}
    for size in (0, 1):
        projects = projects_of(["/web"], []) | {"replication": replication | {"last_copy_bytes": size}}
        assert ("disk_limit" in "\n".join(summary(running(projects=projects)))) == bool(size)


def after_a_month(outage_commands: int) -> Any:
    """Return the status of a healthy node that has saved and prefetched some downloads, today too."""
    some = {"files": 1, "bytes": 20 * 10**6}
    benefit = {"saved": {"peers": some, "cache": some}, "background": {"peers": NO_TRAFFIC, "upstream": some}}
    today = {"peers": some, "cache": NO_TRAFFIC}
    return running(saved_today=today, last_30_days={**benefit, "outage_commands": outage_commands})


@pytest.mark.parametrize("outage_commands", [0, 3])
def test_a_healthy_summary_has_one_row_about_bytes(outage_commands: int) -> None:
    lines = summary(after_a_month(outage_commands))
    [line] = [line for line in lines if re.search(r"\d [kMG]?B\b", line)]
    assert "saved today: 20 MB" in row(line, "Cache")
    assert ("source was down" in "\n".join(lines)) == bool(outage_commands)


def test_the_summary_mentions_no_savings_before_the_first_download() -> None:
    assert "saved" not in "\n".join(summary(running()))
    assert row("\n".join(format_status(running(), Path("data"))), "Today") == "nothing yet"


def test_the_last_30_days_show_the_cost_beside_the_benefit() -> None:
    lines = [squeezed(line).strip() for line in format_status(after_a_month(3), Path("data"))]
    assert lines[lines.index("Savings") + 1 :][:4] == [
        "Today 20 MB of downloads (from peers)",
        "Last 30 days 3 commands got their modules while the source was down",
        "40 MB saved (20 MB from peers, 20 MB from the cache)",
        "20 MB downloaded in the background (from upstream)",
    ]


def test_projects_are_shown_even_if_all_are_resting() -> None:
    assert "resting" in "\n".join(summary(running(projects=projects_of([], []) | {"resting": 1})))


def test_states_that_need_no_attention_still_have_their_rows() -> None:
    replication = {"kept": 0, "skipped": 0, "problem": None, "code": ""}
    projects = projects_of(["/web"], []) | {"single": 1, "replication": replication}
    mesh = {**MESH, "code": "metered", "reluctance": "the connection is metered"}
    report = running(projects=projects, mesh=mesh, settings={"detects_metered": True})
    text = "\n".join(summary(report))
    assert report["verdict"]["ok"]
    assert row(text, "Uploads") == "suspended (the connection is metered)"
    assert row(text, "Projects").endswith("1 not yet copied by a teammate")

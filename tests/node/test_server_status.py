"""A node that serves other machines: commands reach it, and `status` says whom it serves and how well."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest

from p2pmods.base.httpd.listening import listen
from p2pmods.base.util.addresses import join_host_port
from p2pmods.cli.report.status_summary import summary_lines
from p2pmods.node.control.health import attention, find_problems, open_to
from tests.base.httpd.certificates import issue
from tests.world import open_world


async def test_a_server_is_healthy_until_its_certificate_expires(tmp_path):
    cert, key = map(str, issue(tmp_path))
    async with (
        open_world(tmp_path) as world,
        world.node(tls_cert=cert, tls_key=key, tls_listen="127.0.0.1:0") as server,
    ):
        report = await server.status()
    assert report["verdict"]["ok"]
    assert any("https://127.0.0.1:" in line for line in summary_lines(report, ""))
    report["https"]["expires"] = time.time() - 1
    assert [problem.text for problem in find_problems(report)] == ["the HTTPS certificate has expired"]


@pytest.mark.parametrize("host", ["fd00::5", "fe80::5%eth0", "192.0.2.5", "build.example"])
async def test_the_node_accepts_its_own_address_as_the_host(tmp_path, monkeypatch, host):
    monkeypatch.setattr("p2pmods.node.run.listen", lambda _host, port: listen("127.0.0.1", port))
    own = join_host_port(host, 0)
    async with (
        open_world(tmp_path) as world,
        world.node(listen=own, allow_remote=True, api_token="the-token") as node,
    ):
        token = {"Authorization": f"Bearer {node.secret}"}
        assert (await node.get("/-/api/v1/status", Host=own.replace("%eth0", ""), **token)).status_code == 200
        assert (await node.get("/-/api/v1/status", Host=own)).status_code == 401
        assert (await node.get("/-/api/v1/status", Host="other.example", **token)).status_code == 421
        lines = summary_lines(await node.status(), "")
    assert any(line.startswith("LAN") and "open to clients with a token over HTTP" in line for line in lines)


async def test_the_lan_is_not_closed_while_guests_or_https_clients_are_served(tmp_path):
    async with open_world(tmp_path) as world, world.node(**world.meshed()) as node:
        report, config = await node.status(), node.node.config

    def shown(config):
        return "\n".join(summary_lines({**report, "open_to": open_to(config, report)}, ""))

    assert "closed" in shown(config)
    assert "closed" not in shown(replace(config, tls_cert=tmp_path))
    report["share"] = {"urls": ["http://192.0.2.5:3080/acorn"], "line": "", "clients": []}
    assert "closed" not in shown(config)
    assert "open to guests of `p2pmods share` at http://192.0.2.5:3080/acorn" in shown(config)


async def test_a_cooldown_needs_attention_only_once_go_has_bypassed_it(tmp_path):
    async with open_world(tmp_path) as world, world.node(cooldown="7d") as node:
        report = await node.status()
    report["go"] = {"set_up": True, "uses_node": True, "strict": False}
    assert attention(find_problems(report)) == []
    report["failures"] = [{"at": time.time(), "name": "example.org/m/@v/list", "policy": "cooldown"}]
    (item,) = attention(find_problems(report))
    assert "falls back" in item["text"]
    report["go"]["strict"] = True
    assert attention(find_problems(report)) == []

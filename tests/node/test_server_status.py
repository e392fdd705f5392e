"""`status` judges a team server by its certificate, not by whether the local `go` command uses it."""

from __future__ import annotations

import time

from p2pmods.cli.report.status_summary import summary_lines
from p2pmods.control.health import find_problems
from tests.httpd.test_tls import issue
from tests.world import open_world


async def test_a_server_is_healthy_until_its_certificate_expires(tmp_path):
    cert, key = map(str, issue(tmp_path))
    async with (
        open_world(tmp_path) as world,
        world.node(tls_cert=cert, tls_key=key, tls_listen="127.0.0.1:0") as server,
    ):
        report = await server.status()
    assert report["verdict"]["ok"]
    assert any("https://127.0.0.1:" in line for line in summary_lines(report, "", bypasses_teams=False))
    report["https"]["expires"] = time.time() - 1
    assert [problem.text for problem in find_problems(report)] == ["the HTTPS certificate has expired"]

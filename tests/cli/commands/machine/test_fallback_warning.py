"""Commands warn that a stopped node leaves `go` without the checksum database behind some proxies."""

from __future__ import annotations

import json
from typing import Any

import pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.posix("a shell script as the service manager"),
]
WARNING = "does not serve the checksum database"


@pytest.mark.parametrize("is_lacking", [True, False])
async def test_init_doctor_and_stop_warn_only_about_a_proxy_without_the_database(
    machine: Any, is_lacking: bool
) -> None:
    ann = machine()
    ann.goenv.write_text(f"GOPROXY={ann.sandbox.upstream.url}{'/lacking' * is_lacking}\n")
    ann.env |= {"GOSUMDB": ann.env["GOSUMDB"].split()[0], "P2PMODS_MESH": "off"}
    assert (WARNING in " ".join((await ann.set_up("init")).split())) == is_lacking
    checks = json.loads((await ann.run("doctor", "--json")).out)["checks"]
    assert [check["severity"] for check in checks if WARNING in check["text"]] == ["notice"] * is_lacking
    stopped = await ann.run("stop")
    assert (stopped.status, WARNING in " ".join(stopped.out.split())) == (0, is_lacking)
    assert "p2pmods on`" in stopped.out

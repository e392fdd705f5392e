"""A small run of each of the lab's scenarios through its command line, so that none stops working unnoticed.

The host may be busy, so no test judges a time. A node that is short of CPU time also looks like a slow peer, beside
which others rightly try the upstream. Three machines therefore only have to download fewer than three copies.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from simulations.bench.workspace import ROOT, python
from simulations.lab.__main__ import _SCENARIOS, CASES
from simulations.lab.idle import ROLES
from simulations.lab.synthetic_projects import TINY_PACKAGES
from tests.simulations.lab.requirements import skip_reason

if TYPE_CHECKING:
    from collections.abc import Sequence

MAX_COPIES = 2.5  # For three machines.
MAX_IDLE_CPU = 6.0  # Seconds per minute. A node that has just started has not yet backed off its periodic work.
# The scenarios that other files test, and the call that runs each.
RUN_ELSEWHERE = {
    "day": "run_day(",
    "year": "run_year(",
    "commute": "run_week(",
    "workshop": "Workshop(",
    "faults": "FaultRunner(",
}


def test_every_scenario_has_a_run() -> None:
    here = Path(__file__)
    source = here.read_text(encoding="utf-8")
    others = "".join(file.read_text(encoding="utf-8") for file in here.parent.glob("test_*.py") if file != here)
    tested = {name for name in _SCENARIOS if re.search(f'run\\(tmp_path, f?"{name} ', source)}
    tested |= {name for name, call in RUN_ELSEWHERE.items() if call in others}
    assert tested == set(_SCENARIOS)


def run(directory: Path, arguments: str, *, may_miss_targets: bool = False) -> Any:
    """Run a scenario without access to a real proxy, and return its JSON results."""
    results = directory / "results.json"
    command = python("-m", "simulations.lab", *arguments.split(), "--quick", f"--json={results}")
    environ = {**os.environ, "GOPROXY": "off"}
    with subprocess.Popen([*command, f"--keep={directory}"], cwd=ROOT, env=environ) as lab:
        try:
            status = lab.wait()
        finally:
            lab.terminate()  # After the test's timeout, the lab still removes its nodes and namespaces.
    assert status == 0 or (status == 1 and may_miss_targets)
    assert results.exists(), "the scenario did not reach its end"
    return json.loads(results.read_text())


def copies(storm: Any) -> float:
    """Return how often the upstream sent the zips to machines that all succeeded."""
    assert {download["failure"] for download in storm["downloads"]} == {""}
    return storm["zip_bytes"] / storm["distinct_zip_bytes"]


def figure(checks: Sequence[Any], name: str) -> float:
    """Return the first number in the result of the check whose name starts with `name`."""
    (result,) = [check["result"] for check in checks if check["name"].startswith(name)]
    return float(result.split()[0])


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.go
@pytest.mark.timeout(1200)
@pytest.mark.skipif(bool(skip_reason()), reason=skip_reason())
class TestSmallRuns:
    def test_a_room_downloads_less_with_nodes_than_without(self, tmp_path: Path) -> None:
        storms = run(tmp_path, "room --project tiny --machines 3 --uplink 2")
        found = dict(zip(CASES, map(copies, storms), strict=True))
        assert 1 <= found.pop("mesh") < MAX_COPIES
        assert found == pytest.approx({"alone": 1, "beside": 1, "direct": 3, "shared": 1}, abs=0.2)

    def test_nodes_with_slow_clocks_share_a_mixed_project(self, tmp_path: Path) -> None:
        ((alone, together),) = run(tmp_path, "overhead --machines 3 --rounds 1 --slower 3")
        assert copies(alone) == pytest.approx(1, abs=0.2)
        assert 1 <= copies(together) < MAX_COPIES

    def test_machines_that_upgrade_together_share_a_delta(self, tmp_path: Path) -> None:
        alone, together = run(tmp_path, "upgrade --project tiny --machines 3 --uplink 1", may_miss_targets=True)
        assert 0 < copies(alone) < 0.5
        assert copies(together) < MAX_COPIES * copies(alone)

    def test_real_and_simulated_nodes_that_start_together_connect(self, tmp_path: Path) -> None:
        real, simulated = run(tmp_path, "arrival --machines 3")
        assert real["links"] == simulated["links"] == 2
        assert min(real["sent"], simulated["sent"]) > 0

    def test_a_build_reuses_a_teammates_packages_and_survives_its_faults(self, tmp_path: Path) -> None:
        rows = run(tmp_path, "compiled --project tiny --package . --lan 1000")
        compiled = {row["way"]: row["compiled"] for row in rows}
        assert compiled["after a teammate"] < compiled["first build in the team"] == TINY_PACKAGES + 1
        assert compiled["warm build cache"] == 0
        assert compiled.keys() >= {"teammate stalls", "teammate sends bad data", "teammate is killed"}

    def test_teammates_share_the_download_for_a_fetched_commit(self, tmp_path: Path) -> None:
        checks = run(tmp_path, "replication --only fetch --project tiny --machines 3", may_miss_targets=True)
        assert 0.9 < figure(checks, "a fetched commit") < MAX_COPIES

    def test_teammates_copy_projects_and_become_idle(self, tmp_path: Path) -> None:
        """The scenario reports its figures only after both nodes have each project."""
        sizes = "--project tiny --machines 2 --rounds 1"
        checks = run(tmp_path, f"replication --only idle,build {sizes}", may_miss_targets=True)
        assert figure(checks, "2 projects") < MAX_IDLE_CPU
        assert figure(checks, "a build during copying") > 0

    def test_nodes_in_every_role_become_idle(self, tmp_path: Path) -> None:
        result = run(tmp_path, "quiet --project tiny --machines 4 --swarm both")["both"]
        cpu = {node["role"]: node["cpu"] for node in result["nodes"]}
        assert tuple(cpu) == ROLES
        del cpu["module and build cache"]  # That node also follows the builds of other tests.
        assert 0 < max(cpu.values()) < MAX_IDLE_CPU
        assert result["kinds"]["membership"] > 0

    def test_a_team_works_through_an_outage_a_new_policy_and_a_restart(self, tmp_path: Path) -> None:
        checks = run(tmp_path, "soak --commands 20 --minutes 0", may_miss_targets=True)
        assert figure(checks, "failures of") == 0
        for member in ("ada", "bob"):
            assert figure(checks, f"{member}: idle afterward") < 1.5 * figure(checks, f"{member}: at the start")

    @pytest.mark.skipif(shutil.which("nft") is None, reason="no nft command")
    def test_a_class_shares_its_downloads(self, tmp_path: Path) -> None:
        checks = run(tmp_path, "crowd --students 12", may_miss_targets=True)
        assert figure(checks, "failed commands") == 0
        assert figure(checks, "copies from the upstream") < 6  # The modules are so small that overhead dominates.

    @pytest.mark.skipif(not all(map(shutil.which, ("nft", "ss"))), reason="no nft or ss command")
    @pytest.mark.parametrize("case", ["hack-day", "isolated", "dead-uplink", "afterward"])
    def test_attendees_share_modules_and_stop_afterward(self, tmp_path: Path, case: str) -> None:
        checks = run(tmp_path, f"conference --attendees 5 --only {case}")
        assert {check["passed"] for check in checks if check["target"]} == {True}

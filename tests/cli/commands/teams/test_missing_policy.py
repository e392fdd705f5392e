"""`check`, `run`, `status` and `doctor` never take a missing team policy for an empty one."""

from __future__ import annotations

import json

import pytest

from p2pmods.config.state.team_document import document_path, policy_copy_path
from tests.cli.commands.machines import create_team, fails, succeeds
from tests.cli.sandbox import GREET

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.posix("a shell script as the service manager"),
]
UNKNOWN = "the policy of team office is unknown"
PREVIOUS = "so the previous one applies"


async def test_commands_report_a_damaged_document_whether_or_not_the_node_runs(machine):
    ann = machine("ann")
    await create_team(ann)
    project, file = ann.sandbox.project(GREET), ann.home / "policy.toml"
    await succeeds(ann, "get", str(project))
    file.write_text(f'deny = "{GREET.path}"')
    await ann.set_up("team", "policy", "set", str(file))
    for path_of, expected in ((document_path, PREVIOUS), (policy_copy_path, UNKNOWN)):
        await succeeds(ann, "stop")
        path_of(ann.data, "office").write_text("{")
        for is_running in (False, True):
            if is_running:
                await succeeds(ann, "restart")
            done = await ann.run("check", str(project))
            assert done.status == 1
            assert expected in done.err
            assert ("1 denied version" in done.out) == (expected == PREVIOUS)
            assert expected in (await ann.run("status")).out
            checks = json.loads((await ann.run("doctor", "--json")).out)["checks"]
            [finding] = [item for item in checks if item["name"] == "policy"]
            assert "document-office.json is damaged" in finding["text"]
            assert finding["ok"] == (expected == PREVIOUS)
    assert UNKNOWN in await fails(ann, "team", "policy", "accept", "--yes")


async def test_job_says_so_if_the_running_node_is_not_in_its_team(machine):
    ann, runner = machine("ann"), machine("runner")
    await create_team(ann)
    value = (await succeeds(ann, "team", "invite", "--ci", "runners")).strip()
    await runner.set_up("init", "other")
    assert "policy" not in (await runner.run("run", "--", "true")).err
    assert UNKNOWN in (await runner.run("run", "--", "true", P2PMODS_SWARM=value)).err


@pytest.mark.slow
async def test_job_without_the_latest_policy_says_so_and_keeps_the_exit_status(machine):
    ann, cached, fresh = machine("ann"), machine("cached"), machine("fresh")
    await create_team(ann)
    value = (await succeeds(ann, "team", "invite", "--ci", "runners")).strip()

    async def warnings(job, status):
        done = await job.run("run", "--", "sh", "-c", f"exit {status}", P2PMODS_SWARM=value)
        assert done.status == status
        return done.err

    assert "policy" not in await warnings(cached, 0)
    await succeeds(ann, "stop")
    assert f"{PREVIOUS}: no member is reachable" in await warnings(cached, 0)
    assert UNKNOWN in await warnings(fresh, 3)
    assert "cannot get the policy" in await fails(
        fresh, "check", str(ann.sandbox.project(GREET)), P2PMODS_SWARM=value
    )

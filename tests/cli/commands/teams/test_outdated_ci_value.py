"""Tests that both the administrator and the job learn that a CI value lacks a newly shared path."""

from __future__ import annotations

import pytest

from tests.cli.commands.machines import create_team, fails, succeeds

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.posix("a shell script as the service manager"),
]


async def test_new_private_path_needs_a_new_ci_value(machine):
    ann, job = machine("ann"), machine("job")
    await create_team(ann, "--private", "old.example")
    value = (await succeeds(ann, "team", "invite", "--ci", "github")).strip()
    file = ann.home / "policy.toml"
    for cooldown, is_new in (("1d", True), ("2d", False)):
        file.write_text(f'private = "old.example,new.example"\ncooldown = "{cooldown}"\n')
        done = await ann.run("team", "policy", "set", str(file), "--yes")
        assert done.status == 0
        assert all(part in done.err for part in ("new.example", "CI value", "github")) == is_new

    for path, is_new in (("new.example/lib", True), ("other.example/lib", False)):
        assert ("new CI value" in await fails(job, "get", f"{path}@v1.0.0", P2PMODS_SWARM=value)) == is_new

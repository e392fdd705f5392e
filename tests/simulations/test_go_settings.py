"""Under any Go settings, p2pmods sends no private path that `go` would not, and works wherever `go` does."""

from __future__ import annotations

import shutil
import sys

import pytest

from simulations import upstream_faults
from simulations.go_settings.comparison import P2PMODS, PAUSE_DURATION, find_faults, open_laptop
from simulations.go_settings.histories import generate
from tests.seeds import seeds

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.skipif(sys.platform != "linux" or not shutil.which("make"), reason="needs Linux and make"),
]


async def test_the_proxy_before_the_node_keeps_private_paths_from_the_others() -> None:
    history = generate(55)
    assert "save GOPROXY=COMPANY|COMPANY,CURRENT,off" in history, "the generator has changed; choose another seed"
    assert await find_faults(history) == {}


async def test_a_warm_build_reveals_no_path_that_only_the_makefile_calls_private() -> None:
    history = generate(62)
    start = ["fill", "on", "makefile GOPRIVATE=*.corp.example", "build"]
    assert history[1:5] == start, "the generator has changed; choose another seed"
    assert await find_faults(history) == {}


@pytest.mark.long
@pytest.mark.parametrize("seed", seeds(6))
async def test_p2pmods_adds_no_leak_and_no_failure(seed: int) -> None:
    history = generate(seed)
    assert await find_faults(history) == {}, "; ".join(history)


async def test_the_fetched_commit_of_a_public_project_is_prepared() -> None:
    """A node that did nothing during the pauses would pass the other tests."""
    async with open_laptop(P2PMODS) as (laptop, servers):
        for step in "clone public", "on", "build", "fetch public":
            await laptop.play(step)
            await laptop.pass_time(PAUSE_DURATION)
        for server in servers.http.values():
            server.fault("", upstream_faults.status(503))
        shutil.rmtree(servers.git.root / "git.open.example")
        assert "/git.open.example/lib1.git/@v/v1.0.0.zip" in servers.http["PUBLIC"].requests
        await laptop.play("merge")
        await laptop.play("build")

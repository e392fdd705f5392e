"""Under any Go settings, p2pmods keeps private paths secret, prepares public modules, and works where `go` does."""

from __future__ import annotations

import shutil
import sys

import pytest

from simulations.go_settings.comparison import Verdict, compare
from simulations.go_settings.first_day import generate_day, play_day
from simulations.go_settings.histories import generate
from simulations.go_settings.new_owners import Owner, Place, Plan, generate_plan, play_plan
from tests.seeds import seeds

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.skipif(sys.platform != "linux" or not shutil.which("make"), reason="needs Linux and make"),
]

PROXY = "hidden GOPROXY=COMPANY,CURRENT; hidden GONOSUMDB=OWNER/private*"  # With these settings, `go` clones nothing.
LICENSES = "licensed licensed_libraries"


async def play_warm(project: str, setup: str, *later: str) -> Verdict:
    """Set up p2pmods with a warm cache, build, and fetch a module of each kind. No promise may break."""
    history = [f"project {project}", "clone public private", *setup.split("; "), "fill", "on", "build"]
    history += ["fetch +public opened private", *later]
    verdict = await compare(history)
    assert verdict.faults == {}, "; ".join(history)
    return verdict


async def test_the_proxy_before_the_node_keeps_private_paths_from_the_others() -> None:
    settings = ["save GONOSUMDB=*.corp.example", "save GOPROXY=COMPANY|COMPANY,CURRENT,off"]
    verdict = await compare(
        ["project", "clone public private", "fill", "on", *settings, "build", "pull public private", "get"]
    )
    assert verdict == Verdict(prefetched={"git.open.example/public2.git@v1.0.0"})


@pytest.mark.parametrize(
    ("project", "setup"),
    [
        (f"host=github remote=scp {LICENSES}", PROXY),
        pytest.param("", PROXY.replace("hidden", "nested"), marks=pytest.mark.long),
        pytest.param("", "makefile GOPRIVATE=*.corp.example", marks=pytest.mark.long),
        pytest.param(f"owned_path {LICENSES}", PROXY, marks=pytest.mark.long),
        pytest.param("host=github remote=https-user", PROXY, marks=pytest.mark.long),
        pytest.param("host=github remote=ssh-port", PROXY, marks=pytest.mark.long),
        pytest.param("host=github", "hidden GOPRIVATE=OWNER", marks=pytest.mark.long),
        pytest.param("host=github", f"{PROXY}; tool", marks=pytest.mark.long),
    ],
    ids=["scp", "variables", "makefile", "path", "https", "ssh", "cloned", "cloned-elsewhere"],
)
async def test_one_clue_protects_the_private_modules_and_leaves_the_others(project: str, setup: str) -> None:
    verdict = await play_warm(project, setup)
    assert verdict.prefetched
    assert not verdict.unavoidable


@pytest.mark.long
@pytest.mark.parametrize("project", ["owned_path", "vendored"])
@pytest.mark.parametrize("command", ["make-download", "make-get", "make-add"])
async def test_confirmed_settings_release_the_public_modules(project: str, command: str) -> None:
    later = ["merge", command, "pull +opened opened public private"]
    verdict = await play_warm(project, "hidden GOPRIVATE=OWNER/private*", *later)
    assert "git.corp.example/opened3.git@v1.5.0" in verdict.prefetched
    if (project, command) != ("vendored", "make-download"):  # A download confirms no vendored path.
        assert "git.open.example/public7.git@v1.0.0" in verdict.prefetched
    assert not verdict.unavoidable


@pytest.mark.long
@pytest.mark.parametrize("setup", [PROXY, "hidden GOPRIVATE=OWNER"], ids=["proxy", "git"])
async def test_a_download_without_the_patterns_releases_no_private_module(setup: str) -> None:
    start = ["project owned_path", "clone public private", *setup.split("; "), "fill", "on"]
    verdict = await compare([*start, "pull public", "build", "fetch public private"])
    assert verdict == Verdict(prefetched={"git.open.example/public3.git@v1.0.0"})


@pytest.mark.long
async def test_an_earlier_download_does_not_release_the_first_private_module() -> None:
    start = ["project owned_path", "clone public", "hidden GOPRIVATE=OWNER", "on", "build"]
    verdict = await compare([*start, "fetch public private"])
    assert verdict == Verdict(prefetched={"git.open.example/public1.git@v1.0.0"})


async def test_a_download_in_a_vendored_project_releases_only_that_module() -> None:
    start = ["project vendored", "clone public private", "hidden GOPRIVATE=OWNER", "on", "build"]
    verdict = await compare([*start, "generate", "pull +public"])
    assert verdict == Verdict(prefetched={"git.open.example/public0.git@v1.2.0"})


@pytest.mark.long
async def test_common_files_protect_a_new_owner_beside_a_readme_that_names_none() -> None:
    owners = [
        Owner(Place.UPSTREAM, "Makefile"),
        Owner(Place.PULLED, "Containerfile"),
        Owner(Place.PULLED, "Jenkinsfile"),
        Owner(Place.PULLED, "scripts/env.sh", "nested braces"),
        Owner(Place.IGNORED, ".envrc"),
    ]
    assert (await play_plan(Plan(owners))).faults == {}


@pytest.mark.first_variant
@pytest.mark.parametrize("seed", seeds(8))
async def test_any_file_of_any_commit_protects_a_new_owner_and_leaves_the_others(seed: int) -> None:
    assert (await play_plan(generate_plan(seed))).faults == {}


@pytest.mark.long
async def test_a_vendored_project_needs_no_clue() -> None:
    assert await play_warm(f"vendored {LICENSES}", PROXY) == Verdict()


@pytest.mark.long
@pytest.mark.parametrize("seed", seeds(12))
async def test_p2pmods_adds_no_leak_and_misses_no_public_module(seed: int) -> None:
    history = generate(seed)
    assert (await compare(history)).faults == {}, "; ".join(history)


@pytest.mark.first_variant
@pytest.mark.parametrize("seed", seeds(6))
async def test_a_company_survives_an_outage_on_its_first_day(seed: int) -> None:
    day = generate_day(seed)
    assert (await play_day(day)).faults == {}, day

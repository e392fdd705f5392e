"""Tests with real nodes and the real `go` command on three machines of the lab, using synthetic modules."""

from __future__ import annotations

import os
import socket
import subprocess
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from simulations.lab.fault_runner import FaultRunner
from simulations.lab.faults import FAULTS, UNDISTURBED
from simulations.lab.flash_crowd import FlashCrowd
from simulations.lab.machines import Machine, base_environ
from simulations.lab.mirrors import mirror_named
from simulations.lab.netns import open_lab
from tests.simulations.lab.fault_projects import synthetic_projects
from tests.simulations.lab.requirements import GO, skip_reason

if TYPE_CHECKING:
    from pathlib import Path

    from simulations.lab.fault_runner import FaultVerdict
    from simulations.lab.netns import Lab

MACHINES = 3
TIMING_RULES = ("time ", "taken over ")  # Rules that may fail on a busy machine.


pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.go,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
]


@pytest.fixture(scope="module")
def verdicts(tmp_path_factory: pytest.TempPathFactory) -> dict[str, FaultVerdict]:
    """The verdicts of an undisturbed run, and of one whose fetcher is killed."""
    directory = tmp_path_factory.mktemp("lab")
    assert GO is not None
    environ = base_environ(GO)

    def machines(lab: Lab, base: Path) -> list[Machine]:
        return [Machine(host, base / f"h{i}", GO, environ) for i, host in enumerate(lab.hosts)]

    runner = FaultRunner(synthetic_projects(directory / "material"), environ, directory, MACHINES, 4.0, machines)
    killed = [fault for fault in FAULTS if fault.name == "fetcher-killed"]
    return {verdict.fault: verdict for verdict in runner.run(killed)}


def check(verdict: FaultVerdict) -> None:
    assert verdict.problem == ""
    assert {rule: why for rule, why in verdict.broken.items() if not rule.startswith(TIMING_RULES)} == {}


def test_cluster_downloads_one_copy_of_every_zip(verdicts: dict[str, FaultVerdict]) -> None:
    check(verdicts[UNDISTURBED.name])


def test_killed_fetcher_costs_at_most_a_second_copy_and_fails_no_build(verdicts: dict[str, FaultVerdict]) -> None:
    check(verdicts["fetcher-killed"])
    assert verdicts["fetcher-killed"].notes["killed"] in range(MACHINES)


@pytest.mark.usefixtures("verdicts")
def test_lab_leaves_no_namespaces_behind() -> None:
    namespaces = subprocess.run(["ip", "netns", "list"], capture_output=True, text=True, check=True).stdout
    assert f"p2plab-{os.getpid()}-" not in namespaces


@pytest.mark.parametrize(("mirror", "swarm"), [("inside", "own"), ("password", "public")])
def test_cluster_downloads_each_module_once_from_a_corporate_proxy(tmp_path: Path, mirror: str, swarm: str) -> None:
    assert GO is not None
    upstream = mirror_named(mirror, tmp_path / "mirror")
    environ = {**base_environ(GO), **upstream.environ}
    with open_lab(MACHINES, uplink_mbit=2.0) as lab:
        machines = [Machine(host, tmp_path / f"h{i}", GO, environ) for i, host in enumerate(lab.hosts)]
        storm = FlashCrowd(
            lab, machines, synthetic_projects(tmp_path / "material").project, environ, upstream, swarm
        ).mesh()
    assert storm.failures == []
    assert storm.copies <= 1.05


def test_host_has_its_own_name() -> None:
    with open_lab(1, uplink_mbit=8.0) as lab:
        name = replace(lab.hosts[0], hostname="cy-laptop").output("hostname")
    assert name.strip() == "cy-laptop" != socket.gethostname()

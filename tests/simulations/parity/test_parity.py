"""Runs a few of the parity cases, in which `go` must do as well through a node as alone."""

from __future__ import annotations

import shutil
import subprocess
import sys

import pytest

from simulations.bench.workspace import ROOT
from simulations.parity.__main__ import is_worse
from simulations.parity.modes import ParityCase, Result

CASES = ("nothing is wrong", "not found becomes found", "GOPROXY=A,off")


def have_namespaces() -> bool:
    """Return whether this user may create network namespaces."""
    command = ["unshare", "--net", "--mount", "--map-root-user", "ip", "link", "set", "lo", "up"]
    return (
        shutil.which("ip") is not None and subprocess.run(command, capture_output=True, check=False).returncode == 0
    )


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.go
@pytest.mark.skipif(shutil.which("unshare") is None, reason="no network namespaces")
def test_nothing_is_worse_through_the_node() -> None:
    if not have_namespaces():
        pytest.skip("no permission to create network namespaces")
    chosen = [part for name in CASES for part in ("--only", name)]
    result = subprocess.run(
        [sys.executable, "-m", "simulations.parity", *chosen], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert all(name in result.stdout for name in CASES)


OK = Result(0, "v1.0.0\n", "", 1.0)
FAILED = Result(1, "", "not found\n", 1.0)


@pytest.mark.parametrize(
    ("alone", "through", "is_denied", "worse"),
    [
        (OK, OK, False, False),
        (OK, FAILED, False, True),
        (OK, Result(0, "v0.9.0\n", "", 1.0), False, True),
        (OK, Result(0, "v1.0.0\n", "", 99.0), False, True),
        (FAILED, OK, False, False),
        (FAILED, OK, True, True),
        (FAILED, FAILED, True, False),
    ],
)
def test_is_worse(alone: Result, through: Result, is_denied: bool, worse: bool) -> None:
    assert is_worse(ParityCase("", (), denied=is_denied), alone, through) is worse

"""The detection of WSL's NAT."""

import pytest

from p2pmods.cli.doctor.wsl import nat_problem

WSL1, WSL2 = "4.4.0-19041-Microsoft", "5.15.167.4-microsoft-standard-WSL2"


@pytest.mark.posix("runs a shell script")
@pytest.mark.parametrize(
    ("kernel", "mode", "expected"),
    [(WSL2, "nat", True), (WSL2, "mirrored", False), (WSL2, None, True), (WSL1, None, False), ("6.6.0", "nat", True)],
)
def test_only_nat_mode_is_a_problem(tmp_path, monkeypatch, kernel, mode, expected):
    if mode is not None:
        (tmp_path / "wslinfo").write_text(f"#!/bin/sh\necho {mode}\n")
        (tmp_path / "wslinfo").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("WSL_DISTRO_NAME", "Ubuntu")
    monkeypatch.setattr("platform.release", lambda: kernel)
    assert (nat_problem() is not None) == expected

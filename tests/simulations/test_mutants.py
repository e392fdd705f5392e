"""Mutants run only in their sandbox, and only a test that passes without a mutant can catch it."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from simulations.checkouts import ROOT
from simulations.mutants.mutant import Change, Mutant, expand, read_equivalents, read_targets
from simulations.mutants.ranking import Run, rank_tests, within_budget
from tests.namespaces import skip_reason

FILE = "p2pmods/answer.py"
SOURCE = "def answer():\n    return 42\n\ndef unused():\n    return 1\n"
TESTS = """
import subprocess, sys
from p2pmods.answer import answer

def test_fails_anyway():
    assert answer() == 0

def test_in_another_process():
    assert answer()
    subprocess.run([sys.executable, "-c", "from p2pmods.answer import answer; assert answer() > 40"], check=True)
"""
STALLING = """
import pathlib, threading
from p2pmods.answer import answer

def test_stalls_once_for_41_and_always_for_40():
    mark = pathlib.Path.home() / "has-stalled"
    if answer() == 40 or (answer() == 41 and not mark.exists()):
        mark.touch()
        threading.Event().wait()
"""
CONFINED = """
import os, pathlib, socket, pytest

def test_is_confined(tmp_path):
    (tmp_path / "file").touch()
    assert os.geteuid() != 0
    for file in {outside!r}, "p2pmods/answer.py":
        with pytest.raises(OSError):
            pathlib.Path(file).unlink()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection({address!r})
"""


def mutant_of(line, old="", new=""):
    return Mutant(Change(FILE, "", old, new), "by hand", line, range(line, line + 1), SOURCE.replace(old, new))


def test_each_glob_matches_a_file():
    globs = [glob for target in read_targets() for glob in (*target.files, *target.tests)]
    assert globs
    assert [glob for glob in globs if not expand(ROOT, [glob])] == []


def test_each_equivalent_mutant_has_a_reason_and_matches_the_source():
    for change, reason in read_equivalents().items():
        assert reason
        assert change.old in (ROOT / change.file).read_text("utf-8"), change


def test_own_tests_come_first_and_repetitions_last():
    baseline = [
        Run("", True, 0, {FILE: [1]}),
        Run("tests/test_a.py::repetition", True, 2, {FILE: [2]}),
        Run("tests/test_a.py::quick", True, 1, {FILE: [2]}),
        Run("tests/test_a.py::other_way", True, 3, {FILE: [2, 3]}),
        Run("tests/test_answer.py::own", True, 4, {FILE: [2]}),
        Run("tests/test_a.py::failing", False, 0, {FILE: [2, 6]}),
        Run("tests/test_a.py::elsewhere", True, 0, {FILE: [5]}),
    ]
    ranked = rank_tests(mutant_of(2), baseline)
    assert [run.test.partition("::")[2] for run in ranked] == ["own", "quick", "other_way", "repetition"]
    assert within_budget(ranked, 4.5) == ranked[:2]
    assert len(rank_tests(mutant_of(1), baseline)) == 5
    assert rank_tests(mutant_of(6), baseline) == []


@pytest.fixture
def sandbox(tmp_path):
    if reason := skip_reason():
        pytest.skip(reason)
    from simulations.mutants.sandbox import Sandbox  # It imports modules that Windows lacks.

    created = Sandbox(tmp_path)
    (created.checkout / FILE).write_text(SOURCE)
    return created


@pytest.mark.slow
@pytest.mark.long
def test_only_a_passing_test_catches_a_mutant(sandbox):
    from simulations.mutants.trial import Trial, Verdict

    (sandbox.checkout / "test_answer.py").write_text(TESTS)
    trial = Trial(sandbox, [FILE], ["test_answer.py"], jobs=1)
    unimportable = mutant_of(1, "def answer", "raise Exception\ndef answer")
    mutants = [mutant_of(2, "42", "40"), mutant_of(2, "42", "41"), mutant_of(5, "1", "2"), unimportable]
    outcomes = [trial.try_mutant(mutant, budget=60) for mutant in mutants]
    verdicts = [outcome.verdict for outcome in trial.confirm(outcomes)]
    assert verdicts == [Verdict.CAUGHT, Verdict.SURVIVED, Verdict.UNREACHED, Verdict.CAUGHT]
    (sandbox.checkout / FILE).write_text(mutants[0].source + "# The test now fails without a mutant.\n")
    assert trial.confirm(outcomes)[0].verdict is Verdict.UNCERTAIN


@pytest.mark.slow
@pytest.mark.long
def test_only_a_repeated_timeout_catches_a_mutant(sandbox, monkeypatch):
    from simulations.mutants.trial import Trial, Verdict

    monkeypatch.setattr("simulations.mutants.trial._MIN_TEST_TIMEOUT", 2)
    (sandbox.checkout / "test_answer.py").write_text(STALLING)
    trial = Trial(sandbox, [FILE], ["test_answer.py"], jobs=1)
    verdicts = [trial.try_mutant(mutant_of(2, "42", new), budget=60).verdict for new in ("41", "40")]
    assert verdicts == [Verdict.SURVIVED, Verdict.CAUGHT]


@pytest.mark.slow
@pytest.mark.long
def test_sandbox_reaches_no_file_or_server_outside(sandbox):
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory, socket.create_server(("127.0.0.1", 0)) as server:
        os.chmod(directory, 0o777)
        outside = Path(directory, "file")
        outside.touch()
        test = CONFINED.format(outside=str(outside), address=server.getsockname())
        (sandbox.checkout / "test_confined.py").write_text(test)
        result = sandbox.run_tests(["-n0", "test_confined.py"], deadline=120)
        assert result.status == 0, result.output
        assert outside.exists()


@pytest.mark.slow
def test_plugin_refuses_to_run_outside_the_sandbox(tmp_path):
    if sys.platform != "linux":
        pytest.skip("needs Linux")
    command = [sys.executable, "-m", "pytest", "-p", "simulations.mutants.plugin", str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "the writable file system" in done.stderr

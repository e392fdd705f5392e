"""A simulation fails on every kind of internal error, even if no log has it, and on nothing else."""

import os
import subprocess
from pathlib import Path

import pytest

from p2pmods.base.concurrency.supervision import error_boundary
from simulations.bench.workspace import ROOT, python
from simulations.error_recorder import REPORT_NAME
from simulations.internal_errors import InternalErrors, fail_on_internal_errors, watched_python_path

pytestmark = pytest.mark.posix("the simulations use signals")

BUGS = {
    "internal error in work": (
        "from p2pmods.base.concurrency.supervision import error_boundary\n"
        "with error_boundary('work'): 1 / 0\n"
        "os.kill(os.getpid(), 9)"
    ),
    "uncaught exception": "raise ExceptionGroup('', [OSError(), KeyError()])",
    "thread failed": "import threading; threading.Thread(target=lambda: 1 / 0).start()",
    "ignored exception": "type('Broken', (), {'__del__': lambda self: 1 / 0})()",
    "failed to start": "from p2pmods.cli.commands.lifecycle.node_process import _report; _report(KeyError())",
    "Fatal Python error": "import resource; resource.setrlimit(resource.RLIMIT_CORE, (0, 0)); os.abort()",
}


def run(program, *path):
    environ = os.environ | {"PYTHONPATH": watched_python_path(ROOT, *path)}
    command = python("-c", f"import os, p2pmods.cli\n{program}")
    return subprocess.run(command, env=environ, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("kind", BUGS)
def test_a_bug_in_another_process_fails_the_simulation(kind):
    with pytest.raises(InternalErrors, match=kind), fail_on_internal_errors():
        run(BUGS[kind])


def test_a_bug_in_this_process_fails_the_simulation(internal_errors):
    with pytest.raises(InternalErrors, match="KeyError"), fail_on_internal_errors(), error_boundary("work"):
        raise KeyError
    assert len(internal_errors) == 1


@pytest.mark.parametrize("program", ["raise OSError", "raise KeyboardInterrupt", "os.kill(os.getpid(), 9)"])
def test_a_failure_that_a_scenario_causes_is_not_a_bug(program):
    with fail_on_internal_errors():
        assert run(program).returncode != 0


def test_a_missing_report_is_not_clean():
    with pytest.raises(InternalErrors, match="cannot read"), fail_on_internal_errors():
        Path(watched_python_path(), REPORT_NAME).unlink()


def test_a_simulation_keeps_its_own_sitecustomize(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("print(__name__)")
    with fail_on_internal_errors():
        assert run("", tmp_path).stdout == "sitecustomize\n"

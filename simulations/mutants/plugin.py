"""The pytest plugin that runs inside the sandbox. It follows the plan in `PLAN`, and reports each test to `RUNS`.

The plan has the files whose lines are `measured`, and may select and order the tests by giving their `timeouts`.
"""

from __future__ import annotations

import json
import time
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from simulations.mutants.confinement import PLAN, RUNS, find_openings
from simulations.mutants.ranking import Run

if TYPE_CHECKING:
    from collections.abc import Generator


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Refuse to run outside the sandbox, before anything imports the mutated code."""
    if openings := find_openings():
        raise pytest.UsageError(f"mutants run only in their sandbox, but this process has {', '.join(openings)}")
    early_config.pluginmanager.register(Reporter(**json.loads(PLAN.read_text("utf-8"))))


class LineRecorder:
    """Records the lines that run in some files. It does not follow subprocesses."""

    def __init__(self, files: list[str]) -> None:
        from coverage import Coverage  # Only the baseline needs it.

        self._coverage = Coverage(data_file=None, config_file=False, include=files)
        self._coverage.set_option("run:disable_warnings", ["no-data-collected"])
        self._coverage.start()
        self._checkout = Path.cwd()

    def take(self) -> dict[str, list[int]]:
        """Return the lines since the last call."""
        data = self._coverage.get_data()
        lines = {str(Path(file).relative_to(self._checkout)): data.lines(file) for file in data.measured_files()}
        data.erase()
        return {file: numbers for file, numbers in lines.items() if numbers}


class Reporter:
    """Reports each test as failed when it starts, in case it ends the process, and again when it is over."""

    def __init__(self, measured: list[str], timeouts: dict[str, float] | None) -> None:
        self._recorder = LineRecorder(measured) if measured else None
        self._timeouts = timeouts
        self._outcomes: set[str] = set()

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Generator[None]:
        yield
        self._report("", has_passed=True, seconds=0)
        if self._timeouts is None:
            return
        by_name = {item.nodeid: item for item in items}
        items[:] = [by_name[name] for name in self._timeouts if name in by_name]
        for item in items:
            # Only this method ends a test that ignores exceptions.
            item.add_marker(pytest.mark.timeout(self._timeouts[item.nodeid], method="thread"), append=False)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._outcomes.add(report.outcome)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        self._report(item.nodeid, has_passed=False, seconds=0)
        self._outcomes.clear()
        started = time.monotonic()
        result = yield
        if "skipped" in self._outcomes and self._timeouts is not None:
            self._outcomes.remove("skipped")  # A test that a mutant causes to be skipped has not caught it.
        self._report(item.nodeid, has_passed=self._outcomes <= {"passed"}, seconds=time.monotonic() - started)
        return result

    def _report(self, test: str, *, has_passed: bool, seconds: float) -> None:
        run = Run(test, has_passed, seconds, self._recorder.take() if self._recorder else {})
        with RUNS.open("ab", buffering=0) as file:  # One write keeps the lines of several workers apart.
            file.write(json.dumps(asdict(run)).encode() + b"\n")

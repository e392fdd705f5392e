"""The pytest plugin behind `--require-namespaces`, with which a run cannot pass by skipping the network lab.

It selects the tests by their paths, so that it covers each new test and each new reason to skip one.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import pytest

if TYPE_CHECKING:
    from collections.abc import Generator

    Report = pytest.TestReport | pytest.CollectReport

REQUIRED_FILE: Final = re.compile(r"^tests/simulations/|_namespaces\.py$")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, Report, Report]:
    return _fail_if_skipped((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, Report, Report]:
    return _fail_if_skipped((yield))


def _fail_if_skipped(report: Report) -> Report:
    if report.skipped and isinstance(report.longrepr, tuple) and REQUIRED_FILE.search(report.fspath):
        _file, _line, reason = report.longrepr
        report.outcome = "failed"
        report.longrepr = f"{reason}, which --require-namespaces does not allow"
    return report

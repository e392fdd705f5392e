"""Tries mutants against the tests that pass without them."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Final

import pytest

from simulations.mutants.ranking import rank_tests, within_budget
from simulations.mutants.sandbox import SandboxError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.mutants.mutant import Mutant
    from simulations.mutants.ranking import Run
    from simulations.mutants.sandbox import Result, Sandbox

_BASELINE_TIMEOUT: Final = 3600.0  # seconds
_START_TIMEOUT: Final = 60.0  # seconds for pytest to collect the tests
# A test that waits for something in vain fails after this many seconds, plus a multiple of its usual time.
_MIN_TEST_TIMEOUT: Final = 6.0
_MAX_SLOWDOWN: Final = 4
_PATIENCE: Final = 4  # A busy machine can cause a timeout too, so the second try gets this many times as long.


class Verdict(StrEnum):
    """What the tests have shown about a mutant."""

    CAUGHT = "caught"
    SURVIVED = "SURVIVED"
    UNREACHED = "UNREACHED"  # No related test runs its line in the process of pytest.
    UNCERTAIN = "UNCERTAIN"  # Its test fails without the mutant too, or pytest itself has failed.
    EQUIVALENT = "equivalent"


@dataclass(frozen=True, slots=True)
class Outcome:
    """A mutant's `verdict`, with an explanation. `killer` is the test that has failed."""

    mutant: Mutant
    verdict: Verdict
    detail: str
    killer: Run | None = None


class Trial:
    """Runs `tests` once on the unchanged `files`, in `jobs` processes. Only those that pass can catch a mutant."""

    def __init__(self, sandbox: Sandbox, files: Sequence[str], tests: Sequence[str], jobs: int) -> None:
        self._sandbox = sandbox
        selection = ["-m", "not live and not long", f"-n{jobs if jobs > 1 else 0}", *tests]
        result = sandbox.run_tests(selection, _BASELINE_TIMEOUT, measured=files)
        has_run = result.status in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)
        if not has_run or not any(run.test and run.has_passed for run in result.runs):
            raise SandboxError(f"the tests do not run without a mutant:\n{result.output}")
        self.baseline = result.runs

    def try_mutant(self, mutant: Mutant, budget: float) -> Outcome:
        """Run the mutant's tests until one fails, or until their usual times add up to `budget` seconds."""
        ranked = rank_tests(mutant, self.baseline)
        if not ranked:
            return Outcome(mutant, Verdict.UNREACHED, "no related test runs this line")
        chosen = {run.test: run for run in within_budget(ranked, budget)}
        result = self._run(list(chosen.values()), mutant, "--exitfirst")
        if result.was_cut_short:
            result = self._run(list(chosen.values()), mutant, "--exitfirst", patience=_PATIENCE)
        for run in result.runs:
            if not run.has_passed:
                ending = "fails" if run.seconds else "hangs or crashes"
                return Outcome(mutant, Verdict.CAUGHT, f"{run.test} {ending}", chosen[run.test])
        count = sum(bool(run.test) for run in result.runs)
        if result.status == pytest.ExitCode.OK:
            return Outcome(mutant, Verdict.SURVIVED, f"{count} of its {len(ranked)} tests ran")
        if count == 0 and result.status != pytest.ExitCode.NO_TESTS_COLLECTED:
            return Outcome(mutant, Verdict.CAUGHT, "the tests cannot be imported", ranked[0])
        return Outcome(mutant, Verdict.UNCERTAIN, f"no test has failed, but pytest's status is {result.status}")

    def confirm(self, outcomes: Sequence[Outcome]) -> list[Outcome]:
        """Run the failed tests again without the mutants, in case that they are flaky or the sandbox is damaged."""
        killers = {outcome.killer.test: outcome.killer for outcome in outcomes if outcome.killer}
        runs = self._run(list(killers.values()), None, patience=_PATIENCE).runs if killers else []
        passed = {run.test for run in runs if run.has_passed}
        return [
            outcome
            if outcome.killer is None or outcome.killer.test in passed
            else Outcome(outcome.mutant, Verdict.UNCERTAIN, f"{outcome.killer.test} did not pass again without it")
            for outcome in outcomes
        ]

    def _run(self, tests: Sequence[Run], mutant: Mutant | None, *options: str, patience: int = 1) -> Result:
        timeouts = {run.test: patience * (_MIN_TEST_TIMEOUT + _MAX_SLOWDOWN * run.seconds) for run in tests}
        files = sorted({test.partition("::")[0] for test in timeouts})
        deadline = patience * _START_TIMEOUT + sum(timeouts.values())
        return self._sandbox.run_tests(["-n0", *options, *files], deadline, mutant=mutant, timeouts=timeouts)

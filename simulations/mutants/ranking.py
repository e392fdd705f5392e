"""Chooses the tests for a mutant, from the lines that each test runs in the unchanged code."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.mutants.mutant import Mutant


@dataclass(frozen=True, slots=True)
class Run:
    """One run of a `test`, with the `lines` that it has executed in each measured file.

    The name of the test is empty for the imports that precede all tests.
    """

    test: str
    has_passed: bool
    seconds: float
    lines: dict[str, list[int]]

    def reaches(self, mutant: Mutant) -> bool:
        return any(line in mutant.statement for line in self.lines.get(mutant.change.file, ()))


def rank_tests(mutant: Mutant, baseline: Sequence[Run]) -> list[Run]:
    """Return the passing tests that the mutant may affect, with the most likely to fail first.

    Those are the tests that are named after its file, and the quickest test for each way through that file.
    """
    file = mutant.change.file
    users = [run for run in baseline if run.test and run.has_passed and run.lines.get(file)]
    runs_on_import = any(run.reaches(mutant) for run in baseline if not run.test)
    affected = [run for run in users if runs_on_import or run.reaches(mutant)]
    own_tests = f"/test_{PurePosixPath(file).name}::"
    ways = Counter[frozenset[int]]()
    ranks = {}
    for run in sorted(affected, key=lambda run: run.seconds):
        way = frozenset(run.lines[file])
        is_repetition = ways[way] > 0
        ranks[run.test] = (own_tests not in run.test, is_repetition, run.seconds)
        ways[way] += 1
    return sorted(affected, key=lambda run: ranks[run.test])


def within_budget(ranked: Sequence[Run], seconds: float) -> list[Run]:
    """Return the first tests, up to the one that uses up the time."""
    chosen = []
    for run in ranked:
        chosen.append(run)
        seconds -= run.seconds
        if seconds <= 0:
            break
    return chosen

"""Let cosmic-ray break the code that sends paths, deletes files or verifies them, and count what the tests catch.

This needs Linux, root, and the packages in .ci/mutants.txt.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import sys
import tempfile
import time
from collections import Counter
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

from simulations.mutants.mutant import expand, read_equivalents, read_targets
from simulations.mutants.operators import draw_sample, find_places
from simulations.mutants.sandbox import Sandbox, SandboxError
from simulations.mutants.trial import Outcome, Trial, Verdict

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.mutants.mutant import Mutant
    from simulations.mutants.operators import Place


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m simulations.mutants", description=__doc__)
    add = parser.add_argument
    add("seeds", nargs="*", type=int, default=[1], metavar="SEED", help="draw a sample with each of these (1)")
    add("--size", type=int, default=100, help="put this many mutants into a sample (%(default)s)")
    add("--at", nargs="+", metavar="FILE:LINE", help="try all mutants of these lines, instead of a sample")
    add("--tests", nargs="+", metavar="TEST", help="run these instead of the tests in targets.toml")
    add("--budget", type=float, default=60, metavar="SECONDS", help="test each mutant for this long (%(default)s)")
    add("--jobs", type=int, default=os.cpu_count(), help="run this many tests of the baseline at once (%(default)s)")
    add("--min-caught", type=float, default=0, metavar="PERCENT", help="fail below this share (%(default)s)")
    return parser.parse_args()


def choose_mutants(checkout: Path, options: argparse.Namespace) -> dict[str, list[Mutant]]:
    """Return the samples by their titles."""

    def places_in(files: Sequence[str]) -> list[Place]:
        return [place for file in files for place in find_places(file, (checkout / file).read_text("utf-8"))]

    if options.at:
        places = places_in(expand(checkout, (name.partition(":")[0] for name in options.at)))
        named = [place for place in places if f"{place.file}:{place.line}" in options.at]
        return {"The named lines": [mutant for place in named for mutant in place.mutants(random.Random(0))]}
    places = places_in(expand(checkout, (glob for target in read_targets() for glob in target.files)))
    print(f"The code can be changed in {len(places)} places.", flush=True)
    return {f"Seed {seed}": draw_sample(places, seed, options.size) for seed in options.seeds}


def related_tests(checkout: Path, files: Sequence[str]) -> list[str]:
    targets = [target for target in read_targets() if not set(expand(checkout, target.files)).isdisjoint(files)]
    return expand(checkout, (glob for target in targets for glob in target.tests))


def show(outcome: Outcome, prefix: str = "") -> None:
    """Print an outcome. A survivor's change has the format of equivalent.toml."""
    mutant = outcome.mutant
    print(f"{prefix}{outcome.verdict} {mutant.change.file}:{mutant.line} {mutant.operator}: {outcome.detail}")
    if outcome.verdict not in (Verdict.CAUGHT, Verdict.EQUIVALENT):
        for name, text in asdict(mutant.change).items():
            print(f"    {name} = {json.dumps(text, ensure_ascii=False)}")
    sys.stdout.flush()


def try_sample(trial: Trial, title: str, mutants: Sequence[Mutant], budget: float) -> float:
    """Print each outcome and a summary, and return the percentage that the tests catch."""
    equivalents = read_equivalents()
    outcomes = []
    started = time.monotonic()
    for number, mutant in enumerate(mutants, 1):
        reason = equivalents.get(mutant.change)
        outcome = Outcome(mutant, Verdict.EQUIVALENT, reason) if reason else trial.try_mutant(mutant, budget)
        show(outcome, f"{number}/{len(mutants)} ")
        outcomes.append(outcome)
    outcomes = trial.confirm(outcomes)
    for outcome in outcomes:
        if outcome.verdict is Verdict.UNCERTAIN:
            show(outcome)
    counts = Counter(outcome.verdict for outcome in outcomes)
    counted = len(outcomes) - counts[Verdict.EQUIVALENT]
    percentage = 100 * counts[Verdict.CAUGHT] / counted if counted else 100
    print(f"{title}: the tests caught {counts[Verdict.CAUGHT]} of {counted} mutants ({percentage:.0f}%).")
    verdicts = ", ".join(f"{count} {verdict.lower()}" for verdict, count in counts.items())
    print(f"It took {time.monotonic() - started:.0f} s to try {len(outcomes)}: {verdicts}.", flush=True)
    return percentage


def run(sandbox: Sandbox, options: argparse.Namespace) -> int:
    samples = choose_mutants(sandbox.checkout, options)
    files = sorted({mutant.change.file for mutants in samples.values() for mutant in mutants})
    tests = options.tests or related_tests(sandbox.checkout, files)
    if not files or not tests:
        print("There is no mutant with related tests.", file=sys.stderr)
        return 2
    trial = Trial(sandbox, files, tests, options.jobs)
    unusable = [run.test for run in trial.baseline if not run.has_passed]
    print(f"{len(unusable)} related tests fail or skip in the sandbox, and are left out.", *unusable, sep="\n    ")
    percentages = [try_sample(trial, title, mutants, options.budget) for title, mutants in samples.items()]
    return 0 if min(percentages) >= options.min_caught else 1


def main() -> int:
    options = parse_options()
    with tempfile.TemporaryDirectory() as work:
        try:
            return run(Sandbox(Path(work)), options)
        except SandboxError as error:
            print(error, file=sys.stderr)
            return 2


if __name__ == "__main__":
    sys.exit(main())

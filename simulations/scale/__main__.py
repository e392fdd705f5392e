"""Simulate thousands of nodes on a virtual network. docs/internals/benchmarks.md explains the results."""

from __future__ import annotations

import argparse
import json
import sys
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

from simulations.scale.run import Run, RunResult
from simulations.scale.scenarios import SCENARIOS
from simulations.scale.table import format_table
from simulations.virtual.invariants import InvariantViolation

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.scale.scenarios import Scenario

_COMMAND = "python -m simulations.scale"


def main(arguments: Sequence[str]) -> int:
    """Run the scenarios and print their results. Return 1 if an invariant was violated, else 0."""
    options = _parser().parse_args(arguments)
    results: dict[str, tuple[Scenario, list[RunResult]]] = {}
    for name in SCENARIOS if "all" in options.scenarios else options.scenarios:
        scenario = SCENARIOS[name]
        results[name] = scenario, []
        for seed in range(1, (options.runs or scenario.runs) + 1) if options.seed is None else [options.seed]:
            try:
                results[name][1].append(_run_or_load(name, seed, options))
            except InvariantViolation as error:
                print(f"\n{name}, seed {seed}: {error}", file=sys.stderr)
                print(
                    f"replay: {_COMMAND} {name} --seed {seed}{' --break-leases' * options.break_leases}",
                    file=sys.stderr,
                )
                return 1
    print(format_table(results))
    if options.plot is not None:
        from simulations.scale.plot import draw

        draw(results, options.plot)
    return 0


def _run_or_load(name: str, seed: int, options: argparse.Namespace) -> RunResult:
    """Run one scenario with one seed, or load its saved result. Raises InvariantViolation."""
    saved = None if options.keep is None or options.break_leases else options.keep / f"{name}-{seed}.json"
    if saved is not None and saved.exists():
        return RunResult(**json.loads(saved.read_text(encoding="utf-8")))
    scenario = SCENARIOS[name]

    def progress(seconds: float) -> None:
        if sys.stderr.isatty():
            print(
                f"{name}, seed {seed}: {seconds:.0f} of {scenario.duration:.0f} s",
                end="\r",
                file=sys.stderr,
                flush=True,
            )

    result = Run(scenario, seed, breaks_leases=options.break_leases).play(progress)
    print(f"{name}, seed {seed}: trace {result.trace}, in {result.took:.0f} s", file=sys.stderr, flush=True)
    if saved is not None:
        saved.parent.mkdir(parents=True, exist_ok=True)
        saved.write_text(json.dumps(asdict(result)), encoding="utf-8")
    return result


def _parser() -> argparse.ArgumentParser:
    listed = "\n".join(f"  {name:16} {scenario.description}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(
        prog=_COMMAND,
        description=__doc__,
        epilog=f"scenarios:\n{listed}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "scenarios", nargs="+", choices=["all", *SCENARIOS], metavar="SCENARIO|all", help="run these scenarios"
    )
    parser.add_argument(
        "--runs", type=int, metavar="N", help="run with random seeds 1 to N (default: 5; 1 for company)"
    )
    parser.add_argument("--seed", type=int, help="run once, with this random seed")
    parser.add_argument("--plot", type=Path, metavar="FILE.svg", help="also draw the results as a chart")
    parser.add_argument(
        "--keep", type=Path, metavar="DIR", help="save each run's results in DIR, and reuse saved results"
    )
    parser.add_argument("--break-leases", action="store_true", help="inject a lease bug that the checks must catch")
    return parser


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""Compare a node with `go` alone under generated settings. Set P2PMODS to test another checkout's program."""

from __future__ import annotations

import argparse
import sys

import trio

from simulations.go_settings.comparison import compare
from simulations.go_settings.first_day import generate_day, play_day
from simulations.go_settings.histories import generate
from simulations.go_settings.new_owners import generate_plan, play_plan


def minimize(history: list[str], fault: str) -> list[str]:
    """Return the history without the steps that the fault does not need. The first two create the project."""
    for index in reversed(range(2, len(history))):
        shorter = history[:index] + history[index + 1 :]
        if history[index] not in ("on", "on-here") and fault in trio.run(compare, shorter).faults:
            history = shorter
    return history


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="+", metavar="CASE", help="a seed, or steps separated by semicolons")
    parser.add_argument("--minimize", action="store_true", help="shorten each history that fails")
    parser.add_argument("--first-day", action="store_true", help="play a team's first day for each seed")
    parser.add_argument("--new-owners", action="store_true", help="name patterns in many files and commits")
    options = parser.parse_args()
    failed = 0
    for case in options.cases:
        history: list[str] = []
        if options.first_day:
            day = generate_day(int(case))
            verdict, description = trio.run(play_day, day), str(day)
        elif options.new_owners:
            plan = generate_plan(int(case))
            verdict, description = trio.run(play_plan, plan), str(plan)
        else:
            history = generate(int(case)) if case.isdigit() else [step.strip() for step in case.split(";")]
            verdict, description = trio.run(compare, history), "; ".join(history)
        failed += bool(verdict.faults)
        label = f" seed {case}" if case.isdigit() else ""
        print(f"{'FAIL' if verdict.faults else 'ok'}{label}: {description}")
        print(f"    {len(verdict.prefetched)} prefetched, {len(verdict.unavoidable)} permitted leaks", flush=True)
        for fault, example in verdict.faults.items():
            print(f"    {fault}: {example}", flush=True)
            if options.minimize and history:
                print(f"    minimized: {'; '.join(minimize(history, fault))}", flush=True)
    print(f"{failed} of {len(options.cases)} histories failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())

"""Compare a node with `go` alone under generated settings. Set P2PMODS to test another checkout's program."""

from __future__ import annotations

import argparse
import sys

import trio

from simulations.go_settings.comparison import find_faults
from simulations.go_settings.histories import generate


def minimize(history: list[str], fault: str) -> list[str]:
    """Return the history without the steps that the fault does not need. The first step creates the project."""
    for index in reversed(range(1, len(history))):
        shorter = history[:index] + history[index + 1 :]
        if history[index] not in ("on", "on-here") and fault in trio.run(find_faults, shorter):
            history = shorter
    return history


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="+", metavar="CASE", help="a seed, or steps separated by semicolons")
    parser.add_argument("--minimize", action="store_true", help="shorten each history that fails")
    options = parser.parse_args()
    failed = 0
    for case in options.cases:
        history = generate(int(case)) if case.isdigit() else [step.strip() for step in case.split(";")]
        faults = trio.run(find_faults, history)
        failed += bool(faults)
        label = f" seed {case}" if case.isdigit() else ""
        print(f"{'FAIL' if faults else 'ok'}{label}: {'; '.join(history)}", flush=True)
        for fault, example in faults.items():
            print(f"    {fault}: {example}", flush=True)
            if options.minimize:
                print(f"    minimized: {'; '.join(minimize(history, fault))}", flush=True)
    print(f"{failed} of {len(options.cases)} histories failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())

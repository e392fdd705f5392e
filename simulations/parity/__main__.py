"""Compare what the `go` command does alone and through a p2pmods node.

Each row is a case from simulations/parity/cases.py, and each column is a way to use the node. Every cell runs the
real `go` command with an empty module cache, in an isolated network namespace, and shows `ok` or the end of the
error. A result that is worse than `go` alone is marked with * and explained below its row. The exit status is then 1.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.errors import printable
from simulations.bench.children import BenchFailed
from simulations.parity.cases import SECTIONS
from simulations.parity.modes import ALONE, WAYS, ParityCase, Result, Way, try_case
from simulations.parity.namespace import is_sealed, open_outside, run_sealed

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence


AT_ONCE: Final = 4  # cells
# Seconds more than go alone takes that are still no worse: machines are busy, and `run` starts a node.
PATIENCE: Final = 30.0
NOTABLE: Final = 5.0  # seconds more that are shown
NAME: Final = 40  # characters
WIDTH: Final = 26
_NOISE: Final = ("p2pmods: ", "hint: ", "go: downloading ", "go: added ")


def is_worse(case: ParityCase, alone: Result, through: Result) -> bool:
    """Whether go gets less through the node than alone, or what it must not get."""
    if alone.status != 0:
        return case.denied and through.status == 0
    is_slower = not case.alone and through.seconds > 2 * alone.seconds + PATIENCE
    return through.status != 0 or through.output != alone.output or is_slower


def describe(alone: Result, through: Result) -> str:
    """`ok`, the end of the error, or the first line that is not what go alone says."""
    if through.status != 0:
        lines = [line for line in through.complaint.splitlines() if line.strip() and not line.startswith(_NOISE)]
        text = printable(lines[-1].strip() if lines else f"exit status {through.status}", 10_000)
        return text if len(text) <= WIDTH else f"…{text[1 - WIDTH :]}"
    if alone.status == 0 and through.output != alone.output:
        other = set(through.output.splitlines()) ^ set(alone.output.splitlines())
        return printable(f"differs: {min(other, default='in order')}", WIDTH)
    return f"ok, {through.seconds:.0f} s" if through.seconds > alone.seconds + NOTABLE else "ok"


def show_row(case: ParityCase, outcomes: Mapping[Way, Result]) -> bool:
    """Print it, and what was complained of where it is worse; whether it is anywhere."""
    alone = outcomes[ALONE]
    worse = [way for way in WAYS if is_worse(case, alone, outcomes[way])]
    _print_cells(case.name, [("* " if way in worse else "") + describe(alone, outcomes[way]) for way in WAYS])
    for way in worse:
        print(
            f"  * {way.name}, {outcomes[way].seconds:.0f} s: "
            + outcomes[way].complaint.strip().replace("\n", "\n    ")
        )
    return bool(worse)


def _print_cells(name: str, cells: Sequence[str]) -> None:
    print(" ".join([f"{name:{NAME}}", *(f"{cell:{WIDTH + 2}}" for cell in cells)]).rstrip(), flush=True)


async def compare(sections: Mapping[str, Sequence[ParityCase]], base: Path, at_once: int) -> int:
    """Run every case in every way and print the rows in order; how many are worse somewhere."""
    cases = [case for section in sections.values() for case in section]
    outcomes: dict[ParityCase, dict[Way, Result]] = {case: {} for case in cases}
    done = {case: trio.Event() for case in cases}
    places, worse = trio.Semaphore(at_once), 0

    async def fill(case: ParityCase, way: Way, home: Path) -> None:
        outcomes[case][way] = await try_case(case, way, home, authority)
        places.release()
        if len(outcomes[case]) == len(WAYS):
            done[case].set()

    async def fill_all() -> None:
        for row, case in enumerate(cases):
            for column, way in enumerate(WAYS):
                await places.acquire()
                nursery.start_soon(fill, case, way, base / f"{row}-{column}")

    async with open_outside(base) as authority, trio.open_nursery() as nursery:
        nursery.start_soon(fill_all)
        for title, section in sections.items():
            _print_cells(title.upper(), [way.name for way in WAYS])
            for case in section:
                await done[case].wait()
                worse += show_row(case, outcomes[case])
            print()
    return worse


def main(arguments: list[str]) -> int:
    """0 when nothing is worse than go alone, 1 when something is, 2 where this cannot be seen."""
    parser = argparse.ArgumentParser(prog="python -m simulations.parity", description=__doc__)
    parser.add_argument(
        "--only", action="append", metavar="TEXT", help="run only sections or cases that contain TEXT"
    )
    parser.add_argument("--slow", action="store_true", help="include cases that take a minute or more")
    parser.add_argument(
        "--at-once", type=int, default=AT_ONCE, metavar="N", help="run N cells in parallel (default: %(default)s)"
    )
    options = parser.parse_args(arguments)
    try:
        if not is_sealed():
            return run_sealed(arguments)
    except BenchFailed as error:
        print(f"parity: {error}", file=sys.stderr)
        return 2
    sections = {}
    for title, section in SECTIONS.items():
        wanted = [case for case in section if any(text in f"{title}: {case.name}" for text in options.only or [""])]
        if cases := [case for case in wanted if options.slow or not case.slow]:
            sections[title] = cases
    with tempfile.TemporaryDirectory(prefix="p2pmods-parity-") as base:
        return 1 if trio.run(partial(compare, sections, Path(base), options.at_once)) else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

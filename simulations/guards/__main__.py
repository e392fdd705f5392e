"""Break the code behind each security promise, one place at a time, and check that a test fails.

The breaks are listed in the TOML files next to this one, and are applied to temporary copies of the checkout.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import pytest

from simulations.checkouts import ROOT, copy_checkout, pytest_command

_HERE: Final = Path(__file__).resolve().parent
_NOTICED: Final = "noticed"


@dataclass(frozen=True, slots=True)
class Break:
    """Replacing `old` with `new` in `file` breaks `promise`, so `test` must fail. `change` describes the edit."""

    name: str
    promise: str
    change: str
    file: str
    old: str
    new: str
    test: str


def read_breaks() -> list[Break]:
    return [
        Break(f"{file.stem}/{name}", **fields)
        for file in sorted(_HERE.glob("*.toml"))
        for name, fields in tomllib.loads(file.read_text("utf-8")).items()
    ]


def run_tests(checkout: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    with tempfile.TemporaryDirectory() as work:
        command = pytest_command(Path(work), *arguments)
        environ = {**os.environ, "PYTHONPATH": str(checkout)}
        return subprocess.run(command, cwd=checkout, env=environ, capture_output=True, text=True, check=False)


def try_break(broken: Break) -> tuple[str, str]:
    """Return the verdict, and the output of the test."""
    source = (ROOT / broken.file).read_text("utf-8")
    if source.count(broken.old) != 1:
        return "OUTDATED", f"{broken.file} must contain the old text exactly once"
    with tempfile.TemporaryDirectory() as work:
        checkout = Path(work)
        copy_checkout(checkout)
        (checkout / broken.file).write_text(source.replace(broken.old, broken.new), "utf-8")
        done = run_tests(checkout, "-n0", "--exitfirst", broken.test)
    if done.returncode == pytest.ExitCode.OK:
        return "UNNOTICED", done.stdout
    has_crashed = any(error in done.stdout for error in ("NameError", "SyntaxError", "ImportError"))
    if done.returncode != pytest.ExitCode.TESTS_FAILED or has_crashed:
        return "INVALID", done.stdout + done.stderr
    return _NOTICED, done.stdout


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m simulations.guards", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="FILE/BREAK", help="try only the breaks that start with these")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="run this many at once (%(default)s)")
    parser.add_argument("--verbose", action="store_true", help="show how each test fails")
    options = parser.parse_args()
    prefixes = tuple(options.names or [""])
    breaks = [broken for broken in read_breaks() if broken.name.startswith(prefixes)]
    if not breaks:
        parser.error("no break has such a name")

    intact = run_tests(ROOT, f"-n{options.jobs}", *dict.fromkeys(broken.test for broken in breaks))
    if intact.returncode != pytest.ExitCode.OK:
        print(intact.stdout, intact.stderr, "The tests must pass before anything is broken.", sep="\n")
        return 1

    noticed = 0
    with ThreadPoolExecutor(options.jobs) as pool:
        for broken, (verdict, output) in zip(breaks, pool.map(try_break, breaks), strict=True):
            print(f"{verdict} {broken.name}", broken.promise, broken.change, broken.test, sep="\n    ", flush=True)
            noticed += verdict == _NOTICED
            if options.verbose or verdict != _NOTICED:
                print(output, flush=True)
    print(f"A test failed for {noticed} of {len(breaks)} breaks.")
    return 0 if noticed == len(breaks) else 1


if __name__ == "__main__":
    sys.exit(main())

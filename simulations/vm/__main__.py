"""The command line of `.ci/vm`."""

from __future__ import annotations

import argparse
import fcntl
import os
import signal
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.vm.host import install_requirements
from simulations.vm.image import Image
from simulations.vm.office import open_office
from simulations.vm.parts import PARTS
from simulations.vm.report import Report

if TYPE_CHECKING:
    from simulations.vm.office import Office

# The guest cannot reach the report of `internal_errors.py`. Only the status 1 means that grep has read everything.
_REQUIRE_CLEAN_LOGS: Final = (
    "shopt -s nullglob; journalctl >/run/journal.txt || exit; "
    "grep -aE 'internal error in |File \".*/p2pmods/.*, line [0-9]+, in ' "
    "/run/journal.txt /home/*/.local/share/p2pmods/service*.log /srv/pods/*/*/*.log; [ $? = 1 ]"
)


def main() -> int:
    arguments = _parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Clean up, as after Ctrl-C.
    try:
        install_requirements()
        arguments.image.mkdir(parents=True, exist_ok=True)
        with (arguments.image / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # Another run would rebuild the disk under this one.
            return _test(Image(arguments.image.resolve()), arguments.parts or list(PARTS))
    except BenchFailed as error:
        print(f"cannot run the test: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


def _parse_arguments() -> argparse.Namespace:
    summaries = [f"  {name:<12}{(part.__doc__ or '').splitlines()[0]}" for name, part in PARTS.items()]
    parser = argparse.ArgumentParser(
        prog=".ci/vm",
        description="Test the commit that is checked out in a virtual Debian machine.",
        epilog="\n".join(["parts:", *summaries]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("parts", nargs="*", metavar="PART", help="run only these parts, in the order below")
    parser.add_argument(
        "--image",
        type=Path,
        default=Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "p2pmods-vm"),
        metavar="DIRECTORY",
        help="keep the image and the transcript here (default: %(default)s)",
    )
    arguments = parser.parse_args()
    for name in arguments.parts:
        if name not in PARTS:
            parser.error(f"there is no part named {name}")
    return arguments


def _test(image: Image, names: list[str]) -> int:
    started = time.monotonic()
    image.update()
    report = Report(image.directory / "transcript.txt")
    report.show(f"Testing {image.commit}. The transcript is {report.transcript}.")
    with open_office(image, report) as office:
        for name in PARTS:
            if name in names:
                run_part(office, name)
        cpu_minutes = office.guest.cpu_time() / 60
    minutes = (time.monotonic() - started) / 60
    report.show(
        f"{report.passed} passed, {report.failed} failed in {minutes:.0f} minutes "
        f"({cpu_minutes:.0f} CPU minutes in the emulator)"
    )
    return 1 if report.failed else 0


def run_part(office: Office, name: str) -> None:
    """Run one part. A failure outside its checks ends the part, but not the run."""
    report = office.report
    report.show(name)
    failed_before = report.failed
    try:
        PARTS[name](office)
    except BenchFailed as error:
        report.fail("the remaining checks of this part could not run", str(error))
    with report.check("no node in the guest has logged an internal error"):
        office.guest.root.run(_REQUIRE_CLEAN_LOGS)
    if report.failed > failed_before:
        office.guest.root.attempt("journalctl --lines 60; tail --lines 30 /home/*/.local/share/p2pmods/*.log")


if __name__ == "__main__":
    sys.exit(main())

"""Install p2pmods for the current user, try what depends on this system, uninstall it, and print a report."""

from __future__ import annotations

import argparse
import os
import platform
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from p2pmods.base.system.programs import find_git, run_captured
from p2pmods.go.gocmd.run_go import GO_TIMEOUT, find_go
from p2pmods.version import installed_version
from tests.smoke.installation import signs_of_installation
from tests.smoke.report import Report, describe_system
from tests.smoke.scenario import run_scenario

FAILED = 1
REFUSED = 2


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.smoke", description=__doc__)
    parser.add_argument("--require-service", action="store_true", help="fail if no service manager runs the node")
    parser.add_argument("--loopback", action="store_true", help="try mDNS on loopback instead of the LAN")
    parser.add_argument("--binary", type=Path, metavar="FILE", help="test this standalone binary")
    options = parser.parse_args(arguments)
    if signs := signs_of_installation():
        print("cannot run the smoke test: p2pmods may already be installed", *signs, sep="\n  ", file=sys.stderr)
        print("hint: run the test from another user account", file=sys.stderr)
        return REFUSED
    versions = {
        "System": describe_system(),
        "Python": platform.python_version(),
        "Go": version_of(find_go(os.environ)),
        "Git": version_of(find_git(os.environ)),
        "p2pmods": installed_version(),
    }
    report = Report()
    with tempfile.TemporaryDirectory(prefix="smoke-", ignore_cleanup_errors=True) as work:
        run_scenario(
            Path(work).resolve(),
            report,
            require_service=options.require_service,
            loopback=options.loopback,
            binary=options.binary,
        )
    print("You can paste this report into an issue. The output above has your paths and addresses.\n")
    print(report.format(versions))
    return FAILED if report.has_failure else 0


def version_of(program: Path | str | None) -> str:
    """Return the version that `go` or Git prints."""
    if program is None:
        return "not installed"
    try:
        done = run_captured([program, "version"], {**os.environ, "GOTOOLCHAIN": "local"}, timeout=GO_TIMEOUT)
    except (OSError, subprocess.SubprocessError):
        return "unknown"
    return done.stdout.decode("utf-8", "replace").partition(" version ")[2].strip() or "unknown"


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Clean up as after Ctrl-C.
    sys.stdout.reconfigure(errors="replace")  # On Windows, a pipe may not have UTF-8.
    sys.exit(main(sys.argv[1:]))

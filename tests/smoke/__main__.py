"""Install p2pmods for the current user, build with a teammate during an outage, and uninstall it again."""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
from pathlib import Path

from tests.smoke.installation import signs_of_installation
from tests.smoke.scenario import run_scenario
from tests.smoke.users import SmokeFailure

FAILED = 1
REFUSED = 2


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.smoke", description=__doc__)
    parser.add_argument("--require-service", action="store_true", help="fail if no service manager runs the node")
    options = parser.parse_args(arguments)
    if signs := signs_of_installation():
        print("cannot run the smoke test: p2pmods may already be installed", *signs, sep="\n  ", file=sys.stderr)
        print("hint: run the test from another user account", file=sys.stderr)
        return REFUSED
    with tempfile.TemporaryDirectory(prefix="smoke-", ignore_cleanup_errors=True) as work:
        try:
            service = run_scenario(Path(work).resolve(), require_service=options.require_service)
        except (SmokeFailure, KeyboardInterrupt) as error:
            print(f"the smoke test failed: {str(error) or 'interrupted'}", file=sys.stderr)
            return FAILED
    print(f"The smoke test passed. The service was {service}.")
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Clean up as after Ctrl-C.
    sys.stdout.reconfigure(errors="replace")  # On Windows, a pipe may not have UTF-8.
    sys.exit(main(sys.argv[1:]))

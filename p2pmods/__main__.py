"""The entry point of the `p2pmods` command and of `python -m p2pmods`."""

import sys
from typing import NoReturn


def main() -> NoReturn:
    """Run the command and exit. Ctrl-C never prints a traceback, even while modules are still being imported."""
    try:
        from p2pmods.cli.main import main as run
    except KeyboardInterrupt:
        sys.exit(130)  # The same status as in `p2pmods.cli.signals`, which may not be imported yet.
    run()


if __name__ == "__main__":
    main()

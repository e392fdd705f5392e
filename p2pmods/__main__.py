"""The entry point of the `p2pmods` command and of `python -m p2pmods`."""

import os
import sys
from typing import NoReturn


def main() -> NoReturn:
    """Run the command and exit. Ctrl-C never prints a traceback, even while modules are still being imported."""
    try:
        _run_small_processes(sys.argv[1:])
        from p2pmods.cli.main import main as run
    except KeyboardInterrupt:
        sys.exit(130)  # The same status as in `p2pmods.cli.signals`, which may not be imported yet.
    run()


def _run_small_processes(arguments: list[str]) -> None:
    """Become the watchdog, the init process or the restarter. They stay small because nothing is imported yet."""
    if arguments[:-1] == ["service", "watch"] and arguments[-1].isdecimal():
        from p2pmods.cli.installer.service.watchdog import watch

        watch(int(arguments[-1]))
        sys.exit(0)
    is_restarter = arguments[:2] == ["service", "run"] and len(arguments) > 3
    runs_node = is_restarter or arguments[:1] == ["up"]
    if runs_node and sys.platform == "linux" and 1 in (os.getpid(), os.getppid()):
        from p2pmods.base.system.init_process import reap_orphans_if_init

        reap_orphans_if_init()
    if is_restarter:
        from p2pmods.cli.installer.service.restarter import Restarter

        if getattr(sys, "frozen", False):
            from p2pmods.base.system.onefile import lock_unpacked_directory, reset_child_environment

            reset_child_environment()
            lock_unpacked_directory()
        sys.exit(Restarter(arguments[2], arguments[3:]).run())


if __name__ == "__main__":
    main()

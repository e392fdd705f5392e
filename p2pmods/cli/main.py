"""The entry point of the `p2pmods` command, which turns every error into a message on stderr and an exit status."""

from __future__ import annotations

import contextlib
import os
import sys
from contextvars import copy_context
from pathlib import Path
from typing import Final, NoReturn

import click

from p2pmods.base.errors import P2pmodsError, UsageError, UserError, describe_error, leaf_exceptions, printable
from p2pmods.base.problems import Problem
from p2pmods.base.system.onefile import lock_unpacked_directory, reset_child_environment
from p2pmods.cli.fast_imports import deferred_dataclass_methods
from p2pmods.cli.signals import interrupted_status, treat_sigterm_as_ctrl_c
from p2pmods.cli.terminal.output import FailureLine, render
from p2pmods.cli.terminal.streams import discard_stdout, flush_or_discard_stdout, is_broken_pipe, prepare_streams

# The variable that a shell sets to request completions, as click names it.
COMPLETION_VARIABLE: Final = "_P2PMODS_COMPLETE"
EXIT_FAILURE: Final = 1
EXIT_USAGE: Final = 2


def main() -> NoReturn:
    """Run the command line of this process and exit."""
    prepare_streams()
    reset_child_environment()
    lock_unpacked_directory()
    treat_sigterm_as_ctrl_c()
    sys.exit(run(sys.argv[1:]))


def run(arguments: list[str]) -> int:
    """Run one command line and return its exit status.

    It runs in a copy of the `contextvars` context, so that the data directory that its hints name does not affect
    later calls.
    """
    return copy_context().run(_run, arguments)


def _run(arguments: list[str]) -> int:
    ensure_home()
    try:
        with deferred_dataclass_methods():
            from p2pmods.cli.app import app  # Inside `try`, because Ctrl-C may interrupt this import.

        if instruction := os.environ.get(COMPLETION_VARIABLE):
            return _complete(app, instruction)
        with app.make_context("p2pmods", arguments) as context:
            status = app.invoke(context)
        sys.stdout.flush()
    except KeyboardInterrupt:
        return interrupted_status()
    except click.exceptions.Exit as exit_request:  # Raised after --help.
        status = exit_request.exit_code
    except SystemExit as error:
        return error.code if isinstance(error.code, int) else EXIT_FAILURE
    except (click.UsageError, P2pmodsError, OSError, BaseExceptionGroup) as error:
        return _report_error(error)
    return status if isinstance(status, int) else 0


def ensure_home() -> None:
    """Set HOME if it is missing, as in many containers. Without it `go` cannot build and Git finds no settings.

    HOME becomes the user's home directory if that is writable, or else a directory in P2PMODS_DATA.
    """
    if os.name == "nt" or os.environ.get("HOME"):
        return
    os.environ.pop("HOME", None)
    home, data = os.path.expanduser("~"), os.environ.get("P2PMODS_DATA")  # noqa: PTH111 - never raises
    if home != "~" and os.access(home, os.W_OK):
        os.environ["HOME"] = home
    elif data:
        os.environ["HOME"] = str(Path(data).absolute() / "home")


def _complete(app: click.Group, instruction: str) -> int:
    """Print the completions or, for `bash_source` and the like, the script that makes a shell request them."""
    from click.shell_completion import shell_complete

    if shell_complete(app, {}, "p2pmods", COMPLETION_VARIABLE, instruction):
        shells = "bash_source, zsh_source, fish_source, powershell_source"
        raise UsageError(
            f"invalid value {printable(instruction)!r} for {COMPLETION_VARIABLE}\nhint: use one of {shells}"
        )
    return 0


def _report_error(error: BaseException) -> int:
    """Print the error and return the exit status. A bug (neither a P2pmodsError nor an OSError) is raised again."""
    found = list(leaf_exceptions(error))
    if any(isinstance(leaf, KeyboardInterrupt) for leaf in found):
        return interrupted_status()
    for leaf in found:
        if isinstance(leaf, click.UsageError):
            from p2pmods.cli.usage_errors import describe_usage_error

            return _print_error(describe_usage_error(leaf), EXIT_USAGE)
        if isinstance(leaf, P2pmodsError):
            return _print_error(str(leaf), leaf.exit_code if isinstance(leaf, UserError) else EXIT_FAILURE)
        if isinstance(leaf, OSError):
            return _report_os_error(error, leaf)
    raise error


def _report_os_error(error: BaseException, leaf: OSError) -> int:
    """Print an unexpected OSError in one line and return the exit status. With debug logging, raise it instead."""
    from p2pmods.config.settings.settings import LOG_VARIABLE

    if is_broken_pipe(leaf):  # The reader has exited, which needs no message.
        discard_stdout()
        return EXIT_FAILURE
    if os.environ.get(LOG_VARIABLE) == "debug":
        raise error
    flush_or_discard_stdout()
    name = f"{printable(str(leaf.filename))}: " if leaf.filename is not None else ""
    return _print_error(f"{name}{describe_error(leaf)}", EXIT_FAILURE)


def _print_error(text: str, status: int) -> int:
    problem, *hints = (" ".join(line.split()) for line in Problem.parse(text).lines)
    with contextlib.suppress(OSError):  # stderr may be unwritable.
        print(render(FailureLine(f"p2pmods: {problem}"), sys.stderr), file=sys.stderr)
        for advice in hints:
            print(render(advice, sys.stderr), file=sys.stderr)
    return status

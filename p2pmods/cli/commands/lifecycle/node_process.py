"""The first steps of `p2pmods up`, which depend on what started it: a user, a command or a service manager."""

from __future__ import annotations

import os
import sys
import time
import traceback
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import P2pmodsError, UserError, leaf_exceptions
from p2pmods.base.httpd.inherited import launchd_listeners, listeners_from, refuse_requests, systemd_listeners
from p2pmods.base.system.memory import use_one_heap
from p2pmods.cli.fast_imports import deferred_dataclass_methods, fast_imports, import_structlog
from p2pmods.cli.installer.service.activation import START_FAILED_MESSAGE, can_be_held
from p2pmods.cli.installer.service.heartbeat import Heartbeat, has_supervisor, log_stacks_when_killed
from p2pmods.cli.installer.service.log_file import ERROR_PREFIX
from p2pmods.cli.installer.service.restarter import SOCKET_VARIABLE, log_delay, report_ready
from p2pmods.cli.installer.service.settings import enter_service, find_restarter, start_record
from p2pmods.cli.options import with_settings
from p2pmods.cli.terminal.output import echo_err

if TYPE_CHECKING:
    import socket
    from collections.abc import Mapping

    from p2pmods.config.values.values import Address

# Seconds for which a node that failed to start refuses requests before it exits and its manager tries again. If the
# manager did the waiting, `go` would wait too.
RETRY_DELAY: Final = 10.0


@click.option("--with-parent", is_flag=True, hidden=True)
@click.option("--may-be-parallel", is_flag=True, hidden=True)
@click.option("--service", "service_file", type=Path, hidden=True)
@with_settings
def run_node_process(
    flags: Mapping[str, object], *, with_parent: bool, may_be_parallel: bool, service_file: Path | None
) -> int:
    """The node serves modules to the `go` command and shares them with peers, which it discovers on the LAN. It
    prints `ready URL` once it accepts requests, and runs until you press Ctrl-C. To run it in the background, use
    `p2pmods start`.

    Each node flag is also a setting, which `p2pmods config set` saves, and a P2PMODS_* environment variable.

    Examples:
      p2pmods up
      p2pmods up --peer 10.1.2.3            # connect to a peer on another subnet
      p2pmods up --seed --disk-limit 200GB  # keep copies for the whole office
    """
    use_one_heap()
    is_service = service_file is not None
    from_restarter = os.environ.pop(SOCKET_VARIABLE, None)
    inherited = _inherited_listeners(from_restarter, is_service=is_service)
    record = start_record(service_file) if service_file is not None and from_restarter is None else None
    if record is not None and sys.platform == "darwin" and find_restarter() is not None:
        return 0  # A background node has outlived a logout. After any other status, launchd would keep trying.
    heartbeat = Heartbeat()
    with ExitStack() as until_exit, ExitStack() as until_ready:

        def on_ready(listen: Address) -> None:
            until_ready.close()
            heartbeat.set_ready()
            if from_restarter is not None:
                report_ready(f"{listen.host} {listen.port}" if can_be_held(listen) else "")

        for listener in inherited:
            until_ready.enter_context(listener)
        try:
            if record is not None:
                _back_off(record.begin(time.time()), inherited)
            if service_file is not None:
                flags = enter_service(service_file)
            log_stacks_when_killed()
            if is_service or (has_supervisor() and not with_parent):
                until_exit.enter_context(heartbeat)
            until_ready.enter_context(deferred_dataclass_methods())  # The builders import optional parts.
            with fast_imports():
                import_structlog()
                from p2pmods.cli.commands.lifecycle.up import up

            status = up(
                flags,
                with_parent=with_parent,
                may_be_parallel=may_be_parallel,
                is_service=is_service,
                inherited=inherited,
                on_ready=on_ready,
                beat=heartbeat.beat,
            )
        except Exception as error:
            if not inherited or inherited[0].fileno() < 0 or from_restarter is not None:
                raise
            status = _report(error)
            refuse_requests(inherited, START_FAILED_MESSAGE, RETRY_DELAY)
            return status
    if record is not None:
        record.clear()
    return status


def _inherited_listeners(from_restarter: str | None, *, is_service: bool) -> list[socket.socket]:
    if from_restarter is not None:
        return listeners_from([int(from_restarter)] if from_restarter else [])
    return launchd_listeners() if is_service and sys.platform == "darwin" else systemd_listeners()


def _back_off(delay: float, inherited: list[socket.socket]) -> None:
    """Wait before the start of a node that keeps crashing, without making `go` wait."""
    if delay:
        log_delay(delay)
    if inherited:
        refuse_requests(inherited, START_FAILED_MESSAGE, delay)
    else:
        time.sleep(delay)


def _report(error: Exception) -> int:
    """Print why the node did not start, and return the exit status."""
    for leaf in leaf_exceptions(error):
        if isinstance(leaf, P2pmodsError | OSError):
            for line in f"{ERROR_PREFIX}{leaf}".splitlines():
                echo_err(line)
            return leaf.exit_code if isinstance(leaf, UserError) else 1
    traceback.print_exception(error)
    return 1

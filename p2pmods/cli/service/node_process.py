"""The first steps of `p2pmods up`, which depend on what started it: a user, a command or a service manager."""

from __future__ import annotations

import sys
import traceback
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final

from p2pmods.cli.gc_pause import paused_gc
from p2pmods.cli.service.activation import START_FAILED_MESSAGE
from p2pmods.cli.service.log_file import ERROR_PREFIX
from p2pmods.cli.service.settings import enter_service
from p2pmods.cli.terminal.output import echo_err
from p2pmods.errors import P2pmodsError, UserError, leaf_exceptions
from p2pmods.httpd.inherited import launchd_listeners, refuse_requests, systemd_listeners

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

# Seconds for which a node that failed to start refuses requests before it exits and its manager tries again. If the
# manager did the waiting, `go` would wait too.
RETRY_DELAY: Final = 10.0


def run_node_process(flags: Mapping[str, object], *, with_parent: bool, service_file: Path | None) -> int:
    """Run a node until it is stopped, and return the exit status. `service_file` has the service's settings."""
    is_service = service_file is not None
    inherited = launchd_listeners() if is_service and sys.platform == "darwin" else systemd_listeners()
    with ExitStack() as until_ready:
        for listener in inherited:
            until_ready.enter_context(listener)
        try:
            if service_file is not None:
                flags = enter_service(service_file)
            with paused_gc():
                from p2pmods.cli.commands.up import up

            return up(
                flags, with_parent=with_parent, is_service=is_service, inherited=inherited, on_ready=until_ready.close
            )
        except Exception as error:
            if not inherited or inherited[0].fileno() < 0:
                raise
            status = _report(error)
            refuse_requests(inherited, START_FAILED_MESSAGE, RETRY_DELAY)
            return status


def _report(error: Exception) -> int:
    """Print why the node did not start, and return the exit status."""
    for leaf in leaf_exceptions(error):
        if isinstance(leaf, P2pmodsError | OSError):
            for line in f"{ERROR_PREFIX}{leaf}".splitlines():
                echo_err(line)
            return leaf.exit_code if isinstance(leaf, UserError) else 1
    traceback.print_exception(error)
    return 1

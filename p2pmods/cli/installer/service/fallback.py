"""Run the node in the background if the service cannot do the job.

After a manager's refusal, the settings become those of a system without one, and `on` tries the manager again.

An agent that macOS denies the local network stays installed, because the user may not have answered the alert yet
(TN3179). A restarter from the terminal, which has that permission, stands in for it. Nothing records this, so the
agent has its next chance at the next login or restart.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from p2pmods.base.errors import printable_problem
from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system import macos
from p2pmods.cli.installer.service import lifecycle
from p2pmods.cli.installer.service.managers import Background, manager_of
from p2pmods.cli.installer.service.settings import find_restarter, start_record, write_settings
from p2pmods.cli.installer.service.systemd_unit_lookup import unit_of

if TYPE_CHECKING:
    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.cli.installer.service.settings import ServiceSettings


def start_after_refusal(
    settings: ServiceSettings, refusal: lifecycle.ManagerRefused, before: ServiceSettings | None
) -> RunningNode:
    """Start the node of a service that its manager has refused. `before` is the installed one. Raises UserError.

    A service that the manager has accepted earlier is removed only after a second refusal.
    """
    manager = manager_of(settings)
    had_service = before is not None and not before.is_background
    if had_service and not manager.keeps_withdrawn_service:
        if not manager.is_available():  # After `su` or in a cron job, the manager is only out of this shell's reach.
            raise refusal
        with suppress(lifecycle.ManagerRefused):
            lifecycle.install_service(settings)
            return lifecycle.wait_for_node(settings.data)
    return _start_without_manager(settings, refusal)


def _start_without_manager(settings: ServiceSettings, refusal: lifecycle.ManagerRefused) -> RunningNode:
    if unit_of(settings.data) is not None:  # The user's own unit would compete with this node.
        raise refusal
    fallback = settings.refused(refusal)
    write_settings(fallback)  # From here on, nothing depends on an answer from the manager.
    lifecycle.install_service(fallback)
    return lifecycle.wait_for_node(settings.data)


def login_problem(settings: ServiceSettings, *, is_strict: bool = False) -> Problem | None:
    """Return why the manager is not going to start the node at the next login, or None if nothing is known."""
    refusal = settings.refusal or manager_of(settings).refusal()
    if refusal is None:
        return None
    cause, remedy, _ = printable_problem(str(refusal))
    effect = ", and `go` cannot download modules without it" if is_strict else ""
    advice = f"after each login, run `{suggest('on')}`, which also tries the service again"
    return Problem(f"the node will not start at your next login{effect} ({cause})", f"{advice}\n{remedy}")


def start_stand_in(settings: ServiceSettings) -> RunningNode:
    """Replace the agent's node with one that this terminal starts. Raises UserError."""
    lifecycle.check_not_leased(settings.data)
    lifecycle.stop_running_node(settings.data)
    manager_of(settings).stop()
    start_record().clear()
    Background(settings).restart()
    return lifecycle.wait_for_node(settings.data)


def has_stand_in(settings: ServiceSettings) -> bool:
    """Return whether a restarter is running in place of the installed agent."""
    system: str = sys.platform
    return system == "darwin" and not settings.is_background and find_restarter() is not None


def stand_in_problem() -> Problem:
    return Problem(
        "macOS has not allowed the service on the local network yet, so the node runs in the background until the "
        "service takes over at your next login",
        f"click Allow if macOS asks, or {macos.ALLOW_HINT}; otherwise run `{suggest('on')}` in Terminal after each "
        "login",
    )

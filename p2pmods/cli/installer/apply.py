"""Remove a difference, in an order that keeps `go` working even if this process is killed.

The node starts before Go's settings point to it, and stops after they no longer do. DATA/off.json is written first
and deleted last, so that `off` and `on` can be run again.
"""

from __future__ import annotations

import os
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError
from p2pmods.base.system import macos
from p2pmods.cli.client.settings_and_store import load_service_settings
from p2pmods.cli.installer.go import editor
from p2pmods.cli.installer.hint_removal import remove_all_hints
from p2pmods.cli.installer.plan import Difference, plan_go
from p2pmods.cli.installer.reach import Reach, compare_reach, probe_service
from p2pmods.cli.installer.rollback import Rollback
from p2pmods.cli.installer.service import fallback, lifecycle, lingering
from p2pmods.cli.installer.service.settings import settings_for
from p2pmods.cli.installer.service_plan import START_STEP, start_service
from p2pmods.cli.installer.wanted import Goal
from p2pmods.config.state import off_record, setup_record
from p2pmods.config.state.data_directory import make_data_directory

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.cli.installer.service.settings import ServiceSettings


@dataclass(slots=True)
class Outcome:
    """The result of `apply`. `done` differs from the plan if the node has moved, or has failed to reach something."""

    done: Difference
    node: RunningNode | None = None
    reach: Reach = field(default_factory=Reach)
    messages: list[str] = field(default_factory=list)
    backup: Path | None = None  # where a damaged setup record was moved


def apply(
    difference: Difference, outer: Rollback | None = None, on_started: Callable[[RunningNode], None] | None = None
) -> Outcome:
    """Make the changes, and undo them after an error or Ctrl-C. Raises UserError.

    A command with further steps passes its `outer` rollback. `on_started` runs before Go's settings change.
    """
    outcome = Outcome(difference)
    goal = difference.goal
    data = difference.machine.config.data
    if goal.removes_node:
        outcome.backup = _prepare_removal(difference)
    with nullcontext(outer) if outer else Rollback() as rollback:
        if goal.adds_node or goal is Goal.RUNNING:
            _start(outcome, rollback)
            if on_started and outcome.node:
                on_started(outcome.node)
            _plan_again(outcome)
        if outcome.done.go is not None:
            editor.apply(outcome.done.go, rollback, os.environ, has_warned=goal is Goal.SET_UP)
        if goal.adds_node or goal is Goal.RUNNING:
            rollback.keep_file(data / off_record.FILE_NAME)
            off_record.delete_off_record(data)
            outcome.messages += _login_warnings(data) if outcome.node else []
    if goal is Goal.OFF:  # Even if this fails, `go` no longer depends on the node.
        if settings_for(data) is not None:
            lifecycle.remove_service(keeps_settings=True)  # They still apply to commands and to `on`.
        lifecycle.stop_for_good(data)
        remove_all_hints(data)
    if goal is not Goal.REMOVED:  # `uninstall` reports lingering as a step of its own.
        outcome.messages += map(str, lingering.follow_lingering(data, outer))
    return outcome


def _prepare_removal(difference: Difference) -> Path | None:
    """Record what `on` must restore. If the setup record is damaged, set it aside and return its new path."""
    go = difference.go
    data = difference.machine.config.data
    if difference.goal is Goal.OFF and (not off_record.is_off(data) or (go and go.state.record and go.proxy_edit)):
        make_data_directory(data)
        fields = (go.state.record, go.state.file.get("GOPROXY"), go.file.get("GOPROXY")) if go else ()
        off_record.write_off_record(data, off_record.OffRecord(*fields))
    if go is not None and go.state.damage is not None:
        with suppress(OSError):
            backup = go.state.damage.back_up()
            go.state.damage.path.unlink(missing_ok=True)
            return backup
    return None


def _start(outcome: Outcome, rollback: Rollback) -> None:
    """Start the service and test it. If it is refused, or denied the LAN, start the node from this terminal."""
    service = outcome.done.service
    if service is not None:
        outcome.node = start_service(service, rollback, may_fall_back=outcome.done.goal.adds_node)
        service = service.as_started()
        outcome.done = replace(outcome.done, service=service)
    outcome.reach = compare_reach(outcome.done)
    if service is None or not outcome.reach.is_denied:
        return
    if not service.settings.is_background:
        outcome.node = fallback.start_stand_in(service.settings)
        outcome.done = replace(outcome.done, service=replace(service, lines=service.lines or [START_STEP]))
        outcome.reach = compare_reach(outcome.done)
    elif not service.lines:  # A program that macOS blocks, such as an editor, started the node earlier.
        outcome.done = replace(outcome.done, service=service.restarted())
        _start(outcome, rollback)


def restart_node(settings: ServiceSettings) -> tuple[RunningNode, list[str]]:
    """Restart the service, with the fallbacks of a setup. Return its node and warnings. Raises UserError."""
    try:
        node = lifecycle.restart_service(settings)
    except lifecycle.ManagerRefused as refusal:
        return fallback.start_after_refusal(settings, refusal, settings), _login_warnings(settings.data)
    may_be_denied = macos.restricts_local_network() and not settings.is_background
    if may_be_denied and probe_service(load_service_settings(settings)).is_denied:
        return fallback.start_stand_in(settings), _login_warnings(settings.data)
    return node, []


def _login_warnings(data: Path) -> list[str]:
    """Say what a fallback means for the next login."""
    settings = settings_for(data)
    if settings is not None and settings.refusal is not None:
        record = None
        with suppress(UserError):  # A damaged record must not keep the node from starting.
            record = setup_record.read_setup_record(data)
        return [f"warning: {fallback.login_problem(settings, is_strict=record is not None and record.strict)}"]
    return [f"warning: {fallback.stand_in_problem()}"] if settings and fallback.has_stand_in(settings) else []


def _plan_again(outcome: Outcome) -> None:
    """Adjust the change to Go's settings to the running node, which may have moved or been upgraded."""
    done = outcome.done
    problem = outcome.reach.problem
    if done.service is not None and done.go is not None:
        settings = done.service.settings
        is_fallback = settings.refusal is not None or fallback.has_stand_in(settings)
        config = load_service_settings(settings)
        machine = replace(done.machine, config=config, is_cut_off=problem is not None, is_fallback=is_fallback)
        outcome.done = replace(done, machine=machine, go=plan_go(machine, done.goal))
    if problem is None:
        if outcome.done.machine.is_fallback and done.is_strict and not outcome.done.is_strict:
            outcome.messages.append("`go` keeps your previous proxy, because the node runs without the service.")
        return
    if outcome.done.is_strict and not done.machine.go.is_strict:  # The user has ruled out a fallback.
        raise UserError(f"cannot make the node the only proxy: {problem}")
    effect = "" if outcome.done.is_strict else "`go` keeps your previous proxy as a fallback, because "
    outcome.messages.append(f"warning: {effect}{problem}")

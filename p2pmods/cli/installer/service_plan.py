"""Derive the service that a machine should have, compare it with the installed one, and replace that."""

from __future__ import annotations

import os
import re
import sys
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.ci import CI_VARIABLE, is_ci_job
from p2pmods.base.system.onefile import install_directory
from p2pmods.cli.client.control_api import RunningNode, find_node
from p2pmods.cli.client.settings_and_store import data_directory_from_flags, load_service_settings
from p2pmods.cli.client.version_check import other_running_version
from p2pmods.cli.installer.service import fallback, lifecycle
from p2pmods.cli.installer.service.activation import held_address
from p2pmods.cli.installer.service.environment import extra_variables
from p2pmods.cli.installer.service.managers import Systemd, background_advice, manager_of, service_manager
from p2pmods.cli.installer.service.settings import (
    ServiceSettings,
    saved_settings,
    settings_for,
    settings_to_save,
    write_settings,
)
from p2pmods.cli.installer.service.systemd_unit_lookup import unit_of
from p2pmods.cli.terminal.output import first_few
from p2pmods.store.datadir.identity_file import saved_node_id
from p2pmods.store.datadir.node_leases import is_leased

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.cli.installer.rollback import Rollback
    from p2pmods.config import Config

START_STEP: Final = "Start the node"
MIN_NAMED_VARIABLES: Final = 2
_CREDENTIAL: Final = re.compile("TOKEN|SECRET|KEY|PASS|CREDENTIAL", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class ServicePlan:
    """What `start_service` will do. `config` has the settings of the node, and `lines` describe the changes."""

    settings: ServiceSettings
    config: Config
    lines: list[str]

    @property
    def keeps_fallback(self) -> bool:
        """Whether the plan leaves the node in the background although the system has a service manager."""
        return self.settings.refusal is not None or (not self.lines and fallback.has_stand_in(self.settings))

    def as_started(self) -> ServicePlan:
        """Return the plan that `start_service` has followed, which differs if the manager has refused the service."""
        saved = settings_for(self.settings.data)
        if saved is None or saved.refusal is None or self.settings.is_background:
            return self
        return ServicePlan(saved, self.config, [START_STEP, *self.lines[1:]])

    def in_background(self) -> ServicePlan:
        """Return the plan that runs the same node as a detached process."""
        return _compare(replace(self.settings, is_background=True), self.config)

    def restarted(self) -> ServicePlan:
        """Return the plan that starts the same node again, even if it is running."""
        return _compare(self.settings, self.config, is_forced=True)


def _shell_settings(
    flags: Mapping[str, object], data: Path, earlier: ServiceSettings | None = None, *, may_be_job: bool = False
) -> tuple[ServiceSettings, Config]:
    """Return what to save for a service with `flags` and this shell's variables, and the settings of its node."""
    settings = settings_to_save(flags, os.environ, data, earlier=earlier)
    if may_be_job and is_ci_job() and (earlier is None or is_ci_job(earlier.environ)):
        settings = replace(settings, environ={**settings.environ, CI_VARIABLE: "true"})
    config = load_service_settings(settings, flags)
    extra = extra_variables(config, os.environ, {} if earlier is None else earlier.environ)
    return replace(settings, environ=extra | settings.environ), config


def plan_service(flags: Mapping[str, object], *, may_be_job: bool = True) -> ServicePlan:
    """Plan a service with `flags`, added to those of an earlier one on the same data directory. Raises UserError.

    The service is that of a CI job only if it `may_be_job`, and a job has created it.
    """
    data = data_directory_from_flags(flags)
    settings, config = _shell_settings(flags, data, settings_for(data), may_be_job=may_be_job)
    return _compare(_with_manager(settings), config)


def _with_manager(settings: ServiceSettings) -> ServiceSettings:
    """Return `settings` for the service manager if it is worth trying, and otherwise for a background node."""
    saved = settings_for(settings.data)
    earlier_refusal = saved.refusal if saved else None
    manager = service_manager()
    try:
        still_refuses = bool(earlier_refusal and manager.refusal() and manager.installed())
        is_usable = manager.is_available() and not still_refuses
    except UserError as error:
        return settings.refused(error)
    return replace(settings, is_background=not is_usable, refusal=None if is_usable else earlier_refusal)


def changed_variables(data: Path) -> list[str]:
    """Return the variables that `plan_service` would add to the service of `data`, change or drop. Raises UserError.

    PATH is left out, because it differs between most shells.
    """
    saved = settings_for(data)
    if saved is None:
        return []
    current, _ = _shell_settings({"data": str(data)}, data, saved, may_be_job=True)
    differences = saved.environ.items() ^ current.environ.items()
    return sorted({name for name, _ in differences} - {"PATH"})


def plan_new_service(flags: Mapping[str, object]) -> ServicePlan:
    """Plan to replace any service with one that has only `flags` and this shell's variables. Raises UserError."""
    settings, config = _shell_settings(flags, data_directory_from_flags(flags))
    before = saved_settings()
    plan = _compare(settings, config, adds_socket=before is not None and before.socket is not None, is_forced=True)
    if isinstance(manager := service_manager(), Systemd) and not manager.is_available():
        cause = "systemd is not running for your user (common in containers, in WSL and after `su`)"
        raise UserError(f"cannot install the service: {cause}", hint=background_advice())
    return plan


def plan_saved_service(data: Path) -> ServicePlan:
    """Plan the service that was saved for `data`. Without one, any running node will do. Raises UserError."""
    node = lifecycle.wait_and_find_node(data)
    saved = settings_for(data)
    migrated = None if saved else _service_of_former_home(data)
    if saved is None:
        settings, config = _shell_settings({}, data, migrated, may_be_job=True)
    else:
        settings, config = saved, load_service_settings(saved)
    manager = manager_of(saved)
    if node is not None:
        lifecycle.check_lasting(node, data)
        if saved is None or (manager.installed() and (is_leased(data) or not manager.is_available())):
            return ServicePlan(settings, config, [])
    if saved is None and (unit := unit_of(data)) is not None:  # A second node would keep that one from starting.
        raise UserError(f"cannot start the node: {unit.name} runs it", hint=f"run `{unit.command('start')}`")
    if saved is None and migrated is None and (other := saved_settings()) is not None:
        raise UserError(
            f"cannot start a second node in the background: the service uses {other.data}",
            hint=f"run this node in the foreground with `{suggest('up')}`",
        )
    if settings.refusal is not None:
        return _compare(_with_manager(settings), config)
    if saved is None or not (manager.installed() or manager.is_available()):
        settings = replace(settings, is_background=True)
    return _compare(settings, config, adds_socket=False)


def _service_of_former_home(data: Path) -> ServiceSettings | None:
    """Return the saved service if its data directory has moved to `data`, along with the home directory."""
    service = saved_settings()
    if service is None or os.path.lexists(service.data) or not data.is_relative_to(Path.home()):
        return None
    in_home = data.relative_to(Path.home()).parts
    is_same_place = service.data.parts[-len(in_home) :] == in_home
    return service if is_same_place and saved_node_id(data) else None


def _compare(
    settings: ServiceSettings, config: Config, *, adds_socket: bool = True, is_forced: bool = False
) -> ServicePlan:
    if adds_socket or settings.socket is not None:
        settings = lifecycle.with_socket(settings, config)
    before = saved_settings()
    node = find_node(settings.data)
    is_installed = settings == before and manager_of(before).installed() is not None
    if is_installed and not is_forced and node is not None and _is_current(node, settings, config):
        return ServicePlan(settings, config, [])
    lifecycle.permanent_executable(sys.executable, install_directory())
    lifecycle.check_not_leased(settings.data)
    action = "Start the node in the background" if settings.is_background else "Run the node as a service at login"
    lines = [START_STEP if is_installed else action]
    if node is not None:
        lines = ["Restart the running node" if is_installed else f"{action}, replacing the running node"]
    if settings.environ.keys() - {"PATH"} and (before is None or before.environ != settings.environ):
        lines.append(f"Save variables in a private file: {_summarize_variables(settings)}")
    if before is not None and before.data != settings.data:
        lines.append(f"Replace the service that uses the data directory {before.data}")
    return ServicePlan(settings, config, lines)


def _summarize_variables(settings: ServiceSettings) -> str:
    """Name each variable that looks like a credential, and count most others. `service status` lists them all."""
    credentials = sorted(filter(_CREDENTIAL.search, settings.environ))
    others = sorted(settings.environ.keys() - credentials)
    return printable(first_few([*credentials, *others], max(len(credentials), MIN_NAMED_VARIABLES)), 2000)


def _is_current(node: RunningNode, settings: ServiceSettings, config: Config) -> bool:
    """Return whether `node` is what a service with these settings would run now."""
    return (
        lifecycle.is_on_configured_port(node, config)
        and other_running_version(settings.data) is None
        and held_address(settings.data) == settings.socket
        and not manager_of(settings).is_outdated()
        and manager_of(settings).refusal() is None
    )


def start_service(plan: ServicePlan, rollback: Rollback, *, may_fall_back: bool = False) -> RunningNode:
    """Carry out `plan` and wait until the node responds. Raises UserError.

    If the manager refuses the service and `may_fall_back` is set, the node runs in the background instead.
    """
    settings = plan.settings
    if not plan.lines and (node := find_node(settings.data)) is not None:
        return node
    settings = lifecycle.on_free_port(settings)
    if (saved := saved_settings()) is not None:  # `off` keeps them although no service is installed.
        rollback.add("restore the settings of the service", partial(write_settings, saved))
    before = lifecycle.installed_settings()
    was_running = before is not None and find_node(before.data) is not None
    rollback.add("restore the service", partial(lifecycle.restore_service, before, was_running=was_running))
    try:
        lifecycle.install_service(settings)
        return lifecycle.wait_for_node(settings.data)
    except lifecycle.ManagerRefused as refusal:
        if not may_fall_back:
            raise
        return fallback.start_after_refusal(settings, refusal, before)

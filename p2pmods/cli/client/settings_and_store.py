"""Load what most commands need first: the settings, the data directory and, if no node is running, the store."""

from __future__ import annotations

import contextlib
import os
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import UserError
from p2pmods.base.suggested_commands import set_node_selector
from p2pmods.base.system.files import other_owner
from p2pmods.cli.terminal.output import warn

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path

    from p2pmods.cli.installer.service.settings import ServiceSettings
    from p2pmods.config import Config

SERVICE_ORIGIN: Final = "service.json"
# If true, the next lookup of the data directory also warns if the node's version differs from this program's.
version_check_pending: ContextVar[bool] = ContextVar("version_check_pending", default=False)


def load_settings(flags: Mapping[str, object], *, show_notices: bool = True) -> Config:
    """Return the effective settings for `flags` and this process's environment.

    On the service's data directory, its saved settings apply to whatever these leave open. Otherwise a command could
    put that directory into the public swarm, or shrink its cache. Warnings about the settings are printed on stderr
    unless `show_notices` is false.
    """
    inherited = inherited_flags(flags)
    config = _mark_saved(_load({**flags, **inherited}, os.environ), inherited)
    for text in config.notices if show_notices else ():
        warn(text)
    return config


def inherited_flags(flags: Mapping[str, object]) -> dict[str, object]:
    """Return the service's settings that apply to a command with `flags`, in the form of flags."""
    from p2pmods.cli.installer.service.settings import settings_for
    from p2pmods.config.settings.sources import from_environment, from_flags

    settings = settings_for(data_directory_from_flags(flags))
    if settings is None:
        return {}
    given = {"data", *from_flags(flags), *from_environment(os.environ)[0]}
    return {key: value for key, value in settings.all_flags.items() if key not in given}


def load_service_settings(settings: ServiceSettings, flags: Mapping[str, object] | None = None) -> Config:
    """Return the effective settings of a service's node, with `flags` added. This shell's variables do not apply."""
    given = {key: value for key, value in (flags or {}).items() if value is not None}
    config = _load({**settings.flags, **given}, settings.node_environment(os.environ))
    return _mark_saved(config, settings.all_flags.keys() - given.keys())


def _load(flags: Mapping[str, object], environ: Mapping[str, str]) -> Config:
    from p2pmods.config.settings.load import GO_KEYS, load_config
    from p2pmods.go.gocmd.run_go import go_env_reader

    return load_config(flags, environ, go_env_reader(GO_KEYS, environ))


def _mark_saved(config: Config, keys: Iterable[str]) -> Config:
    return replace(config, origins={**config.origins, **dict.fromkeys(keys, SERVICE_ORIGIN)})


def data_directory(data: Path | None) -> Path:
    """Return the data directory, without loading the other settings or running `go env`."""
    return data_directory_from_flags({"data": str(data) if data else None})


def data_directory_from_flags(flags: Mapping[str, object]) -> Path:
    """Return the data directory for the settings in `flags`, and make later hints refer to its node.

    Every command starts here, so this also decides whether it tolerates broken files, and runs the version check if
    one is pending (see `version_check_pending`). Under `sudo`, the command's new files go to the directory's
    owner when it ends.
    """
    from p2pmods.cli.broken_files import tolerate_broken_files
    from p2pmods.config.settings.sources import find_data_directory

    is_checking = tolerate_broken_files()
    data = find_data_directory({"data": flags.get("data")}, os.environ)
    point_hints_at(data)
    if other_owner(data) and (context := click.get_current_context(silent=True)):
        from p2pmods.store.datadir.lifecycle import handing_over

        context.find_root().with_resource(handing_over(data))
    _remember_shell_patterns_later(data)
    if is_checking:
        _check_tokens(flags)
    if version_check_pending.get():
        version_check_pending.set(False)
        from p2pmods.cli.client.version_check import warn_if_node_differs

        warn_if_node_differs(data)
    return data


def _remember_shell_patterns_later(data: Path) -> None:
    """Save this shell's private patterns when the command ends, because it may create `data` or start its node."""
    context = click.get_current_context(silent=True)
    if context is not None and any(map(os.environ.get, ("GOPRIVATE", "GONOPROXY", "GONOSUMDB"))):
        from p2pmods.cli.shell_patterns import remember_shell_patterns

        context.call_on_close(partial(remember_shell_patterns, data))


def _check_tokens(flags: Mapping[str, object]) -> None:
    """Report a broken tokens file, which the command has no other reason to read."""
    from p2pmods.config.settings.load import load_tokens_path
    from p2pmods.config.state.broken_files import read_or_tolerate
    from p2pmods.config.state.tokens import read_tokens

    with contextlib.suppress(UserError):  # The command itself reports an invalid setting.
        read_or_tolerate(read_tokens, load_tokens_path({**flags, **inherited_flags(flags)}, os.environ))


def point_hints_at(data: Path) -> None:
    """Make the commands that hints suggest address the node on `data`."""
    from p2pmods.config.settings.sources import node_selector

    set_node_selector(*node_selector(data, os.environ))


class NoStore(UserError):
    """The data directory has no store, because no node has ever run on it."""

"""Finds the settings that have changed since a node started, and that it will apply only after a restart."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.config.settings.settings import DERIVED, SETTINGS
from p2pmods.config.settings.sources import RawValue, is_override, parse_raw_value

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from p2pmods.base.reports.cli_json_output import SettingReport
    from p2pmods.base.reports.status import ConfigReport
    from p2pmods.config.settings.settings import Config, Setting
    from p2pmods.go.gocmd.settings import GoSettings

# The node reloads the rules, and a different `data` belongs to a different node.
_NOT_COMPARED: Final = ("deny", "allow", "data")
# The defaults that the node takes from Go's settings only once. It follows GOPROXY and the private lists.
_GO_DEFAULTS: Final = {"sumdb": "GOSUMDB", "module_cache": "GOMODCACHE", "gopath": "GOPATH"}


class ChangedSettings:
    """Compares config.toml, which `file_settings` returns, and Go's settings with what they were at the start."""

    def __init__(self, config: Config, file_settings: Callable[[], Mapping[str, RawValue]], go: GoSettings) -> None:
        self._config = config
        self._file_settings = file_settings
        self._go = go
        self._at_start = file_settings(), go.emulate_go_env()

    def report(self) -> ConfigReport:
        """Return `config` of `status --json`. It has no secrets."""
        now = self._file_settings(), self._go.emulate_go_env()
        changed, problem = [], None
        for setting in SETTINGS:
            # `up` passes a port that it has picked or inherited as a flag, but picks none if the file has `listen`.
            if setting.key in _NOT_COMPARED or (setting.key in self._overrides and setting.key != "listen"):
                continue
            try:
                if _value(setting, *now) != _value(setting, *self._at_start):
                    changed.append(setting.key)
            except UserError as error:
                problem = problem or str(error)
        return {"restart_needed": changed, "problem": problem, "overrides": self._overrides}

    @cached_property
    def _overrides(self) -> dict[str, SettingReport]:
        """The settings from the node's flags and environment, which a change to a file does not affect."""
        settings = self._config.to_json().items()
        return {key: item for key, item in settings if key not in _NOT_COMPARED and is_override(item["origin"])}


def restart_problem(report: ConfigReport) -> Problem | None:
    """Return the warning about the settings that are not in effect yet, or None if there are none."""
    if not (keys := report["restart_needed"]):
        return None
    text = f"the node needs a restart to apply the changed setting{'s' * (len(keys) > 1)} {', '.join(keys)}"
    return Problem(text, f"run `{suggest('stop')}`, then `{suggest('start')}`")


def _value(setting: Setting, file: Mapping[str, RawValue], go: Mapping[str, str]) -> object:
    """Return a value that differs only if the setting does, however it is spelled. Raises UserError."""
    if setting.key in file:
        return parse_raw_value(setting, file[setting.key])
    if setting.key in _GO_DEFAULTS:
        return go.get(_GO_DEFAULTS[setting.key], "")
    if setting.default in (DERIVED, None, ()):
        return setting.default
    return parse_raw_value(setting, RawValue(setting.default, "default"))

"""Keeps a running node's `deny` and `allow` rules in step with config.toml and with its teams' policies."""

from __future__ import annotations

import threading
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, cast

import structlog

from p2pmods.base.errors import UserError
from p2pmods.base.problems import Problem
from p2pmods.base.system.file_watch import Reloading
from p2pmods.config.policy.rules import Rules
from p2pmods.config.settings.settings import BY_KEY
from p2pmods.config.settings.sources import RawValue, is_override, parse_raw_value, read_config_file, user_config_file

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from p2pmods.base.reports.modules import RulesReport
    from p2pmods.config.policy.rules import Rule
    from p2pmods.config.settings.settings import Config
    from p2pmods.config.state.team_document import SavedDocument

_KEYS: Final = ("deny", "allow")

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class TeamRestrictions:
    """What a node's teams add to its own settings: their rules and the longest cooldown."""

    rules: tuple[Rules, ...] = ()
    cooldown: int = 0
    cooldown_source: str = ""

    @classmethod
    def of(cls, documents: Iterable[SavedDocument]) -> TeamRestrictions:
        policies = [item for saved in documents for item in saved.applied]
        return cls(
            tuple(Rules(policy.deny, policy.allow, source=f"from {source}") for policy, source in policies),
            *max(((policy.cooldown, source) for policy, source in policies), default=(0, "")),
        )


class LiveRules:
    """The rules that are in effect. Thread-safe.

    A list that an environment variable sets stays as it is. If the file becomes invalid, the previous rules stay in
    effect until it is corrected.
    """

    def __init__(self, config: Config) -> None:
        self._fixed: dict[str, tuple[Rule, ...]] = {
            key: getattr(config, key) for key in _KEYS if is_override(config.origins[key])
        }
        self._files = [config.data / "config.toml"]  # in order of precedence, as in `sources.collect`
        with suppress(UserError):  # There is no home directory.
            self._files.append(user_config_file())
        self._rules = Rules(config.deny, config.allow)
        self._cooldown = config.cooldown
        self._lock = threading.Lock()
        self.teams = TeamRestrictions()
        self._file = Reloading(
            self._files,
            self._load,
            fallback=dict[str, RawValue](),
            on_problem=lambda problem: log.warning(
                "failed to reload the rules; keeping the previous ones", error=Problem.parse(problem).text
            ),
        )

    def current(self) -> Rules:
        """Return the rules, after reloading them if the file has changed. The same rules are the same object."""
        self._file.refresh()
        return self._rules

    def set_teams(self, teams: TeamRestrictions) -> None:
        """Apply the teams' policies. `current` then returns a new object, so cached responses are dropped. Blocks."""
        with self._lock:
            self.teams, self._rules = teams, Rules(self._rules.deny, self._rules.allow, teams.rules)

    def cooldown(self) -> tuple[int, str]:
        """Return the cooldown in days, and the team's policy that it comes from, or ""."""
        teams = self.teams
        return (teams.cooldown, teams.cooldown_source) if teams.cooldown > self._cooldown else (self._cooldown, "")

    def report(self) -> RulesReport:
        """Return `rules` of `status --json`."""
        rules, problem = self.current(), self._file.problem
        problem = (
            problem and f"failed to reload config.toml, so the previous settings and rules stay in effect: {problem}"
        )
        return {"deny": len(rules.deny), "allow": len(rules.allow), "problem": problem}

    def file_settings(self) -> Mapping[str, RawValue]:
        """Return the other settings in the file, as of its last valid version."""
        self._file.refresh()
        return self._file.value

    def _load(self) -> dict[str, RawValue]:
        """Apply the file's rules, and return its other settings. Raises UserError."""
        given = next((values for file in self._files if (values := read_config_file(file)) is not None), {})
        raw = {key: given.pop(key, RawValue((), "default")) for key in _KEYS}
        deny, allow = (
            self._fixed[key]
            if key in self._fixed
            else cast("tuple[Rule, ...]", parse_raw_value(BY_KEY[key], raw[key]))
            for key in _KEYS
        )
        if (deny, allow) != (self._rules.deny, self._rules.allow):
            with self._lock:
                self._rules = Rules(deny, allow, self.teams.rules)
            log.info("reloaded the rules", deny=len(deny), allow=len(allow))
        return given

"""Derive the Go settings that a machine should have for a goal. Nothing is written."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from enum import Enum, auto
from typing import TYPE_CHECKING

from p2pmods.base.errors import MalformedData, UserError
from p2pmods.cli.installer.go.editor import GoState, Wanted
from p2pmods.cli.installer.go.goprivate import hides_go_environment, node_route_obstacle
from p2pmods.cli.installer.go.goproxy import node_url
from p2pmods.config.settings.self_address import FALLBACK_MARK, SelfAddresses, with_upstream
from p2pmods.config.state.setup_record import PrivateVia, SetupRecord, new_strict_token
from p2pmods.config.values.pattern_normalization import (
    has_users_patterns,
    is_via_node,
    split_via_node,
)
from p2pmods.config.values.team_patterns import (
    NO_PATTERNS,
    overbroad_pattern_error,
    overlaps,
    split_patterns,
    subtract_patterns,
)
from p2pmods.go.gomod.goproxy import parse_goproxy, redact_goproxy, split_goproxy
from p2pmods.go.gomod.patterns import Patterns, can_match

if TYPE_CHECKING:
    from p2pmods.cli.installer.machine import Machine
    from p2pmods.config import Config


class Goal(Enum):
    """What a command wants."""

    SET_UP = auto()  # `team create`, `join`: the node is the first proxy, or the only one if a team needs that
    FALLBACK = auto()  # `setup`: it comes before the user's proxies
    STRICT = auto()  # `setup --strict`: it is the only proxy, whatever the teams need
    ON = auto()  # `on`: it has the place that the last of these commands gave it
    RUNNING = auto()  # `start`, `service install`: the node runs, whether or not `go` uses it
    FOLLOW_TEAMS = auto()  # `swarm`: GOPROXY changes only if no team needs strict mode anymore
    OFF = auto()  # `off`: the node is unused and stopped, but the teams' paths stay private
    UNDONE = auto()  # `setup --undo`: only the patterns that were added before the setup stay
    REMOVED = auto()  # `uninstall`: like OFF, but nothing is recorded for `on`

    @property
    def adds_node(self) -> bool:
        """Whether the goal puts the node into GOPROXY."""
        return self in (Goal.SET_UP, Goal.FALLBACK, Goal.STRICT, Goal.ON)

    @property
    def removes_node(self) -> bool:
        """Whether the goal takes the node out of GOPROXY."""
        return self in (Goal.OFF, Goal.UNDONE, Goal.REMOVED)


def derive(machine: Machine, goal: Goal) -> Wanted:
    """Return the settings for `goal`. Raises UserError."""
    if goal.removes_node:
        return _without_setup(machine, goal)
    state = _before_off(machine) if goal is Goal.ON else machine.go
    goproxy = state.file.get("GOPROXY")
    record = state.record
    is_strict = _wants_strict(machine, state, goal)
    if goal is Goal.FOLLOW_TEAMS:
        if record and state.is_strict and not is_strict:
            record = _with_fallback(machine, record, record)
            goproxy = record.written
    elif goal is not Goal.ON or not _is_listed_by_hand(machine, state):
        record = _new_record(machine, state, goal, is_strict=is_strict)
        goproxy = record.written
    wanted = Wanted(goproxy, record, machine.teams.private_patterns())
    if not is_strict or not _wants_via_node(machine):
        return wanted
    is_earlier_setup = record is None or record.private_via is None
    return replace(wanted, via_node=True, direct=NO_PATTERNS if is_earlier_setup else _unshared(machine, goal))


def _wants_via_node(machine: Machine) -> bool:
    """Return whether `go` should request the teams' private modules from a node that is its only proxy."""
    if machine.private_via is PrivateVia.GIT or not machine.teams.patterns():
        return False
    if is_via_node(machine.go.saved["GONOPROXY"]):
        return True
    return not machine.node_lacks("commands") and not hides_go_environment(os.environ)


def _unshared(machine: Machine, goal: Goal) -> Patterns:
    """Return the private patterns that keep going to Git, because no team shares any of their paths."""
    state = machine.go
    own = state.saved["GOPRIVATE"].split(",")
    # The result applies to every shell, so one shell's variable must not take public modules away from the proxies.
    own += [item for item in state.goprivate.split(",") if overbroad_pattern_error(item) is None]
    if goal in (Goal.ON, Goal.FOLLOW_TEAMS):  # A repair keeps the patterns of the shell that ran the setup.
        _, earlier = split_via_node(state.saved["GONOPROXY"])
        own += split_patterns(earlier)
    private = {item for item in own if can_match(item) and item not in state.added["GOPRIVATE"]}
    private.update(split_patterns(machine.teams.private_patterns()))
    shared = Patterns(machine.teams.patterns())
    return Patterns(",".join(sorted(item for item in private if not overlaps(item, shared))))


def _before_off(machine: Machine) -> GoState:
    """Return the state with the GOPROXY that `off` removed, unless the user has chosen another one since."""
    off = machine.off
    state = replace(machine.go, record=machine.go.record or off.setup)
    if off.found and state.record == off.setup and state.file.get("GOPROXY") == off.left:
        return replace(state, file={**state.file, "GOPROXY": off.found})
    return state


def _is_listed_by_hand(machine: Machine, state: GoState) -> bool:
    """Return whether the user has written a GOPROXY that needs no repair."""
    if state.record is None:
        return True
    first, _ = split_goproxy(state.file.get("GOPROXY", ""))[0]
    addresses = SelfAddresses(machine.config.listen)
    # A change of mode that was killed leaves the strict URL beside a record that is no longer strict.
    is_strict = state.record.strict or addresses.is_strict_url(first)
    return addresses.matches(first) and not is_strict and not _is_ours(state)


def _is_ours(state: GoState) -> bool:
    """Return whether GOPROXY has the recorded setup in any mode. A killed change of mode leaves the earlier one."""
    goproxy = state.file.get("GOPROXY", "")
    first, separator = split_goproxy(goproxy)[0]
    rest = goproxy.removeprefix(first + separator)
    if state.record is None or separator == ",":
        return state.setup is not None
    return f"{first}/".startswith(f"{state.record.node}/") and rest in ("", state.record.upstream)


def _is_strict_by_choice(state: GoState, goal: Goal) -> bool:
    record = state.record if goal is Goal.ON else state.setup
    return goal is Goal.STRICT or (record is not None and record.strict and not record.strict_for_teams)


def _wants_strict(machine: Machine, state: GoState, goal: Goal) -> bool:
    """Return whether the node should be the only proxy."""
    if goal is Goal.FALLBACK or _is_strict_by_choice(state, goal):
        return goal is not Goal.FALLBACK
    was_strict = state.record is not None and state.record.strict
    own_list = state.saved["GONOPROXY"]
    is_via_git = machine.private_via is PrivateVia.GIT
    if is_via_git and is_via_node(own_list):  # GOPRIVATE takes the place of that value.
        return False
    chosen = subtract_patterns(Patterns(state.saved["GOPRIVATE"]), Patterns(",".join(state.added["GOPRIVATE"])))
    if state.is_strict and has_users_patterns(own_list) and subtract_patterns(chosen, Patterns(own_list)):
        return True  # The user has routed private paths to the node by hand, so a fallback proxy would receive them.
    if is_via_git or machine.is_cut_off or not machine.teams.patterns():
        return False
    if machine.is_fallback and not was_strict and machine.private_via is not PrivateVia.NODE:
        return False  # `go` could fail after the next login, and the user has not asked for that risk.
    return node_route_obstacle(os.environ) is None if goal is Goal.SET_UP else was_strict


def _new_record(machine: Machine, state: GoState, goal: Goal, *, is_strict: bool) -> SetupRecord:
    """Put the node in GOPROXY. A proxy that the user has chosen since the last setup becomes its upstream."""
    if state.damage is not None:  # It may have the only copy of the user's own GOPROXY.
        raise state.damage
    old = state.record
    url = node_url(machine.config)
    if old and _is_ours(state):
        before, upstream = old.before, old.upstream
    else:
        addresses = SelfAddresses(machine.config.listen, old.node if old else None)
        before = _without_node(state.file.get("GOPROXY"), addresses, old)
        upstream = _without_node(state.goproxy, addresses, old) or ""
        for goproxy in filter(None, (before, upstream)):
            _require_valid(goproxy)
    earlier = old.team_patterns if old else str(state.added_patterns)
    token = (old.token if old else None) or new_strict_token()
    route = machine.private_via
    if route is None and not (old and old.strict):
        route = _implied_route(machine, goal, is_strict=is_strict)
    is_for_teams = not _is_strict_by_choice(state, goal)
    record = SetupRecord(url, f"{url}/{token}", before, upstream, token, earlier, is_for_teams, route)
    return record if is_strict else _with_fallback(machine, record, old)


def _implied_route(machine: Machine, goal: Goal, *, is_strict: bool) -> PrivateVia | None:
    """Return the route to remember for a user who has chosen none, so that a later repair does not change it."""
    if is_strict:
        return PrivateVia.NODE
    if goal is Goal.SET_UP and machine.teams.patterns() and node_route_obstacle(os.environ) is not None:
        return PrivateVia.GIT
    return None


def _with_fallback(machine: Machine, record: SetupRecord, old: SetupRecord | None) -> SetupRecord:
    """Return `record` with the user's proxies after the node. An `old` value that lacks only the mark is kept."""
    node = f"{record.node}/{machine.config.api_token}" if machine.config.api_token else record.node
    written = f"{node}|{record.upstream}" if record.upstream else node
    with suppress(UserError):  # A node that does not respond may be too old for the mark.
        if record.upstream and (old is None or old.written != written) and not machine.node_lacks("uninspected"):
            written = f"{node}{FALLBACK_MARK}|{record.upstream}"
    return replace(record, written=written, token=None, strict_for_teams=False)


def goproxy_without_node(state: GoState, config: Config) -> str | None:
    """Return the GOPROXY for Go's env file once the node is gone, or None to remove it."""
    record = state.record
    if record and _is_ours(state):
        return record.before
    addresses = SelfAddresses(config.listen, record.node if record else None)
    return _without_node(state.file.get("GOPROXY"), addresses, record)


def _without_setup(machine: Machine, goal: Goal) -> Wanted:
    state = machine.go
    record = state.record
    goproxy = goproxy_without_node(state, machine.config)
    if goal is Goal.UNDONE:
        return Wanted(goproxy, None, kept=Patterns(record.team_patterns if record else ""))
    private = NO_PATTERNS
    with suppress(UserError):  # If the list of teams is damaged, the patterns that were added earlier still stay.
        private = machine.teams.private_patterns()
    return Wanted(goproxy, None, private, kept=state.added_patterns)


def _without_node(value: str | None, own_addresses: SelfAddresses, record: SetupRecord | None) -> str | None:
    """Return `value` as it would be without this node and its setup `record`, or None if nothing is left.

    The other entries are the user's, so they stay as they are, even if they are invalid or follow `direct`.
    """
    if not value:
        return value
    value = with_upstream(value, own_addresses, record.upstream if record else "")
    entries = split_goproxy(value)
    kept = [entry + separator for entry, separator in entries if not own_addresses.matches(entry.strip())]
    if len(kept) == len(entries):
        return value
    return "".join(kept).strip(" \t,|") or None


def _require_valid(goproxy: str) -> None:
    try:
        parse_goproxy(goproxy)
    except MalformedData as error:
        raise UserError(
            f"invalid GOPROXY={redact_goproxy(goproxy)}: {error.reason}\nhint: fix it with `go env -w GOPROXY=…`"
        ) from error

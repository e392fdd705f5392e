"""Says where rules have no effect, because `go` downloads their modules without the node."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from p2pmods.base.errors import printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.terminal.output import plural, table
from p2pmods.config.policy.rules import Rules
from p2pmods.config.values.machine_labels import node_label
from p2pmods.config.values.team_patterns import split_patterns
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from p2pmods.base.reports.team import TeamMember, TeamReport
    from p2pmods.config import Config
    from p2pmods.config.values.team_policy import TeamPolicy


def local_rule_hints(config: Config) -> list[str]:
    """Return a hint if this machine's own rules cover paths that `go` gets from Git."""
    paths = _covered(Rules(config.deny, config.allow), GoSettings(os.environ).downloads().direct_patterns)
    return [_run_hint(paths, "your rules")] if paths else []


def block_hints(path: str) -> list[str]:
    """Return a hint if `go` gets the blocked module `path` from Git."""
    direct = GoSettings(os.environ).downloads().direct_patterns
    return [_run_hint(printable(path), "the block")] if direct.matches(path) else []


def _run_hint(paths: str, what: str) -> str:
    return f"hint: `go` gets {paths} from Git, so use `{suggest('run -- go ...')}` to enforce {what}"


def unreached_lines(report: TeamReport, policy: TeamPolicy, *, is_in_effect: bool) -> list[str]:
    """List the members that the rules of `policy` are not known to reach. `report` must have the routes."""
    rules = Rules(policy.deny, policy.allow)
    if not rules:
        return []
    if not any(member["is_online"] for member in report["members"]):  # Not even this node is.
        return [f"hint: to see whom the rules do not reach, start the node with `{suggest('start')}`"]
    rows = []
    for member in report["members"]:
        if not member["has_left"] and (reason := _why_unreached(member, rules, is_in_effect=is_in_effect)):
            node = member["node_id"]
            rows.append((node_label(node, {node: printable(member["name"] or "")}), reason))
    if not rows:
        return []
    return [
        f"The rules may not reach the `go` command on {plural(len(rows), 'machine')}:",
        *table(rows, indent="  "),
        "hint: have them build with `p2pmods run -- go ...`, or run `p2pmods team setup --private-via node`",
    ]


def _why_unreached(member: TeamMember, rules: Rules, *, is_in_effect: bool) -> str | None:
    if (route := member.get("route")) is None:
        return "route unknown (older release, or no response)" if member["is_online"] else "route unknown (offline)"
    if not route["uses_node"]:
        return "does not use the node"
    if paths := _covered(rules, Patterns(route["via_git"])):
        return f"gets {paths} from Git"
    if is_in_effect and route["bypasses_rules"]:
        return "gets some of these modules from Git"
    return None


def _covered(rules: Rules, patterns: Patterns) -> str:
    """Return those of `patterns` under which `rules` may deny a module, ready to print."""
    return printable(",".join(item for item in split_patterns(patterns) if rules.may_deny_under(Patterns(item))), 300)

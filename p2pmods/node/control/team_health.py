"""The problems of a machine in a team that has an administrator, for the health checks and the `team` commands."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import printable
from p2pmods.base.problems import Code, Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.config.state.team_document import read_document
from p2pmods.config.values.machine_labels import node_label, short_id

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence
    from pathlib import Path

    from p2pmods.base.reports.team import MembershipReport, NonMember
    from p2pmods.config.state.joined_swarms import PrivateSwarm

MAX_LABELS: Final = 10  # machines that one message names


def access_problem(name: str, membership: MembershipReport) -> Problem | None:
    """Return why this machine is not, or not yet, in the team `name`."""
    name, refusal, expires = printable(name), printable(membership["refusal"] or "", 300), membership["expires"]
    again = "ask an administrator for a new invite, which `p2pmods team invite` prints"
    if node := membership.get("waiting_id"):
        again = f"ask an administrator to run `p2pmods team approve {short_id(node)}`"
    if membership["state"] == "refused":
        return Problem(f"team {name} does not accept this machine: {refusal}", again)
    if membership["state"] != "pending" or membership["policy_problem"]:  # It has joined, but lost the document.
        return None
    when = time.strftime("%Y-%m-%d %H:%M %Z", time.localtime(expires))
    if expires is not None and expires <= time.time():
        return Problem(f"the invite to team {name} expired at {when}, according to this machine's clock", again)
    cause = f"a teammate could not confirm the invite ({refusal})" if refusal else "no teammate has been online"
    deadline = "" if expires is None else f" before the invite expires at {when}"
    return Problem(
        f"this machine has not joined team {name} yet, because {cause}",
        f"keep p2pmods running, and it joins when a teammate is online{deadline}",
    )


def _policy_problem(name: str, cause: str, hint: str, *, has_policy: bool) -> Problem:
    name, cause = printable(name), printable(cause, 300)
    if has_policy:
        return Problem(f"cannot get the latest policy of team {name}, so the previous one applies: {cause}", hint)
    text = f"the policy of team {name} is unknown, so its rules do not apply: {cause}"
    return Problem(text, hint, Code.POLICY_UNKNOWN)


def missing_policy_problem(name: str, membership: MembershipReport, *, wants_latest: bool = False) -> Problem | None:
    """Return why a running node does not apply the latest policy of the team `name`.

    With `wants_latest`, it is a problem too if a machine that is not a member has only the policy of an earlier run.
    """
    state, cause = membership["state"], membership["policy_problem"]
    has_policy = membership["policy"] is not None
    is_stale = wants_latest and state != "member" and not membership["is_current"]
    if has_policy and not cause and not is_stale:
        return None
    if state == "refused":
        hint = "ask an administrator for a new invite or CI value"
    elif state != "pending" and cause:
        hint = "upgrade p2pmods"
    else:
        hint = "check that a member of the team is online, and that this machine can reach it"
    if not cause and (refusal := membership["refusal"]):
        cause = refusal if state == "refused" else f"a teammate could not send it ({refusal})"
    return _policy_problem(name, cause or "no member is reachable", hint, has_policy=has_policy)


def saved_policy_problems(data: Path, teams: Iterable[PrivateSwarm]) -> Iterator[Problem]:
    """Like `missing_policy_problem`, for the `teams` that no running node is in."""
    for team in teams:
        saved = read_document(data, team)
        has_policy = saved is not None and bool(saved.policies)
        cause = "" if saved is None else saved.problem
        if team.team_id and (cause or not has_policy):
            hint = f"run `{suggest('start')}` while a member of the team is online"
            yield _policy_problem(team.name, cause or "it has not arrived yet", hint, has_policy=has_policy)


def policy_problems(name: str, membership: MembershipReport) -> Iterator[Problem]:
    """Yield what needs the attention of a machine that is in the team `name`."""
    name = printable(name)
    if membership.get("is_administrator"):
        yield from _decisions(name, membership)
    if membership["is_forked"]:
        text = f"team {name} needs a new secret, because two administrators removed members at the same time"
        yield Problem(text, "start p2pmods on an administrator's machine")
    if paths := printable(membership["unaccepted"], 2000):
        advice = f"to treat them as private here, run `{suggest('team policy accept')}`"
        yield Problem(
            f"the policy of team {name} has new private paths, which are only hidden from peers so far: {paths}",
            "ask an administrator for a new CI value" if membership["state"] == "ci" else advice,
        )


def _decisions(name: str, membership: MembershipReport) -> Iterator[Problem]:
    """Yield what an administrator must decide after edits that were made apart."""
    if membership.get("policy_conflict") and (policy := membership["policy"]):
        yield Problem(
            f"team {name} has conflicting policies, set by {printable(policy['author'], 300)}, and all of them apply",
            f"save the combined policy with `{suggest('team policy')}`, edit it, and run "
            f"`{suggest('team policy set FILE')}`",
        )
    choice = f"run `{suggest('team approve NAME')}` to admit one, or `{suggest('team remove NAME')}` to keep it out"
    undecided = membership.get("undecided", [])
    if waiting := [item for item in undecided if item["state"] == "waiting"]:
        text = f"these machines joined team {name} during a removal, and wait for approval: {list_machines(waiting)}"
        yield Problem(text, choice)
    if removed := [item for item in undecided if item["needs_review"]]:
        yield Problem(
            f"a former administrator has removed these machines from team {name}: {list_machines(removed)}", choice
        )


def list_machines(machines: Sequence[NonMember]) -> str:
    labels = [node_label(item["node_id"], {item["node_id"]: item["name"] or ""}) for item in machines[:MAX_LABELS]]
    more = len(machines) - len(labels)
    return printable(", ".join(labels), 1000) + f" and {more:,} more" * (more > 0)


def membership_problems(name: str, membership: MembershipReport) -> Iterator[Problem]:
    yield from filter(None, [access_problem(name, membership) or missing_policy_problem(name, membership)])
    yield from policy_problems(name, membership)

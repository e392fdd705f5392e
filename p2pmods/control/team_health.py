"""The problems of a machine in a team that has an administrator, for the health checks and the `team` commands."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from p2pmods.errors import printable
from p2pmods.problems import Problem
from p2pmods.suggested_commands import suggest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.reports.team import MembershipReport


def access_problem(name: str, membership: MembershipReport) -> Problem | None:
    """Return why this machine is not, or not yet, in the team `name`."""
    name, refusal, expires = printable(name), printable(membership["refusal"] or "", 300), membership["expires"]
    again = "ask an administrator for a new invite, which `p2pmods team invite` prints"
    if membership["state"] == "refused":
        return Problem(f"team {name} does not accept this machine: {refusal}", again)
    if membership["state"] != "pending":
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


def policy_problems(name: str, membership: MembershipReport) -> Iterator[Problem]:
    """Yield what needs the attention of a machine that is in the team `name`."""
    name = printable(name)
    if problem := membership["policy_problem"]:
        text = f"cannot read the latest policy of team {name}, so the previous one applies: {printable(problem)}"
        yield Problem(text, "upgrade p2pmods")
    if membership["is_forked"]:
        text = f"team {name} needs a new secret, because two administrators removed members at the same time"
        yield Problem(text, "start p2pmods on an administrator's machine")
    if paths := printable(membership["unaccepted"], 2000):
        advice = f"to treat them as private here, run `{suggest('team policy accept')}`"
        yield Problem(
            f"the policy of team {name} has new private paths, which are only hidden from peers so far: {paths}",
            "ask an administrator for a new CI value" if membership["state"] == "ci" else advice,
        )


def membership_problems(name: str, membership: MembershipReport) -> Iterator[Problem]:
    yield from filter(None, [access_problem(name, membership)])
    yield from policy_problems(name, membership)

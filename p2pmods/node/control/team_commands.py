"""The requests behind `p2pmods team`. `commands.py` lists their routes. Each raises BadRequest or UserError."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import BadRequest
from p2pmods.config.policy.rules import Rules
from p2pmods.config.values.team_policy import parse_policy
from p2pmods.config.values.tickets import LABEL, MAX_LIFETIME
from p2pmods.config.values.values import parse_peers
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.request_body import Body, invalid_field, rejecting_value_errors

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.base.reports.team import DeniedNeeds
    from p2pmods.builds.projects.reports import ProjectReports
    from p2pmods.config.values.team_policy import TeamPolicy
    from p2pmods.mesh.team.administration import Administration
    from p2pmods.protocol.replication.needs import Need

MAX_DENIED_NAMES: Final = 5  # versions that a preview names for one machine


async def edit_team(admin: Administration, projects: ProjectReports, body: Body) -> object:
    """Carry out the `action` in the body of `POST teams/NAME`."""
    with rejecting_value_errors("invalid request: "):
        match action := body.get("action"):
            case "create":
                await admin.found(body.field("code", str, ""))
                return {}
            case "invite":
                lifetime = body.field("lifetime", int, 0)
                label = body.field("label", str, "")
                if not (LABEL.fullmatch(label) if label else 0 < lifetime <= MAX_LIFETIME):
                    raise BadRequest('invalid request: it needs a valid "lifetime" or "label"')
                return await admin.invite(lifetime, label, parse_peers(body.field("addresses", list, [])))
            case "appoint" | "dismiss":
                member = body.field("member", str, "")
                code = body.field("code", str, "")
                return {"node_id": await admin.set_admin(member, code, is_admin=action == "appoint")}
            case "approve":
                if not (names := body.field("members", list)) or not all(type(name) is str for name in names):
                    raise invalid_field("members", "a list of names")
                return {"told": await admin.approve(names)}
            case "refresh":
                await admin.refresh()
                return {}
            case "preview_policy" | "set_policy":
                policy = await trio.to_thread.run_sync(parse_policy, text := body.field("text", str, ""))
                if action == "set_policy":
                    replaced = body.field("replaced", str) if "replaced" in body else None
                    return {"told": await admin.set_policy(text, replaced)}
                return await trio.to_thread.run_sync(
                    _preview, policy, Patterns(body.field("dropped", str, "")), projects, admin
                )
    raise BadRequest('invalid request: unknown "action"')


def _preview(
    policy: TeamPolicy, dropped: Patterns, projects: ProjectReports, admin: Administration
) -> dict[str, list[DeniedNeeds]]:
    """Return the versions in the team's projects that `policy` would deny, or no longer share. Blocks."""
    rules = Rules(policy.deny, policy.allow)
    announced = {} if projects.team is None else projects.team.announced(admin.name)
    needs: dict[str, list[Need]] = {node: list(own) for node, own in announced.items()}
    needs[admin.node_id] = [need for project in projects.projects.all() for need in project.build]

    @cache
    def is_denied(need: Need) -> bool:
        return need.is_zip and rules.covers(need.path) and rules.denial(need.key.module) is not None

    @cache
    def is_unshared(need: Need) -> bool:
        return need.is_zip and dropped.matches(need.path) and not policy.private.matches(need.path)

    return {"denied": _matching(needs, is_denied), "unshared": _matching(needs, is_unshared)}


def _matching(needs: dict[str, list[Need]], matches: Callable[[Need], bool]) -> list[DeniedNeeds]:
    found = {node: sorted({str(need.key.module) for need in filter(matches, own)}) for node, own in needs.items()}
    return [
        {"node_id": node, "count": len(names), "versions": names[:MAX_DENIED_NAMES]}
        for node, names in found.items()
        if names
    ]

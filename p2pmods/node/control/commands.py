"""The routes of the control API that work with or without a running node.

If no node is running, `p2pmods.cli.client.stopped_node` calls their handlers on the data directory. This module must
therefore not import the parts of a running node.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Protocol

import trio

from p2pmods.base.errors import StoreError, UserError, printable
from p2pmods.builds.projects.known.registry import BuildSettings
from p2pmods.builds.projects.reports import used_by, users_of
from p2pmods.builds.projects.requirements.needs import reported_needs
from p2pmods.config.policy.marks import MarkState
from p2pmods.config.state.joined_swarms import PrivateSwarm
from p2pmods.config.state.nearby import MAX_DURATION, parse_one_peer
from p2pmods.config.values.machine_labels import MAX_NAME_LENGTH
from p2pmods.config.values.private_lists import MAX_LIST_LENGTH
from p2pmods.config.values.values import PUBLIC_SWARM, Address
from p2pmods.go.gomod.h1 import GoSum
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.alarm_commands import clear_alarms, list_alarms, show_alarm
from p2pmods.node.control.last_copy_report import last_copy_report
from p2pmods.node.control.refusal_report import refusals_report
from p2pmods.node.control.request_body import invalid_field, parse_module, rejecting_value_errors
from p2pmods.node.control.route_table import ControlRequest, UnknownResource, route
from p2pmods.node.control.store_reports import held_report, refused_report, why_report
from p2pmods.node.control.team_commands import edit_team
from p2pmods.node.control.withheld_notices import describe_cause
from p2pmods.protocol.membership.messages import MAX_REVOKED

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.base.reports.alarms import AlarmReport, AlarmsReport, ClearReport
    from p2pmods.base.reports.dashboard import RefusedReport
    from p2pmods.base.reports.last_copies import LastCopiesReport, LeaveReport
    from p2pmods.base.reports.mesh import InviteReport, JoinReport, NearbyResponse, SwarmReport, SwarmsReport
    from p2pmods.base.reports.modules import CleanReport, RemovalReport, SearchReport, VerifyReport, WhyReport
    from p2pmods.base.reports.projects import ProjectsReport, VanishedReport
    from p2pmods.base.reports.refusals import RefusalsReport
    from p2pmods.base.reports.rotation import RotationReport
    from p2pmods.base.reports.status import StatusReport
    from p2pmods.base.reports.team import TeamReport
    from p2pmods.mesh.team.administration import Administration
    from p2pmods.node.control.store_commands import StoreCommands


class SwarmControl(Protocol):
    """The operations on a node's swarms that commands need. `p2pmods.node.swarms` implements them."""

    @property
    def problem(self) -> str | None: ...  # why the node is in none of its saved swarms, if that is so

    def report(self) -> list[SwarmReport]:
        """Return `swarms` of `status --json`."""

    async def wait_for_policies(self) -> None:
        """Wait briefly for each team's policy that is unknown."""

    def patterns(self) -> str:
        """Return the private patterns that all these swarms share, separated by commas."""

    def pattern_warnings(self, name: str) -> list[str]:
        """Return a warning for each reason why some patterns of the team `name` are not shared with it."""

    async def join(self, swarm: PrivateSwarm) -> list[str]:
        """Join the swarm, and return the addresses at which teammates can reach this node. Raises UserError."""

    async def join_public(self) -> list[str]:
        """Rejoin the public swarm, and return the addresses at which peers can reach this node. Raises UserError."""

    def nearby(self) -> NearbyResponse:
        """Describe the state of `p2pmods nearby`."""

    async def start_nearby(self, seconds: float | None, address: Address | None) -> None:
        """Join the public swarm on this network, unless the node is in it permanently. Raises UserError."""

    async def stop_nearby(self) -> None:
        """Undo `start_nearby`. Raises UserError."""

    async def leave(self, name: str, *, is_uninstalling: bool = False) -> bool:
        """Leave the swarm. Return False if the node was not in it. Raises UserError."""

    def invite_for(self, name: str) -> PrivateSwarm | None:
        """Return the team's secret and addresses for an invite, or None if the node is not in that team."""

    async def add_routes(self, report: TeamReport) -> None:
        """Add the routes of the members to the result of `team_report`."""

    async def team_report(self, name: str) -> TeamReport | None:
        """Return the members, invites and policy of a team, or None if the node is not in it."""

    def administration(self, name: str) -> Administration:
        """Return the edits to the document of a team. Raises UserError."""

    async def rotate(self, name: str, prefixes: Sequence[str], *, is_online_only: bool) -> RotationReport:
        """Change the team's secret, and revoke the members with these names or ID prefixes. Raises UserError.

        The other members that are offline get the secret when they return, unless `is_online_only` is set.
        """


class CommandTarget(Protocol):
    """What a command operates on: a running node, or the data directory of a stopped one."""

    @property
    def commands(self) -> StoreCommands: ...

    @property
    def swarms(self) -> SwarmControl: ...


@route("GET", "status", allows_dashboard=True)
async def _status(node: CommandTarget, _request: ControlRequest) -> StatusReport:
    await node.commands.count_held()
    build_cache = await trio.to_thread.run_sync(node.commands.compiled.status)
    report = node.commands.status()
    if build_cache is not None:
        report["build_cache"] = build_cache
    return report


@route("GET", "why", allows_dashboard=True)
async def _why(node: CommandTarget, request: ControlRequest) -> WhyReport:
    module = parse_module(f"{request.query.get('module', '')}@{request.query.get('version', '')}")
    # The cooldown looks the version up in the checksum database.
    cooldown = None if node.commands.is_withheld(module.path) else await node.commands.cooldown_report(module)
    reports = node.commands.projects
    active = await trio.to_thread.run_sync(lambda: users_of(module, reports.projects.all()))
    resting = await trio.to_thread.run_sync(users_of, module, reports.projects.resting())
    team = None if reports.team is None else await trio.to_thread.run_sync(reports.team.team_use, module)
    vanished = (await trio.to_thread.run_sync(reports.vanished, [module]))["versions"]
    build = partial(why_report, node.commands.store, module, cooldown, is_needed=bool(team or vanished))
    report = await trio.to_thread.run_sync(build)
    if report is None:
        raise UnknownResource(f"{module} is not in the cache")
    report["projects"] = [place["directory"] for place in active]
    report["resting"] = [place["directory"] for place in resting]
    report["used_by"] = used_by(active, resting)
    report["team"] = team
    with suppress(StoreError):  # The other keys do not depend on the record of last needs.
        report["protected"] = await trio.to_thread.run_sync(reports.last_copies.protections, {f"{module}.zip"})
    report["vanished"] = vanished[0] if vanished else None
    report["private"] = node.commands.is_private(module.path)
    is_withheld = reports.is_withheld(module.path)
    report["withheld"] = describe_cause(reports.withheld_reason(module.path)) if is_withheld else None
    if compiled := await trio.to_thread.run_sync(node.commands.compiled.find, str(module)):
        report["compiled"] = compiled
    return report


@route("GET", "held", allows_dashboard=True)
async def _search(node: CommandTarget, request: ControlRequest) -> SearchReport:
    store, text = node.commands.store, request.query.get("text", "")
    report = await trio.to_thread.run_sync(held_report, store, text, node.commands.is_private)
    if compiled := await trio.to_thread.run_sync(node.commands.compiled.find, text):
        report["compiled"] = compiled
    return report


@route("GET", "refused", allows_dashboard=True)
async def _refused(node: CommandTarget, _request: ControlRequest) -> RefusedReport:
    return await trio.to_thread.run_sync(refused_report, node.commands.store)


@route("GET", "last-copies")
async def _last_copies(node: CommandTarget, request: ControlRequest) -> LastCopiesReport:
    return await trio.to_thread.run_sync(last_copy_report, node.commands, request.query.get("team") or None)


@route("POST", "refusals")
async def _refusals(node: CommandTarget, request: ControlRequest) -> RefusalsReport:
    modules = await request.body.modules()
    if len(patterns := request.body.field("patterns", str, "")) > MAX_LIST_LENGTH:
        raise invalid_field("patterns", f"at most {MAX_LIST_LENGTH} characters long")
    projects = node.commands.projects.projects if request.body.flag("projects") else None
    return await trio.to_thread.run_sync(refusals_report, node.commands.store, modules, Patterns(patterns), projects)


@route("GET", "projects", allows_dashboard=True)
async def _projects(node: CommandTarget, request: ControlRequest) -> ProjectsReport:
    return await trio.to_thread.run_sync(node.commands.projects.report, request.query.get("proxies", ""))


@route("POST", "vanished")
async def _vanished(node: CommandTarget, request: ControlRequest) -> VanishedReport:
    return await trio.to_thread.run_sync(node.commands.projects.vanished, await request.body.modules())


@route("POST", "projects")
async def _edit_projects(node: CommandTarget, request: ControlRequest) -> object:
    """Add or remove a project at the user's request, or record that a command has used one."""
    body = request.body
    projects = node.commands.projects.projects
    directory = body.absolute_path("project")
    if (action := body.get("action")) not in ("add", "remove", "use"):
        raise invalid_field("action", "add, remove or use")
    if action == "remove":
        forgotten = await trio.to_thread.run_sync(node.commands.projects.last_copies.forgotten)
        return {"removed": await node.commands.in_project_thread(partial(projects.remove, directory, forgotten))}
    private = body.private_lists()
    if node.commands.privacy is not None:
        private = node.commands.privacy.with_order(private, body.goproxy())
        if action == "add":
            private = node.commands.privacy.with_lasting_order(private)
    settings = BuildSettings(private, body.toolchain())
    sums = await body.go_sum() or GoSum({})
    mode = body.build_mode()
    selected = await body.modules("selected", default=[])
    needs = await node.commands.in_project_thread(partial(reported_needs, directory, mode, sums, selected))
    if node.commands.privacy is not None and settings.private:
        await trio.to_thread.run_sync(node.commands.privacy.remember, settings.private)
    record = partial(projects.add, is_local=body.flag("local")) if action == "add" else projects.use
    await node.commands.in_project_thread(partial(record, directory, settings, needs, mode))
    return {"project": directory}


@route("GET", "alarms", allows_dashboard=True)
async def _alarms(node: CommandTarget, request: ControlRequest) -> AlarmReport | AlarmsReport:
    store, frozen = node.commands.store, node.commands.frozen()
    if "id" in request.query:
        return await trio.to_thread.run_sync(partial(show_alarm, store, request.query["id"], frozen=frozen))
    return await trio.to_thread.run_sync(partial(list_alarms, store, frozen=frozen))


@route("POST", "clear")
async def _clear(node: CommandTarget, request: ControlRequest) -> ClearReport:
    names = request.body.entries("alarms")
    clear = partial(clear_alarms, node.commands.store, map(str, names), frozen=node.commands.frozen())
    return await trio.to_thread.run_sync(clear)


@route("POST", "verify")
async def _verify(node: CommandTarget, request: ControlRequest) -> VerifyReport:
    parts = node.commands.verify(None if request.body.flag("all") else await request.body.modules())
    checked, bad = 0, []
    while (part := await trio.to_thread.run_sync(next, parts, None)) is not None:
        checked += part[0]
        bad += part[1]
    return {"checked": checked, "bad": bad}


@route("POST", "rm")
async def _remove(node: CommandTarget, request: ControlRequest) -> RemovalReport:
    """Remove and block module versions. Those that are not cached are blocked too, but are reported as `missing`.

    A denied version counts as removed, because it may be on its way here or in the bucket. A repeated block gets a
    new date, so that it outranks the `get` of a parallel job that has not been merged yet.
    """
    report: RemovalReport = {"removed": [], "missing": [], "blocked": []}
    local_files = node.commands.local_files
    for module in await request.body.modules():
        states = {mark.state for mark in node.commands.store.marks(module)}
        is_known = MarkState.DENIED in states or await trio.to_thread.run_sync(local_files.has_version, module)
        has_files = await trio.to_thread.run_sync(node.commands.store.kept.has_any_file, module)
        is_removed = has_files or (is_known and MarkState.REMOVED not in states)
        await trio.to_thread.run_sync(node.commands.store.remove, module)
        (report["removed"] if is_removed else report["missing"]).append(str(module))
        report["blocked"].append(str(module))
    if node.commands.bucket_url is not None:
        report["bucket"] = node.commands.bucket_url
    return report


@route("POST", "clean")
async def _clean(node: CommandTarget, _request: ControlRequest) -> CleanReport:
    from p2pmods.node.control.cleaning import (
        clean,  # Imported late, because a temporary node never loads replication.
    )

    return await trio.to_thread.run_sync(clean, node.commands)


@route("POST", "allow")
async def _allow(node: CommandTarget, request: ControlRequest) -> object:
    """Unblock module versions that were removed, because the user wants them again."""
    modules = await request.body.modules()
    return await trio.to_thread.run_sync(
        lambda: {"allowed": [str(module) for module in modules if node.commands.store.lift_tombstone(module)]}
    )


@route("GET", "swarms")
async def _swarms(node: CommandTarget, request: ControlRequest) -> InviteReport | SwarmsReport:
    if request.rest:
        found = node.swarms.invite_for(request.rest)
        return {"swarm": None if found is None else found.to_json(), "problem": node.swarms.problem}
    if request.query.get("wait") == "policy":
        await node.swarms.wait_for_policies()
    return {"swarms": node.swarms.report(), "patterns": node.swarms.patterns()}


@route("POST", "swarms")
async def _join(node: CommandTarget, request: ControlRequest) -> JoinReport:
    if request.body == {"name": PUBLIC_SWARM.name}:
        return {"addresses": await node.swarms.join_public(), "problem": node.swarms.problem, "notes": []}
    with rejecting_value_errors():
        swarm = PrivateSwarm.from_json(request.body)
    addresses = await node.swarms.join(swarm)
    return {"addresses": addresses, "problem": node.swarms.problem, "notes": node.swarms.pattern_warnings(swarm.name)}


@route("DELETE", "swarms")
async def _leave(node: CommandTarget, request: ControlRequest) -> LeaveReport:
    if "copies" in request.query and node.commands.depart is not None:
        return await node.commands.depart(request.rest)
    return {"left": await node.swarms.leave(request.rest, is_uninstalling="uninstall" in request.query)}


@route("GET", "nearby")
async def _nearby(node: CommandTarget, _request: ControlRequest) -> NearbyResponse:
    await trio.lowlevel.checkpoint()
    return node.swarms.nearby()


@route("POST", "nearby")
async def _start_nearby(node: CommandTarget, request: ControlRequest) -> NearbyResponse:
    seconds, text = request.body.get("seconds"), request.body.get("address")
    if seconds is not None and not (isinstance(seconds, int | float) and 1 <= seconds <= MAX_DURATION):
        raise invalid_field("seconds", f"a number from 1 to {MAX_DURATION:.0f}, or null")
    with rejecting_value_errors():
        address = None if text is None else parse_one_peer(text)
    await node.swarms.start_nearby(seconds, address)
    return node.swarms.nearby()


@route("DELETE", "nearby")
async def _stop_nearby(node: CommandTarget, _request: ControlRequest) -> NearbyResponse:
    await node.swarms.stop_nearby()
    return node.swarms.nearby()


@route("GET", "teams", allows_dashboard=True)
async def _teams(node: CommandTarget, request: ControlRequest) -> TeamReport | dict[str, list[TeamReport]]:
    if not request.rest:
        reports = [await node.swarms.team_report(swarm["name"]) for swarm in node.swarms.report()]
        found = list(filter(None, reports))
        for item in found:
            del item["policy_text"]  # The dashboard polls this list.
        return {"teams": found}
    if (report := await node.swarms.team_report(request.rest)) is None:
        raise UserError(f"this node is not in a team named {printable(request.rest)}")
    if "routes" in request.query:
        await node.swarms.add_routes(report)
    return report


@route("POST", "teams")
async def _edit_team(node: CommandTarget, request: ControlRequest) -> object:
    return await edit_team(node.swarms.administration(request.rest), node.commands.projects, request.body)


@route("POST", "rotate")
async def _rotate(node: CommandTarget, request: ControlRequest) -> RotationReport:
    without = request.body.get("without")
    prefixes = without if isinstance(without, list) else [] if without is None else [without]
    if len(prefixes) > MAX_REVOKED or not all(isinstance(p, str) and 0 < len(p) <= MAX_NAME_LENGTH for p in prefixes):
        raise invalid_field("without", f"a name or a node ID, a list of up to {MAX_REVOKED}, or null")
    is_online_only = request.body.field("online_only", bool, False)
    return await node.swarms.rotate(request.rest, prefixes, is_online_only=is_online_only)

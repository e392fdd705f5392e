"""The table of commands that work with or without a running node.

A node serves them under `/-/api/v1/`. If no node is running, `p2pmods.cli.client.stopped_node` calls the same
functions on the data directory. Each command returns a JSON value, and may raise UserError, BadRequest or StoreError.
"""

from __future__ import annotations

import json
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final, Protocol

import trio

from p2pmods.base.errors import BadRequest, InvalidPath, InvalidVersion, MalformedData, UserError, printable
from p2pmods.builds.buildcache.report import build_cache_status, who_compiled
from p2pmods.builds.projects.registry import BuildSettings, Needs
from p2pmods.config.joined_swarms import PrivateSwarm
from p2pmods.config.machine_labels import MAX_NAME_LENGTH
from p2pmods.config.policy.marks import MarkState
from p2pmods.config.private_lists import MAX_LIST_LENGTH, PrivateLists
from p2pmods.config.values import PUBLIC_SWARM
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gomod.h1 import GoSum, parse_go_sum
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.alarm_commands import clear_alarms, list_alarms, show_alarm
from p2pmods.node.control.refusal_report import refusals_report
from p2pmods.node.control.store_reports import held_report, refused_report, why_report
from p2pmods.node.control.team_commands import edit_team
from p2pmods.protocol.membership.messages import MAX_REVOKED

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from p2pmods.base.reports.alarms import AlarmReport, AlarmsReport, ClearReport
    from p2pmods.base.reports.dashboard import RefusedReport
    from p2pmods.base.reports.mesh import InviteReport, JoinReport, SwarmReport, SwarmsReport
    from p2pmods.base.reports.modules import CleanReport, RemovalReport, SearchReport, VerifyReport, WhyReport
    from p2pmods.base.reports.projects import ProjectsReport
    from p2pmods.base.reports.refusals import RefusalsReport
    from p2pmods.base.reports.rotation import RotationReport
    from p2pmods.base.reports.status import StatusReport
    from p2pmods.base.reports.team import TeamReport
    from p2pmods.mesh.team.administration import Administration
    from p2pmods.node.control.store_commands import StoreCommands

MAX_MODULES: Final = 100_000  # in one request
MAX_PATTERN_LISTS: Final = 10  # lists of private patterns in one request
MAX_TOOLCHAIN_LENGTH: Final = 200  # characters in a GOTOOLCHAIN


class SwarmControl(Protocol):
    """The operations on a node's swarms that commands need. `p2pmods.node.swarms` implements them."""

    problem: str | None  # why the node is in none of its saved swarms, if that is so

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

    async def leave(self, name: str, *, is_uninstalling: bool = False) -> bool:
        """Leave the swarm. Return False if the node was not in it. Raises UserError."""

    def invite_for(self, name: str) -> PrivateSwarm | None:
        """Return the team's secret and addresses for an invite, or None if the node is not in that team."""

    def team_report(self, name: str) -> TeamReport | None:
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


class UnknownModule(UserError):
    """The node knows nothing about the requested module version. The control API responds with 404."""


@dataclass(frozen=True)
class CommandRequest:
    """The arguments of a command. `rest` is the part of the path after the command's name."""

    rest: str
    query: Mapping[str, str]
    content: bytes

    @cached_property
    def body(self) -> dict[str, Any]:
        return parse_body(self.content)


Command = Callable[[CommandTarget, CommandRequest], Awaitable[object]]
COMMANDS: Final[dict[tuple[str, str], Command]] = {}


def command(method: str, name: str) -> Callable[[Command], Command]:
    """Return a decorator that adds a function to COMMANDS under an HTTP method and endpoint name."""
    return lambda function: COMMANDS.setdefault((method, name), function)


@command("GET", "status")
async def _status(node: CommandTarget, _request: CommandRequest) -> StatusReport:
    await node.commands.count_held()
    build_cache = await trio.to_thread.run_sync(build_cache_status, node.commands.store.data)
    report = node.commands.status()
    if build_cache is not None:
        report["build_cache"] = build_cache
    return report


@command("GET", "why")
async def _why(node: CommandTarget, request: CommandRequest) -> WhyReport:
    module = _parse_module(f"{request.query.get('module', '')}@{request.query.get('version', '')}")
    # The cooldown looks the version up in the checksum database.
    cooldown = None if node.commands.is_withheld(module.path) else await node.commands.cooldown_report(module)
    reports = node.commands.projects
    projects, team = await trio.to_thread.run_sync(lambda: (reports.projects.using(module), reports.team_use(module)))
    build = partial(why_report, node.commands.store, module, cooldown, is_needed=team is not None)
    report = await trio.to_thread.run_sync(build)
    if report is None:
        raise UnknownModule(f"{module} is not in the cache")
    report["projects"], report["team"] = projects, team
    report["private"] = node.commands.is_unverifiable(module.path)
    if compiled := await trio.to_thread.run_sync(who_compiled, node.commands.store.data, str(module)):
        report["compiled"] = compiled
    return report


@command("GET", "held")
async def _search(node: CommandTarget, request: CommandRequest) -> SearchReport:
    store, text = node.commands.store, request.query.get("text", "")
    report = await trio.to_thread.run_sync(held_report, store, text, node.commands.privacy)
    if compiled := await trio.to_thread.run_sync(who_compiled, store.data, text):
        report["compiled"] = compiled
    return report


@command("GET", "refused")
async def _refused(node: CommandTarget, _request: CommandRequest) -> RefusedReport:
    return await trio.to_thread.run_sync(refused_report, node.commands.store)


@command("POST", "refusals")
async def _refusals(node: CommandTarget, request: CommandRequest) -> RefusalsReport:
    modules, patterns = await parse_modules(request.body), request.body.get("patterns", "")
    if not isinstance(patterns, str) or len(patterns) > MAX_LIST_LENGTH:
        raise BadRequest('invalid request: "patterns" must be a list of patterns as in GOPRIVATE')
    projects = node.commands.projects.projects if request.body.get("projects") is True else None
    return await trio.to_thread.run_sync(refusals_report, node.commands.store, modules, Patterns(patterns), projects)


@command("GET", "projects")
async def _projects(node: CommandTarget, _request: CommandRequest) -> ProjectsReport:
    return await trio.to_thread.run_sync(node.commands.projects.report)


@command("POST", "projects")
async def _edit_projects(node: CommandTarget, request: CommandRequest) -> object:
    """Add or remove a project at the user's request, or record that a command has used one."""
    body, projects = request.body, node.commands.projects.projects
    action, directory = body.get("action"), body.get("project")
    if action not in ("add", "remove", "use") or not isinstance(directory, str) or not os.path.isabs(directory):  # noqa: PTH117
        raise BadRequest('invalid request: "action" must be add, remove or use, and "project" an absolute path')
    if action == "remove":
        return {"removed": await node.commands.in_project_thread(partial(projects.remove, directory))}
    settings = BuildSettings(parse_private_lists(body), str(body.get("toolchain") or "")[:MAX_TOOLCHAIN_LENGTH])
    sums, selected = await parse_sums(body) or GoSum({}), await parse_modules(body, "selected")
    needs = await trio.to_thread.run_sync(Needs.of, sums, selected)
    if node.commands.privacy is not None and settings.private:
        await trio.to_thread.run_sync(node.commands.privacy.remember, settings.private)
    record = partial(projects.add, is_local=body.get("local") is True) if action == "add" else projects.use
    await node.commands.in_project_thread(partial(record, directory, settings, needs, parse_build_mode(body)))
    return {"project": directory}


@command("GET", "alarms")
async def _alarms(node: CommandTarget, request: CommandRequest) -> AlarmReport | AlarmsReport:
    store, frozen = node.commands.store, node.commands.frozen()
    if "id" in request.query:
        return await trio.to_thread.run_sync(partial(show_alarm, store, request.query["id"], frozen=frozen))
    return await trio.to_thread.run_sync(partial(list_alarms, store, frozen=frozen))


@command("POST", "clear")
async def _clear(node: CommandTarget, request: CommandRequest) -> ClearReport:
    names = request.body.get("alarms")
    if not isinstance(names, list) or len(names) > MAX_MODULES:
        raise BadRequest('invalid request: "alarms" must be a list of alarm IDs')
    clear = partial(clear_alarms, node.commands.store, map(str, names), frozen=node.commands.frozen())
    return await trio.to_thread.run_sync(clear)


@command("POST", "verify")
async def _verify(node: CommandTarget, request: CommandRequest) -> VerifyReport:
    parts = node.commands.verify(None if request.body.get("all") is True else await parse_modules(request.body))
    checked, bad = 0, []
    while (part := await trio.to_thread.run_sync(next, parts, None)) is not None:
        checked += part[0]
        bad += part[1]
    return {"checked": checked, "bad": bad}


@command("POST", "rm")
async def _remove(node: CommandTarget, request: CommandRequest) -> RemovalReport:
    """Remove and block module versions. Those that are not cached are reported as `missing` and not blocked."""
    report: RemovalReport = {"removed": [], "missing": []}
    for module in await parse_modules(request.body):
        is_removed = any(mark.state is MarkState.REMOVED for mark in node.commands.store.marks(module))
        if not is_removed and await trio.to_thread.run_sync(node.commands.local_files.has_version, module):
            await trio.to_thread.run_sync(node.commands.store.remove, module)
            report["removed"].append(str(module))
        else:
            report["missing"].append(str(module))
    if node.commands.bucket_url is not None:
        report["bucket"] = node.commands.bucket_url
    return report


@command("POST", "clean")
async def _clean(node: CommandTarget, _request: CommandRequest) -> CleanReport:
    from p2pmods.node.control.cleaning import (
        clean,  # Imported late, because a temporary node never loads replication.
    )

    teams = list(filter(None, (node.swarms.invite_for(swarm["name"]) for swarm in node.swarms.report())))
    return await trio.to_thread.run_sync(clean, node.commands, teams)


@command("POST", "allow")
async def _allow(node: CommandTarget, request: CommandRequest) -> object:
    """Unblock module versions that were removed, because the user wants them again."""
    store, modules = node.commands.store, await parse_modules(request.body)
    return await trio.to_thread.run_sync(
        lambda: {"allowed": [str(module) for module in modules if store.lift_tombstone(module)]}
    )


@command("GET", "swarms")
async def _swarms(node: CommandTarget, request: CommandRequest) -> InviteReport | SwarmsReport:
    if request.rest:
        found = node.swarms.invite_for(request.rest)
        return {"swarm": None if found is None else found.to_json(), "problem": node.swarms.problem}
    if request.query.get("wait") == "policy":
        await node.swarms.wait_for_policies()
    return {"swarms": node.swarms.report(), "patterns": node.swarms.patterns()}


@command("POST", "swarms")
async def _join(node: CommandTarget, request: CommandRequest) -> JoinReport:
    if request.body == {"name": PUBLIC_SWARM.name}:
        return {"addresses": await node.swarms.join_public(), "problem": node.swarms.problem, "notes": []}
    try:
        swarm = PrivateSwarm.from_json(request.body)
    except ValueError as error:
        raise BadRequest(str(error)) from error
    addresses = await node.swarms.join(swarm)
    return {"addresses": addresses, "problem": node.swarms.problem, "notes": node.swarms.pattern_warnings(swarm.name)}


@command("DELETE", "swarms")
async def _leave(node: CommandTarget, request: CommandRequest) -> object:
    return {"left": await node.swarms.leave(request.rest, is_uninstalling="uninstall" in request.query)}


@command("GET", "teams")
async def _teams(node: CommandTarget, request: CommandRequest) -> TeamReport | dict[str, list[TeamReport]]:
    if not request.rest:
        found = list(filter(None, (node.swarms.team_report(swarm["name"]) for swarm in node.swarms.report())))
        for item in found:
            del item["policy_text"]  # The dashboard polls this list.
        return {"teams": found}
    if (report := node.swarms.team_report(request.rest)) is None:
        raise UserError(f"this node is not in a team named {printable(request.rest)}")
    return report


@command("POST", "teams")
async def _edit_team(node: CommandTarget, request: CommandRequest) -> object:
    return await edit_team(node.swarms.administration(request.rest), node.commands.projects, request.body)


@command("POST", "rotate")
async def _rotate(node: CommandTarget, request: CommandRequest) -> RotationReport:
    without, is_online_only = request.body.get("without"), request.body.get("online_only", False)
    prefixes = without if isinstance(without, list) else [] if without is None else [without]
    if len(prefixes) > MAX_REVOKED or not all(isinstance(p, str) and 0 < len(p) <= MAX_NAME_LENGTH for p in prefixes):
        raise BadRequest(
            f'invalid request: "without" must be a name or a node ID, a list of up to {MAX_REVOKED}, or null'
        )
    if not isinstance(is_online_only, bool):
        raise BadRequest('invalid request: "online_only" must be true or false')
    return await node.swarms.rotate(request.rest, prefixes, is_online_only=is_online_only)


def parse_body(content: bytes) -> dict[str, Any]:
    """Parse a request body that must be a JSON object. Raises BadRequest."""
    try:
        value = json.loads(content)
    except (ValueError, RecursionError) as error:
        raise BadRequest("invalid request: the body must be JSON") from error
    if not isinstance(value, dict):
        raise BadRequest("invalid request: the body must be a JSON object")
    return value


async def parse_modules(body: dict[str, Any], name: str = "modules") -> list[ModuleVersion]:
    """Parse the list of MODULE@VERSION strings in `body[name]`. Raises BadRequest.

    Only the lists `build` and `selected` may be missing.
    """
    names = body.get(name, [] if name in ("build", "selected") else None)
    if not isinstance(names, list) or len(names) > MAX_MODULES:
        raise BadRequest(f'invalid request: "{name}" must be a list of MODULE@VERSION')
    # Parsing MAX_MODULES names takes a second.
    return await trio.to_thread.run_sync(lambda: list(map(_parse_module, names)))


def parse_private_lists(body: dict[str, Any]) -> tuple[PrivateLists, ...]:
    """Parse a command's private patterns in `body`. Raises BadRequest."""
    items, explicit = body.get("private", []), body.get("closed")
    if not isinstance(items, list) or len(items) > MAX_PATTERN_LISTS:
        raise BadRequest('invalid request: "private" must be a list of pattern lists')
    try:
        lists = tuple(map(PrivateLists.from_json, items))
        if explicit:  # "closed" has the patterns in the command's own `private` setting
            lists += (replace(PrivateLists.from_json({"private": explicit}), is_explicit=True),)
    except ValueError as error:
        raise BadRequest(str(error)) from error
    return lists


def parse_build_mode(body: dict[str, Any]) -> BuildMode | None:
    """Parse how the project in `body` is built. An older command does not say. Raises BadRequest."""
    try:
        return None if body.get("mode") is None else BuildMode.from_json(body["mode"])
    except ValueError as error:
        raise BadRequest(f"invalid request: {error}") from error


async def parse_sums(body: dict[str, Any]) -> GoSum | None:
    """Parse the go.sum in `body`, if it has one. Raises BadRequest."""
    try:
        go_sum = body.get("go_sum")
        return None if go_sum is None else await trio.to_thread.run_sync(parse_go_sum, str(go_sum).encode())
    except (MalformedData, UnicodeError) as error:
        raise BadRequest(f"{printable(str(body.get('origin') or 'go.sum'))}: {error}") from error


def _parse_module(name: object) -> ModuleVersion:
    path, at, version = str(name).rpartition("@")
    try:
        if not at:
            raise InvalidPath(str(name), "expected MODULE@VERSION")
        return ModuleVersion(path, version)
    except (InvalidPath, InvalidVersion) as error:
        raise BadRequest(str(error)) from error

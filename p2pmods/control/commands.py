"""The table of commands that work with a running node and without one.

A node answers them below `/-/api/v1/`; where none runs, `cli/client/stopped_node.py` calls the same functions
on the data
directory. Each returns JSON values, and raises UserError, BadRequest and StoreError.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final, Protocol

import trio

from p2pmods.buildcache.report import status_of_builds, who_compiled
from p2pmods.config.joined_swarms import OwnSwarm
from p2pmods.control.alarm_commands import clear_alarms, one_alarm, open_alarms
from p2pmods.control.reports import held_report, refused_report, why_report
from p2pmods.control.store_commands import StoreState, verify_files
from p2pmods.errors import InvalidPath, InvalidVersion, P2pmodsError, UserError
from p2pmods.gomod.module import ModuleVersion
from p2pmods.protocol.identity.key import NODE_ID_SIZE

if TYPE_CHECKING:
    from collections.abc import Mapping

MAX_MODULES: Final = 100_000  # named in one request


class Swarms(Protocol):
    """Those of a node; see `node/swarms.py`."""

    problem: str | None  # why it is a member of none, though they are kept

    def report(self) -> list[dict[str, Any]]:
        """`swarms` of `status --json`."""

    def patterns(self) -> str:
        """The patterns of all private paths that members of these swarms share, with commas between them."""

    def notes(self, name: str) -> list[str]:
        """Why some patterns of the swarm `name` share nothing."""

    async def join(self, swarm: OwnSwarm) -> list[str]:
        """Returns this node's addresses for the members. Raises UserError."""

    async def leave(self, name: str) -> bool:
        """False when the node was not in it. Raises UserError."""

    def find(self, name: str) -> OwnSwarm | None:
        """The swarm as an invitation has it; None when the node is not in it."""

    async def rotate(self, name: str, without: str | None) -> tuple[str | None, dict[str, str | None]]:
        """Change its secret, and put out the member whose id begins with `without`.

        Returns that member, and for each of the others why it does not know the secret. Raises UserError.
        """


class BadRequest(P2pmodsError):
    """The request does not fit the control API; the text says what is expected."""


class Subject(Protocol):
    """What commands work on."""

    @property
    def held(self) -> StoreState: ...

    @property
    def swarms(self) -> Swarms: ...


class Unknown(UserError):
    """Nothing is known of what was asked for: status 404."""


@dataclass(frozen=True)
class Asked:
    """`rest` is what follows the command's name in the path."""

    rest: str
    query: Mapping[str, str]
    content: bytes

    @cached_property
    def body(self) -> dict[str, Any]:
        return parse_body(self.content)


Command = Callable[[Subject, Asked], Awaitable[object]]
COMMANDS: Final[dict[tuple[str, str], Command]] = {}


def command(method: str, name: str) -> Callable[[Command], Command]:
    return lambda function: COMMANDS.setdefault((method, name), function)


@command("GET", "status")
async def _status(node: Subject, _asked: Asked) -> object:
    await node.held.count_held()
    builds = await trio.to_thread.run_sync(status_of_builds, node.held.store.data)
    return {**node.held.status(), **builds}


@command("GET", "why")
async def _why(node: Subject, asked: Asked) -> object:
    module = _module(f"{asked.query.get('module', '')}@{asked.query.get('version', '')}")
    report = await trio.to_thread.run_sync(why_report, node.held.store, module, await node.held.held_back(module))
    if report is None:
        raise Unknown(f"{module} is not in the cache")
    compiled = await trio.to_thread.run_sync(who_compiled, node.held.store.data, str(module))
    return {**report, "private": not node.held.is_public(module.path), **compiled}


@command("GET", "held")
async def _search(node: Subject, asked: Asked) -> object:
    store, text = node.held.store, asked.query.get("text", "")
    return await trio.to_thread.run_sync(lambda: {**held_report(store, text), **who_compiled(store.data, text)})


@command("GET", "refused")
async def _refused(node: Subject, _asked: Asked) -> object:
    return await trio.to_thread.run_sync(refused_report, node.held.store)


@command("GET", "alarms")
async def _alarms(node: Subject, asked: Asked) -> object:
    store, frozen = node.held.store, node.held.frozen()
    if "id" in asked.query:
        return await trio.to_thread.run_sync(partial(one_alarm, store, asked.query["id"], frozen=frozen))
    return await trio.to_thread.run_sync(partial(open_alarms, store, frozen=frozen))


@command("POST", "clear")
async def _clear(node: Subject, asked: Asked) -> object:
    names = asked.body.get("alarms")
    if not isinstance(names, list) or len(names) > MAX_MODULES:
        raise BadRequest('invalid request: "alarms" must be a list of alarm IDs')
    clear = partial(clear_alarms, node.held.store, map(str, names), frozen=node.held.frozen())
    return await trio.to_thread.run_sync(clear)


@command("POST", "verify")
async def _verify(node: Subject, asked: Asked) -> object:
    parts = verify_files(node.held.store, None if asked.body.get("all") is True else await modules_of(asked.body))
    checked, bad = 0, []
    while (part := await trio.to_thread.run_sync(next, parts, None)) is not None:
        checked += part[0]
        bad += part[1]
    return {"checked": checked, "bad": bad}


@command("POST", "rm")
async def _remove(node: Subject, asked: Asked) -> object:
    """`missing` were not held, and get no tombstone."""
    report: dict[str, list[str]] = {"removed": [], "missing": []}
    for module in await modules_of(asked.body):
        if kinds := await trio.to_thread.run_sync(node.held.holdings.kinds_of, module):
            await trio.to_thread.run_sync(node.held.store.remove, module)
        report["removed" if kinds else "missing"].append(str(module))
    return report


@command("POST", "allow")
async def _allow(node: Subject, asked: Asked) -> object:
    """Remove the tombstones of these: the user wants them again."""
    store, modules = node.held.store, await modules_of(asked.body)
    return await trio.to_thread.run_sync(lambda: {"allowed": [str(one) for one in modules if store.allow(one)]})


@command("GET", "swarms")
async def _swarms(node: Subject, asked: Asked) -> object:
    if asked.rest:
        found = node.swarms.find(asked.rest)
        return {"swarm": found and found.to_json(), "problem": node.swarms.problem}
    return {"swarms": node.swarms.report(), "patterns": node.swarms.patterns()}


@command("POST", "swarms")
async def _join(node: Subject, asked: Asked) -> object:
    try:
        swarm = OwnSwarm.from_json(asked.body)
    except ValueError as error:
        raise BadRequest(str(error)) from error
    addresses = await node.swarms.join(swarm)
    return {"addresses": addresses, "problem": node.swarms.problem, "notes": node.swarms.notes(swarm.name)}


@command("DELETE", "swarms")
async def _leave(node: Subject, asked: Asked) -> object:
    return {"left": await node.swarms.leave(asked.rest)}


@command("POST", "rotate")
async def _rotate(node: Subject, asked: Asked) -> object:
    without = asked.body.get("without")
    if not isinstance(without, str | None) or (without is not None and not 0 < len(without) <= NODE_ID_SIZE):
        raise BadRequest('invalid request: "without" must be a node ID, a prefix of one, or null')
    out, told = await node.swarms.rotate(asked.rest, without)
    return {"out": out, "told": told}


def parse_body(content: bytes) -> dict[str, Any]:
    try:
        value = json.loads(content)
    except (ValueError, RecursionError) as error:
        raise BadRequest("invalid request: the body must be JSON") from error
    if not isinstance(value, dict):
        raise BadRequest("invalid request: the body must be a JSON object")
    return value


async def modules_of(body: dict[str, Any], name: str = "modules") -> list[ModuleVersion]:
    names = body.get(name, [] if name in ("build", "selected") else None)
    if not isinstance(names, list) or len(names) > MAX_MODULES:
        raise BadRequest(f'invalid request: "{name}" must be a list of MODULE@VERSION')
    return await trio.to_thread.run_sync(lambda: list(map(_module, names)))  # takes a second for MAX_MODULES


def _module(name: object) -> ModuleVersion:
    path, at, version = str(name).rpartition("@")
    try:
        if not at:
            raise InvalidPath(str(name), "expected MODULE@VERSION")
        return ModuleVersion(path, version)
    except (InvalidPath, InvalidVersion) as error:
        raise BadRequest(str(error)) from error

"""Routes that fetch, verify, locate or import files, for `p2pmods get`, `check` and `import`."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.base.concurrency.request_context import offline_command
from p2pmods.base.errors import printable
from p2pmods.base.httpd.message import Response
from p2pmods.builds.sessions.session import Access
from p2pmods.node.api.module_proxy_responses import NO_STORE
from p2pmods.node.control.get_and_check import parse_file_key
from p2pmods.node.control.importing import ImportJob
from p2pmods.node.control.request_body import Body, invalid_field
from p2pmods.node.control.route_table import ControlRequest, route

if TYPE_CHECKING:
    from p2pmods.base.reports.modules import ImportPlanReport, ImportReport, LocationsReport, ProveReport
    from p2pmods.builds.sessions.session import Session
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.node.api.endpoints.services import NodeServices

MAX_IMPORT_FILES: Final = 1000  # in one request, because all of them are read before the response


@route("POST", "prove")
async def _prove(node: NodeServices, request: ControlRequest) -> ProveReport:
    with offline_command(request.body.flag("offline")):
        report = await node.file_commands.prove(await request.body.modules(), node.limits.proof_timeout)
    await node.commands.wait_written(node.limits.write_behind_timeout)  # A file:// reader needs the records.
    return report


@route("POST", "check")
async def _check(node: NodeServices, request: ControlRequest) -> LocationsReport:
    keys = request.body.entries("keys")
    toolchain = request.body.optional("toolchain", str)
    await trio.to_thread.run_sync(_record_requests, node, keys)
    session = node.sessions.session(str(request.body.get("session")))
    if session is not None and session.project:
        await trio.to_thread.run_sync(node.path_review.suspect_related, session.project, _paths(keys))
    is_withheld = partial(node.privacy.may_be_on_earlier_proxy, session.private if session else ())
    return await node.file_commands.locate(
        keys, toolchain, session.listed_h1 if session else lambda _: None, is_withheld
    )


@route("POST", "take")
async def _skip_cached(node: NodeServices, request: ControlRequest) -> object:
    """Count the cached files as served, and return the others as `left`, for the client to request."""
    _, _, remaining = await _count_cached(node, request.body)
    return {"left": [item for item, _ in remaining]}


@route("POST", "fetch")
async def _fetch(node: NodeServices, request: ControlRequest) -> Response:
    """Bring the files into the cache, and stream one line of JSON for each."""
    session, cached, remaining = await _count_cached(node, request.body)
    wanted = dict.fromkeys(key for _, key in remaining if key is not None)
    access = Access(replace(session, prefetch_plan=None), strict=True)
    node.privacy.evidence.record_confirmed({key.module.path for key in cached if access.downloads_as_public(key)})
    lines = node.bulk_fetch(access, wanted, cached)
    return Response(200, [("Content-Type", "application/jsonl"), NO_STORE], lines)


@route("POST", "import")
async def _import(node: NodeServices, request: ControlRequest) -> ImportReport:
    with offline_command(request.body.flag("offline")):
        results = await node.importer.import_files(*_parse_import(request.body))
    return {"files": [(str(result.key), result.outcome.value, result.size, result.reason) for result in results]}


@route("POST", "import-plan")
async def _plan_import(node: NodeServices, request: ControlRequest) -> ImportPlanReport:
    with offline_command(request.body.flag("offline")):
        return await node.importer.plan(*_parse_import(request.body))


async def _count_cached(
    node: NodeServices, body: Body
) -> tuple[Session, list[FileKey], list[tuple[Any, FileKey | None]]]:
    """Return the request's session, and the result of `FileCommands.count_cached_as_served` for its files."""
    files = body.entries("files")
    if (session := node.sessions.session(str(body.get("session")))) is None:
        raise invalid_field("session", "an open session")
    if session.project:
        await trio.to_thread.run_sync(node.path_review.keep_private, session.project, _paths(files), session.private)
    await trio.to_thread.run_sync(_record_requests, node, files)
    return session, *await node.file_commands.count_cached_as_served(files, session.accept)


def _record_requests(node: NodeServices, files: list[Any]) -> None:
    """Record the module paths as requested by a client, as the module proxy does."""
    for path in dict.fromkeys(_paths(files)):
        node.privacy.record_request(path)


def _paths(files: list[Any]) -> list[str]:
    return [str(item[0]) for item in files if isinstance(item, list) and item]


def _parse_import(body: Body) -> tuple[ImportJob, list[FileKey]]:
    directory = body.absolute_path("directory")
    keys = list(map(parse_file_key, body.entries("files", MAX_IMPORT_FILES)))
    if None in keys:
        raise invalid_field("files", "a list of [PATH, VERSION, KIND]")
    source = printable(str(body.get("source", directory)), 500)
    job = ImportJob(Path(directory), source, trusts_private=body.flag("trust_private"))
    return job, [key for key in keys if key is not None]

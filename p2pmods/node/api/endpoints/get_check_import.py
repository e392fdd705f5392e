"""Endpoints that fetch, verify, locate or import files, for `p2pmods get`, `check` and `import`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.base.concurrency.request_context import offline_command
from p2pmods.base.errors import BadRequest, printable
from p2pmods.base.httpd.message import Response
from p2pmods.builds.projects.sessions import Access
from p2pmods.node.api.endpoints.endpoint import Endpoint
from p2pmods.node.api.module_proxy_responses import NO_STORE
from p2pmods.node.control.commands import MAX_MODULES, parse_body, parse_modules
from p2pmods.node.control.get_and_check import parse_file_key
from p2pmods.node.control.importing import ImportJob
from p2pmods.sources.upstream.proxy.client_env import parse_environ

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from p2pmods.base.httpd.message import Request
    from p2pmods.base.reports.modules import ImportPlanReport, ImportReport, LocationsReport, ProveReport
    from p2pmods.base.reports.sessions import CompiledCounts
    from p2pmods.builds.projects.build_watcher import BuildWatcher
    from p2pmods.builds.projects.sessions import Session, SessionRegistry
    from p2pmods.config.privacy import Privacy
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.node.api.bulk_fetch import BulkFetch
    from p2pmods.node.api.limits import ApiLimits
    from p2pmods.node.control.get_and_check import FileCommands
    from p2pmods.node.control.importing import Importer

MAX_IMPORT_FILES: Final = 1000  # in one request, because all of them are read before the response
_FILE_LIST: Final = "a list of [PATH, VERSION, KIND]"


class FileEndpoints:
    """The handlers that work on lists of files.

    `bulk_fetch` starts a `BulkFetch`, given the access, the files to fetch and the files that are already cached.
    """

    def __init__(
        self,
        file_commands: FileCommands,
        importer: Importer,
        build_watcher: BuildWatcher,
        sessions: SessionRegistry,
        privacy: Privacy,
        bulk_fetch: Callable[[Access, Collection[FileKey], Collection[FileKey]], BulkFetch],
        limits: ApiLimits,
    ) -> None:
        self._file_commands = file_commands
        self._importer = importer
        self._build_watcher = build_watcher
        self._sessions = sessions
        self._privacy = privacy
        self._bulk_fetch = bulk_fetch
        self._limits = limits

    def endpoints(self) -> list[Endpoint]:
        return [
            Endpoint("POST", "prove", self._prove),
            Endpoint("POST", "check", self._check),
            Endpoint("POST", "take", self._skip_cached),
            Endpoint("POST", "fetch", self._fetch),
            Endpoint("POST", "import", self._import),
            Endpoint("POST", "import-plan", self._plan_import),
            Endpoint("POST", "compiled", self._download_packages),
        ]

    async def _prove(self, request: Request, _rest: str) -> ProveReport:
        body = parse_body(request.body)
        with offline_command(body.get("offline") is True):
            return await self._file_commands.prove(await parse_modules(body), self._limits.proof_timeout)

    async def _check(self, request: Request, _rest: str) -> LocationsReport:
        body = parse_body(request.body)
        keys, toolchain = body.get("keys"), body.get("toolchain")
        if not isinstance(keys, list) or len(keys) > MAX_MODULES or not isinstance(toolchain, str | None):
            raise BadRequest(f'invalid request: "keys" must be {_FILE_LIST}, and "toolchain" a string or null')
        await trio.to_thread.run_sync(self._record_requests, keys)
        session = self._sessions.session(str(body.get("session")))
        return await self._file_commands.locate(keys, toolchain, session.listed_h1 if session else lambda _: None)

    async def _skip_cached(self, request: Request, _rest: str) -> object:
        """Count the cached files as served, and return the others as `left`, for the client to request."""
        _, _, remaining = await self._count_cached(request)
        return {"left": [item for item, _ in remaining]}

    async def _fetch(self, request: Request, _rest: str) -> Response:
        """Bring the files into the cache, and stream one line of JSON for each."""
        session, cached, remaining = await self._count_cached(request)
        wanted = dict.fromkeys(key for _, key in remaining if key is not None)
        lines = self._bulk_fetch(Access(replace(session, prefetch_plan=None), strict=True), wanted, cached)
        return Response(200, [("Content-Type", "application/jsonl"), NO_STORE], lines)

    async def _count_cached(
        self, request: Request
    ) -> tuple[Session, list[FileKey], list[tuple[Any, FileKey | None]]]:
        """Return the request's session, and the result of `FileCommands.count_cached_as_served` for its files."""
        body = parse_body(request.body)
        files, session = body.get("files"), self._sessions.session(str(body.get("session")))
        if not isinstance(files, list) or len(files) > MAX_MODULES or session is None:
            raise BadRequest(f'invalid request: "session" must be an open session, and "files" {_FILE_LIST}')
        await trio.to_thread.run_sync(self._record_requests, files)
        return session, *await self._file_commands.count_cached_as_served(files, session.accept)

    def _record_requests(self, files: list[Any]) -> None:
        """Record the module paths as requested by a client, as the module proxy does."""
        for path in dict.fromkeys(str(item[0]) for item in files if isinstance(item, list) and item):
            self._privacy.record_request(path)

    async def _import(self, request: Request, _rest: str) -> ImportReport:
        body = parse_body(request.body)
        with offline_command(body.get("offline") is True):
            results = await self._importer.import_files(*_parse_import(body))
        return {"files": [(str(result.key), result.outcome.value, result.size, result.reason) for result in results]}

    async def _plan_import(self, request: Request, _rest: str) -> ImportPlanReport:
        body = parse_body(request.body)
        with offline_command(body.get("offline") is True):
            return await self._importer.plan(*_parse_import(body))

    async def _download_packages(self, request: Request, _rest: str) -> CompiledCounts:
        body = parse_body(request.body)
        try:
            go, directory = (Path(str(body.get(name))) for name in ("go", "directory"))
            if not (go.is_absolute() and directory.is_absolute()):
                raise ValueError('invalid request: "go" and "directory" must be absolute paths')
            environ = parse_environ(body.get("environ"))
        except ValueError as error:
            raise BadRequest(str(error)) from error
        return await self._build_watcher.download_packages(go, directory, environ)


def _parse_import(body: dict[str, Any]) -> tuple[ImportJob, list[FileKey]]:
    directory, files = body.get("directory"), body.get("files")
    keys = list(map(parse_file_key, files)) if isinstance(files, list) and len(files) <= MAX_IMPORT_FILES else [None]
    if not isinstance(directory, str) or not Path(directory).is_absolute() or None in keys:
        raise BadRequest(f'invalid request: "directory" must be an absolute path, and "files" {_FILE_LIST}')
    source = printable(str(body.get("source", directory)), 500)
    job = ImportJob(Path(directory), source, trusts_private=body.get("trust_private") is True)
    return job, [key for key in keys if key is not None]

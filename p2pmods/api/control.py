"""The endpoints under `/-/`: the health check, the metrics and the control API that `p2pmods` commands call."""

from __future__ import annotations

import hmac
import json
from dataclasses import replace
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import parse_qs

import trio

from p2pmods.api.dashboard import DashboardKeys
from p2pmods.api.sessions import Access
from p2pmods.concurrency.request_context import offline_command
from p2pmods.config.private_lists import PrivateLists
from p2pmods.control.alarm_commands import NoSuchAlarm
from p2pmods.control.commands import (
    COMMANDS,
    MAX_MODULES,
    BadRequest,
    Command,
    CommandRequest,
    SwarmControl,
    UnknownModule,
    parse_body,
    parse_modules,
)
from p2pmods.control.running_node import parse_file_key
from p2pmods.errors import MalformedData, StoreError, UserError, printable
from p2pmods.fetch.prefetch import PrefetchPlan, project_files
from p2pmods.gomod.h1 import parse_go_sum
from p2pmods.hints import hint
from p2pmods.httpd.guard import is_read, is_same_origin
from p2pmods.httpd.message import Response, text
from p2pmods.httpd.socket_table import client_socket
from p2pmods.store.datadir.node_leases import is_leased
from p2pmods.store.space import using_reserve
from p2pmods.upstream.proxy.client_env import ClientEnvironment, parse_environ

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from p2pmods.api.build_watcher import BuildWatcher
    from p2pmods.api.bulk_fetch import BulkFetch
    from p2pmods.api.go_sessions import GoSessions
    from p2pmods.api.limits import ApiLimits
    from p2pmods.api.sessions import Session, SessionRegistry
    from p2pmods.api.share import Share
    from p2pmods.config import Config
    from p2pmods.config.privacy import Privacy
    from p2pmods.control.importing import Importer
    from p2pmods.control.running_node import NodeCommands
    from p2pmods.fetch.projects import Projects
    from p2pmods.gomod.module import FileKey
    from p2pmods.httpd.message import Headers, Request

API: Final = "/-/api/v1/"
DASHBOARD_ENDPOINTS: Final = ("live", "status", "projects", "held", "refused", "why", "alarms", "config")  # GET only
# These need nothing that is still being written.
UNWRITTEN: Final = ("sessions", "progress", "live", "links", "config")
MAX_IMPORT_FILES: Final = 1000  # files in one request, as all are read before it is answered
MAX_PATTERN_LISTS: Final = 10  # of private patterns that one command names
_UNAUTHORIZED: Final = "missing or invalid control token\nhint: send the token from node.json as a Bearer token"
_FILE_LIST: Final = "a list of [PATH, VERSION, KIND]"
_NO_STORE: Final = ("Cache-Control", "no-store")


class ControlApi:
    """Dispatches `/-/…`. Everything below `/-/api/` needs the token of node.json, also from this machine."""

    def __init__(
        self,
        commands: NodeCommands,
        sessions: SessionRegistry,
        go_sessions: GoSessions,
        build_watcher: BuildWatcher,
        privacy: Privacy,
        swarms: SwarmControl,
        importer: Importer,
        share: Share | None,
        projects: Projects,
        config: Config,
        bulk_fetch: Callable[..., BulkFetch],
        *,
        secret: str,
        url: Callable[[], str],
        monotonic: Callable[[], float],
        metrics: Callable[[], bytes],
        stop: Callable[[], None],
        limits: ApiLimits,
    ) -> None:
        self._limits = limits
        self.commands = self._commands = commands
        self._sessions = sessions
        self._go_sessions = go_sessions
        self._build_watcher = build_watcher
        self._privacy = privacy
        self.swarms = swarms
        self._importer = importer
        self._share = share
        self._projects = projects
        self._project_thread = trio.CapacityLimiter(1)  # A blocked project directory must not use up the others.
        self._config = config
        self._dashboard_keys = DashboardKeys(monotonic, limits)
        self._bulk_fetch = bulk_fetch
        self._secret = secret
        self._url = url
        self._monotonic = monotonic
        self._metrics = metrics
        self._stop_node = stop

    async def respond(self, request: Request, path: str) -> Response:
        """Answer one request for `path`, which begins with `/-`."""
        if path == "/-/healthz" and is_read(request.method):
            return text(200, "ok", [_NO_STORE])
        if path == "/-/metrics" and is_read(request.method):
            await trio.to_thread.run_sync(import_module, "prometheus_client")  # the first import is slow
            await self._commands.count_held()
            return Response(200, [("Content-Type", "text/plain; version=0.0.4; charset=utf-8")], self._metrics())
        if not path.startswith(API):
            return text(404, "not found")
        if not is_same_origin(request.headers):
            return text(403, "cross-origin requests are not allowed")
        if (request.method, path) == ("POST", f"{API}keys"):
            return self._redeem(request)
        if not self.is_authorized(request.headers) and not self._may_read(request, path):
            return text(401, _UNAUTHORIZED, [("WWW-Authenticate", "Bearer")])
        try:
            return await self._route(request, path.removeprefix(API))
        except (BadRequest, NoSuchAlarm) as error:
            return text(400, str(error))
        except UserError as error:
            return text(404 if isinstance(error, UnknownModule) else 409, str(error))
        except StoreError as error:  # a disk error, not a bug; its text says what to do
            return text(503, str(error))

    def is_authorized(self, headers: Headers) -> bool:
        """Whether the request has the token of node.json."""
        given = headers.get("authorization", "")
        return hmac.compare_digest(given.encode(), f"Bearer {self._secret}".encode())

    def _may_read(self, request: Request, path: str) -> bool:
        """Whether the request has a key of the page, and is one that the page makes."""
        kind, _, key = request.headers.get("authorization", "").partition(" ")
        is_for_page = request.method == "GET" and path.removeprefix(API) in DASHBOARD_ENDPOINTS
        return is_for_page and kind == "Bearer" and self._dashboard_keys.is_valid(key)

    def _redeem(self, request: Request) -> Response:
        """Give the page its key for the token of a link."""
        try:
            link = str(parse_body(request.body).get("link"))
        except BadRequest as error:
            return text(400, str(error))
        key = self._dashboard_keys.redeem(
            link, None if request.endpoints is None else client_socket(request.endpoints)[0]
        )
        return _json({"key": key}) if key else text(401, "this link has expired or was already used")

    async def _route(self, request: Request, name: str) -> Response:
        head, _, rest = name.partition("/")
        handlers: dict[tuple[str, str], Callable[[Request, str], Awaitable[Response]]] = {
            ("GET", "live"): self._live,
            ("GET", "projects"): self._report_projects,
            ("GET", "config"): self._settings,
            ("POST", "links"): self._new_link,
            ("POST", "prove"): self._prove,
            ("POST", "check"): self._check,
            ("POST", "take"): self._take,
            ("POST", "fetch"): self._fetch,
            ("POST", "import"): self._import,
            ("POST", "compiled"): self._compiled,
            ("GET", "peers"): self._peers,
            ("GET", "offered"): self._offered,
            ("POST", "pause"): self._pause,
            ("POST", "stop"): self._stop,
            ("POST", "share"): self._keep_sharing,
            ("DELETE", "share"): self._end_share,
            ("POST", "sessions"): self._open_session,
            ("GET", "sessions"): self._session,
            ("GET", "progress"): self._progress,
            ("GET", "served"): self._served,
            ("DELETE", "sessions"): self._close_session,
        }
        handler = handlers.get((request.method, head))
        if (shared := COMMANDS.get((request.method, head))) is not None:
            handler = partial(self._of_the_table, shared)
        if handler is None:
            return text(404, f"unknown control API endpoint: {printable(request.method)} {printable(head)}")
        if head not in UNWRITTEN:
            await self._commands.wait_written(self._limits.write_behind_timeout)
        return await handler(request, rest)

    async def _of_the_table(self, command: Command, request: Request, rest: str) -> Response:
        query = {name: values[0] for name, values in parse_qs(request.query, keep_blank_values=True).items()}
        return _json(await command(self, CommandRequest(rest, query, request.body)))

    async def _live(self, _request: Request, _rest: str) -> Response:
        return _json({**self._commands.live(), "commands": self._go_sessions.report()})

    async def _report_projects(self, _request: Request, _rest: str) -> Response:
        report = trio.to_thread.run_sync(self._projects.report, limiter=self._project_thread, abandon_on_cancel=True)
        return _json(await report)

    async def _settings(self, _request: Request, _rest: str) -> Response:
        return _json(self._config.to_json())

    async def _new_link(self, request: Request, _rest: str) -> Response:
        user = parse_body(request.body).get("user")
        if not isinstance(user, int | None):
            raise BadRequest('invalid request: "user" must be a number or null')
        return _json({"url": f"{self._url()}/#{self._dashboard_keys.new_link(user)}"})

    async def _prove(self, request: Request, _rest: str) -> Response:
        body = parse_body(request.body)
        with offline_command(body.get("offline") is True):
            return _json(await self._commands.prove(await parse_modules(body), self._limits.proof_timeout))

    async def _check(self, request: Request, _rest: str) -> Response:
        body = parse_body(request.body)
        keys, toolchain = body.get("keys"), body.get("toolchain")
        if not isinstance(keys, list) or len(keys) > MAX_MODULES or not isinstance(toolchain, str | None):
            raise BadRequest(f'invalid request: "keys" must be {_FILE_LIST}, and "toolchain" a string or null')
        await trio.to_thread.run_sync(self._note_asked, keys)
        session = self._sessions.session(str(body.get("session")))
        return _json(await self._commands.check(keys, toolchain, session.listed_h1 if session else lambda _: None))

    async def _take(self, request: Request, _rest: str) -> Response:
        _, _, left = await self._take_held(request)
        return _json({"left": [item for item, _ in left]})

    async def _fetch(self, request: Request, _rest: str) -> Response:
        session, here, left = await self._take_held(request)
        wanted = dict.fromkeys(key for _, key in left if key is not None)
        lines = self._bulk_fetch(Access(replace(session, prefetch_plan=None), strict=True), wanted, cached=here)
        return Response(200, [("Content-Type", "application/jsonl"), _NO_STORE], lines)

    async def _take_held(self, request: Request) -> tuple[Session, list[FileKey], list[tuple[Any, FileKey | None]]]:
        """The session that `request` names, and what `NodeCommands.take` returns for its files."""
        body = parse_body(request.body)
        files, session = body.get("files"), self._sessions.session(str(body.get("session")))
        if not isinstance(files, list) or len(files) > MAX_MODULES or session is None:
            raise BadRequest(f'invalid request: "session" must be an open session, and "files" {_FILE_LIST}')
        await trio.to_thread.run_sync(self._note_asked, files)
        return session, *await self._commands.serve_cached(files, session.accept)

    async def _import(self, request: Request, _rest: str) -> Response:
        body = parse_body(request.body)
        directory, files = body.get("directory"), body.get("files")
        keys = (
            list(map(parse_file_key, files)) if isinstance(files, list) and len(files) <= MAX_IMPORT_FILES else [None]
        )
        if not isinstance(directory, str) or not Path(directory).is_absolute() or None in keys:
            raise BadRequest(f'invalid request: "directory" must be an absolute path, and "files" {_FILE_LIST}')
        with offline_command(body.get("offline") is True):
            found = await self._importer.import_files(Path(directory), [key for key in keys if key is not None])
        return _json({"files": [[str(one.key), one.outcome.value, one.size, one.reason] for one in found]})

    async def _compiled(self, request: Request, _rest: str) -> Response:
        body = parse_body(request.body)
        try:
            go, directory = (Path(str(body.get(name))) for name in ("go", "directory"))
            if not (go.is_absolute() and directory.is_absolute()):
                raise ValueError('invalid request: "go" and "directory" must be absolute paths')
            environ = parse_environ(body.get("environ"))
        except ValueError as error:
            raise BadRequest(str(error)) from error
        return _json(await self._build_watcher.download_packages(go, directory, environ))

    def _note_asked(self, files: list[Any]) -> None:
        """Note the module paths as requested, as a download request does."""
        for path in dict.fromkeys(str(item[0]) for item in files if isinstance(item, list) and item):
            self._privacy.record_request(path)

    async def _peers(self, _request: Request, _rest: str) -> Response:
        return _json({**self._commands.mesh_commands.peers(), "swarms": self.swarms.report()})

    async def _offered(self, _request: Request, _rest: str) -> Response:
        return await trio.to_thread.run_sync(_json, await self._commands.mesh_commands.offered())

    async def _pause(self, request: Request, _rest: str) -> Response:
        paused = parse_body(request.body).get("paused")
        if not isinstance(paused, bool):
            raise BadRequest('invalid request: "paused" must be true or false')
        return _json(self._commands.mesh_commands.pause(paused))

    async def _stop(self, _request: Request, _rest: str) -> Response:
        self._stop_node()  # the server still finishes this answer
        return _json({"stopping": True})

    async def _keep_sharing(self, request: Request, _rest: str) -> Response:
        """Open it, if the body says so; in any case the command lives."""
        body = parse_body(request.body)
        host = body.get("address")
        if not isinstance(host, str | None):
            raise BadRequest('invalid request: "address" must be an IP address of this machine or null')
        if self._share is None:
            raise UserError(
                "cannot share: only verified modules are shared, and the checksum database is disabled\n"
                f"hint: check the sumdb setting with `{hint('config')}`"
            )
        if body.get("open") is True:
            await self._share.open(host)
        self._share.keep_open()
        return _json(self._share.report())

    async def _end_share(self, _request: Request, _rest: str) -> Response:
        report = self._share and self._share.report()
        if self._share is not None:
            self._share.close()
        return _json(report)

    async def _open_session(self, request: Request, _rest: str) -> Response:
        body = parse_body(request.body)
        go_sum, origin = body.get("go_sum"), body.get("origin")
        try:
            pins = None if go_sum is None else await trio.to_thread.run_sync(parse_go_sum, str(go_sum).encode())
        except (MalformedData, UnicodeError) as error:
            raise BadRequest(f"{printable(str(origin or 'go.sum'))}: {error}") from error
        private = _private(body)
        is_offline = body.get("offline") is True
        needs = await trio.to_thread.run_sync(project_files, pins, await parse_modules(body, "build")) if pins else []
        shell = _shell(body, partial(self._privacy.is_private_to, client_lists=private))
        if pins is not None and isinstance(body.get("project"), str):
            selected = await parse_modules(body, "selected")
            await trio.to_thread.run_sync(self._projects.record, body["project"], pins, selected)
        process = body.get("process")
        session = self._sessions.open(
            pins,
            str(origin or ""),
            private=private,
            is_offline=is_offline,
            uses_reserve=body.get("uses_reserve") is True,
            client_env=shell,
            is_launcher=body.get("launcher") is True,
            is_running=partial(is_leased, self._config.data, process) if isinstance(process, int) else None,
            reports_failures=body.get("tells_why") is True,
        )
        if not is_offline:
            session.prefetch_plan = PrefetchPlan(pins, session.stats.record_prefetch)
            session.prefetch_plan.expect(needs)
        if private:
            await trio.to_thread.run_sync(self._privacy.remember, private)
        url = f"{self._url()}/{session.token}"
        published = await self._commands.published_paths(partial(self._privacy.is_private_to, client_lists=private))
        patterns = ",".join(filter(None, [self.swarms.patterns(), *published]))
        return _json({"token": session.token, "url": url, "offline": is_offline, "patterns": patterns})

    async def _session(self, _request: Request, token: str) -> Response:
        session = self._sessions.session(token)
        return text(404, "no such session") if session is None else await self._report(session, self._monotonic())

    async def _progress(self, _request: Request, token: str) -> Response:
        session = self._sessions.session(token)
        now = None if session is None else {**session.stats.progress(), "outage": self._commands.outage()}
        return text(404, "no such session") if now is None else _json(now)

    async def _served(self, _request: Request, token: str) -> Response:
        if (session := self._sessions.session(token)) is None:
            return text(404, "no such session")
        files = session.stats.served_files()
        private = sorted({str(path) for path, *_ in files if self._privacy.is_private(str(path))})
        return _json({"files": files, "private": private})

    async def _close_session(self, request: Request, token: str) -> Response:
        if (session := self._sessions.session(token)) is None:
            return text(404, "no such session")
        ended = self._monotonic()
        if request.query != "pass_on" or not await self._go_sessions.extend_to_descendants(session):
            self._sessions.close(token)
        if late := session.stats.unproven():
            await self._commands.wait_written(self._limits.write_behind_timeout)
            with offline_command(session.is_offline):
                session.stats.record_proofs(await self._commands.wait_proven(late, self._limits.late_proof_timeout))
        return await self._report(
            session, ended, self._commands.mesh_commands.classify_peers(session.stats.providers)
        )

    async def _report(self, session: Session, now: float, givers: Mapping[str, int] | None = None) -> Response:
        report = await trio.to_thread.run_sync(session.stats.report, self._commands.is_public)
        if session.uses_reserve:  # Its command needs to know if the files could not be stored even so.
            with using_reserve():
                report["trouble"] = await trio.to_thread.run_sync(self._commands.disk_trouble)
        return _json({**report, "givers": givers, "elapsed_s": round(now - session.started_at, 3)})


def _json(value: object) -> Response:
    return Response(200, [("Content-Type", "application/json"), _NO_STORE], json.dumps(value).encode())


def _private(body: dict[str, Any]) -> tuple[PrivateLists, ...]:
    said, closed = body.get("private", []), body.get("closed")
    if not isinstance(said, list) or len(said) > MAX_PATTERN_LISTS:
        raise BadRequest('invalid request: "private" must be a list of pattern lists')
    try:
        lists = tuple(map(PrivateLists.from_json, said))
        if closed:  # by the command's own setting `private`
            lists += (replace(PrivateLists.from_json({"private": closed}), is_explicit=True),)
    except ValueError as error:
        raise BadRequest(str(error)) from error
    return lists


def _shell(body: dict[str, Any], is_private: Callable[[str], bool]) -> ClientEnvironment | None:
    if body.get("environ") is None:
        return None  # of an earlier version
    try:
        return ClientEnvironment(parse_environ(body["environ"]), is_private)
    except ValueError as error:
        raise BadRequest(str(error)) from error

"""Serves `/sumdb/<name>/…`, through which the `go` command reaches the checksum database via a module proxy."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency.request_context import is_for_guest
from p2pmods.base.errors import (
    InvalidPath,
    InvalidVersion,
    MalformedData,
    NotFound,
    Refused,
    SourceError,
    SumdbError,
    Unavailable,
)
from p2pmods.base.httpd.message import Response, text
from p2pmods.go.gomod.module import ModuleVersion, unescape_path, unescape_version
from p2pmods.go.sumdb.records import format_lookup, parse_lookup
from p2pmods.go.sumdb.tiles import parse_tile_path
from p2pmods.node.api.module_proxy_responses import CACHE_ONE_MINUTE, NO_STORE, failure_response
from p2pmods.protocol.wire.sumdb_messages import AskTile, TileBytes
from p2pmods.proxy.ingest.fetch_result import CachedOnlyMiss, FetchFailed, failure_verdict
from p2pmods.sources.upstream.errors import Withheld

if TYPE_CHECKING:
    from p2pmods.builds.sessions.session import Access
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.node.api.routes import SumdbRoute
    from p2pmods.proxy.fetch.recent_failures import RecentFailures
    from p2pmods.sources.sumdb_client.interface import SumdbClient

_SUPPORTED: Final = "supported"
_CACHE_ONE_WEEK = ("Cache-Control", "public, max-age=604800")


class SumdbApi:
    """The handler for checksum database requests.

    It serves one database. The name in a URL never selects a host to connect to.
    """

    def __init__(self, sumdb: SumdbClient, failures: RecentFailures, *, privacy: Privacy) -> None:
        self._sumdb = sumdb
        self.name = sumdb.name
        self._failures = failures
        self._privacy = privacy

    async def respond(self, route: SumdbRoute, access: Access, *, cached_only: bool) -> Response:
        """Respond to a checksum database request.

        If `supported` returns 404, `go` tries the next proxy or the database itself. If it returns 200, `go` uses
        only this node, so a temporary failure of any other endpoint is a 503. With `cached_only`, no source is
        contacted, and a cache miss is a 404 unless `access` is strict.
        """
        sumdb = self._sumdb
        if route.name != self.name:
            status = 503 if access.is_offline else 404  # After a 404, `go` would contact the database itself.
            return text(status, "not found: this node does not proxy that checksum database", [CACHE_ONE_MINUTE])
        try:
            if cached_only:
                _require_cached(sumdb, route.endpoint)
            response = await self._endpoint(sumdb, route.endpoint, access)
        except (SourceError, SumdbError) as error:
            source = error if isinstance(error, SourceError) else Unavailable(sumdb.name, str(error))
            failure = FetchFailed(_failure_name(sumdb, route.endpoint), failure_verdict([source]), [source])
            if not isinstance(source, NotFound):
                self._failures.add(failure)
            if not cached_only:
                self._failures.count(failure)
            # Once `supported` has succeeded, `go` tries no other source and reads a 404 as "no such record".
            is_reported = False
            if access.session is not None and route.endpoint.startswith((_SUPPORTED, "lookup/")):
                is_reported = access.session.record_failure(failure)
            elif access.session is not None and not isinstance(source, NotFound):
                access.session.has_failed_lookup = True
            is_only_source = route.endpoint != _SUPPORTED and not cached_only
            return failure_response(failure, strict=access.strict or is_only_source, is_reported=is_reported)
        self._failures.record_success(_failure_name(sumdb, route.endpoint))
        return response

    async def _endpoint(self, sumdb: SumdbClient, endpoint: str, access: Access) -> Response:
        kind, _, rest = endpoint.partition("/")
        if endpoint == _SUPPORTED:
            await sumdb.supported()
            return _text_response(b"")
        if kind == "latest" and not rest:
            return _text_response(await sumdb.latest())
        if kind == "lookup":
            return _text_response(await self._look_up(sumdb, parse_lookup_name(rest), access))
        if kind == "tile":
            tile = await sumdb.tile(rest)
            return Response(200, [("Content-Type", "application/octet-stream"), _CACHE_ONE_WEEK], tile)
        raise NotFound(sumdb.name, "unknown endpoint")

    async def _look_up(self, sumdb: SumdbClient, module: ModuleVersion, access: Access) -> bytes:
        privacy = self._privacy
        if not access.is_remote:
            privacy.record_request(module.path, has_known_patterns=access.private is not None)
        is_allowed = privacy.may_forward_remote_lookup if access.is_remote else privacy.may_forward_lookup
        with privacy.serving(module.path, access.private):
            if not is_allowed(module.path):
                reason = f"{module.path} is private (it matches no_sumdb), so it is not looked up"
                raise Refused(sumdb.name, reason, advice="add the module to GONOSUMDB" if access.is_remote else "")
            try:
                response = await sumdb.lookup(module)  # shares a request with the node's own lookup
            except Withheld:
                with privacy.forwarding_lookup(module.path, is_allowed):
                    response = await sumdb.lookup(module)
        privacy.record_verified(module.path)
        return _with_oldest_head(sumdb, response) if is_for_guest() else response


def _with_oldest_head(sumdb: SumdbClient, response: bytes) -> bytes:
    """Return a lookup response with the oldest tree head that includes its record.

    A guest's `go` that already knows a newer head can link the two with its own tiles and those cached here. Given
    the newest head, it would request tiles that were not yet full, or that end at a record that this node never
    looked up.
    """
    record, _ = parse_lookup(response)
    return format_lookup(record, sumdb.oldest_head(record.id))


def _failure_name(sumdb: SumdbClient, endpoint: str) -> str:
    """Return the name under which an endpoint appears in failures and reports."""
    return f"sumdb {sumdb.name if endpoint == _SUPPORTED else endpoint}"


def _require_cached(sumdb: SumdbClient, endpoint: str) -> None:
    """Raise Unavailable if the endpoint cannot be served from the cache."""
    kind, _, rest = endpoint.partition("/")
    is_cached = sumdb.statistics().state != "unreached"
    if kind == "lookup":
        is_cached = is_cached and sumdb.cached_proof(parse_lookup_name(rest)) is not None
    elif kind == "tile":
        is_cached = is_cached and _is_tile_cached(sumdb, rest)
    if not is_cached:
        raise CachedOnlyMiss(sumdb.name)


def _is_tile_cached(sumdb: SumdbClient, path: str) -> bool:
    try:
        tile = parse_tile_path(path)
        request = AskTile(sumdb.name, tile.level, tile.index, tile.width)
    except (MalformedData, ValueError):  # malformed, beyond any tree, or a data tile, which is never cached
        return False
    return isinstance(sumdb.reply(request), TileBytes)


def _text_response(body: bytes) -> Response:
    return Response(200, [("Content-Type", "text/plain; charset=utf-8"), NO_STORE], body)


def parse_lookup_name(name: str) -> ModuleVersion:
    """Parse `<escaped path>@<escaped version>`. Raises NotFound when it is invalid, as no record can exist."""
    path, at, version = name.rpartition("@")
    try:
        if not at:
            raise InvalidPath(name, "missing @version")
        return ModuleVersion(unescape_path(path), unescape_version(version))
    except (InvalidPath, InvalidVersion) as error:
        raise NotFound("lookup", str(error)) from error

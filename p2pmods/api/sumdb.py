"""Serves `/sumdb/<name>/…`, through which the `go` command reaches the checksum database via a module proxy."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.api.responses import MINUTE, failure_answer
from p2pmods.errors import (
    InvalidPath,
    InvalidVersion,
    MalformedData,
    NotFound,
    Refused,
    SourceError,
    SumdbError,
    Unavailable,
)
from p2pmods.gomod.module import ModuleVersion, unescape_path, unescape_version
from p2pmods.httpd.message import Response, text
from p2pmods.ingest.outcome import CACHED_ONLY_MISS, FetchFailed, verdict_of
from p2pmods.protocol.wire.sumdb_messages import AskTile, TileBytes
from p2pmods.sumdb.tiles import parse_tile_path

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.api.routes import SumdbRoute
    from p2pmods.api.sessions import Access
    from p2pmods.fetch.recent_failures import Failures
    from p2pmods.sumdb_client.interface import Checksums

_SUPPORTED: Final = "supported"
_WEEK = ("Cache-Control", "public, max-age=604800")
_NOW = ("Cache-Control", "no-store")


class ChecksumApi:
    """The handler for checksum database requests.

    It serves one database under the given `names`. The name in a URL never selects a host to connect to.
    """

    def __init__(
        self,
        checksums: Checksums | None,
        names: frozenset[str],
        failures: Failures,
        *,
        is_public: Callable[[str], bool],
    ) -> None:
        """Module paths that are not `is_public` are never sent to the database."""
        self._checksums = checksums
        self._names = names
        self._failures = failures
        self._is_public = is_public

    async def answer(self, route: SumdbRoute, access: Access, *, only_held: bool) -> Response:
        """Respond to a checksum database request.

        If `supported` returns 404, `go` tries the next proxy or the database itself. If it returns 200, `go` uses
        only this node. With `only_held`, no source is contacted, and anything that is not cached is a 404 even then.
        """
        sumdb = self._checksums
        if sumdb is None or route.name not in self._names:
            status = 503 if access.is_offline else 404  # After a 404, `go` would contact the database itself.
            return text(status, "not found: this node does not proxy that checksum database", [MINUTE])
        try:
            if only_held:
                _check_held(sumdb, route.endpoint)
            response = await self._endpoint(sumdb, route.endpoint)
        except (SourceError, SumdbError) as error:
            source = error if isinstance(error, SourceError) else Unavailable(sumdb.name, str(error))
            failure = FetchFailed(_name(sumdb, route.endpoint), verdict_of([source]), [source])
            if not isinstance(source, NotFound):
                self._failures.add(failure)
            if not only_held:
                self._failures.count(failure)
            # Once `supported` has succeeded, `go` tries no other source and reads a 404 as "no such record".
            is_reported = False
            if access.session is not None and route.endpoint.startswith((_SUPPORTED, "lookup/")):
                is_reported = access.session.record_failure(failure)
            is_only_source = route.endpoint != _SUPPORTED and not only_held
            return failure_answer(failure, alone=access.strict or is_only_source, is_told=is_reported)
        self._failures.note_success(_name(sumdb, route.endpoint))
        return response

    async def _endpoint(self, checksums: Checksums, endpoint: str) -> Response:
        kind, _, rest = endpoint.partition("/")
        if endpoint == _SUPPORTED:
            await checksums.supported()
            return Response(200, [("Content-Type", "text/plain; charset=utf-8"), _NOW], b"")
        if kind == "latest" and not rest:
            return text_body(await checksums.latest(), _NOW)
        if kind == "lookup":
            module = parse_lookup_name(rest)
            if not self._is_public(module.path):
                raise Refused(
                    checksums.name, f"{module.path} is private (it matches no_sumdb), so it is not looked up"
                )
            return text_body(await checksums.lookup(module), _NOW)
        if kind == "tile":
            tile = await checksums.tile(rest)
            return Response(200, [("Content-Type", "application/octet-stream"), _WEEK], tile)
        raise NotFound(checksums.name, "unknown endpoint")


def _name(checksums: Checksums, endpoint: str) -> str:
    """Return the name under which an endpoint appears in failures and reports."""
    return f"sumdb {checksums.name if endpoint == _SUPPORTED else endpoint}"


def _check_held(checksums: Checksums, endpoint: str) -> None:
    """Raise Unavailable if the endpoint cannot be served from the cache."""
    kind, _, rest = endpoint.partition("/")
    is_cached = checksums.statistics().state != "unreached"
    if kind == "lookup":
        is_cached = is_cached and checksums.held_proof(parse_lookup_name(rest)) is not None
    elif kind == "tile":
        is_cached = is_cached and _is_held_tile(checksums, rest)
    if not is_cached:
        raise Unavailable(checksums.name, CACHED_ONLY_MISS)


def _is_held_tile(checksums: Checksums, path: str) -> bool:
    try:
        tile = parse_tile_path(path)
        request = AskTile(checksums.name, tile.level, tile.index, tile.width)
    except (MalformedData, ValueError):  # malformed, beyond any tree, or a data tile, which is never cached
        return False
    return isinstance(checksums.reply(request), TileBytes)


def text_body(body: bytes, caching: tuple[str, str]) -> Response:
    return Response(200, [("Content-Type", "text/plain; charset=utf-8"), caching], body)


def parse_lookup_name(name: str) -> ModuleVersion:
    """Parse `<escaped path>@<escaped version>`. Raises NotFound when it is invalid, as no record can exist."""
    path, at, version = name.rpartition("@")
    try:
        if not at:
            raise InvalidPath(name, "missing @version")
        return ModuleVersion(unescape_path(path), unescape_version(version))
    except (InvalidPath, InvalidVersion) as error:
        raise NotFound("lookup", str(error)) from error

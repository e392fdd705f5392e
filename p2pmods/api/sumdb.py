"""`/sumdb/<name>/…`: the checksum database, as go asks for it through a module proxy."""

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
    """Serves one database under the given `names`. The name in the URL never chooses a host to connect to."""

    def __init__(
        self,
        checksums: Checksums | None,
        names: frozenset[str],
        failures: Failures,
        *,
        is_public: Callable[[str], bool],
    ) -> None:
        """The database is never asked about module paths that are not `is_public`."""
        self._checksums = checksums
        self._names = names
        self._failures = failures
        self._is_public = is_public

    async def answer(self, route: SumdbRoute, access: Access, *, only_held: bool) -> Response:
        """After a 404 go asks the next proxy or the database itself; after a 200 for `supported`, only this node.

        `only_held`: ask nobody, and answer 404 for what is not held, even after a 200 for `supported`.
        """
        checksums = self._checksums
        if checksums is None or route.name not in self._names:
            status = 503 if access.is_offline else 404  # after a 404 go would ask the database itself
            return text(status, "not found: this node does not proxy that checksum database", [MINUTE])
        try:
            if only_held:
                _check_held(checksums, route.endpoint)
            response = await self._endpoint(checksums, route.endpoint)
        except (SourceError, SumdbError) as error:
            source = error if isinstance(error, SourceError) else Unavailable(checksums.name, str(error))
            failure = FetchFailed(_name(checksums, route.endpoint), verdict_of([source]), [source])
            if not isinstance(source, NotFound):
                self._failures.add(failure)
            if not only_held:
                self._failures.count(failure)
            # After `supported` go asks nobody else, and a 404 would say that the module has no record.
            is_told = False
            if access.session is not None and route.endpoint.startswith((_SUPPORTED, "lookup/")):
                is_told = access.session.record_failure(failure)
            is_asked_alone = route.endpoint != _SUPPORTED and not only_held
            return failure_answer(failure, alone=access.strict or is_asked_alone, is_told=is_told)
        self._failures.note_success(_name(checksums, route.endpoint))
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
    """The name of an endpoint in failures and reports."""
    return f"sumdb {checksums.name if endpoint == _SUPPORTED else endpoint}"


def _check_held(checksums: Checksums, endpoint: str) -> None:
    """Raises Unavailable when the answer is not held here."""
    kind, _, rest = endpoint.partition("/")
    is_held = checksums.statistics().state != "unreached"
    if kind == "lookup":
        is_held = is_held and checksums.held_proof(parse_lookup_name(rest)) is not None
    elif kind == "tile":
        is_held = is_held and _is_held_tile(checksums, rest)
    if not is_held:
        raise Unavailable(checksums.name, CACHED_ONLY_MISS)


def _is_held_tile(checksums: Checksums, path: str) -> bool:
    try:
        tile = parse_tile_path(path)
        question = AskTile(checksums.name, tile.level, tile.index, tile.width)
    except (MalformedData, ValueError):  # invalid, beyond any tree, or a data tile, which is never kept
        return False
    return isinstance(checksums.reply(question), TileBytes)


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

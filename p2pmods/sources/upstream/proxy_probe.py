"""Ask module proxies whether they serve a checksum database. `go` asks every proxy that, so it reveals nothing."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import NotFound, SourceError, Unavailable, describe_error
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.sources.upstream.file_url import file_path
from p2pmods.sources.upstream.limits import ResourceKind, UpstreamLimits
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.net.web_routes import WebRoute
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.proxy.url import parse_request_url

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

PROBE_TIMEOUT: Final = 3.0  # Seconds for all proxies together.


def web_proxy_variable(url: str, environ: Mapping[str, str]) -> str | None:
    """Return the name of the variable in `environ` that has the web proxy for `url`, or None."""
    try:
        return WebRoute.of(environ).variable_for(parse_request_url(url, "", {}))
    except SourceError:  # It is not an HTTP URL.
        return None


async def probe_proxies(urls: Sequence[str], sumdb: str, environ: Mapping[str, str]) -> dict[str, SourceError | None]:
    """Return the error for each URL, or None if it serves `sumdb`. Earlier failures of a host play no part."""
    path = f"sumdb/{sumdb}/supported"
    goauth = partial(GoSettings(environ).get, "GOAUTH")
    client = ProxyClient(HostReachability(), limits=UpstreamLimits(), environ=environ, goauth=goauth)
    errors: dict[str, SourceError | None] = dict.fromkeys(urls, Unavailable("proxy", "timed out"))

    async def probe(url: str) -> None:
        try:
            if url.startswith("file:"):
                await trio.Path(file_path(url, path)).stat()
            else:
                await client.get(url, path, ResourceKind.SUMDB)
            errors[url] = None
        except SourceError as error:
            errors[url] = error
        except OSError as error:
            kind = NotFound if isinstance(error, FileNotFoundError | NotADirectoryError) else Unavailable
            errors[url] = kind("proxy", describe_error(error))

    with closing(client), trio.move_on_after(PROBE_TIMEOUT):
        async with trio.open_nursery() as nursery:
            for url in urls:
                nursery.start_soon(probe, url)
    return errors

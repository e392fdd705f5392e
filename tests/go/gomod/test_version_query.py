"""`p2pmods get X@latest` picks the version that `go get X@latest` would pick."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

import httpx
import pytest

from p2pmods.base.errors import MalformedData
from p2pmods.cli.client.sessions import ProxySession
from p2pmods.cli.modules.get_download import GetRun
from p2pmods.cli.modules.get_plan import Query
from p2pmods.go.gomod.version_query import is_list_query, resolve_latest, resolve_query

if TYPE_CHECKING:
    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.go.gomod.module import ModuleVersion

PATH = "example.com/a"
SYNTHESIZED_MOD = f"module {PATH}\n"
RETRACTS = f"module {PATH}\n\nretract (\n\tv1.2.0\n\t[v1.3.0, v1.9.0]\n)\n"


async def resolve(versions: str, mods: dict[str, str]) -> str:
    async def read_mod(module: ModuleVersion) -> bytes:
        assert module.path == PATH
        return mods.get(module.version, f"module {PATH}\n\ngo 1.21\n").encode()

    return await resolve_latest(PATH, versions.replace(" ", "\n").encode(), read_mod)


@pytest.mark.parametrize(
    ("versions", "mods", "newest"),
    [
        ("v1.0.0 v1.1.0", {}, "v1.1.0"),
        ("v1.0.0 v1.1.0-rc.1", {}, "v1.0.0"),
        ("v1.14.0 v2.0.3+incompatible", {}, "v1.14.0"),  # v1.14.0 has a go.mod, so the author means v1.
        ("v1.14.0 v2.0.3+incompatible", {"v1.14.0": SYNTHESIZED_MOD}, "v2.0.3+incompatible"),
        ("v2.0.3+incompatible v3.0.0+incompatible", {}, "v3.0.0+incompatible"),
        ("v1.1.0 v1.2.0", {"v1.2.0": RETRACTS}, "v1.1.0"),
        ("v1.1.0 v1.2.0 v1.2.1", {"v1.2.0": RETRACTS}, "v1.2.1"),  # Only the highest version's retractions count.
        ("v1.1.0 v1.2.0 v1.4.0 v1.9.0", {"v1.9.0": RETRACTS}, "v1.1.0"),
        ("v0.0.0-20240101000000-aaaaaaaaaaaa", {}, "v0.0.0-20240101000000-aaaaaaaaaaaa"),
    ],
)
async def test_latest_is_the_version_that_go_picks(versions: str, mods: dict[str, str], newest: str) -> None:
    assert await resolve(versions, mods) == newest


@pytest.mark.parametrize(
    ("query", "chosen"),
    [
        ("v1", "v1.9.0"),
        ("v1.2", "v1.2.4"),  # v1.2.5 is retracted.
        ("v1.3", None),  # v1.3.0-rc.1 is below v1.3.0.
        ("v2", "v2.0.0+incompatible"),
        ("<v1.2.4", "v1.2.0"),
        ("<=v1.2.4", "v1.2.4"),
        (">=v1.2.1", "v1.2.4"),
        (">v1.2.4", "v1.9.0"),  # A release is preferred over v1.3.0-rc.1.
        ("<v3", "v2.0.0+incompatible"),
        (">=v2", "v2.0.0+incompatible"),
        ("v1.4", None),
        (">v1.9.0", "v2.0.0+incompatible"),
        (">v2.0.0", None),
    ],
)
async def test_range_or_prefix_resolves_to_the_version_that_go_picks(query: str, chosen: str | None) -> None:
    listed = b"v1.2.0 v1.2.4 v1.2.5 v1.3.0-rc.1 v1.9.0 v2.0.0+incompatible".replace(b" ", b"\n")

    async def read_mod(module: ModuleVersion) -> bytes:
        return f"module {PATH}\n\ngo 1.21\n\nretract v1.2.5\n".encode()

    assert is_list_query(query)
    if chosen is not None:
        assert await resolve_query(PATH, listed, read_mod, query) == chosen
    else:
        with pytest.raises(MalformedData, match="no version matches"):
            await resolve_query(PATH, listed, read_mod, query)


@pytest.mark.parametrize("query", ["<", ">=main", "<=v1.2", ">v1", "<>v1.0.0", "< v1.0.0"])
async def test_invalid_or_ambiguous_range_is_rejected(query: str) -> None:
    async def read_mod(module: ModuleVersion) -> bytes:
        raise AssertionError(module)

    with pytest.raises(MalformedData, match="range"):
        await resolve_query(PATH, b"v1.0.0", read_mod, query)


async def test_only_the_deciding_go_mod_is_read() -> None:
    read: list[str] = []

    async def read_mod(module: ModuleVersion) -> bytes:
        read.append(module.version)
        return SYNTHESIZED_MOD.encode()

    assert await resolve_latest(PATH, b"v1.0.0\nv1.1.0-rc.1\n", read_mod) == "v1.0.0"
    assert read == ["v1.0.0"]


async def test_empty_or_fully_retracted_list_is_an_error() -> None:
    with pytest.raises(MalformedData, match="no version"):
        await resolve("", {})
    with pytest.raises(MalformedData, match=r"v1\.2\.0 retracts every version"):
        await resolve("v1.2.0", {"v1.2.0": RETRACTS})


PSEUDO = "v0.0.0-20240101000000-aaaaaaaaaaaa"
NEWER = "v0.0.0-20250101000000-bbbbbbbbbbbb"


@pytest.mark.parametrize(
    ("listed", "info", "found"),
    [
        ("v1.0.0", "v9.9.9", "v1.0.0"),  # Tags take precedence over `@latest`.
        (PSEUDO, NEWER, NEWER),
        (PSEUDO, None, PSEUDO),
        ("", NEWER, NEWER),
        (None, NEWER, NEWER),
        ("", None, None),
        (None, None, None),
    ],
)
async def test_latest_endpoint_is_used_only_when_the_list_has_no_tag(
    listed: str | None, info: str | None, found: str | None
) -> None:
    files = {f"/{PATH}/@v/list": listed, f"/{PATH}/@latest": info and f'{{"Version":"{info}"}}'}
    files |= {f"/{PATH}/@v/{version}.mod": SYNTHESIZED_MOD for version in ("v1.0.0", PSEUDO)}

    def respond(request: httpx.Request) -> httpx.Response:
        body = files.get(request.url.path)
        status, text = (404, "p2pmods: x: not found") if body is None else (200, body)
        return httpx.Response(status, stream=httpx.ByteStream(text.encode()))

    async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as client:
        download = GetRun(client, ProxySession(cast("RunningNode", None), "run-x", "http://node"))
        module = await download.resolve(Query(PATH, "latest"))
    assert (module and module.version) == found
    assert list(download.failed) == ([] if found else [f"{PATH}@latest"])

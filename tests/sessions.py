"""Open sessions as `p2pmods run` does, with the go.sum lines of published modules."""

from __future__ import annotations

import gc
from typing import TYPE_CHECKING, Any

from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
from tests.polling import wait_until
from tests.world import WIDGET, Client, World, zip_h1

if TYPE_CHECKING:
    import httpx

MODULES = [ModuleVersion(f"example.org/m{number:03}", "v1.0.0") for number in range(200)]


def go_sum(world: World, module: ModuleVersion = WIDGET) -> str:
    mod = hash_go_mod(f"module {module.path}\n".encode())
    return (
        f"{module.path} {module.version} {zip_h1(module, world.zips[module])}\n"
        f"{module.path} {module.version}/go.mod {mod}\n"
    )


async def command(node: Client, sums: str | None) -> Any:
    """Open a session as `p2pmods run` does, and return a function that requests a file in it."""
    session = await node.control("POST", "sessions", {"go_sum": sums, "origin": "go.sum", "strict": True})

    async def get(module: ModuleVersion, kind: str) -> httpx.Response:
        return await node.http.get(f"{session['url']}/{FileKey(module, FileKind(kind)).url_path}")

    return get


async def check(node: Client, sums: str) -> dict[str, list[Any]]:
    """Check WIDGET's zip and `.mod` as `p2pmods check` does."""
    session = await node.control("POST", "sessions", {"go_sum": sums, "origin": "go.sum", "strict": True})
    keys = [[WIDGET.path, WIDGET.version, kind] for kind in ("mod", "zip")]
    body = {"keys": keys, "toolchain": None, "session": session["token"]}
    response: dict[str, list[Any]] = await node.control("POST", "check", body)
    return response


def environments_in_memory(token: str = "k1lled") -> int:
    """Return how many client environments with this TOKEN are in memory in this process."""
    gc.collect()
    return sum(
        isinstance(item, ClientEnvironment) and item.environ.get("TOKEN") == token for item in gc.get_objects()
    )


def sums(world: World, modules: list[ModuleVersion]) -> str:
    return "".join(go_sum(world, module) for module in modules)


class Command:
    """The session of a `p2pmods run` command."""

    def __init__(self, node: Client, session: dict[str, Any]) -> None:
        self.node = node
        self.session = session

    @classmethod
    async def begin(cls, node: Client, go_sum: str, build: list[ModuleVersion], **more: Any) -> Command:
        body = {"go_sum": go_sum, "origin": "go.sum", "strict": True, "build": list(map(str, build)), **more}
        return cls(node, await node.control("POST", "sessions", body))

    async def get(self, module: ModuleVersion, kind: str) -> int:
        url = f"{self.session['url']}/{FileKey(module, FileKind(kind)).url_path}"
        return (await self.node.http.get(url)).status_code

    async def wait_prefetched(self, files: int) -> dict[str, int]:
        """Wait until at least `files` files have been prefetched, and return the `ahead` section of the report."""

        async def report_if_enough() -> dict[str, int] | None:
            report = await self.node.control("GET", f"sessions/{self.session['token']}")
            return report["ahead"] if report["ahead"]["files"] >= files else None

        return dict(await wait_until(report_if_enough))

    async def end(self) -> dict[str, Any]:
        return dict(await self.node.control("DELETE", f"sessions/{self.session['token']}"))


async def open_session(world, node, *modules):
    """Return the path token of a command whose project uses these modules."""
    body = {"go_sum": sums(world, list(modules)), "build": list(map(str, modules))}
    return (await node.control("POST", "sessions", body))["token"]


async def fetch_as_get(node: Client, *modules: ModuleVersion, **request: Any) -> None:
    """Download these zips as `p2pmods get` does. `request` describes its session."""
    token = (await node.control("POST", "sessions", {"uses_reserve": True, **request}))["token"]
    body = {"session": token, "files": [[module.path, module.version, "zip"] for module in modules]}
    response = await node.http.post("/-/api/v1/fetch", json=body, headers={"Authorization": f"Bearer {node.secret}"})
    assert response.is_success, response.text
    await node.control("DELETE", f"sessions/{token}")

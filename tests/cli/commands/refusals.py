"""Versions that a node refuses for each reason, and a user who runs commands against that node."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import structlog.testing
import trio

from p2pmods.go.gomod.module import ModuleVersion
from tests.cli.runner import CommandResult, p2pmods_in_process
from tests.cli.sandbox import USES_NODE
from tests.sessions import command, go_sum
from tests.store.module_caches import fill_module_cache

if TYPE_CHECKING:
    from collections.abc import Iterable
    from contextlib import AsyncExitStack
    from pathlib import Path

    from tests.world import Client, World

NOTICE: Final = "The module proxy considers this module to be malicious"
REASONS: Final = {"denied": "steals credentials", "removed": "blocked with `p2pmods rm`", "malware": "as malware"}
KINDS: Final = ("allowed", *REASONS)
ON_DISK: Final = ("store", "modcache", "pinned")


def rows(*places: str, kinds: Iterable[str] = KINDS) -> list[ModuleVersion]:
    return [ModuleVersion(f"example.org/{place}/{kind}", "v1.0.0") for place in places for kind in kinds]


async def http_errors(
    world: World, node: Client, modules: list[ModuleVersion], kind: str = "zip"
) -> dict[ModuleVersion, str]:
    """Request one file of each version as a command with their go.sum lines does, and return the errors."""
    get = await command(node, "".join(go_sum(world, module) for module in modules))
    responses = {module: await get(module, kind) for module in modules}
    return {module: response.text for module, response in responses.items() if response.status_code != 200}


@dataclass
class NodeOwner:
    """A user whose node is `world.node()`."""

    world: World

    @property
    def module_cache(self) -> Path:
        return self.world.directory / "modcache"

    @property
    def drive(self) -> Path:
        """The directory from which the pinned versions are imported."""
        return self.world.directory / "drive" / "cache" / "download"

    @property
    def env(self) -> dict[str, str]:
        return {
            "P2PMODS_DATA": str(self.world.directory / "node"),
            "P2PMODS_UPSTREAM": self.world.upstream.url,
            "P2PMODS_MESH": "off",
            "GOMODCACHE": str(self.module_cache),
            "GOSUMDB": self.world.log.verifier_key,
            "GONOSUMDB": "example.org/pinned",
            "GOFLAGS": "-modcacherw",
            "GOTOOLCHAIN": "local",
            "GOPROXY": "off",
            "GOENV": "off",
        }

    async def start(self, stack: AsyncExitStack) -> Client:
        """Start the node, and put the versions of `ON_DISK` in their places."""
        for module in rows(*ON_DISK):
            self.world.publish(module, recorded="pinned" not in module.path)
        for directory, place in ((self.module_cache, "modcache"), (self.world.directory / "drive", "pinned")):
            for module in rows(place):
                fill_module_cache(self.world, directory, module)
                self.world.upstream.remove(module)
        settings = {"module_cache": str(self.module_cache), "private": None}
        node = await stack.enter_async_context(self.world.node(environ=self.env, **settings))
        assert await http_errors(self.world, node, rows("store")) == {}
        assert await http_errors(self.world, node, rows("store"), "mod") == {}
        assert (await self.run("import", self.drive)).status == 0
        assert all(map(node.node.store.pinned.files_for, rows("pinned")))
        return node

    def project(self, modules: list[ModuleVersion]) -> Path:
        directory = self.world.directory / "project"
        directory.mkdir(exist_ok=True)
        requires = "".join(f"require {module.path} {module.version}\n" for module in modules)
        (directory / "go.mod").write_text(f"module app\n\ngo 1.21\n{requires}")
        (directory / "go.sum").write_text("".join(go_sum(self.world, module) for module in modules))
        (directory / "app.go").write_text("package app\n" + "".join(f'import _ "{m.path}"\n' for m in modules))
        return directory

    async def run(self, *arguments: str | Path, **env: str) -> CommandResult:
        with structlog.testing.capture_logs():  # The node would log to the command's standard output.
            return await trio.to_thread.run_sync(
                lambda: p2pmods_in_process(*arguments, env=self.env | USES_NODE | env)
            )

    async def check(self, modules: list[ModuleVersion], **env: str) -> dict[ModuleVersion, str]:
        done = await self.run("check", self.project(modules), "--json", **env)
        report = json.loads(done.out)
        errors = {ModuleVersion(item["module"], item["version"]): item["reason"] for item in report["denied"]}
        assert done.status == bool(errors), report
        assert {name.rpartition(".")[0] for name in report["nowhere"]} == set(map(str, errors))
        return errors

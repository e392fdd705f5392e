"""A mesh of nodes that are started and queried from the command line."""

from __future__ import annotations

import json
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING, Any

from tests.cli.sandbox import USES_NODE, Sandbox, read_until
from tests.polling import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

SECRET = "5a" * 32
MESH_ENV: dict[str, Any] = {
    "P2PMODS_NAME": "off",
    "P2PMODS_MESH": "on",
    "P2PMODS_PEER_LISTEN": "127.0.0.1:0",
    "P2PMODS_SWARM": f"tests:{SECRET}",
}


class Cluster:
    """Nodes that are configured with each other's addresses. Each has a data directory named after it."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox

    def data(self, name: str) -> Path:
        return self.sandbox.home / name

    def node_file(self, name: str) -> dict[str, Any]:
        node_file: dict[str, Any] = json.loads((self.data(name) / "node.json").read_text())
        return node_file

    def node(self, name: str, *known: str, **env: str) -> AbstractContextManager[None]:
        """Run a node during the block, connected to `known`."""
        if known:
            env["P2PMODS_PEERS"] = ",".join(self.node_file(other)["peer"] for other in known)
        return self.sandbox.node(P2PMODS_DATA=str(self.data(name)), **MESH_ENV | env)

    @contextmanager
    def up(self, name: str, *known: str, flags: tuple[str, ...] = ()) -> Iterator[list[str]]:
        """Like `node`, but run `p2pmods up` in a separate process, and yield its startup output."""
        peers = [part for other in known for part in ("--peer", self.node_file(other)["peer"])]
        with self.sandbox.started("up", "--data", self.data(name), *peers, *flags, **MESH_ENV) as process:
            yield read_until(process, "ready ")

    async def run_json(self, name: str, *command: str | Path) -> Any:
        """Run a command for the node `name` with `--json`, and return the decoded output."""
        result = await self.sandbox.p2pmods(*command, "--json", "--data", self.data(name), **USES_NODE)
        assert result.out, result.err
        return json.loads(result.out)

    async def run_text(self, name: str, *command: str | Path, status: int = 0) -> str:
        result = await self.sandbox.p2pmods(*command, "--data", self.data(name), **USES_NODE)
        assert result.status == status, result
        return result.out + result.err

    async def wait(self, name: str, command: str | tuple[str | Path, ...], condition: Any) -> Any:
        """Poll until the JSON output of `command` satisfies `condition`, and return it."""
        command = (command,) if isinstance(command, str) else command

        async def matching_report() -> Any:
            report = await self.run_json(name, *command)
            return report if condition(report) else None

        return await wait_until(matching_report, interval=0.05)

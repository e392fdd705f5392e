"""Runs scripts through a new node, with the GOPROXY that `p2pmods setup` writes."""

from __future__ import annotations

import os
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.go.gocmd.settings import GoSettings
from simulations.bench.children import Child
from simulations.bench.workspace import python
from simulations.go_scripts.scripts import UPSTREAM_VARIABLE
from simulations.go_scripts.servers import receiver
from simulations.go_scripts.suite import PROXY_URL, RUN_TIMEOUT
from simulations.internal_errors import fail_on_internal_errors, watched_python_path

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.go_scripts.scripts import Script, ScriptResult
    from simulations.go_scripts.suite import Suite

# The flags of `p2pmods setup` in each mode. In strict mode, no fallback can hide a mistake of the node.
MODES: Final[dict[str, tuple[str, ...]]] = {"default": (), "strict": ("--strict",)}


class _Node:
    """A node without peers, whose files are all under `home`."""

    def __init__(self, home: Path) -> None:
        self._home = home
        self._running = ExitStack()
        self._environ = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": watched_python_path(),
            "HOME": str(home),
            "GOENV": str(home / "go.env"),
            "P2PMODS_MESH": "false",
            "P2PMODS_LISTEN": "127.0.0.1:7001",
        }

    def set_up(self, mode: str, gosumdb: str) -> str:
        """Run `p2pmods setup` for a user of the test proxy, and return the new GOPROXY."""
        Path(self._environ["GOENV"]).write_text(f"GOPROXY={PROXY_URL}\nGOSUMDB={gosumdb}\n")
        with self._command("setup", *MODES[mode]) as setup:
            setup.finish()
        return GoSettings(self._environ).get("GOPROXY")

    def restart(self, upstream: str) -> None:
        """Start the node with this GOPROXY list as its upstream. It keeps its cache."""
        self.close()
        node = self._running.enter_context(self._command("up", "--upstream", upstream))
        while "ready" not in node.read_line():
            pass

    def close(self) -> None:
        self._running.close()

    def _command(self, *arguments: str) -> Child:
        command = python("-m", "p2pmods", *arguments)
        return Child(command, directory=self._home, environ=self._environ, deadline=RUN_TIMEOUT)


def run_through_node(suite: Suite, scripts: Sequence[Script], mode: str) -> dict[str, ScriptResult]:
    """Run `scripts` in parallel through one node with an empty cache."""
    with (
        fail_on_internal_errors(),
        tempfile.TemporaryDirectory(dir=suite.work) as home,
        closing(_Node(Path(home))) as node,
        receiver(node.restart) as port,
    ):
        goproxy = node.set_up(mode, suite.gosumdb).replace(PROXY_URL, f"${UPSTREAM_VARIABLE}")
        node.restart(PROXY_URL)
        switch_url = f"http://127.0.0.1:{port}"
        texts = {script.name: script.through_node(PROXY_URL, goproxy, switch_url) for script in scripts}
        return suite.run(texts, suite.work / mode)

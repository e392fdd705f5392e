"""A workstation as it comes from the shop: an ordinary user, no saved Go settings and almost no variables."""

from __future__ import annotations

import os
import shlex
import subprocess
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.bench.workspace import python
from simulations.lab.external_services import NETNS_CONFIG
from simulations.lab.workstation import Workstation

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from simulations.lab.netns import Host

P2PMODS: Final = shlex.join(python("-m", "p2pmods"))  # The command in a shell line.
MODULE_CACHE: Final = "go/pkg/mod"  # In the home directory.
_USER_ID: Final = 31000  # Unusual, so that no directory or service of a real user is mistaken for this user's.


class StockLaptop(Workstation):
    """Runs every command in one user namespace, without capabilities. Requires `code_host_names`.

    The user's ID there stands for root's outside. The user therefore owns the files that the lab creates, and can
    run a Python that is in root's home directory, but cannot override their permissions as root can.
    """

    go_env_file = ""

    def __init__(self, host: Host, directory: Path, go: Path, environ: Mapping[str, str], checkout: Path) -> None:
        super().__init__(host, directory, go, environ, checkout)
        etc = NETNS_CONFIG / host.namespace
        (etc / "passwd").write_text(f"{self.name}:x:{_USER_ID}:{_USER_ID}::{directory}:/bin/sh\n")
        (etc / "group").write_text(f"{self.name}:x:{_USER_ID}:\n")
        self._user_namespace = _open_user_namespace()

    def command(self, *arguments: str) -> list[str]:
        namespace = f"/proc/{os.getpid()}/fd/{self._user_namespace}"
        return super().command("nsenter", f"--user={namespace}", "--preserve-credentials", *arguments)

    def settings(self) -> dict[str, str]:
        return {**super().settings(), **self._environ, "USER": self.name}

    def close(self) -> None:
        os.close(self._user_namespace)


def under_run(line: str) -> str:
    """Return the shell line that runs a `go` command, which may begin with variables, under `p2pmods run`."""
    command = line if line.startswith("go ") else f"env {line}"
    return f"{P2PMODS} run -- {command}"


def _open_user_namespace() -> int:
    """Return the descriptor of a new user namespace, which lasts for as long as that is open."""
    command = ["unshare", f"--map-user={_USER_ID}", f"--map-group={_USER_ID}", "sh", "-c", "echo ready; cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        if not process.stdout.readline():
            raise BenchFailed("cannot create a user namespace")
        return os.open(f"/proc/{process.pid}/ns/user", os.O_RDONLY)

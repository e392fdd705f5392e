"""Lose the only peer, which is also the only source of modules, in the middle of a download."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from simulations.bench.workspace import python
from simulations.lab.machines import Machine, control, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from contextlib import AbstractContextManager
    from pathlib import Path

    from simulations.bench.children import Child

FILES_BEFORE_LOSS: Final = 100  # Files served before the peer is lost, out of about three hundred.
WRITE_GO_SUM_FLAGS: Final = "-modcacherw -mod=mod"  # GOFLAGS that let `go` write a go.sum.
COMMAND_TIMEOUT: Final = 300.0  # Seconds to wait for a command to finish.
DISCOVERY_TIMEOUT: Final = 30.0
POLL_INTERVAL: Final = 0.5  # Seconds between polls, each of which starts a process.


@dataclass(frozen=True, slots=True)
class PeerLossResult:
    """The result of `p2pmods run`: its exit status, the seconds from the loss to its exit, and its last line."""

    # A key of LOSS_KINDS.
    way: str
    files: int  # Files that had been served when the peer was lost.
    status: int
    seconds: float
    line: str


@contextmanager
def unplugged(provider: Machine, _node: Child) -> Iterator[None]:
    provider.host.run("ip", "link", "set", "eth0", "down")
    yield
    provider.host.plug_in()


@contextmanager
def killed(_provider: Machine, node: Child) -> Iterator[None]:
    os.killpg(node.pid, signal.SIGKILL)
    yield


LOSS_KINDS: Final[Mapping[str, Callable[[Machine, Child], AbstractContextManager[None]]]] = {
    "unplugged": unplugged,
    "killed": killed,  # Must be last, because the node is gone afterward.
}


def lose_peer(
    way: str, provider: Machine, node: Child, receiver: Machine, settings: Sequence[str], package: str
) -> PeerLossResult:
    """Run `p2pmods run -- go build` on the empty `receiver`, and lose `provider` and its `node` partway through."""
    with receiver.node(*settings):
        wait_until(
            lambda: any(peer["state"] == "alive" for peer in control(receiver, "status")["peers"]), DISCOVERY_TIMEOUT
        )
        command = python("-m", "p2pmods", "run", "--data", str(receiver.data), "--", "go", "build", ".")
        with subprocess.Popen(
            receiver.host.command(*command),
            cwd=make_program(receiver, package),
            env={**receiver.settings(), "GOFLAGS": WRITE_GO_SUM_FLAGS},
            stderr=subprocess.PIPE,
            text=True,
        ) as running:
            try:
                wait_until(
                    lambda: _from_peers(receiver) >= FILES_BEFORE_LOSS or running.poll() is not None,
                    COMMAND_TIMEOUT,
                    POLL_INTERVAL,
                )
                with LOSS_KINDS[way](provider, node):
                    lost_at, served = time.monotonic(), _from_peers(receiver)
                    _, stderr = running.communicate(timeout=COMMAND_TIMEOUT)
                    seconds = time.monotonic() - lost_at
            finally:
                running.kill()
        lines = [line for line in stderr.strip().splitlines() if not line.startswith("hint: ")]
        return PeerLossResult(way, served, running.returncode, seconds, lines[-1])


def make_program(machine: Machine, package: str) -> Path:
    """Create a program without a go.sum that imports PACKAGE@VERSION, and return its directory."""
    path, _, version = package.partition("@")
    directory = machine.directory / "program"
    directory.mkdir()
    module = path.partition("/cmd")[0]
    (directory / "go.mod").write_text(f"module example.com/program\n\ngo 1.25\n\nrequire {module} {version}\n")
    (directory / "main.go").write_text(f'package main\n\nimport _ "{path}"\n\nfunc main() {{}}\n')
    return directory


def _from_peers(machine: Machine) -> int:
    traffic: dict[str, Any] = control(machine, "status")["traffic"]
    return int(traffic["peer"]["files"])

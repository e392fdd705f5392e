"""Build offline from one peer, which has only what the `go` command left in its module cache."""

from __future__ import annotations

import os
import subprocess
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from simulations.bench.children import BenchFailed
from simulations.lab.flash_crowd import LOCAL_URL, common_flags
from simulations.lab.machines import SECRET, UPSTREAM_URL, control, running_upstream, wait_until
from simulations.lab.peer_loss import LOSS_KINDS, WRITE_GO_SUM_FLAGS, PeerLossResult, lose_peer, make_program

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from simulations.lab.machines import Machine, Project
    from simulations.lab.netns import Lab

BUILD_TIMEOUT: Final = 900.0  # Seconds for one build on a busy machine.
VERIFICATION_TIMEOUT: Final = 300.0


@dataclass(frozen=True, slots=True)
class OfflinePeerResult:
    """The result of the scenario.

    `filled`, `proven`, `met` and `built` are the seconds that it took to fill the peer's module cache, verify it,
    find the peer and build. `traffic` is the empty machine's report of where its files came from.
    """

    filled: float
    proven: float
    met: float
    built: float
    traffic: dict[str, Any]
    failure: str
    losses: tuple[PeerLossResult, ...]


def build_from_offline_peer(
    lab: Lab, machines: list[Machine], project: Project, environ: Mapping[str, str], package: str
) -> OfflinePeerResult:
    """Run `go install PACKAGE@VERSION`, without a go.sum, on a machine whose only source is one peer.

    The peer's module cache is filled by the `go` command alone, and the peer stays online until all of it is
    verified.
    """
    provider, receiver = machines[:2]  # The others are empty machines, one for each way of losing the provider.
    wanted = f"{package}@{project.name.rpartition('@')[2]}"
    with running_upstream(lab, project.modules, environ):
        filled = _install(provider, wanted, UPSTREAM_URL)
        imported = wanted.replace("/cmd/caddy@", "/cmd@")
        _go(provider, make_program(provider, imported), UPSTREAM_URL, "build", "-o", os.devnull, ".")
        empty = [*common_flags(project), "--swarm", f"lab:{SECRET}"]
        settings = [*empty, "--module-cache", str(provider.directory / "modcache")]
        with provider.node(*settings) as node:
            proven = wait_until(lambda: control(provider, "status")["held"]["unproven"] == 0, VERIFICATION_TIMEOUT)
            lab.cut_uplink()
            start = time.monotonic()
            with receiver.node(*empty):
                wait_until(lambda: any(peer["state"] == "alive" for peer in control(receiver, "status")["peers"]), 30)
                met = time.monotonic() - start
                try:
                    built, failure = _install(receiver, wanted, LOCAL_URL), ""
                except BenchFailed as error:
                    built, failure = 0.0, str(error)
                traffic = control(receiver, "status")["traffic"]
            losses = [
                lose_peer(way, provider, node, other, empty, imported)
                for way, other in zip(LOSS_KINDS, machines[2:], strict=True)
            ]
        lab.restore_uplink()
    return OfflinePeerResult(filled, proven, met, built, traffic, failure, tuple(losses))


def _install(machine: Machine, wanted: str, goproxy: str) -> float:
    return _go(machine, machine.directory, goproxy, "install", wanted)


def _go(machine: Machine, directory: Path, goproxy: str, *arguments: str) -> float:
    start = time.monotonic()
    done = subprocess.run(
        machine.go(*arguments),
        cwd=directory,
        env={**machine.settings(), "GOPROXY": goproxy, "GOFLAGS": WRITE_GO_SUM_FLAGS},
        capture_output=True,
        text=True,
        timeout=BUILD_TIMEOUT,
        check=False,
    )
    if done.returncode:
        raise BenchFailed(f"go {' '.join(arguments)}: {done.stderr.strip()[-600:]}")
    return time.monotonic() - start

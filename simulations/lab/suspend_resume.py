"""Measure how soon a peer serves a laptop again after it sleeps for an hour or changes networks."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from simulations.bench.children import BenchFailed
from simulations.bench.workspace import python
from simulations.lab.external_services import CODE_HOST, code_host_names, running_external_services
from simulations.lab.flash_crowd import LOCAL_URL
from simulations.lab.machines import API_PORT, SECRET, Machine, control, wait_until
from simulations.lab.origin_failures import build

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path

    from simulations.bench.children import Child
    from simulations.lab.netns import Host, Lab

RECOVERY_TARGET: Final = 5.0  # Seconds within which the laptop should recover.
RECOVERY_TIMEOUT: Final = 30.0  # Seconds to wait for a recovery.
PAUSE_DURATION: Final = 4.0  # Seconds without a network, and of idle time before the next change.
DISCOVERY_TIMEOUT: Final = 30.0
VERIFICATION_TIMEOUT: Final = 60.0
OTHER_NETWORK: Final = "10.78.0"  # The address prefix of the second network.


@dataclass(frozen=True, slots=True)
class RecoveryTime:
    """The seconds from when the network was back, or the machine woke, until it got a zip from a peer."""

    change: str
    seconds: float


class Laptop:
    """Applies network changes and sleep to the machine at `host`, whose node is the process `node`.

    `is_forgotten` returns whether its peer has stopped considering it alive.
    """

    def __init__(self, lab: Lab, host: Host, node: Child, is_forgotten: Callable[[], bool]) -> None:
        self._lab = lab
        self._host = host
        self._node = node
        self._is_forgotten = is_forgotten
        self._port = f"port{lab.hosts.index(host) + 1}"

    def change_address(self) -> None:
        """Move to another address in the same network."""
        self._host.run("ip", "addr", "flush", "dev", "eth0")
        self._host.run("ip", "addr", "add", "10.77.0.99/24", "dev", "eth0")
        self._host.plug_in()

    def lose_link(self) -> None:
        self._host.run("ip", "link", "set", "eth0", "down")
        time.sleep(PAUSE_DURATION)
        self._host.plug_in()

    def move_away(self) -> None:
        """Move to the second network, from which the first is reachable."""
        self._move("other", f"{OTHER_NETWORK}.12", f"{OTHER_NETWORK}.1")

    def move_home(self) -> None:
        self._move("room", self._host.address, self._lab.router.address)

    def sleep(self) -> None:
        self._sleep(lambda: None)

    def sleep_and_wake_elsewhere(self) -> None:
        self._sleep(self.move_away)

    def _move(self, bridge: str, address: str, gateway: str) -> None:
        self._host.run("ip", "link", "set", "eth0", "down")
        self._lab.router.run("ip", "link", "set", self._port, "master", bridge)
        self._host.run("ip", "addr", "flush", "dev", "eth0")
        self._host.run("ip", "addr", "add", f"{address}/24", "dev", "eth0")
        self._host.run("ip", "link", "set", "eth0", "up")
        self._host.run("ip", "route", "replace", "default", "via", gateway)

    def _sleep(self, while_asleep: Callable[[], None]) -> None:
        """Suspend until the peer no longer sees the node as alive, call `while_asleep`, and resume.

        To the node, an hour seems to have passed.
        """
        self._host.run("ip", "link", "set", "eth0", "down")
        os.killpg(self._node.pid, signal.SIGSTOP)
        try:
            wait_until(self._is_forgotten, RECOVERY_TIMEOUT, 1.0)
            while_asleep()
            self._host.run("ip", "link", "set", "eth0", "up")
            os.killpg(self._node.pid, signal.SIGUSR1)
        finally:
            os.killpg(self._node.pid, signal.SIGCONT)


CHANGES: Final[Mapping[str, Callable[[Laptop], None]]] = {
    "nothing": lambda _: None,
    "new address on the same network": Laptop.change_address,
    "link went down and up": Laptop.lose_link,
    "moved to another network": Laptop.move_away,
    "moved back to the first network": Laptop.move_home,
    "slept for an hour": Laptop.sleep,
    "slept for an hour, woke on another network": Laptop.sleep_and_wake_elsewhere,
}
_WANTED: Final = [ModuleVersion(f"{CODE_HOST}/acme/lib{i}", "v1.0.0") for i in range(len(CHANGES))]


def measure_recoveries(lab: Lab, base: Path, go: Path, environ: Mapping[str, str]) -> list[RecoveryTime]:
    """Apply each change in turn, without restarting the laptop's node, and then request a zip that it lacks."""
    provider, receiver = (Machine(host, base / f"h{i}", go, environ) for i, host in enumerate(lab.hosts[:2], start=1))
    lab.router.run("ip", "link", "add", "other", "type", "bridge", "mcast_snooping", "0")
    lab.router.run("ip", "addr", "add", f"{OTHER_NETWORK}.1/24", "dev", "other")
    lab.router.run("ip", "link", "set", "other", "up")
    with (
        code_host_names(lab),
        running_external_services(lab, base / "outside", provider, environ, recorded=_WANTED) as services,
    ):
        settings = ["--listen", f"127.0.0.1:{API_PORT}", *services.node_settings, "--swarm", f"lab:{SECRET}"]
        with provider.node(*settings, environ=services.environ):
            if complaint := build(provider, services.modules).complaint:
                raise BenchFailed(complaint)
            wait_until(lambda: control(provider, "status")["held"]["unproven"] == 0, VERIFICATION_TIMEOUT)
            lab.cut_uplink()
            with receiver.node(*settings, environ=services.environ, module="simulations.lab.suspending_node") as node:
                wait_until(lambda: _has_peer(receiver), DISCOVERY_TIMEOUT)
                laptop = Laptop(lab, receiver.host, node, lambda: not _has_peer(provider))
                return [
                    _measure(receiver, laptop, name, change, wanted)
                    for (name, change), wanted in zip(CHANGES.items(), _WANTED, strict=True)
                ]


def _has_peer(machine: Machine) -> bool:
    return any(peer["state"] == "alive" for peer in control(machine, "status")["peers"])


def _measure(
    machine: Machine, laptop: Laptop, name: str, change: Callable[[Laptop], None], wanted: ModuleVersion
) -> RecoveryTime:
    time.sleep(PAUSE_DURATION)
    change(laptop)
    start = time.monotonic()
    url = f"{LOCAL_URL}/{FileKey(wanted, FileKind.ZIP).url_path}"
    command = machine.host.command(*python("-c", _POLL_SCRIPT, url, str(RECOVERY_TIMEOUT)))
    done = subprocess.run(command, check=True, capture_output=True, text=True, timeout=2 * RECOVERY_TIMEOUT)
    return RecoveryTime(name, float(done.stdout) - start)


_POLL_SCRIPT: Final = """
import sys, time, urllib.request
url, end = sys.argv[1], time.monotonic() + float(sys.argv[2])
while time.monotonic() < end:
    try:
        with urllib.request.urlopen(url, timeout=10) as answer:
            if answer.read() and answer.headers["P2pmods-Source"] == "peer":
                break
    except OSError:
        time.sleep(0.1)
print(time.monotonic())
"""


def table(rows: Sequence[RecoveryTime]) -> list[tuple[str, ...]]:
    """Return the table's rows, starting with the header."""
    cells: list[tuple[str, ...]] = [("change", "recovery time", "")]
    for row in rows:
        remark = "" if row.seconds <= RECOVERY_TARGET else f"more than {RECOVERY_TARGET:.0f} s"
        cells.append((row.change, f"{row.seconds:.1f} s", remark))
    return cells

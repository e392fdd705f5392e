"""A room of machines that want the same modules in the same second, behind one slow uplink."""

from __future__ import annotations

import os
import re
import signal
import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from p2pmods.gomod.gosumdb import PUBLIC_NAME
from simulations.lab.machines import (
    API_PORT,
    SECRET,
    TOKEN,
    Downloaded,
    Machine,
    control,
    download_all,
    running_upstream,
)
from simulations.lab.mirrors import LOGIN, OUTSIDE
from simulations.lab.public_sumdb_node import PUBLIC_VARIABLE
from simulations.lab.slow_clock_node import SLOWER_VARIABLE

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from simulations.lab.machines import Project
    from simulations.lab.mirrors import Mirror
    from simulations.lab.netns import Lab

LOCAL_URL: Final = f"http://127.0.0.1:{API_PORT}"
BUSY: Final = 0.70  # of the processors: above it they were the limit, and the run says nothing about the network
SETTLE: Final = 3.0  # seconds of idleness before a storm


@dataclass(frozen=True, slots=True)
class Storm:
    """One way of doing it: how long each machine took, and what the upstream sent.

    `bound` is how many seconds so many machines need at least for all zips.
    """

    way: str
    mirror: str
    swarm: str
    downloads: tuple[Downloaded, ...]
    requests: int
    zip_bytes: int
    small_bytes: int
    distinct_zip_bytes: int
    small_copies: float  # requests for an `.info` or `.mod`, over the distinct ones
    bound: float
    cpu: float
    nodes: tuple[dict[str, Any], ...]
    requests_by_kind: dict[str, int]  # zip (downloads and probes), info, mod, lookup, tile, …

    @property
    def seconds(self) -> float:
        """Until the last had everything."""
        return max(download.seconds for download in self.downloads)

    @property
    def copies(self) -> float:
        """Zip bytes that the upstream sent over the bytes of the distinct zips, broken-off answers included."""
        return self.zip_bytes / self.distinct_zip_bytes if self.distinct_zip_bytes else 0.0

    @property
    def is_void(self) -> bool:
        return self.cpu > BUSY

    @property
    def failures(self) -> list[str]:
        return [download.failure for download in self.downloads if download.failure]


class Room:
    """Runs storms in a lab, one after the other, each with an upstream that counts from zero."""

    def __init__(
        self,
        lab: Lab,
        machines: list[Machine],
        project: Project,
        environ: Mapping[str, str],
        mirror: Mirror = OUTSIDE,
        swarm: str = "own",
        slower: float = 1.0,
    ) -> None:
        """`mirror` is their upstream; `swarm` is where nodes meet: `own`, or `public`, of which a lab has its own.

        The clocks of a mesh run `slower` during its storm.
        """
        self._slower = slower
        self._lab = lab
        self._machines = machines
        self._project = project
        self._environ = environ
        self._mirror = mirror
        self._settings = [*common(project, mirror=mirror), "--module-cache", "off"]
        self._swarm = swarm

    def alone(self) -> Storm:
        """One machine with a node, nobody else."""
        with self._machines[0].node(*self._settings, "--no-mesh"):
            return self._burst("one node alone", self._machines[:1], [LOCAL_URL], [self._machines[0]])

    def beside(self) -> Storm:
        """One machine with a node in a mesh, and a neighbour that holds nothing and wants nothing."""
        with self._meshed(self._machines[:2]):
            return self._burst("one node, idle peer", self._machines[:1], [LOCAL_URL], self._machines[:2])

    def direct(self) -> Storm:
        """Everyone asks the upstream."""
        return self._burst("everyone direct", self._machines, [self._mirror.url] * len(self._machines), [])

    def shared(self) -> Storm:
        """Everyone asks one node in the room."""
        first = self._machines[0]
        remote = {
            "P2PMODS_ALLOW_REMOTE": "on",
            "P2PMODS_API_TOKEN": TOKEN,
            "P2PMODS_ALLOWED_HOSTS": first.host.address,
        }
        with first.node(*self._settings, "--listen", f"0.0.0.0:{API_PORT}", "--no-mesh", environ=remote):
            url = f"http://{first.host.address}:{API_PORT}/{TOKEN}"
            return self._burst("one shared node", self._machines, [url] * len(self._machines), [first])

    def mesh(self) -> Storm:
        """Everyone has a node, and the nodes form a mesh."""
        with self._meshed(self._machines):
            urls = [LOCAL_URL] * len(self._machines)
            return self._burst("mesh", self._machines, urls, self._machines)

    @contextmanager
    def _meshed(self, machines: list[Machine]) -> Iterator[None]:
        swarm = "public" if self._swarm == "public" else f"lab:{SECRET}"
        is_made_up = swarm == "public" and self._project.sumdb != PUBLIC_NAME
        environ, module = {}, "p2pmods"
        if is_made_up:
            environ[PUBLIC_VARIABLE], module = self._project.sumdb, "simulations.lab.public_sumdb_node"
        if self._slower != 1:
            environ[SLOWER_VARIABLE], module = str(self._slower), "simulations.lab.slow_clock_node"
        with ExitStack() as stack:
            nodes = [
                stack.enter_context(machine.node(*self._settings, "--swarm", swarm, environ=environ, module=module))
                for machine in machines
            ]
            if self._slower != 1:
                time.sleep(SETTLE)
                for node in nodes:
                    os.kill(node.pid, signal.SIGUSR1)
                    stack.callback(os.kill, node.pid, signal.SIGUSR2)
            yield

    def _burst(self, way: str, machines: list[Machine], proxies: list[str], nodes: list[Machine]) -> Storm:
        certificate = self._mirror.certificate
        login = (str(certificate), LOGIN) if certificate is not None else ()
        modules, has_ranges = self._project.modules, self._mirror.has_ranges
        with running_upstream(self._lab, modules, self._environ, login=login, has_ranges=has_ranges) as upstream:
            time.sleep(SETTLE)
            with processors() as cpu:
                downloads = download_all(machines, self._project, proxies)
            sent = upstream.tally()
            statuses = tuple(control(machine, "status") for machine in nodes)
        zips = {path: row for path, row in sent.items() if path.endswith(".zip")}
        sizes = {path: (self._project.modules / path.lstrip("/")).stat().st_size for path in zips}
        small = [row["requests"] for path, row in sent.items() if path.endswith((".info", ".mod"))]
        by_kind = Counter[str]()
        for path, row in sent.items():
            by_kind[path.split("/")[3] if path.startswith("/sumdb/") else re.split("[./]", path)[-1]] += row[
                "requests"
            ]
        return Storm(
            way,
            self._mirror.name,
            self._swarm,
            tuple(downloads),
            sum(row["requests"] for row in sent.values()),
            sum(row["bytes"] for row in zips.values()),
            sum(row["bytes"] for path, row in sent.items() if path not in zips),
            sum(sizes.values()),
            sum(small) / max(len(small), 1),
            self._lab.shortest(sum(sizes.values()), len(machines)),
            cpu[0],
            statuses,
            dict(by_kind),
        )


def common(project: Project, mirror: Mirror = OUTSIDE) -> list[str]:
    """Settings of every node."""
    return ["--listen", f"127.0.0.1:{API_PORT}", "--upstream", mirror.url, "--sumdb", project.sumdb]


@contextmanager
def processors() -> Iterator[list[float]]:
    """How busy the processors were while the block ran, 0 to 1, in a list that is filled at its end."""
    before, result = _times(), [0.0]
    yield result
    after = _times()
    total = sum(after) - sum(before)
    result[0] = 1 - (after[3] + after[4] - before[3] - before[4]) / total if total else 0.0


def _times() -> list[int]:
    return [int(field) for field in Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:9]]

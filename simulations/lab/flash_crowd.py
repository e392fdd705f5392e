"""A flash crowd: the machines of a LAN request the same modules in the same second, behind one slow uplink."""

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

from p2pmods.go.gomod.gosumdb import PUBLIC_NAME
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
from simulations.lab.mirrors import LOGIN, PUBLIC_MIRROR
from simulations.lab.public_sumdb_node import PUBLIC_VARIABLE
from simulations.lab.slow_clock_node import SLOWER_VARIABLE
from simulations.lab.time_breakdown import Sampler, TimeBreakdown

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from simulations.lab.machines import Project
    from simulations.lab.mirrors import Mirror
    from simulations.lab.netns import Lab

LOCAL_URL: Final = f"http://127.0.0.1:{API_PORT}"
# Above this CPU utilization a run was CPU-bound, and says nothing about the network.
MAX_CPU_UTILIZATION: Final = 0.70
SETTLE_DELAY: Final = 3.0  # Seconds of idle time before a storm.
QUIET_DURATION: Final = 8.0  # Seconds without a request after which an upgrade's traffic is complete.


@dataclass(frozen=True, slots=True)
class StormResult:
    """The result of the case named `way`: how long each machine took, and what the upstream sent.

    `small_bytes` covers all files other than zips. `bound` is the theoretical minimum, in seconds, for this many
    machines to get all zips. `nodes` has each node's status report.
    """

    way: str
    mirror: str
    swarm: str
    downloads: tuple[Downloaded, ...]
    requests: int
    zip_bytes: int
    small_bytes: int
    distinct_zip_bytes: int
    small_copies: float  # Requests for `.info` and `.mod` files, per distinct file.
    bound: float
    cpu: float
    nodes: tuple[dict[str, Any], ...]
    requests_by_kind: dict[str, int]  # zip (downloads and probes), info, mod, lookup, tile, …
    breakdown: TimeBreakdown

    @property
    def seconds(self) -> float:
        """The time until the last machine had everything."""
        return max(download.seconds for download in self.downloads)

    @property
    def upstream_bytes(self) -> int:
        return self.zip_bytes + self.small_bytes

    @property
    def copies(self) -> float:
        """The zip bytes sent, including interrupted responses, divided by the size of the distinct zips."""
        return self.zip_bytes / self.distinct_zip_bytes if self.distinct_zip_bytes else 0.0

    @property
    def is_void(self) -> bool:
        """Whether the run was CPU-bound, so that its timing is meaningless."""
        return self.cpu > MAX_CPU_UTILIZATION

    @property
    def failures(self) -> list[str]:
        return [download.failure for download in self.downloads if download.failure]


class FlashCrowd:
    """Runs storms in a lab one after another, each with a new upstream that counts from zero.

    Each public method is a case that `--only` selects by name.
    """

    def __init__(
        self,
        lab: Lab,
        machines: list[Machine],
        project: Project,
        environ: Mapping[str, str],
        mirror: Mirror = PUBLIC_MIRROR,
        swarm: str = "own",
        slower: float = 1.0,
    ) -> None:
        """Prepare storms with `mirror` as the upstream.

        `swarm` is `own` for a team or `public` for the lab's isolated public swarm. The clocks of a mesh run `slower`
        times slower during its storm.
        """
        self._slower = slower
        self._lab = lab
        self._machines = machines
        self._project = project
        self._environ = environ
        self._mirror = mirror
        self._settings = common_flags(project, mirror=mirror)
        if not project.is_upgrade:
            self._settings += ["--module-cache", "off"]
        self._swarm = swarm

    def alone(self) -> StormResult:
        """Run one machine with a node and no peers."""
        with self._machines[0].node(*self._settings, "--no-mesh"):
            return self._run_storm("one node alone", self._machines[:1], [LOCAL_URL], [self._machines[0]])

    def beside(self) -> StormResult:
        """Run one machine with a node, and one idle peer that has no modules."""
        with self._meshed(self._machines[:2]):
            return self._run_storm("one node, idle peer", self._machines[:1], [LOCAL_URL], self._machines[:2])

    def direct(self) -> StormResult:
        """Run every machine directly against the upstream."""
        return self._run_storm("everyone direct", self._machines, [self._mirror.url] * len(self._machines), [])

    def shared(self) -> StormResult:
        """Run every machine against one central node."""
        first = self._machines[0]
        remote = {
            "P2PMODS_ALLOW_REMOTE": "on",
            "P2PMODS_API_TOKEN": TOKEN,
            "P2PMODS_ALLOWED_HOSTS": first.host.address,
        }
        with first.node(*self._settings, "--listen", f"0.0.0.0:{API_PORT}", "--no-mesh", environ=remote):
            url = f"http://{first.host.address}:{API_PORT}/{TOKEN}"
            return self._run_storm("one shared node", self._machines, [url] * len(self._machines), [first])

    def mesh(self) -> StormResult:
        """Run every machine with its own node, all in one mesh."""
        with self._meshed(self._machines):
            urls = [LOCAL_URL] * len(self._machines)
            return self._run_storm("mesh", self._machines, urls, self._machines)

    @contextmanager
    def _meshed(self, machines: list[Machine]) -> Iterator[None]:
        swarm = "public" if self._swarm == "public" else f"lab:{SECRET}"
        is_synthetic = swarm == "public" and self._project.sumdb != PUBLIC_NAME
        environ, module = {}, "p2pmods"
        if is_synthetic:
            environ[PUBLIC_VARIABLE], module = self._project.sumdb, "simulations.lab.public_sumdb_node"
        if self._slower != 1:
            environ[SLOWER_VARIABLE], module = str(self._slower), "simulations.lab.slow_clock_node"
        with ExitStack() as stack:
            nodes = [
                stack.enter_context(machine.node(*self._settings, "--swarm", swarm, environ=environ, module=module))
                for machine in machines
            ]
            if self._slower != 1:
                time.sleep(SETTLE_DELAY)
                for node in nodes:
                    os.kill(node.pid, signal.SIGUSR1)
                    stack.callback(os.kill, node.pid, signal.SIGUSR2)
            yield

    def _run_storm(self, way: str, machines: list[Machine], proxies: list[str], nodes: list[Machine]) -> StormResult:
        certificate = self._mirror.certificate
        login = (str(certificate), LOGIN) if certificate is not None else ()
        modules, has_ranges = self._project.modules, self._mirror.has_ranges
        with running_upstream(self._lab, modules, self._environ, login=login, has_ranges=has_ranges) as upstream:
            time.sleep(SETTLE_DELAY)
            sampler = Sampler(upstream.pid, self._lab.uplink_mbit, [machine.node_pid for machine in nodes])
            downloads = download_all(machines, self._project, proxies, sampler.sample)
            breakdown = sampler.finish()
            sent = upstream.tally()
            while self._project.is_upgrade:  # Count the checksum data that a node gets after `go` has exited.
                time.sleep(QUIET_DURATION)
                before, sent = sent, upstream.tally()
                if sent == before:
                    break
            statuses = tuple(control(machine, "status") for machine in nodes)
        zips = {path: row for path, row in sent.items() if path.endswith(".zip")}
        sizes = {path: (self._project.modules / path.lstrip("/")).stat().st_size for path in zips}
        metadata_requests = [row["requests"] for path, row in sent.items() if path.endswith((".info", ".mod"))]
        by_kind = Counter[str]()
        for path, row in sent.items():
            by_kind[path.split("/")[3] if path.startswith("/sumdb/") else re.split("[./]", path)[-1]] += row[
                "requests"
            ]
        return StormResult(
            way,
            self._mirror.name,
            self._swarm,
            tuple(downloads),
            sum(row["requests"] for row in sent.values()),
            sum(row["bytes"] for row in zips.values()),
            sum(row["bytes"] for path, row in sent.items() if path not in zips),
            sum(sizes.values()),
            sum(metadata_requests) / max(len(metadata_requests), 1),
            self._lab.min_download_time(sum(sizes.values()), len(machines)),
            breakdown.utilization,
            statuses,
            dict(by_kind),
            breakdown,
        )


def common_flags(project: Project, mirror: Mirror = PUBLIC_MIRROR) -> list[str]:
    """Return the flags that every node gets."""
    return ["--listen", f"127.0.0.1:{API_PORT}", "--upstream", mirror.url, "--sumdb", project.sumdb]


@contextmanager
def measuring_cpu() -> Iterator[list[float]]:
    """Measure the CPU utilization during the block, from 0 to 1. The yielded list has the result afterward."""
    before, result = _times(), [0.0]
    yield result
    after = _times()
    total = sum(after) - sum(before)
    result[0] = 1 - (after[3] + after[4] - before[3] - before[4]) / total if total else 0.0


def _times() -> list[int]:
    return [int(field) for field in Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:9]]

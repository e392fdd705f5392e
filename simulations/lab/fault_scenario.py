"""A LAN under a fault: nodes that may differ from each other, a storm of downloads, and events during the storm.

In a storm, all machines download the same project at once. A zip's fetcher is the node that downloads it from the
upstream for everyone, and its homes are the nodes that choose the fetcher (see `p2pmods/protocol/directory/home.py`).
"""

from __future__ import annotations

import json
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Final

from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.directory.keys import key_of_file
from p2pmods.protocol.directory.rendezvous import homes
from p2pmods.protocol.identity.swarm import Swarm
from simulations.bench.children import BenchFailed
from simulations.lab.flash_crowd import LOCAL_URL, SETTLE_DELAY, common_flags, measuring_cpu
from simulations.lab.machines import PORT, SECRET, UPSTREAM_URL, control, download_all, running_upstream

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from simulations.bench.children import Child
    from simulations.lab.caddy_subsets import FaultProjects
    from simulations.lab.machines import Downloaded, Machine, Project, RunningUpstream
    from simulations.lab.netns import Lab

CONVERGENCE_TIMEOUT: Final = 30.0  # Seconds within which all nodes must have found each other.
_OTHER_PORT: Final = 8081  # The port of the upstream whose zips have different bytes.


class Quirk(Enum):
    """A way in which one machine differs from the others."""

    CAPTIVE = auto()  # A captive portal responds for every upstream.
    DIALS_ONLY = auto()  # A firewall blocks incoming connections.
    OTHER_UPSTREAM = auto()  # Its upstream's zips have the same hashes but different bytes.
    NO_SUMDB = auto()  # GOSUMDB=off


@dataclass(frozen=True, slots=True)
class Sent:
    """The bytes that all upstreams have sent, including interrupted responses.

    `all_bytes` covers all files, `zip_bytes` only zips, and `distinct` counts each zip once.
    """

    all_bytes: int
    zip_bytes: int
    distinct: int

    def since(self, before: Sent) -> Sent:
        """Return what was sent after the snapshot `before`."""
        return Sent(
            self.all_bytes - before.all_bytes, self.zip_bytes - before.zip_bytes, self.distinct - before.distinct
        )

    @property
    def copies(self) -> float:
        return self.zip_bytes / self.distinct if self.distinct else 0.0


@dataclass(frozen=True, slots=True)
class StormReport:
    """The result of one storm. `downloads` has an entry for each machine, which is None if it was killed."""

    downloads: tuple[Downloaded | None, ...]
    sent: Sent
    cpu: float

    @property
    def expected(self) -> int:
        """The number of machines that were not killed, and so should succeed."""
        return sum(download is not None for download in self.downloads)

    @property
    def failures(self) -> list[str]:
        return [download.failure for download in self.downloads if download is not None and download.failure]

    @property
    def seconds(self) -> float:
        return max((download.seconds for download in self.downloads if download is not None), default=0.0)


@dataclass
class RunningLan:
    """A running LAN, with the operations that a fault can perform on it.

    Machines are numbered from 0. "The large zip" is that of `projects.large`.
    """

    lab: Lab
    machines: list[Machine]
    projects: FaultProjects
    upstreams: list[RunningUpstream]
    nodes: list[Child]
    notes: dict[str, Any]
    at_half: Callable[[RunningLan], None] | None = None
    _killed: set[int] = field(default_factory=set)
    _due: list[tuple[float, Callable[[], None]]] = field(default_factory=list)

    # Roles.

    def fetcher(self) -> int:
        """Return the machine that is furthest along in downloading the large zip from an upstream."""
        bodies = self._large_bodies()
        if not bodies:
            raise BenchFailed("no node is downloading the large zip")
        return self._index(max(bodies, key=lambda body: body["sent"])["client"])

    def first_home(self) -> int:
        """Return the first home of the large zip that is not its fetcher."""
        ids = {self._node_file(i)["node_id"]: i for i in range(len(self.nodes)) if i not in self._killed}
        key = key_of_file(Swarm("lab", bytes.fromhex(SECRET)), FileKey(self.projects.large, FileKind.ZIP))
        fetcher = self.fetcher()
        return next(ids[node] for node in homes(key, ids) if ids[node] != fetcher)

    def _node_file(self, i: int) -> Any:
        return json.loads((self.machines[i].data / "node.json").read_text())

    def _index(self, address: str) -> int:
        return next(i for i, machine in enumerate(self.machines) if machine.host.address == address)

    def _large_bodies(self) -> list[dict[str, Any]]:
        path = f"/{FileKey(self.projects.large, FileKind.ZIP).url_path}"
        return [body for upstream in self.upstreams for body in upstream.in_flight() if body["path"] == path]

    # Events.

    def kill(self, i: int) -> None:
        """Kill a machine's node and its `go` command, as with kill -9."""
        self._killed.add(i)
        self.nodes[i].kill()
        self.machines[i].kill_download()
        self._note_kill(i)

    def unplug(self, i: int) -> None:
        """Unplug a machine, so that its peers get no notice that it is gone."""
        self._killed.add(i)
        self.lab.isolate(self.machines[i].host)
        self.machines[i].kill_download()
        self._note_kill(i)

    def _note_kill(self, i: int) -> None:
        self.notes["killed"] = i
        self.notes["killed at"] = time.monotonic()

    def separate_halves(self) -> None:
        self.lab.separate(*self._halves())

    def rejoin_halves(self) -> None:
        self.lab.rejoin(*self._halves())

    def _halves(self) -> tuple[Sequence[Any], Sequence[Any]]:
        hosts = [machine.host for machine in self.machines]
        return hosts[: len(hosts) // 2], hosts[len(hosts) // 2 :]

    def later(self, seconds: float, action: Callable[[], None]) -> None:
        """Schedule `action` to run during the storm, `seconds` from now."""
        self._due.append((time.monotonic() + seconds, action))

    # Running and observing.

    def storm(self, project: Project) -> StormReport:
        """Download `project` on every live machine. `at_half` is called once half of the large zip has been sent."""
        alive = [i for i in range(len(self.nodes)) if i not in self._killed]
        before = self.sent()
        with measuring_cpu() as cpu:
            machines = [self.machines[i] for i in alive]
            results = download_all(machines, project, [LOCAL_URL] * len(alive), self._poll)
        downloads = dict(zip(alive, results, strict=True))
        after = self.sent()
        if self.at_half is not None and project is self.projects.project:
            raise BenchFailed("the downloads finished before half of the large zip had been sent")
        return StormReport(
            tuple(None if i in self._killed else downloads.get(i) for i in range(len(self.nodes))),
            after.since(before),
            cpu[0],
        )

    def _poll(self) -> None:
        now = time.monotonic()
        for due in [due for due in self._due if due[0] <= now]:
            self._due.remove(due)
            due[1]()
        if self.at_half is not None:
            size = self._size_of(f"/{FileKey(self.projects.large, FileKind.ZIP).url_path}")
            if any(body["sent"] * 2 >= size for body in self._large_bodies()):
                inject, self.at_half = self.at_half, None
                inject(self)
        elif "killed at" in self.notes and "taken over after" not in self.notes:
            gone = self.machines[self.notes["killed"]].host.address
            if any(body["client"] != gone and body["sent"] for body in self._large_bodies()):
                self.notes["taken over after"] = now - self.notes["killed at"]

    def sent(self) -> Sent:
        """Return what all upstreams have sent since they started."""
        everything = 0
        zips: dict[str, int] = {}
        for upstream in self.upstreams:
            for path, row in upstream.tally().items():
                everything += row["bytes"]
                if path.endswith(".zip"):
                    zips[path] = zips.get(path, 0) + row["bytes"]
        return Sent(everything, sum(zips.values()), sum(self._size_of(path) for path in zips))

    def _size_of(self, path: str) -> int:
        return (self.projects.project.modules / path.lstrip("/")).stat().st_size

    def wait_converged(self, seconds: float = CONVERGENCE_TIMEOUT) -> float:
        """Wait until every live node sees every other as alive, and return the elapsed seconds.

        Raises BenchFailed.
        """
        start = time.monotonic()
        alive = [i for i in range(len(self.nodes)) if i not in self._killed]
        everyone = {self._node_file(i)["node_id"] for i in alive}
        for i in alive:
            while missing := everyone - self._seen_as_alive(i):
                if time.monotonic() - start > seconds:
                    raise BenchFailed(f"machine {i} has not found {len(missing)} peers after {seconds:.0f} s")
                time.sleep(0.2)
        return time.monotonic() - start

    def _seen_as_alive(self, i: int) -> set[str]:
        peers = control(self.machines[i], "status")["peers"]
        return {peer["node_id"] for peer in peers if peer["state"] == "alive"} | {self._node_file(i)["node_id"]}


@contextmanager
def open_lan(
    lab: Lab,
    machines: list[Machine],
    projects: FaultProjects,
    environ: Mapping[str, str],
    notes: dict[str, Any],
    *,
    quirks: Mapping[int, Quirk],
    malicious_peers: Sequence[str],
) -> Iterator[RunningLan]:
    """Start the upstreams, a malicious peer on each of the last machines, and nodes on all others.

    Observations made during the scenario are added to `notes`.
    """
    honest = machines[: len(machines) - len(malicious_peers)]
    captives = [machine.host.address for i, machine in enumerate(honest) if quirks.get(i) is Quirk.CAPTIVE]
    for i, machine in enumerate(honest):
        if quirks.get(i) is Quirk.DIALS_ONLY:
            lab.admit_replies_only(machine.host)
    with ExitStack() as stack:
        upstreams = [
            stack.enter_context(running_upstream(lab, projects.project.modules, environ, captives=captives)),
            stack.enter_context(running_upstream(lab, projects.rezipped, environ, port=_OTHER_PORT)),
        ]
        started = [
            machine.start_node(*_settings(projects.project, quirks.get(i))) for i, machine in enumerate(honest)
        ]
        nodes = [stack.enter_context(node) for node in started]
        for node in nodes:
            node.read_line("ready ")
        lan = RunningLan(lab, honest, projects, upstreams, nodes, notes)
        time.sleep(SETTLE_DELAY)
        for machine, behavior in zip(machines[len(honest) :], malicious_peers, strict=True):
            stack.enter_context(_start_malicious_peer(machine, behavior, lan)).read_line("ready")
        yield lan


def _settings(project: Project, quirk: Quirk | None) -> list[str]:
    settings = [*common_flags(project), "--module-cache", "off", "--swarm", f"lab:{SECRET}"]
    if quirk is Quirk.OTHER_UPSTREAM:
        settings += ["--upstream", UPSTREAM_URL.replace(str(PORT), str(_OTHER_PORT))]
    if quirk is Quirk.NO_SUMDB:
        settings += ["--sumdb", "off"]
    return settings


def _start_malicious_peer(machine: Machine, behavior: str, lan: RunningLan) -> Child:
    node_files = [json.loads((honest.data / "node.json").read_text()) for honest in lan.machines]
    others = [f"{node['node_id']}={node['peer']}" for node in node_files if node["peer"]]
    directory = str(machine.directory / "liar")
    return machine.start(
        "-m", "simulations.lab.malicious_peer_main", behavior, directory, SECRET, machine.host.address, *others
    )

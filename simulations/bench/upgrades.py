"""The `upgrade` benchmark: `go mod download` for a project's new release, on a machine that has the old one."""

from __future__ import annotations

import math
import os
import shutil
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Final

from simulations.bench.children import Child
from simulations.bench.git_project import clone, commit_release, git
from simulations.bench.graphs import download_into
from simulations.bench.nodes import running_node
from simulations.bench.plan import Distance
from simulations.bench.remote_upstream import (
    URL,
    default_url,
    far_upstream,
    upstream_bytes,
    upstream_requests,
)
from simulations.bench.table import Row, Target
from simulations.bench.workspace import Proxy

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from simulations.bench.nodes import BenchNode
    from simulations.bench.upgrade_mirrors import Upgrade
    from simulations.bench.workspace import Workspace

# The ways to download.
GO_ALONE: Final = "go alone"
DELTAS: Final = "deltas"
DELTAS_OFF: Final = "deltas off"
FETCHED: Final = "a minute after git fetch"
FILE_PROXY: Final = "file:// proxy"
# The kinds of upstream, which are one server under two names.
CORPORATE_PROXY: Final = "corporate proxy"
DEFAULT_PROXY: Final = "default proxy"
UPSTREAMS: Final = CORPORATE_PROXY, DEFAULT_PROXY

SLOW: Final = Distance(50, 10)
FAST: Final = Distance(50, 500)
_PREPARATION: Final = Distance(0, 5000)
# A node is idle if it uses no more than this much CPU time in this interval, both in seconds.
_IDLE_CPU: Final = 0.04
_IDLE_INTERVAL: Final = 2.0


@dataclass(frozen=True, slots=True)
class UpgradeCase:
    """A link, the way to download that deltas are compared with, and the flags of `gomodserver`."""

    distance: Distance
    baseline: str
    flags: tuple[str, ...] = ()


CASES: Final = {
    "slow": UpgradeCase(SLOW, GO_ALONE),
    "fast": UpgradeCase(FAST, DELTAS_OFF),
    "slow-no-ranges": UpgradeCase(SLOW, DELTAS_OFF, ("-ignore-ranges",)),
    "fast-no-ranges": UpgradeCase(FAST, DELTAS_OFF, ("-ignore-ranges",)),
}
FETCHED_CASE: Final = "fetched"
FETCH_DELAY: Final = 60.0  # Seconds from `git fetch` to the merge.
# The targets against `go` alone, by upgrade. Against deltas off, every upgrade has the same target.
BYTES_TARGETS: Final = {"caddy": Target("≤", 0.30), "restic": Target("≤", 0.58)}
TIME_TARGETS: Final = {"caddy": Target("≤", 0.35)}
OVERHEAD_TARGET: Final = Target("≤", 1.05)


@dataclass(frozen=True, slots=True)
class Sample:
    """One download: its time, and the upstream's bytes and zip requests."""

    seconds: float
    sent: int
    zip_requests: int


def upgrade_rows(workspace: Workspace, upgrade: Upgrade, cases: Sequence[str]) -> list[Row]:
    """Measure the time and the upstream's bytes in each of these CASES."""
    rows = []
    with _machine_with_old_release(workspace, upgrade, URL) as machine:
        for name in cases:
            case = CASES[name]
            samples: dict[str, list[Sample]] = {DELTAS: [], case.baseline: []}
            for number in range(workspace.plan.rounds):
                for mode in sorted(samples, reverse=number % 2 == 1):
                    samples[mode].append(machine.measure(mode, case.distance, case.flags))
            rows += case_rows(upgrade.name, name, samples[DELTAS], samples[case.baseline])
    return rows


def case_rows(upgrade: str, case: str, deltas: Sequence[Sample], baseline: Sequence[Sample]) -> list[Row]:
    """Return the rows for the time and for the upstream's bytes."""
    is_direct = CASES[case].baseline == GO_ALONE
    targets = (TIME_TARGETS.get(upgrade), BYTES_TARGETS.get(upgrade)) if is_direct else (OVERHEAD_TARGET, None)
    seconds = [tuple(sample.seconds for sample in samples) for samples in (deltas, baseline)]
    sent = [tuple(sample.sent for sample in samples) for samples in (deltas, baseline)]
    requests = " / ".join(
        f"{median(sample.zip_requests for sample in samples):.0f}" for samples in (deltas, baseline)
    )
    name = f"{upgrade}, {case} / {CASES[case].baseline}"
    return [
        Row(f"{name}: time", "s", seconds[0], seconds[1], targets[0]),
        Row(f"{name}: bytes", "MB", sent[0], sent[1], targets[1], (f"{requests} zip requests",)),
    ]


def fetched_rows(workspace: Workspace, upgrade: Upgrade) -> list[Row]:
    """Measure merging a fetched commit with the new release and running `go mod download`, on a slow link."""
    urls = {CORPORATE_PROXY: URL, DEFAULT_PROXY: default_url(workspace)}
    with ExitStack() as stack:
        machines = {
            kind: stack.enter_context(_machine_with_old_release(workspace, upgrade, url))
            for kind, url in urls.items()
        }
        for machine in machines.values():
            machine.keep_old_release()
        sides = {kind: partial(machine.measure_merge, FETCHED) for kind, machine in machines.items()}
        sides |= {mode: partial(machines[CORPORATE_PROXY].measure_merge, mode) for mode in (FILE_PROXY, GO_ALONE)}
        samples: dict[str, list[Sample]] = {side: [] for side in sides}
        for number in range(workspace.plan.rounds):
            for side in sorted(sides, reverse=number % 2 == 1):
                samples[side].append(sides[side]())
    return merge_rows(upgrade.name, samples)


def merge_rows(upgrade: str, samples: Mapping[str, Sequence[Sample]]) -> list[Row]:
    """Return the rows that compare the node behind each of the UPSTREAMS with FILE_PROXY and GO_ALONE."""
    seconds = {side: tuple(sample.seconds for sample in some) for side, some in samples.items()}
    rows = []
    for kind in UPSTREAMS:
        name, requests = f"{upgrade}, {FETCHED}, {kind}", tuple(sample.zip_requests for sample in samples[kind])
        rows += [
            Row(f"{name} / {FILE_PROXY}", "s", seconds[kind], seconds[FILE_PROXY], Target("≤", 1.15)),
            Row(f"{name} / {GO_ALONE}", "s", seconds[kind], seconds[GO_ALONE]),
            Row(f"{name}: downloads from the upstream", "", requests, (), Target("=", 0)),
        ]
    return rows


class Snapshot:
    """The state of a module cache or a data directory, which `restore` brings back.

    Module files never change, so they stay in place. Copying them would be slow, and a copy or a hard link changes a
    file's fingerprint, which would make the node verify it again.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._paths = set(self._walk())
        self._contents = {
            path: path.read_bytes() for path in self._paths if path.is_file() and "@v" not in path.parts
        }

    def restore(self) -> None:
        for path in sorted(set(self._walk()) - self._paths, reverse=True):
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
        for path, content in self._contents.items():
            if not path.exists() or path.read_bytes() != content:
                path.write_bytes(content)

    def _walk(self) -> Iterator[Path]:
        for parent, directories, files in os.walk(self._directory):
            yield from (Path(parent, name) for name in directories + files)
            directories[:] = [name for name in directories if "@" not in name[1:]]  # Skip extracted modules.


@dataclass(frozen=True, slots=True)
class _Machine:
    """Go's module cache and a node's data directory and upstream."""

    workspace: Workspace
    upgrade: Upgrade
    cache: Path
    data: Path
    upstream: str

    def keep_old_release(self) -> None:
        """Download everything in the old go.sum, as a node does that has kept the project for a while."""
        modules, old = self.upgrade.mirror.modules, str(self.upgrade.old.directory)
        with far_upstream(self.workspace, modules, _PREPARATION) as remote, self.node(remote, DELTAS) as node:
            node.command("get", old, deadline=remote.plan.download_deadline)
            node.command("projects", "remove", old)
            node.require_proven(remote.plan.proof_deadline)

    def measure(self, mode: str, distance: Distance, flags: Sequence[str] = ()) -> Sample:
        """Download the new release, and then undo that."""
        mirror, snapshots = self.upgrade.mirror, (Snapshot(self.cache), Snapshot(self.data))
        with far_upstream(self.workspace, mirror.modules, distance, flags) as remote, ExitStack() as stack:
            node = None if mode == GO_ALONE else stack.enter_context(self.node(remote, mode))
            proxy = Proxy(node.url, mirror.proxy.gosumdb) if node else mirror.proxy
            seconds = download_into(self.cache, remote, mirror.graph, proxy)
            if node:
                node.require_proven(remote.plan.proof_deadline)  # Deferred checksum lookups count as bytes.
            zips = [line for line in upstream_requests(remote).elements() if line.endswith(".zip")]
            sample = Sample(seconds, upstream_bytes(), len(zips))
        for snapshot in snapshots:
            snapshot.restore()
        where = " ".join([f"{self.upgrade.name}, {distance.mbit} Mbit/s", *flags])
        print(f"bench: {where}, {mode}: {seconds:.2f} s, {sample.sent / 1e6:.2f} MB", file=sys.stderr, flush=True)
        return sample

    def measure_merge(self, mode: str) -> Sample:
        """Fetch, merge and download the new release, and then undo that. `zip_requests` counts all downloads."""
        mirror, snapshots = self.upgrade.mirror, (Snapshot(self.cache), Snapshot(self.data))
        with far_upstream(self.workspace, mirror.modules, SLOW) as remote, ExitStack() as stack:
            origin = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=remote.disk)), "origin")
            commit_release(origin, self.upgrade.old.directory)
            work, goproxy = clone(origin, origin.with_name("work")), mirror.proxy.goproxy
            if mode == FETCHED:
                node = stack.enter_context(self.node(remote, mode))
                node.command("projects", "add", str(work))
                _wait_low_cpu(node)
                goproxy = node.url
            commit_release(origin, mirror.graph.directory)
            git(work, "fetch")
            time.sleep(FETCH_DELAY if mode == FETCHED else 0)
            proxy = Proxy(mirror.modules.as_uri() if mode == FILE_PROXY else goproxy, mirror.proxy.gosumdb)
            before, start = upstream_requests(remote), time.monotonic()
            git(work, "merge", "--ff-only")
            command, environ = [str(remote.go), "mod", "download"], remote.environ(proxy, GOMODCACHE=str(self.cache))
            with Child(command, directory=work, environ=environ, deadline=remote.plan.download_deadline) as child:
                child.finish()
            seconds, requests = time.monotonic() - start, list((upstream_requests(remote) - before).elements())
        for snapshot in snapshots:
            snapshot.restore()
        side = f"{mode}, {self.upstream}" if mode == FETCHED else mode
        print(f"bench: {self.upgrade.name}, {side}: {seconds:.2f} s, {len(requests)} requests", file=sys.stderr)
        return Sample(seconds, 0, sum(line.startswith("GET ") for line in requests))

    @contextmanager
    def node(self, remote: Workspace, mode: str) -> Iterator[BenchNode]:
        """Start a node, which has not measured the link yet, and wait for its first scan of the cache."""
        settings = {DELTAS_OFF: {"P2PMODS_DELTA_DOWNLOADS": "false"}, FETCHED: {"P2PMODS_REPLICATE": "own"}}.get(mode)
        proxy = Proxy(self.upstream, self.upgrade.mirror.proxy.gosumdb)
        with running_node(remote, self.data, proxy, module_cache=self.cache, environ=settings) as node:
            node.require_proven(remote.plan.proof_deadline)
            yield node


@contextmanager
def _machine_with_old_release(workspace: Workspace, upgrade: Upgrade, upstream: str) -> Iterator[_Machine]:
    """Yield a machine on which `go` has downloaded the old release through a node with this upstream."""
    with workspace.module_cache() as cache, tempfile.TemporaryDirectory(dir=workspace.disk) as data:
        machine, mirror = _Machine(workspace, upgrade, cache, Path(data), upstream), upgrade.mirror
        with far_upstream(workspace, mirror.modules, _PREPARATION) as remote:
            with machine.node(remote, DELTAS) as node:
                download_into(cache, remote, upgrade.old, Proxy(node.url, mirror.proxy.gosumdb))
                node.require_proven(remote.plan.proof_deadline)
            # A node indexes the new files in Go's module cache once. That must not be repeated in every round.
            with machine.node(remote, DELTAS) as node:
                _wait_low_cpu(node)
        yield machine


def _wait_low_cpu(node: BenchNode) -> None:
    """Wait until the node uses almost no CPU time, or has exited."""
    before = -math.inf
    while (usage := node.usage()) and usage.cpu - before > _IDLE_CPU:
        before = usage.cpu
        time.sleep(_IDLE_INTERVAL)
